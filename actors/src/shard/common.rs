//! State shared by all shards of a node.

use std::{
    collections::VecDeque,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use parking_lot::{Mutex, RwLock};
use ractor::ActorId;
use tokio::sync::{Notify, watch};
use umbel_core::{
    contracts::Contracts,
    ids::ShardId,
    overload::Cause,
    profiles::Profiles,
    rollouts::Rollouts,
    streams::{ErasureLog, HistoryPort, SinkPort},
    time::Tick,
};
use umbel_storage::{
    ledger::Ledger,
    nodes::{Nodes, Reachability},
};

use super::{Shard, gateways::Gateways, slot::Slot};
use crate::{
    bookkeeping::{
        admission::{PermitPool, PoolPermit},
        congestion::{CongestionWindow, QueueOrder, WindowLimits},
        enrolment_locks::EnrolmentLocks,
        incarnations::Incarnations,
        lost_gateways::Departures,
        presence_counts::PresenceTotals,
        takeover_limit::TakeoverLimiter,
        wills::Wills,
    },
    changes::Consumers,
    config::Config,
    configurations::state::Configurations,
    erasure::rebuild::RebuildState,
    feed::Feed,
    gateway::rejections::LastRejection,
    metrics::Meters,
    model::Refused,
    ports::{Clock, Outbox},
    profiles::repair::ShadowRepairs,
    relays::watches::RelayWatches,
    streams::registry::Streams,
};

/// Idle actors to try evicting when another must wake. Bounds the work per command.
const EVICTION_ATTEMPTS_MAX: usize = 32;

/// Limits of an owner's concurrent connects from all gateways. Gateways do not coordinate, and a
/// connect committed after its gateway timed out is wasted work.
///
/// On a busy machine, much of the latency is scheduling delay, which a smaller window does not shorten.
/// The minimum therefore still fills the log entries.
const CONNECT_LIMITS: WindowLimits = WindowLimits {
    initial: 256,
    min: 256,
    max: 4_096,
    latency_threshold: Duration::from_millis(500),
    spare_latency: Duration::from_millis(160),
    order: QueueOrder::AdaptiveLifo,
};

/// An idle actor with cached state.
pub(crate) struct IdleActor {
    pub(crate) due_at: Tick,
    pub(crate) actor: ActorId,
    pub(crate) slot: Arc<Slot>,
    pub(crate) shard: Arc<Shard>,
}

pub(crate) struct Common {
    pub(crate) config: Config,
    pub(crate) ledger: Arc<dyn Ledger>,
    pub(crate) nodes: Arc<dyn Nodes>,
    pub(crate) outbox: Arc<dyn Outbox>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) incarnations: Incarnations,
    pub(crate) departures: Departures,
    pub(crate) last_rejection: LastRejection,
    pub(crate) takeover_limiter: TakeoverLimiter,
    pub(crate) enrolment_locks: EnrolmentLocks,
    pub(crate) wills: Wills,
    pub(crate) configurations: Configurations,
    /// `None` until the catalog is loaded.
    pub(crate) rollouts: watch::Sender<Option<Arc<Rollouts>>>,
    /// Changes whenever this node starts or stops serving a shard.
    pub(crate) owner_changes: watch::Sender<u64>,
    pub(crate) feed: Arc<Feed>,
    pub(crate) change_consumers: OnceLock<Arc<dyn Consumers>>,
    pub(crate) expects_change_consumers: AtomicBool,
    /// Signaled when the change log may have exceeded its size.
    pub(crate) change_log_full: Notify,
    pub(crate) meters: Meters,
    pub(crate) presence_totals: PresenceTotals,
    pub(crate) in_flight: Arc<PermitPool>,
    /// Number of request IDs that all shards remember for deduplication.
    pub(crate) request_id_count: Arc<AtomicUsize>,
    /// Limits in-flight connects.
    pub(crate) connect_window: CongestionWindow,
    pub(crate) awake_permits: Arc<PermitPool>,
    /// Limits the number of devices with a retained heartbeat payload.
    pub(crate) heartbeat_permits: Arc<PermitPool>,
    pub(crate) streams: Streams,
    pub(crate) contracts: ArcSwap<Contracts>,
    pub(crate) profiles: ArcSwap<Profiles>,
    pub(crate) relays: RelayWatches,
    pub(crate) shadow_repairs: Arc<ShadowRepairs>,
    /// Unset if the fleet stores no history.
    pub(crate) history: OnceLock<Arc<dyn HistoryPort>>,
    pub(crate) sinks: OnceLock<Arc<dyn SinkPort>>,
    pub(crate) erasures: Arc<RwLock<ErasureLog>>,
    pub(crate) erasure_rebuild: RebuildState,
    /// Unset if the fleet has no router. Weak, because the router owns the fleet.
    gateways: OnceLock<Weak<dyn Gateways>>,
    /// Idle actors, longest idle first. Each awake actor appears at most once.
    idle_actors: Mutex<VecDeque<IdleActor>>,
    serving: AtomicBool,
    stopping: AtomicBool,
}

