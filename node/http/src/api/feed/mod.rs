//! Presence and shadow changes as server-sent events.
//!
//! A slow reader loses events and is notified. It never applies backpressure to the fleet. A reader
//! resumes with `Last-Event-ID` as long as the ring buffer still holds that event.

use std::{convert::Infallible, time::Duration};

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
    access::{Permit, Principal, StreamPrincipal},
    feed::{CHANGES, Event, FeedItem, filter_visible},
};

use super::{
    Context,
    input::Parameters,
    openapi::problems::CommonErrors,
    routes::{Route, routes},
};
use crate::{metrics as names, problem::Problem};

pub(super) mod digest;

const LAST_EVENT_ID: &str = "last-event-id";
/// Reconnect delay that is sent to the client.
const RETRY: Duration = Duration::from_secs(3);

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
}

/// The parsed query parameters.
struct StreamFilter {
    kind: Option<String>,
    client: Option<String>,
}

/// Stream change events.
///
/// Each event is named after the kind of change. A `lagged` event marks lost events. The stream ends when the caller loses
/// permission to read it.
#[umbel_macros::route(
    get,
    path = "/api/v1/events",
    permission = Scoped(Devices, Read),
    open_to_network,
    operation_id = "streamEvents",
    tag = "devices",
    params(
        Filter,
        ("Last-Event-ID" = Option<String>, Header, description = "Resume after this event", example = "42")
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
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let wanted = parse_filter(&parameters)?;
    let permit = context.stream_slot(&principal)?;
    let feed = context.services.feed.events(last_seen(&headers));
    let reader = StreamPrincipal::new(principal);
    let shut_out = reader
        .clone()
        .wait_until_unauthorized(context.gatekeeper, Area::Devices);
    let feed = filter_visible(feed, reader, context.services);
    let events = frames(feed, wanted, permit).take_until(Box::pin(shut_out));
    let events = until_stop(events, context.stop.clone());
    let heartbeat = KeepAlive::new()
        .interval(context.limits.heartbeat)
        .text("heartbeat");
    Ok(Sse::new(events).keep_alive(heartbeat).into_response())
}

fn parse_filter(parameters: &Parameters) -> Result<StreamFilter, Problem> {
    parameters.reject_repeats()?;
    let query: Filter = parameters.parse()?;
    let kind = query.kind;
    if kind.as_deref().is_some_and(|kind| !CHANGES.contains(&kind)) {
        let detail = format!("the kind must be one of {}", CHANGES.join(", "));
        return Err(Problem::invalid("query:kind", "unknown-kind", detail));
    }
    Ok(StreamFilter {
        kind,
        client: query.client,
    })
}

/// Parses `Last-Event-ID`. An invalid ID counts as 0, so the reader learns of what it missed.
fn last_seen(headers: &HeaderMap) -> Option<u64> {
    let value = headers.get(LAST_EVENT_ID)?;
    Some(
        value
            .to_str()
            .ok()
            .and_then(|text| text.trim().parse().ok())
            .unwrap_or(0),
    )
}

fn frames(
    feed: impl Stream<Item = FeedItem> + Send,
    wanted: StreamFilter,
    permit: Permit,
) -> impl Stream<Item = Result<sse::Event, Infallible>> + Send {
    let open = names::GaugeGuard::new(names::STREAMS, "api");
    // Send a frame immediately, to confirm the connection and set the reconnect delay.
    let hello = sse::Event::default().retry(RETRY).comment("umbel");
    let rest = feed.filter_map(move |next| {
        // Held for as long as the stream lives.
        let _held = (&permit, &open);
        future::ready(frame(next, &wanted))
    });
    stream::once(future::ready(hello)).chain(rest).map(Ok)
}

fn frame(next: FeedItem, wanted: &StreamFilter) -> Option<sse::Event> {
    match next {
        FeedItem::Event(event) => wanted.includes(&event).then(|| {
            let frame = sse::Event::default()
                .id(event.sequence.to_string())
                .event(event.change.name());
            frame.json_data(&event).ok()
        })?,
        FeedItem::Lagged { next } => {
            metrics::counter!(names::STREAM_LAGS).increment(1);
            let id = next.saturating_sub(1).to_string();
            let data = json!({ "next": next }).to_string();
            Some(sse::Event::default().id(id).event("lagged").data(data))
        },
    }
}

impl StreamFilter {
    fn includes(&self, event: &Event) -> bool {
        let kind = event.change.name();
        self.kind.as_ref().is_none_or(|wanted| wanted == kind)
            && self
                .client
                .as_ref()
                .is_none_or(|wanted| *wanted == event.client)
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
