//! The stream of device changes from all nodes.

mod model;
pub(crate) mod peers;
mod relay;
mod visibility;

use std::{pin::Pin, sync::Arc};

use futures_util::{Stream, stream};
use umbel_actors::{Delivery, Events, FleetRouter};

use self::relay::Relay;
pub use self::{
    model::{CHANGES, Change, Event},
    relay::Carried,
    visibility::only_seen,
};
use crate::cluster::ClusterService;

/// What an event feed says next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Feed {
    /// Something happened.
    Event(Event),
    /// Events before `next` are gone: the reader was too slow, or asked for too old ones.
    Lagged {
        /// Sequence number of the next event to come.
        next: u64,
    },
}

/// A feed of events; it ends when the node stops.
pub type EventStream = Pin<Box<dyn Stream<Item = Feed> + Send>>;

pub struct FeedService {
    router: FleetRouter,
    cluster: ClusterService,
    relay: Arc<Relay>,
}

impl FeedService {
    pub(crate) fn new(router: FleetRouter, cluster: ClusterService) -> Self {
        Self {
            relay: Relay::new(cluster.0.clock.wall()),
            router,
            cluster,
        }
    }

    /// Events after the one with this number, or from now on. Numbers rise over restarts too, with gaps.
    pub fn events(&self, after: Option<u64>) -> EventStream {
        if self.cluster.0.transport.is_none() {
            return Box::pin(stream::unfold(self.router.events(after), next));
        }
        self.relay.events(after, || {
            let here: EventStream = Box::pin(stream::unfold(self.router.events(None), next));
            vec![here, peers::of_others(self.cluster.clone())]
        })
    }
}

async fn next(mut events: Events) -> Option<(Feed, Events)> {
    let feed = match events.next().await {
        Delivery::Event(event) => Feed::Event(event.as_ref().into()),
        Delivery::Lagged { next, .. } => Feed::Lagged { next },
        Delivery::Closed => return None,
    };
    Some((feed, events))
}

/// An event of the fleet, to be carried to another node.
pub fn carried(event: &umbel_actors::FleetEvent) -> Carried {
    Carried::from(&Event::from(event))
}
