//! Filters an event stream by the reader's device scope.

use std::{collections::BTreeSet, future, sync::Arc};

use futures_util::{Stream, StreamExt};
use umbel_core::{access::Area, ids::DeviceId};

use super::{Change, Event, FeedItem, Frame};
use crate::{Services, access::StreamPrincipal};

/// Concurrent device lookups. Some are RPCs to other nodes.
const LOOKUP_CONCURRENCY: usize = 32;
/// Devices tracked per reader, so that the deletion of a visible device is delivered. Beyond this
/// limit, a deletion may be missed.
const SEEN_MAX: usize = 10_000;

/// Visibility of an event's device.
enum DeviceVisibility {
    Visible,
    Hidden,
    Gone,
    /// The lookup failed.
    Unknown,
}

/// Keeps the events that the reader may see when they arrive. An event that cannot be checked becomes a gap.
pub fn filter_visible(
    feed: impl Stream<Item = Frame> + Send,
    principal: StreamPrincipal,
    services: Arc<Services>,
) -> impl Stream<Item = Frame> + Send {
    let checks =
        feed.map(move |frame| check_visibility(frame, principal.clone(), Arc::clone(&services)));
    let mut visible_clients = BTreeSet::new();
    checks
        .buffered(LOOKUP_CONCURRENCY)
        .filter_map(move |(mut frame, visibility)| {
            if let (Some(FeedItem::Event(event)), Some(DeviceVisibility::Unknown)) =
                (&frame.item, &visibility)
            {
                frame.item = Some(FeedItem::Lagged {
                    next: event.sequence + 1,
                });
            }

            let is_visible = match (&frame.item, visibility) {
                (None | Some(FeedItem::Lagged { .. }), _) | (_, None) => true,
                (Some(FeedItem::Event(event)), Some(visibility)) => {
                    track_visibility(&mut visible_clients, event, &visibility)
                },
            };
            future::ready(is_visible.then_some(frame))
        })
}

fn track_visibility(
    visible_clients: &mut BTreeSet<String>,
    event: &Event,
    visibility: &DeviceVisibility,
) -> bool {
    match visibility {
        DeviceVisibility::Visible => {
            if visible_clients.len() == SEEN_MAX {
                visible_clients.clear();
            }
            visible_clients.insert(event.client.clone());
            true
        },
        DeviceVisibility::Hidden => {
            visible_clients.remove(&event.client);
            false
        },
        DeviceVisibility::Unknown => false,
        DeviceVisibility::Gone => visible_clients.remove(&event.client),
    }
}

/// Looks up the event's device if the reader has a device scope.
async fn check_visibility(
    frame: Frame,
    principal: StreamPrincipal,
    services: Arc<Services>,
) -> (Frame, Option<DeviceVisibility>) {
    let (Some(FeedItem::Event(event)), false) = (&frame.item, frame.is_replayed) else {
        return (frame, None);
    };

    let scope = principal.read_scope(match event.change {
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
    if scope.is_unrestricted() {
        return (frame, None);
    }
    if scope.is_empty() {
        return (frame, Some(DeviceVisibility::Hidden));
    }

    let visibility = match DeviceId::parse(&event.client) {
        Ok(device) => match services.devices.get(&device).await {
            Ok(Some(device)) if scope.contains(&device) => DeviceVisibility::Visible,
            Ok(None) => DeviceVisibility::Gone,
            Ok(Some(_)) => DeviceVisibility::Hidden,
            Err(_) => DeviceVisibility::Unknown,
        },
        Err(_) => DeviceVisibility::Hidden,
    };
    (frame, Some(visibility))
}
