//! Connects this node's components to the cluster, or to standalone substitutes.

use std::{sync::Arc, time::Duration};

use tokio::task::JoinHandle;
use umbel_actors::ports::Clock;
use umbel_cluster::{
    ClockOffsets,
    gossip::Gossip,
    link::{Transport, tcp::TcpTransport},
    meta::{CatalogStore, Freshness, Meta, MetaConfig, RevocationStore, ShardGroups},
};
use umbel_core::time::Timestamp;
use umbel_engine::{
    Member,
    drain::{self, Drainer},
    peers::FleetHandler,
};
use umbel_mqtt::broker::Broker;
use umbel_services::{
    cluster::{
        self, ClusterService, ControlPlane, HandoverProgress, LocalNode, MetaControlPlane,
        SnapshotReaders, Standalone, UsageLog,
    },
    identity::AccessControl,
};
use umbel_storage::{Ledger, memory::OneNode, nodes::Nodes};

use super::{
    disk::{Disk, LocalIdentity, exit_fatally},
    engine::Engine,
    error::StartError,
    link::{Link, MembershipSync},
    readiness::Readiness,
};
use crate::{clock::SystemClock, config::Config};

/// The cluster-aware parts of a node.
pub(super) struct Cluster {
    /// Membership and shard ownership.
    pub(super) nodes: Arc<dyn Nodes>,
    control_plane: Arc<dyn ControlPlane>,
    pub(super) catalog: Arc<CatalogStore>,
    pub(super) revocations: Arc<RevocationStore>,
    /// Tracks whether the catalog and the revocations are up to date.
    pub(super) freshness: Arc<Freshness>,
    started_at: Timestamp,
    /// Serves fleet requests from other nodes.
    pub(super) fleet_handler: Option<FleetHandler>,
    /// `None` on a standalone node.
    components: Option<ClusterComponents>,
}

/// Components that run only in cluster mode.
struct ClusterComponents {
    transport: Arc<TcpTransport>,
    gossip: Arc<Gossip>,
    meta: Arc<Meta>,
    clock_offsets: Arc<ClockOffsets>,
    /// Whether this start creates the cluster.
    is_new: bool,
    membership_sync: JoinHandle<()>,
    drainer: Option<JoinHandle<()>>,
}

impl Cluster {
    pub(super) fn standalone(
        identity: LocalIdentity,
        disk: &Disk,
        clock: &Arc<dyn Clock>,
    ) -> Result<Self, StartError> {
        let ledger = Arc::clone(&disk.shards) as Arc<dyn Ledger>;
        let boot = disk.shards.boot();
        let now = clock.wall();
        let wall_clock = Arc::clone(clock);
        let wall_clock: umbel_cluster::meta::Clock = Arc::new(move || wall_clock.wall());
        let groups = || Arc::new(ShardGroups(Arc::clone(&disk.shards)));
        let on_fatal = || Arc::new(|reason: String| exit_fatally(&reason));
        let catalog = CatalogStore::standalone(groups(), Arc::clone(&wall_clock), on_fatal())?;
        let revocations = RevocationStore::standalone(groups(), wall_clock, on_fatal())?;

        Ok(Self {
            nodes: Arc::new(OneNode::with_boot(identity.node, boot, ledger)),
            control_plane: Arc::new(Standalone::new(identity.node, identity.shard_count, now)),
            catalog: Arc::new(catalog),
            revocations: Arc::new(revocations),
            freshness: Freshness::standalone(),
            started_at: now,
            fleet_handler: None,
            components: None,
        })
    }

    /// Starts this node as a cluster member.
    pub(super) fn join(
        config: &Config,
        link: Link,
        disk: &Disk,
        system_clock: &Arc<SystemClock>,
    ) -> Result<Self, StartError> {
        let clock = Arc::clone(system_clock) as Arc<dyn Clock>;
        let transport = Arc::clone(&link.transport) as Arc<dyn Transport>;
        let shared_clock = Arc::clone(&clock);
        let Member {
            nodes,
            meta,
            clock_offsets,
        } = Member::start(
            &disk.shards,
            &transport,
            &link.control,
            &clock,
            system_clock.cluster(),
            MetaConfig {
                init: link.identity.init_command(&link.profile),
                profile: link.profile.clone(),
                moving_max: config.cluster.transfers_max,
                clock: Arc::new(move || shared_clock.shared()),
                on_fatal: Arc::new(|reason: String| exit_fatally(&reason)),
            },
        )?;

        let bootstrap = config
            .cluster
            .link
            .as_ref()
            .and_then(|link| link.bootstrap.as_ref());
        let secret = bootstrap.map(|bootstrap| &bootstrap.secret);
        link.transport
            .serve_join(meta.bootstrap_handler(secret, &link.identity.ca_certificate));

        let is_new = link.identity.bootstrap.is_some();
        let gossip = Arc::new(link.gossip);
        let membership_sync = MembershipSync {
            meta: Arc::clone(&meta),
            transport: Arc::clone(&link.transport),
            gossip: Arc::clone(&gossip),
            identity: link.identity,
            profile: link.profile,
            name: bootstrap.map(|bootstrap| bootstrap.name.clone()),
            address: link.address,
            data_dir: config.node.data_dir.clone(),
            clock: Arc::clone(&clock),
        };

        Ok(Self {
            nodes,
            control_plane: Arc::new(MetaControlPlane {
                meta: Arc::clone(&meta),
                clock: Arc::clone(&clock),
            }),
            catalog: Arc::new(meta.catalog()),
            revocations: Arc::new(meta.revocations()),
            freshness: Freshness::start(&meta, &link.control, config.cluster.leaderless_max),
            started_at: clock.wall(),
            fleet_handler: None,
            components: Some(ClusterComponents {
                transport: link.transport,
                gossip,
                meta,
                clock_offsets,
                is_new,
                membership_sync: membership_sync.start(),
                drainer: None,
            }),
        })
    }

