//! The stream of device changes from all nodes.

mod heads;
mod model;
pub(crate) mod peers;
mod recent;
mod relay;
mod resume;
mod visibility;

use std::{
    pin::Pin,
    sync::{Arc, OnceLock},
};

use futures_util::{Stream, StreamExt as _, stream};
use umbel_actors::{Delivery, Events, FleetRouter};

use self::{heads::Heads, recent::PreviousRun, relay::Relay};
pub use self::{
    model::{CHANGES, Change, Event},
    relay::ForwardedEvent,
    resume::{Frame, StreamOptions},
    visibility::filter_visible,
};
use crate::cluster::ClusterService;

/// An item of an event stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FeedItem {
    Event(Event),
    /// Events before `next` are lost: the reader was too slow, or its cursor is too old.
    Lagged {
        /// Sequence number of the next event to come.
        next: u64,
    },
}

/// A feed of events; it ends when the node stops.
pub type EventStream = Pin<Box<dyn Stream<Item = FeedItem> + Send>>;

pub struct FeedService {
    router: FleetRouter,
    cluster: ClusterService,
    relay: Arc<Relay>,
    pub(crate) heads: Arc<Heads>,
    previous_run: OnceLock<PreviousRun>,
    /// Distinguishes the sequence numbers of this process from those of others.
    run_id: String,
}

impl FeedService {
    pub(crate) fn new(router: FleetRouter, cluster: ClusterService) -> Self {
        Self {
            relay: Relay::new(cluster.0.clock.wall()),
            run_id: format!("{:08x}", rand::random::<u32>()),
            heads: Heads::new(router.clone()),
            previous_run: OnceLock::new(),
            router,
            cluster,
        }
    }

    /// Streams events after sequence number `after`, or from now. Numbers increase across restarts,
    /// with gaps.
    pub fn events(&self, after: Option<u64>) -> EventStream {
        match after.and_then(|sequence| self.previous_run.get()?.after(sequence)) {
            // Number 0 causes a lag notice, for the time in which this node was down.
            Some(saved) => Box::pin(saved.chain(self.live_events(Some(0)))),
            None => self.live_events(after),
        }
    }

    /// The sequence number of the next event.
    fn position(&self) -> u64 {
        if self.cluster.0.transport.is_none() {
            return self.router.events(None).position();
        }
        self.relay.position()
    }

    fn live_events(&self, after: Option<u64>) -> EventStream {
        if self.cluster.0.transport.is_none() {
            return Box::pin(stream::unfold(self.router.events(after), next_feed_item));
        }
        self.relay.events(after, || {
            let local: EventStream =
                Box::pin(stream::unfold(self.router.events(None), next_feed_item));
            vec![local, peers::subscribe_to_peers(self.cluster.clone())]
        })
    }
}

async fn next_feed_item(mut events: Events) -> Option<(FeedItem, Events)> {
    let item = match events.next().await {
        Delivery::Event(event) => FeedItem::Event(event.as_ref().into()),
        Delivery::Lagged { next, .. } => FeedItem::Lagged { next },
        Delivery::Closed => return None,
    };
    Some((item, events))
}

/// Converts a fleet event for forwarding to another node.
pub fn to_forwarded_event(event: &umbel_actors::FleetEvent) -> ForwardedEvent {
    ForwardedEvent::from(&Event::from(event))
}