impl Common {
    pub(crate) fn all_shards_have_owners(&self) -> bool {
        let mut gone_peers = self.nodes.peers();
        gone_peers.retain(|peer| peer.reachability == Reachability::Gone);
        (0..self.ledger.shards()).all(|shard| {
            let owner = self.nodes.owner(ShardId(shard));
            owner.is_some_and(|owner| gone_peers.iter().all(|peer| peer.node != owner.node))
        })
    }

    pub(crate) fn new(
        config: Config,
        ledger: Arc<dyn Ledger>,
        nodes: Arc<dyn Nodes>,
        outbox: Arc<dyn Outbox>,
        clock: Arc<dyn Clock>,
    ) -> Arc<Self> {
        Arc::new(Self {
            feed: Arc::new(Feed::new(config.feed_capacity, clock.wall())),
            change_consumers: OnceLock::new(),
            expects_change_consumers: AtomicBool::new(false),
            change_log_full: Notify::new(),
            meters: Meters::new(),
            presence_totals: PresenceTotals::default(),
            in_flight: PermitPool::new(config.node_in_flight_max),
            request_id_count: Arc::default(),
            connect_window: CongestionWindow::new(WindowLimits {
                latency_threshold: config.timeout_scale.apply(CONNECT_LIMITS.latency_threshold),
                spare_latency: config.timeout_scale.apply(CONNECT_LIMITS.spare_latency),
                ..CONNECT_LIMITS
            }),
            awake_permits: PermitPool::new(config.awake_max),
            heartbeat_permits: PermitPool::new(config.last_heartbeats_max),
            streams: Streams::new(),
            contracts: ArcSwap::default(),
            profiles: ArcSwap::default(),
            relays: RelayWatches::default(),
            shadow_repairs: Arc::default(),
            history: OnceLock::new(),
            sinks: OnceLock::new(),
            erasures: Arc::default(),
            erasure_rebuild: RebuildState::default(),
            gateways: OnceLock::new(),
            idle_actors: Mutex::default(),
            serving: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
            incarnations: Incarnations::default(),
            departures: Departures::default(),
            last_rejection: LastRejection::default(),
            takeover_limiter: TakeoverLimiter::default(),
            enrolment_locks: EnrolmentLocks::default(),
            wills: Wills::default(),
            configurations: Configurations::new(&config.rules.configuration),
            rollouts: watch::Sender::new(None),
            owner_changes: watch::Sender::new(0),
            config,
            ledger,
            nodes,
            outbox,
            clock,
        })
    }

    /// Returns the fleet's router, if it is attached and still alive.
    pub(crate) fn gateways(&self) -> Option<Arc<dyn Gateways>> {
        self.gateways.get()?.upgrade()
    }

    /// Attaches the router. Only the first call has an effect.
    pub(crate) fn attach_router(&self, gateways: Weak<dyn Gateways>) {
        if self.gateways.set(gateways).is_err() {
            tracing::error!("a fleet router is already attached");
        }
    }

    /// Rejects a connect that got no permit.
    pub(crate) fn reject_connect(&self) -> Refused {
        self.meters.refused(Refused::Overloaded);
        if !crate::caller::has_left() {
            self.config.shedder.record(Cause::ConnectRate, 1);
        }
        Refused::Overloaded
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Whether the fleet has started recovery, so that shards acquired later are recovered too.
    pub(crate) fn is_serving(&self) -> bool {
        self.serving.load(Ordering::Acquire)
    }

    pub(crate) fn serve(&self) {
        self.serving.store(true, Ordering::Release);
    }

    pub(crate) fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
    }

    /// Acquires a permit to wake an actor, evicting an idle actor if necessary.
    pub(crate) fn acquire_awake_permit(&self) -> Option<PoolPermit> {
        for _ in 0..EVICTION_ATTEMPTS_MAX {
            if let Some(permit) = self.awake_permits.try_acquire() {
                return Some(permit);
            }
            let idle_actor = self.idle_actors.lock().pop_front()?;
            idle_actor
                .shard
                .sleep_if_idle(&idle_actor.slot, idle_actor.actor, None);
        }
        None
    }

    pub(crate) fn queue_idle(&self, idle_actor: IdleActor) {
        self.idle_actors.lock().push_back(idle_actor);
    }

    /// Puts actors to sleep whose idle timeout has expired.
    pub(crate) fn sleep_expired(&self, now: Tick) {
        loop {
            let idle_actor = {
                let mut queue = self.idle_actors.lock();
                match queue.front() {
                    Some(first) if first.due_at <= now => queue.pop_front(),
                    Some(_) | None => None,
                }
            };
            let Some(idle_actor) = idle_actor else { return };
            idle_actor
                .shard
                .sleep_if_idle(&idle_actor.slot, idle_actor.actor, Some(now));
        }
    }

    /// Clears the idle queue, whose references keep the shards alive.
    pub(crate) fn clear_idle(&self) {
        self.idle_actors.lock().clear();
    }
}
