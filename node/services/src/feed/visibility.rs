//! What somebody sees of the events, whose right is for some devices only.

use std::{collections::BTreeSet, future, sync::Arc};

use futures_util::{Stream, StreamExt};
use umbel_core::{access::Area, ids::DeviceId};

use super::{Change, Event, Feed};
use crate::{Services, access::Reader};

/// Records that are asked for at once; some are on other nodes.
const AT_ONCE: usize = 32;
/// Devices that are remembered for one reader, so that the end of a record is shown to whoever saw it. Beyond, it may be
/// missed.
const SEEN_MAX: usize = 10_000;

/// What is known of the device of an event.
enum Known {
    Seen,
    Hidden,
    Gone,
}

/// The events that the reader may see at the moment they come.
pub fn only_seen(
    feed: impl Stream<Item = Feed> + Send,
    reader: Reader,
    services: Arc<Services>,
) -> impl Stream<Item = Feed> + Send {
    let judged = feed.map(move |next| judge(next, reader.clone(), Arc::clone(&services)));
    let mut seen = BTreeSet::new();
    judged.buffered(AT_ONCE).filter_map(move |(next, known)| {
        let is_shown = match (&next, known) {
            (Feed::Lagged { .. }, _) | (_, None) => true,
            (Feed::Event(event), Some(known)) => remembers(&mut seen, event, &known),
        };
        future::ready(is_shown.then_some(next))
    })
}

fn remembers(seen: &mut BTreeSet<String>, event: &Event, known: &Known) -> bool {
    match known {
        Known::Seen => {
            if seen.len() == SEEN_MAX {
                seen.clear();
            }
            seen.insert(event.client.clone());
            true
        },
        Known::Hidden => {
            seen.remove(&event.client);
            false
        },
        Known::Gone => seen.remove(&event.client),
    }
}

/// Looks at the device of an event, if the reader's right depends on it.
async fn judge(next: Feed, reader: Reader, services: Arc<Services>) -> (Feed, Option<Known>) {
    let Feed::Event(event) = &next else {
        return (next, None);
    };
    let scope = reader.sees(match event.change {
        Change::Shadow { .. } => Area::Shadows,
        Change::Expiring { .. } => Area::Certificates,
        Change::Presence { .. }
        | Change::Attributes { .. }
        | Change::Execution { .. }
        | Change::Event { .. }
        | Change::Deleted
        | Change::Quarantined
        | Change::Released => Area::Devices,
    });
    if scope.is_whole() {
        return (next, None);
    }
    let known = match DeviceId::parse(&event.client) {
        Ok(device) => match services.devices.get(&device).await {
            Ok(Some(device)) if scope.has(&device) => Known::Seen,
            Ok(None) => Known::Gone,
            Ok(Some(_)) | Err(_) => Known::Hidden,
        },
        Err(_) => Known::Hidden,
    };
    (next, Some(known))
}
