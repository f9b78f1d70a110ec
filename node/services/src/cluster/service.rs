//! One node's part in answering operators: its own words, and those of the others, put together.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use umbel_actors::{
    LocalFleet,
    ports::{BoxFuture, Clock},
};
use umbel_cluster::{
    ClockOffsets, Shards, gossip::SECRET_BYTES, link::Transport, meta::sealing_key,
};
use umbel_core::{
    certificates::CertificateId,
    cluster::{Command, Release, Secret, Settings},
    ids::{ClientId, NodeId, ShardId},
    time::Timestamp,
};
use umbel_mqtt::broker::Broker;
use umbel_storage::{Ledger as _, nodes::Nodes};

use super::{
    control_plane::ControlPlane,
    model::{BackupStream, Cluster, Denied, Node, Shard, Token},
    report::{CopyReport, Report, ailments, clock_ailment},
    rpc::NodeRpc,
    snapshot_readers::Cuts,
    usage::{ClusterUsage, UsageLog},
    views::World,
};
use crate::{
    backup::{self, Wrapped},
    events::LocalMedia,
    history::LocalHistory,
    identity::AccessControl,
    users,
};

/// How long a node may take to say how it is. An operator waits for the slowest.
const REPORT_WITHIN: Duration = Duration::from_secs(2);
/// How long a shard may take to change its owner after it was asked to.
const TRANSFER_WITHIN: Duration = Duration::from_secs(10);
const TRANSFER_LOOK: Duration = Duration::from_millis(50);

/// What operators ask of this node and, through it, of all others. Cheap to clone.
#[derive(Clone)]
pub struct ClusterService(pub Arc<LocalNode>);

/// What it takes to answer operators.
pub struct LocalNode {
    pub shards: Arc<Shards>,
    pub broker: Arc<Broker>,
    pub fleet: LocalFleet,
    pub history: LocalHistory,
    pub media: LocalMedia,
    pub nodes: Arc<dyn Nodes>,
    /// None in a cluster of one.
    pub transport: Option<Arc<dyn Transport>>,
    pub control_plane: Arc<dyn ControlPlane>,
    pub clock: Arc<dyn Clock>,
    /// None in a cluster of one.
    pub clocks: Option<Arc<ClockOffsets>>,
    pub started_at: Timestamp,
    pub cuts: Cuts,
    pub usage: UsageLog,
    pub sinks: Arc<umbel_sinks::Sinks>,
    /// Judges who is connected here.
    pub access: Arc<AccessControl>,
}

impl ClusterService {
    /// This node in its own words.
    fn report(&self) -> Report {
        let status = self.0.shards.status().into_iter();
        let copies = status.map(|status| {
            let members = self.0.shards.members(status.shard);
            CopyReport::new(status, members)
        });
        let mut ailments = ailments(self.0.shards.health());
        let clocks = self.0.clocks.as_ref();
        ailments.extend(
            clocks
                .and_then(|clocks| clocks.own_fault())
                .map(clock_ailment),
        );
        Report {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            started_at: self.0.started_at,
            connections: self.0.broker.connected() as u64,
            copies: copies.collect(),
            ailments,
        }
    }

    /// What opens the secrets of the catalog, under a passphrase; `None` if nothing was ever sealed.
    async fn wrapped_key(&self, passphrase: users::Secret) -> Result<Option<Wrapped>, Denied> {
        let key = sealing_key(self.0.shards.as_ref());
        let key = key.map_err(|error| Denied::Internal(error.to_string()))?;
        let Some(key) = key else { return Ok(None) };
        let wrapped = spawn_blocking(move || Wrapped::new(&key, passphrase.reveal())).await;
        let wrapped = wrapped.map_err(|panic| Denied::Internal(panic.to_string()))?;
        wrapped
            .map(Some)
            .map_err(|error| Denied::Conflict(error.to_string()))
    }

    /// Who is connected with these certificates, to any node that answers.
    pub(crate) async fn bearers(&self, ids: &[CertificateId]) -> BTreeSet<ClientId> {
        let request = FindCertificateClients(ids.to_vec());
        let replies = self.call_all(request, REPORT_WITHIN).await;
        replies.into_values().flatten().collect()
    }

    /// How many shards the cluster has.
    pub(crate) fn shard_count(&self) -> u16 {
        self.0.shards.shards()
    }

    /// The cluster's id, if it has one.
    pub(crate) fn cluster_id(&self) -> Option<String> {
        let map = self.0.control_plane.map();
        map.identity.map(|identity| identity.cluster.to_string())
    }

    /// Whether every node knows the catalog.
    pub(crate) fn has_catalog(&self) -> bool {
        self.0.nodes.oldest_release() >= Release::V0_2
    }

    /// Who owns a shard, as far as this node has heard.
    pub fn owner(&self, shard: ShardId) -> Option<NodeId> {
        self.0.nodes.owner(shard).map(|owner| owner.node)
    }

    async fn reports(&self) -> BTreeMap<NodeId, Report> {
        let replies = self.call_peers(GetReport, REPORT_WITHIN).await;
        let mut reports = BTreeMap::from([(self.0.nodes.me(), self.report())]);
        reports.extend(replies.by_node);
        reports
    }

    async fn world(&self) -> World {
        World {
            me: self.0.nodes.me(),
            reports: self.reports().await,
            map: self.0.control_plane.map(),
            peers: self.0.nodes.peers(),
        }
    }

