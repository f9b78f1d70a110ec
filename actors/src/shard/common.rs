//! What all shards of a node share.

use std::{
    collections::VecDeque,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use ractor::ActorId;
use tokio::sync::watch;
use umbel_core::{
    cluster::Release,
    device::{Input, Rules},
    profiles::Profiles,
    rollouts::Rollouts,
    streams::HistoryPort,
    time::Tick,
};
use umbel_storage::{ledger::Ledger, nodes::Nodes};

use super::{Shard, gateways::Gateways, slot::Slot};
use crate::{
    bookkeeping::{
        admission::{Place, Places},
        congestion::{CongestionWindow, Sizes},
        incarnations::Lives,
        lost_gateways::Departures,
        presence_counts::Census,
        takeover_limit::TakeOvers,
        wills::Wills,
    },
    config::Config,
    configurations::state::Configurations,
    feed::Feed,
    metrics::Meters,
    ports::{Clock, Outbox},
    streams::registry::Streams,
};

/// How many idle actors are looked at to make room for one that is needed. A bound on the work of one command.
const ROOM_TRIES: usize = 32;

/// Connects that an owner works on at once, whoever asks: gateways do not know of each other, and what is committed after they
/// gave it up was done for nobody.
const CONNECTS: Sizes = Sizes {
    first: 256,
    min: 16,
    max: 4_096,
    quick: Duration::from_millis(500),
};

/// An actor that has nothing to do and holds state hot.
pub(crate) struct Idle {
    pub(crate) due: Tick,
    pub(crate) actor: ActorId,
    pub(crate) slot: Arc<Slot>,
    pub(crate) shard: Arc<Shard>,
}

pub(crate) struct Common {
    pub(crate) config: Config,
    pub(crate) ledger: Arc<dyn Ledger>,
    /// This node and the others.
    pub(crate) nodes: Arc<dyn Nodes>,
    pub(crate) outbox: Arc<dyn Outbox>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) lives: Lives,
    pub(crate) departures: Departures,
    pub(crate) take_overs: TakeOvers,
    pub(crate) wills: Wills,
    pub(crate) configurations: Configurations,
    /// None until the catalog was read.
    pub(crate) rollouts: watch::Sender<Option<Arc<Rollouts>>>,
    /// Changes whenever a shard begins or ends to be served here.
    pub(crate) moves: watch::Sender<u64>,
    pub(crate) feed: Arc<Feed>,
    pub(crate) meters: Meters,
    pub(crate) census: Census,
    pub(crate) in_flight: Arc<Places>,
    /// Connects that are worked on.
    pub(crate) connects: CongestionWindow,
    pub(crate) awake: Arc<Places>,
    /// Devices whose last words are kept.
    pub(crate) last_words: Arc<Places>,
    pub(crate) streams: Streams,
    pub(crate) profiles: ArcSwap<Profiles>,
    /// None for a fleet that keeps none.
    pub(crate) history: OnceLock<Arc<dyn HistoryPort>>,
    /// None for a fleet without a router. The router holds the fleet, so not the other way round, too.
    gateways: OnceLock<Weak<dyn Gateways>>,
    /// Idle actors, the longest idle first. Each awake actor is in it at most once.
    idle: Mutex<VecDeque<Idle>>,
    serving: AtomicBool,
    stopping: AtomicBool,
}

impl Common {
    pub(crate) fn new(
        config: Config,
        (ledger, nodes): (Arc<dyn Ledger>, Arc<dyn Nodes>),
        outbox: Arc<dyn Outbox>,
        clock: Arc<dyn Clock>,
    ) -> Arc<Self> {
        Arc::new(Self {
            feed: Arc::new(Feed::new(config.feed_capacity, clock.wall())),
            meters: Meters::new(),
            census: Census::default(),
            in_flight: Places::new(config.node_in_flight_max),
            connects: CongestionWindow::new(CONNECTS),
            awake: Places::new(config.awake_max),
            last_words: Places::new(config.last_words_max),
            streams: Streams::new(),
            profiles: ArcSwap::default(),
            history: OnceLock::new(),
            gateways: OnceLock::new(),
            idle: Mutex::default(),
            serving: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
            lives: Lives::default(),
            departures: Departures::default(),
            take_overs: TakeOvers::default(),
            wills: Wills::default(),
            configurations: Configurations::new(&config.rules.configuration),
            rollouts: watch::Sender::new(None),
            moves: watch::Sender::new(0),
            config,
            ledger,
            nodes,
            outbox,
            clock,
        })
    }

    /// Who asks gateways: the router of this fleet, once it is there and as long as it is.
    pub(crate) fn gateways(&self) -> Option<Arc<dyn Gateways>> {
        self.gateways.get()?.upgrade()
    }

    /// There is one router to a fleet: the first.
    pub(crate) fn ask_through(&self, gateways: Weak<dyn Gateways>) {
        if self.gateways.set(gateways).is_err() {
            tracing::error!("a fleet router is already attached");
        }
    }

    /// What an older release than this one does not know must not be written.
    pub(crate) fn oldest_release(&self) -> Release {
        self.nodes.oldest_release()
    }

    /// The rules for an input. As long as a member of the cluster is of release 0.1.0, shadows hold no number that it could
    /// not read, and devices are in no groups: it may own the shard next.
    pub(crate) fn rules_for(&self, input: &Input) -> Rules {
        let mut rules = self.config.rules.clone();
        if matches!(input, Input::Shadow { .. }) {
            rules.shadow.json.wide_numbers &= self.oldest_release() >= Release::V0_2;
        }
        if matches!(
            input,
            Input::Create { .. }
                | Input::SetAttributes { .. }
                | Input::Shadow { .. }
                | Input::ExpireShadow { .. }
        ) {
            rules.groups &= self.oldest_release() >= Release::V0_2;
        }
        rules
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Whether the fleet was told to recover, so that shards which come later are recovered too.
    pub(crate) fn is_serving(&self) -> bool {
        self.serving.load(Ordering::Acquire)
    }

    pub(crate) fn serve(&self) {
        self.serving.store(true, Ordering::Release);
    }

    pub(crate) fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
    }

    /// A place for an actor that has to wake, if need be taken from one that has nothing to do.
    pub(crate) fn place_awake(&self) -> Option<Place> {
        for _ in 0..ROOM_TRIES {
            if let Some(place) = self.awake.take() {
                return Some(place);
            }
            let idle = self.idle.lock().pop_front()?;
            idle.shard.lull_idle(&idle.slot, idle.actor, None);
        }
        None
    }

    /// Notes an actor that became idle.
    pub(crate) fn queue_idle(&self, idle: Idle) {
        self.idle.lock().push_back(idle);
    }

    /// Puts to sleep what has been idle for long enough.
    pub(crate) fn lull_due(&self, now: Tick) {
        loop {
            let idle = {
                let mut queue = self.idle.lock();
                match queue.front() {
                    Some(first) if first.due <= now => queue.pop_front(),
                    Some(_) | None => None,
                }
            };
            let Some(idle) = idle else { return };
            idle.shard.lull_idle(&idle.slot, idle.actor, Some(now));
        }
    }

    /// Lets go of everything that keeps shards alive.
    pub(crate) fn forget_idle(&self) {
        self.idle.lock().clear();
    }
}
