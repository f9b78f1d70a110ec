//! Presence and shadow changes as server-sent events.
//!
//! A slow reader never applies backpressure to the fleet. It gets a notice, and with `resume`
//! the missed changes from the change log.

use std::{convert::Infallible, sync::Arc, time::Duration};

use axum::{
    Extension,
    extract::State,
    http::HeaderMap,
    response::{
        IntoResponse, Response,
        sse::{self, KeepAlive, Sse},
    },
};
use futures_util::{Stream, StreamExt, future, stream};
use serde_json::json;
use tokio::sync::watch;
use umbel_core::access::Area;
use umbel_services::{
    access::{Principal, StreamPrincipal},
    customers,
    feed::{CHANGES, FeedItem, Frame, StreamOptions, filter_visible},
};

use super::{
    Context,
    input::Parameters,
    openapi::problems::CommonErrors,
    routes::{Route, routes},
};
use crate::{metrics as names, problem::Problem, server::ConnectionHandle};

pub(super) mod digest;

const LAST_EVENT_ID: &str = "last-event-id";
/// Reconnect delay that is sent to the client.
const RECONNECT_DELAY: Duration = Duration::from_secs(3);

pub(super) fn routes() -> Vec<Route> {
    routes![stream, digest::stream]
}

/// Event filters.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct Filter {
    /// Only events of this kind.
    #[param(
        pattern = "^(presence|shadow|attributes|expiring|execution|deleted|quarantined|released)$"
    )]
    kind: Option<String>,
    /// Only events of this device or app.
    #[param(min_length = 1, max_length = 128)]
    client: Option<String>,
    /// Replay missed changes from the change log, on any node. Event IDs are then opaque text. Default: false.
    #[param(value_type = bool, required = false)]
    resume: Option<String>,
}

/// Stream change events.
///
/// Each event is named after the kind of change. A `lagged` event marks a gap. With `resume`, it has `"replayed": true` if the
/// missed changes of shadows, presence and the registry follow. The stream ends when the caller loses permission to read it.
/// An end user gets no replay, and gets `lagged` also when their devices change.
#[umbel_macros::route(
    get,
    path = "/api/v1/events",
    permission = Scoped(Devices, Read),
    end_user,
    open_to_network,
    operation_id = "streamEvents",
    tag = "devices",
    params(
        Filter,
        ("Last-Event-ID" = Option<String>, Header, description = "Resume after the event with this ID", example = "42")
    ),
    responses(
        (status = 200, description = "An event stream. Each `data` is an Event",
            body = String, content_type = "text/event-stream"),
        CommonErrors
    )
)]
pub(super) async fn stream(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    parameters: Parameters,
    connection: Option<Extension<ConnectionHandle>>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let options = parse_filter(&parameters)?;
    let last_id = headers
        .get(LAST_EVENT_ID)
        .map(|id| id.to_str().unwrap_or_default().trim());
    let slot = context.event_stream_slot(&principal, connection)?;

    let feed = if principal.customer().is_some() {
        end_user_feed(&context, &principal, last_id).await?.boxed()
    } else {
        staff_feed(&context, principal, last_id, &options)
            .await
            .boxed()
    };
    let events = until_stop(frames(feed, options, slot), context.stop.clone());

    let heartbeat = KeepAlive::new()
        .interval(context.limits.keep_alive_interval)
        .text("heartbeat");
    Ok(Sse::new(events).keep_alive(heartbeat).into_response())
}

async fn staff_feed(
    context: &Context,
    principal: Principal,
    last_id: Option<&str>,
    options: &StreamOptions,
) -> impl Stream<Item = Frame> + Send + use<> {
    let caller = StreamPrincipal::new(principal);
    let feed = context
        .services
        .feed
        .resume(last_id, options.clone(), caller.clone())
        .await;

    // Filter first, because the check of a device scope costs a lookup.
    let options = options.clone();
    let feed = feed.filter(move |frame| {
        future::ready(
            !matches!(&frame.item, Some(FeedItem::Event(event)) if !options.includes(event)),
        )
    });

    let unauthorized = caller
        .clone()
        .wait_until_unauthorized(Arc::clone(&context.gatekeeper), Area::Devices);
    filter_visible(feed, caller, Arc::clone(&context.services)).take_until(Box::pin(unauthorized))
}

/// Has no replay, because earlier events may belong to the previous owner.
async fn end_user_feed(
    context: &Context,
    principal: &Principal,
    last_id: Option<&str>,
) -> Result<impl Stream<Item = Frame> + Send + use<>, Problem> {
    let events = Box::pin(customers::events(&context.services, principal)).await?;
    let gap = last_id.map(|_| FeedItem::Lagged { next: 0 });
    Ok(stream::iter(gap).chain(events).map(|item| Frame {
        id: match &item {
            FeedItem::Event(event) => event.sequence.to_string(),
            FeedItem::Lagged { next } => next.saturating_sub(1).to_string(),
        },
        item: Some(item),
        is_replayed: false,
    }))
}

fn parse_filter(parameters: &Parameters) -> Result<StreamOptions, Problem> {
    parameters.reject_repeats()?;
    let query: Filter = parameters.parse()?;
    let kind = query.kind;
    if kind.as_deref().is_some_and(|kind| !CHANGES.contains(&kind)) {
        let detail = format!("the kind must be one of {}", CHANGES.join(", "));
        return Err(Problem::invalid("query:kind", "unknown-kind", detail));
    }

    let Ok(is_resumable) = query.resume.as_deref().unwrap_or("false").parse::<bool>() else {
        let detail = "`resume` must be `true` or `false`";
        return Err(Problem::invalid("query:resume", "malformed", detail));
    };
    Ok(StreamOptions {
        kind,
        client: query.client,
        is_resumable,
    })
}

fn frames(
    feed: impl Stream<Item = Frame> + Send,
    options: StreamOptions,
    slot: impl Send,
) -> impl Stream<Item = Result<sse::Event, Infallible>> + Send {
    let gauge_guard = names::GaugeGuard::new(names::STREAMS, "api");
    // Send a frame immediately, to confirm the connection and set the reconnect delay.
    let first_frame = sse::Event::default()
        .retry(RECONNECT_DELAY)
        .comment("umbel");
    let event_frames = feed.filter_map(move |feed_frame| {
        // Held for as long as the stream lives.
        let _guards = (&slot, &gauge_guard);
        future::ready(frame(feed_frame, &options))
    });
    stream::once(future::ready(first_frame))
        .chain(event_frames)
        .map(Ok)
}

fn frame(
    Frame {
        id,
        item,
        is_replayed,
    }: Frame,
    options: &StreamOptions,
) -> Option<sse::Event> {
    match item {
        None => Some(sse::Event::default().id(id)),
        Some(FeedItem::Event(event)) => options.includes(&event).then(|| {
            let frame = sse::Event::default().id(id).event(event.change.name());
            frame.json_data(&event).ok()
        })?,
        Some(FeedItem::Lagged { next }) => {
            metrics::counter!(names::STREAM_LAGS).increment(1);
            let data = if options.is_resumable {
                json!({ "next": next, "replayed": is_replayed })
            } else {
                json!({ "next": next })
            };
            Some(
                sse::Event::default()
                    .id(id)
                    .event("lagged")
                    .data(data.to_string()),
            )
        },
    }
}

pub(super) fn until_stop<S>(
    events: S,
    mut stop: watch::Receiver<bool>,
) -> impl Stream<Item = S::Item> + Send
where
    S: Stream + Send,
{
    events.take_until(Box::pin(async move {
        // A closed channel means that the server is gone.
        drop(stop.wait_for(|stop| *stop).await);
    }))
}
