//! State shared by all parts of the broker: configuration, storage, clocks, the fleet and peers.

use std::sync::{Arc, OnceLock};

use umbel_actors::ports::Clock;
use umbel_core::{
    ids::{ClientId, ShardId},
    time::Timestamp,
};
use umbel_storage::{Ledger, Nodes};

use super::{
    config::Config,
    delivery::QueueLimits,
    diagnostics::Tracer,
    downgraded::DowngradedPushes,
    extensions::Extensions,
    fleet::FleetPort,
    freshness::CatalogLease,
    lifetime::{FurthestClock, Moment},
    mailbox::Summaries,
    peers::Peers,
    provisioning::Provisioning,
    receipts::Receipts,
    reject::RejectionLimits,
    resend::Resends,
};

pub(crate) struct Common {
    pub(crate) config: Config,
    pub(crate) queue_limits: QueueLimits,
    pub(crate) ledger: Arc<dyn Ledger>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) nodes: Arc<dyn Nodes>,
    pub(crate) peers: Arc<dyn Peers>,
    pub(super) rejection_limits: RejectionLimits,
    pub(super) receipts: Receipts,
    pub(super) downgraded_pushes: DowngradedPushes,
    pub(super) resends: Resends,
    pub(crate) tracer: Tracer,
    pub(super) summaries: Summaries,
    pub(super) catalog_lease: OnceLock<Arc<dyn CatalogLease>>,
    is_standalone: bool,
    furthest_clock: FurthestClock,
    fleet: OnceLock<Arc<dyn FleetPort>>,
    provisioning: OnceLock<Arc<dyn Provisioning>>,
    pub(crate) extensions: Extensions,
}

impl Common {
    pub(super) fn new(
        config: Config,
        ledger: Arc<dyn Ledger>,
        clock: Arc<dyn Clock>,
        nodes: Arc<dyn Nodes>,
        peers: Arc<dyn Peers>,
    ) -> Self {
        Self {
            queue_limits: config.queue_limits(),
            summaries: Summaries::new(ledger.shards()),
            receipts: Receipts::new(ledger.shards()),
            downgraded_pushes: DowngradedPushes::new(ledger.shards()),
            tracer: Tracer::new(Arc::clone(&clock)),
            config,
            ledger,
            clock,
            nodes,
            is_standalone: peers.is_standalone(),
            peers,
            furthest_clock: FurthestClock::default(),
            rejection_limits: RejectionLimits::new(),
            resends: Resends::default(),
            catalog_lease: OnceLock::new(),
            fleet: OnceLock::new(),
            provisioning: OnceLock::new(),
            extensions: Extensions::default(),
        }
    }

    /// See [`Broker::attach`](super::Broker::attach).
    pub(super) fn attach_fleet(&self, fleet: Arc<dyn FleetPort>) {
        if self.fleet.set(fleet).is_err() {
            tracing::warn!("a fleet is attached already");
        }
    }

    /// See [`Broker::set_provisioning`](super::Broker::set_provisioning).
    pub(super) fn set_provisioning(&self, provisioning: Arc<dyn Provisioning>) {
        if self.provisioning.set(provisioning).is_err() {
            tracing::warn!("a provisioning handler is already attached");
        }
    }

    pub(super) fn provisioning(&self) -> Option<&Arc<dyn Provisioning>> {
        self.provisioning.get()
    }

    /// The fleet, once it is attached.
    pub(crate) fn fleet(&self) -> Option<&Arc<dyn FleetPort>> {
        self.fleet.get()
    }

    /// See [`CatalogLease::period`].
    pub(crate) fn lease_period(&self) -> Option<u64> {
        self.catalog_lease
            .get()
            .map_or(Some(0), |lease| lease.period())
    }

    /// The catalog lease if it has expired, so that the caller can wait for it.
    pub(crate) fn expired_lease(&self) -> Option<Arc<dyn CatalogLease>> {
        let lease = self.catalog_lease.get().filter(|lease| !lease.is_current());
        lease.map(Arc::clone)
    }

    /// Returns whether this node can never have peers.
    pub(crate) const fn is_standalone(&self) -> bool {
        self.is_standalone
    }

    /// Returns the cluster-wide time.
    pub(crate) fn now(&self) -> Timestamp {
        self.current_moment().wall
    }

    /// Returns the current time for message expiry checks.
    pub(crate) fn current_moment(&self) -> Moment {
        self.furthest_clock
            .moment_at(self.clock.shared(), self.clock.tick())
    }

    /// The shard of a client's record, queue and subscriptions.
    pub(crate) fn shard_of(&self, client: &ClientId) -> ShardId {
        ShardId::for_key(client.as_str(), self.ledger.shards())
    }
}