    pub(super) fn transport(&self) -> Option<Arc<dyn Transport>> {
        let components = self.components.as_ref()?;
        Some(Arc::clone(&components.transport) as Arc<dyn Transport>)
    }

    pub(super) fn is_standalone(&self) -> bool {
        self.components.is_none()
    }

    /// Whether this node can change the catalog at startup without other nodes.
    pub(super) fn starts_alone(&self) -> bool {
        let components = self.components.as_ref();
        components.is_none_or(|components| components.is_new)
    }

    /// Builds the cluster readiness checks.
    pub(super) fn readiness(&self, shard_count: u16) -> Readiness {
        Readiness {
            nodes: Arc::clone(&self.nodes),
            control_plane: Arc::clone(&self.control_plane),
            shard_count,
            clock_offsets: self.clocks(),
            is_standalone: self.is_standalone(),
        }
    }

    fn clocks(&self) -> Option<Arc<ClockOffsets>> {
        let components = self.components.as_ref()?;
        Some(Arc::clone(&components.clock_offsets))
    }

    /// Creates the operator service and serves it to peers.
    pub(super) fn start_service(
        &self,
        config: &Config,
        disk: &Disk,
        engine: &Engine,
        clock: &Arc<dyn Clock>,
        access: &Arc<AccessControl>,
    ) -> ClusterService {
        let service = ClusterService(Arc::new(LocalNode {
            rules: umbel_services::rules::RuleEngine::new(&engine.broker, &engine.sinks.sinks),
            artifacts: umbel_services::artifacts::ArtifactStore::new(
                &config.node.data_dir,
                &self.catalog,
                &engine.broker,
                clock,
            ),
            shards: Arc::clone(&disk.shards),
            broker: Arc::clone(&engine.broker),
            fleet: engine.router.local().clone(),
            media: engine.media.clone(),
            history: engine.history.clone(),
            nodes: Arc::clone(&self.nodes),
            transport: self.transport(),
            control_plane: Arc::clone(&self.control_plane),
            clock: Arc::clone(clock),
            clock_offsets: self.clocks(),
            started_at: self.started_at,
            snapshot_readers: SnapshotReaders::default(),
            backups: umbel_services::backup::ScheduleState::default(),
            usage: UsageLog::default(),
            handover: HandoverProgress::default(),
            sinks: Arc::clone(&engine.sinks.sinks),
            access: Arc::clone(access),
        }));

        if let Some(transport) = self.transport() {
            cluster::serve(&transport, &service);
        }
        service
    }

    /// Starts the task that moves clients to other nodes when an operator drains this one.
    pub(super) fn start_drainer(&mut self, config: &Config, disk: &Disk, broker: &Arc<Broker>) {
        let Some(components) = &mut self.components else {
            return;
        };
        let drainer = Drainer {
            meta: Arc::clone(&components.meta),
            nodes: Arc::clone(&self.nodes),
            shards: Arc::clone(&disk.shards),
            broker: Arc::clone(broker),
            clients_per_second: config.node.drain_rate,
        };
        components.drainer = Some(drainer.start());
    }

    /// Waits until the cluster map or a rejecting peer reports that this node was removed, and
    /// returns which of them did. Removal is permanent.
    pub(super) async fn wait_for_removal(&self) -> String {
        let Some(components) = &self.components else {
            return std::future::pending().await;
        };

        let node_id = self.nodes.me();
        let mut map = components.meta.watch();
        let mut removal = components.transport.watch_removal();
        tokio::select! {
            Ok(_) = map.wait_for(|map| map.is_removed(node_id)) => "the map of the cluster".to_owned(),
            Ok(peer) = removal.wait_for(Option::is_some) => {
                peer.map_or_else(String::new, |peer| format!("node {peer}"))
            },
            // Both channels close at shutdown.
            else => std::future::pending().await,
        }
    }

    /// Transfers ownership of this node's shards to peers. Does nothing on a standalone node.
    pub(super) async fn hand_over(&self, disk: &Disk, timeout: Duration) {
        if let Some(components) = &self.components {
            // Stop this first, so that no shard is moved back here.
            components.meta.shutdown().await;
            drain::hand_over(&disk.shards, &self.nodes, timeout).await;
        }
    }

    /// Returns the local link and gossip addresses.
    pub(super) fn addresses(&self) -> Option<(std::net::SocketAddr, std::net::SocketAddr)> {
        let components = self.components.as_ref()?;
        Some((
            components.transport.local_addr(),
            components.gossip.local_addr(),
        ))
    }

    /// Announces the shutdown to peers and disconnects. Call this before stopping the shards, so
    /// that peers do not wait for this node in between.
    pub(super) async fn leave(self) {
        if let Some(handler) = &self.fleet_handler {
            handler.close();
        }

        let Some(components) = self.components else {
            return;
        };
        components.membership_sync.abort();
        if let Some(drainer) = components.drainer {
            drainer.abort();
        }
        components.meta.shutdown().await;

        // Wait for the aborted task to release its gossip handle.
        drop(components.membership_sync.await);
        if let Ok(gossip) = Arc::try_unwrap(components.gossip) {
            gossip.shutdown().await;
        }
        components.transport.shutdown().await;
    }
}