    /// Has a command decided that release 0.1.0 would carry out in another way: whichever node leads has to be newer.
    fn new_command(&self, command: Command) -> BoxFuture<'_, Result<(), Denied>> {
        let map = self.0.control_plane.map();
        let oldest = map.oldest_release();
        if oldest >= Release::V0_2 {
            return self.0.control_plane.command(command);
        }
        let denied = if map.nodes.is_empty() {
            Denied::NoQuorum("this node has not heard of the others yet".to_owned())
        } else {
            Denied::Conflict(format!(
                "a node of the cluster runs release {oldest}, and this needs {} on all of them: `umbel ctl nodes` shows which to \
                 update first",
                Release::V0_2
            ))
        };
        Box::pin(std::future::ready(Err(denied)))
    }

    /// Waits until a shard has the owner it was given.
    async fn transferred(&self, shard: ShardId, to: NodeId) -> Result<(), Denied> {
        let mut changes = self.0.nodes.changes();
        let arrived = async {
            while self.0.nodes.owner(shard).map(|owner| owner.node) != Some(to) {
                // A notice may be on its way still: look again even if nothing changes.
                drop(tokio::time::timeout(TRANSFER_LOOK, changes.changed()).await);
            }
        };
        let why = format!(
            "shard {shard} has not moved yet; the move continues when node {to} is healthy"
        );
        tokio::time::timeout(TRANSFER_WITHIN, arrived)
            .await
            .map_err(|_elapsed| Denied::NoQuorum(why))
    }

    /// The cluster in a few numbers.
    pub fn cluster(&self) -> BoxFuture<'_, Cluster> {
        Box::pin(async { self.world().await.cluster() })
    }

    /// Every node.
    pub fn nodes(&self) -> BoxFuture<'_, Vec<Node>> {
        Box::pin(async { self.world().await.nodes() })
    }

    /// The newest `limit` usage samples of every node.
    pub fn usage(&self, limit: usize) -> BoxFuture<'_, ClusterUsage> {
        Box::pin(self.usage_of_all(limit.try_into().unwrap_or(u16::MAX)))
    }

    /// Every shard.
    pub fn shards(&self) -> BoxFuture<'_, Vec<Shard>> {
        Box::pin(async { self.world().await.shards() })
    }

    /// Moves everything away from a node, or lets it come back.
    pub fn set_draining(&self, node: u64, draining: bool) -> BoxFuture<'_, Result<(), Denied>> {
        let node = NodeId(node);
        self.0.control_plane.command(if draining {
            Command::Drain { node }
        } else {
            Command::Undrain { node }
        })
    }

    /// Takes a node out for ever.
    pub fn remove(&self, node: u64, force: bool) -> BoxFuture<'_, Result<(), Denied>> {
        let node = NodeId(node);
        self.0
            .control_plane
            .command(Command::Remove { node, force })
    }

    /// Gives a shard another owner.
    pub fn transfer(&self, shard: u16, node: u64) -> BoxFuture<'_, Result<(), Denied>> {
        let (shard, to) = (ShardId(shard), NodeId(node));
        let node = Some(to);
        Box::pin(async move {
            self.0
                .control_plane
                .command(Command::Prefer { shard, node })
                .await?;
            self.transferred(shard, to).await
        })
    }

    /// Makes a token with which one node may join.
    pub fn create_token(&self, ttl: Duration) -> BoxFuture<'_, Result<Token, Denied>> {
        self.0.control_plane.create_token(ttl)
    }

    /// Seals gossip with a new key, and then forgets the old one. Begins it only.
    pub fn rotate_gossip_key(&self) -> BoxFuture<'_, Result<(), Denied>> {
        let key: [u8; SECRET_BYTES] = rand::random();
        let key = Secret::new(key.to_vec());
        self.new_command(Command::RotateGossipKey { key })
    }

    /// Says how long a node may be away before others get its copies; `None` leaves that to an operator.
    pub fn set_replace_after(&self, after: Option<Duration>) -> BoxFuture<'_, Result<(), Denied>> {
        let settings = Settings {
            replace_after: after,
        };
        self.new_command(Command::Set { settings })
    }

    /// Everything the cluster holds, with a consistent cut for each shard; what opens its secrets only under a passphrase.
    pub fn backup(
        &self,
        passphrase: Option<users::Secret>,
    ) -> BoxFuture<'_, Result<BackupStream, Denied>> {
        let now = self.0.clock.wall();
        Box::pin(async move {
            let key = match passphrase {
                Some(passphrase) => self.wrapped_key(passphrase).await?,
                None => None,
            };
            let parts: BackupStream = backup::stream(self.clone(), key, now);
            Ok(parts)
        })
    }
}

/// Reads the health and the replicas of a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetReport;

impl NodeRpc for GetReport {
    type Reply = Report;

    async fn handle(self, cluster: &ClusterService) -> Result<Self::Reply, String> {
        Ok(cluster.report())
    }
}

/// Lists the clients that are connected to a node with one of these certificates.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FindCertificateClients(pub(crate) Vec<CertificateId>);

impl NodeRpc for FindCertificateClients {
    type Reply = Vec<ClientId>;

    async fn handle(self, cluster: &ClusterService) -> Result<Self::Reply, String> {
        let ids: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        let is_one = |principal: &str| ids.iter().any(|id| id == principal);
        Ok(cluster.0.broker.bearers(&is_one))
    }
}
