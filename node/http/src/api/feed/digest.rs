//! A change digest once per second, from which console pages decide what to reload.
//!
//! A full event stream costs every node work per event. The fleet digest reads no events and
//! compares counts instead. Only the digest of one client scans events, one second's worth at a
//! time.

use std::{collections::BTreeSet, convert::Infallible, sync::Arc, time::Duration};

use axum::{
    Extension,
    extract::State,
    response::{
        IntoResponse, Response,
        sse::{self, Sse},
    },
};
use futures_util::{FutureExt, StreamExt, stream};
use tokio::{
    task::unconstrained,
    time::{sleep, timeout},
};
use umbel_actors::ClusterTally;
use umbel_core::access::Area;
use umbel_services::{
    access::{Permit, Principal, StreamPrincipal},
    feed::{CHANGES, Event, EventStream, FeedItem, Frame, filter_visible},
};

use super::{RECONNECT_DELAY, until_stop};
use crate::{
    api::{
        Context,
        fleet::model::Digest,
        input::{Parameters, TextFilter},
        openapi::problems::CommonErrors,
    },
    metrics as names,
    problem::Problem,
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Idle polls after which an empty digest is sent as a keep-alive.
const IDLE_POLLS_MAX: u32 = 5;
/// A hung peer must not stall this node's stream.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of events scanned per poll.
const SCANNED_MAX: usize = 20_000;
const DIGEST_EVENTS_MAX: usize = 100;

/// The subject of a digest.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct DigestParams {
    /// Report on this device or app instead of the fleet.
    #[param(value_type = String, required = false, min_length = 1, max_length = 128)]
    client: TextFilter,
}

/// Stream a digest of changes.
///
/// Sends at most one digest per second, and one every five seconds if nothing changes. The cost does not depend on the rate of
/// changes. Reload your data after an interruption. The stream ends when the caller loses permission to read it.
#[umbel_macros::route(
    get,
    path = "/api/v1/events/digest",
    permission = Scoped(Devices, Read),
    operation_id = "streamDigests",
    tag = "devices",
    params(DigestParams),
    responses(
        (status = 200, description = "An event stream. Each event is named `digest`, and its `data` is a Digest",
            body = String, content_type = "text/event-stream"),
        CommonErrors
    )
)]
pub(crate) async fn stream(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    parameters: Parameters,
) -> Result<Response, Problem> {
    parameters.reject_repeats()?;
    let client = parameters.parse::<DigestParams>()?.client.text;

    let permit = context.stream_slot(&principal)?;
    let caller = StreamPrincipal::new(principal);
    let gatekeeper = Arc::clone(&context.gatekeeper);
    let unauthorized = caller
        .clone()
        .wait_until_unauthorized(gatekeeper, Area::Devices);
    let stop = context.stop.clone();

    let mut watcher = Watcher {
        client_events: client.map(|client| (client, context.services.feed.events(None))),
        context,
        caller,
        catalog_revision: 0,
        state_counts: None,
        _guards: (permit, names::GaugeGuard::new(names::STREAMS, "api")),
    };
    // The first poll sets the baseline and is not a change.
    let mut first_digest = watcher.poll_changes().await;
    first_digest
        .changed
        .retain(|_| !first_digest.events.is_empty());

    let updates = stream::unfold(watcher, async |mut watcher| {
        Some((watcher.next().await, watcher))
    });
    let digests = stream::iter([first_digest]).chain(updates).map(|digest| {
        let data = serde_json::to_string(&digest).unwrap_or_default();
        let frame = sse::Event::default().retry(RECONNECT_DELAY).event("digest");
        Ok::<_, Infallible>(frame.data(data))
    });
    let digests = until_stop(digests.take_until(Box::pin(unauthorized)), stop);
    Ok(Sse::new(digests).into_response())
}

/// The state last reported to one reader.
struct Watcher {
    context: Context,
    caller: StreamPrincipal,
    client_events: Option<(String, EventStream)>,
    catalog_revision: u64,
    state_counts: Option<Arc<ClusterTally>>,
    _guards: (Permit, names::GaugeGuard),
}

impl Watcher {
    async fn next(&mut self) -> Digest {
        let mut polls = 0;
        loop {
            sleep(POLL_INTERVAL).await;
            polls += 1;
            let digest = self.poll_changes().await;
            if !digest.changed.is_empty() || polls == IDLE_POLLS_MAX {
                return digest;
            }
        }
    }

    async fn poll_changes(&mut self) -> Digest {
        let mut changed_kinds = BTreeSet::new();
        let revision = self.context.services.catalog.revision();
        if std::mem::replace(&mut self.catalog_revision, revision) != revision {
            changed_kinds.insert("catalog");
        }

        let services = Arc::clone(&self.context.services);
        let mut events = Vec::new();
        if let Some((client, feed)) = &mut self.client_events {
            let (client_events, is_complete) = drain_client_events(feed, client);
            let client_events = stream::iter(client_events).map(|event| Frame {
                id: String::new(),
                item: Some(FeedItem::Event(event)),
                is_replayed: false,
            });
            let visible = filter_visible(client_events, self.caller.clone(), Arc::clone(&services));
            for frame in visible.collect::<Vec<_>>().await {
                if let Some(FeedItem::Event(event)) = frame.item {
                    changed_kinds.insert(event.change.name());
                    events.push(event);
                }
            }
            changed_kinds.extend(CHANGES.into_iter().filter(|_| !is_complete));
        } else {
            let scope = self.caller.read_scope(Area::Devices);
            let state_counts = self.context.summaries.states(services.as_ref(), &scope);
            let state_counts = timeout(COUNT_TIMEOUT, state_counts).await;
            let state_counts = state_counts.ok().and_then(Result::ok);
            if state_counts != self.state_counts {
                changed_kinds.insert("presence");
            }
            self.state_counts = state_counts;
        }

        Digest {
            at: services.clock.wall().into(),
            changed: changed_kinds.into_iter().collect(),
            events,
        }
    }
}

/// Drains the available events. Returns the client's latest ones, and `true` if none was missed.
fn drain_client_events(feed: &mut EventStream, client: &str) -> (Vec<Event>, bool) {
    let mut events = Vec::new();
    let mut is_complete = true;
    for scanned in 1..=SCANNED_MAX {
        // Tokio's cooperative yielding would look like an empty stream.
        match unconstrained(feed.next()).now_or_never().flatten() {
            Some(FeedItem::Event(event)) if event.client == client => events.push(event),
            Some(FeedItem::Event(_)) => {},
            Some(FeedItem::Lagged { .. }) => is_complete = false,
            None => break,
        }
        is_complete &= scanned < SCANNED_MAX;
    }

    let omitted = events.len().saturating_sub(DIGEST_EVENTS_MAX);
    (events.split_off(omitted), is_complete && omitted == 0)
}
