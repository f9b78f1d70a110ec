//! What changed, once a second: for pages, which then read again what they show.
//!
//! A reader of all events costs every node work for each of them. A digest of the fleet reads none: it compares counts. Only
//! that of one client looks through the events, a second's worth at a time.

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
use umbel_actors::Counted;
use umbel_core::access::Area;
use umbel_services::{
    access::{Permit, Principal, Reader},
    feed::{CHANGES, Event, EventStream, Feed, only_seen},
};

use super::{RETRY, until_stop};
use crate::{
    api::{
        Context,
        fleet::model::Digest,
        input::{Parameters, TextFilter},
        openapi::problems::Always,
    },
    metrics as names,
    problem::Problem,
};

const EVERY: Duration = Duration::from_secs(1);
/// After so many looks without a change there is a digest all the same: the reader knows that the link is well.
const QUIET_LOOKS_MAX: u32 = 5;
/// Another node that hangs must not make this one look silent.
const COUNTED_WITHIN: Duration = Duration::from_secs(1);
/// Events that one look goes through, and those that it tells.
const SCANNED_MAX: usize = 20_000;
const TOLD_MAX: usize = 100;

/// The subject of a digest.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct Subject {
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
    params(Subject),
    responses(
        (status = 200, description = "An event stream. Each event is named `digest`, and its `data` is a Digest",
            body = String, content_type = "text/event-stream"),
        Always
    )
)]
pub(crate) async fn stream(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    parameters: Parameters,
) -> Result<Response, Problem> {
    parameters.reject_repeats()?;
    let client = parameters.parse::<Subject>()?.client.text;
    let permit = context.stream_slot(&principal)?;
    let reader = Reader::new(principal);
    let gatekeeper = Arc::clone(&context.gatekeeper);
    let shut_out = reader.clone().until_shut_out(gatekeeper, Area::Devices);
    let stop = context.stop.clone();
    let mut watcher = Watcher {
        followed: client.map(|client| (client, context.services.feed.events(None))),
        context,
        reader,
        catalog: 0,
        states: None,
        _held: (permit, names::Open::new(names::STREAMS, "api")),
    };
    // What the first look finds is how things are, not a change.
    let mut first = watcher.look().await;
    first.changed.retain(|_| !first.events.is_empty());
    let later = stream::unfold(watcher, async |mut watcher| {
        Some((watcher.next().await, watcher))
    });
    let digests = stream::iter([first]).chain(later).map(|digest| {
        let data = serde_json::to_string(&digest).unwrap_or_default();
        let frame = sse::Event::default().retry(RETRY).event("digest");
        Ok::<_, Infallible>(frame.data(data))
    });
    let digests = until_stop(digests.take_until(Box::pin(shut_out)), stop);
    Ok(Sse::new(digests).into_response())
}

/// What one reader has been told.
struct Watcher {
    context: Context,
    reader: Reader,
    followed: Option<(String, EventStream)>,
    catalog: u64,
    states: Option<Arc<Counted>>,
    _held: (Permit, names::Open),
}

impl Watcher {
    async fn next(&mut self) -> Digest {
        let mut looks = 0;
        loop {
            sleep(EVERY).await;
            looks += 1;
            let digest = self.look().await;
            if !digest.changed.is_empty() || looks == QUIET_LOOKS_MAX {
                return digest;
            }
        }
    }

    async fn look(&mut self) -> Digest {
        let mut changed = BTreeSet::new();
        let catalog = self.context.services.catalog.revision();
        if std::mem::replace(&mut self.catalog, catalog) != catalog {
            changed.insert("catalog");
        }
        let services = Arc::clone(&self.context.services);
        let mut events = Vec::new();
        if let Some((client, feed)) = &mut self.followed {
            let (found, is_whole) = waiting(feed, client);
            let found = stream::iter(found).map(Feed::Event);
            let seen = only_seen(found, self.reader.clone(), Arc::clone(&services));
            for next in seen.collect::<Vec<_>>().await {
                if let Feed::Event(event) = next {
                    changed.insert(event.change.name());
                    events.push(event);
                }
            }
            changed.extend(CHANGES.into_iter().filter(|_| !is_whole));
        } else {
            let scope = self.reader.sees(Area::Devices);
            let states = self.context.summaries.states(services.as_ref(), &scope);
            let states = timeout(COUNTED_WITHIN, states).await;
            let states = states.ok().and_then(Result::ok);
            if states != self.states {
                changed.insert("presence");
            }
            self.states = states;
        }
        Digest {
            at: services.clock.wall().into(),
            changed: changed.into_iter().collect(),
            events,
        }
    }
}

/// The latest events of a client among those that have come, and whether none was missed.
fn waiting(feed: &mut EventStream, client: &str) -> (Vec<Event>, bool) {
    let (mut found, mut is_whole) = (Vec::new(), true);
    for scanned in 1..=SCANNED_MAX {
        // Tokio would have it pause after some, which would look like the end.
        match unconstrained(feed.next()).now_or_never().flatten() {
            Some(Feed::Event(event)) if event.client == client => found.push(event),
            Some(Feed::Event(_)) => {},
            Some(Feed::Lagged { .. }) => is_whole = false,
            None => break,
        }
        is_whole &= scanned < SCANNED_MAX;
    }
    let older = found.len().saturating_sub(TOLD_MAX);
    (found.split_off(older), is_whole && older == 0)
}
