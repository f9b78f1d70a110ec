//! One node's part in answering operators: its own words, and those of the others, put together.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tokio::task::{JoinSet, spawn_blocking};
use umbel_actors::{
    LocalFleet,
    ports::{BoxFuture, Clock},
};
use umbel_cluster::{
    ClockOffsets, Shards,
    gossip::SECRET_BYTES,
    link::{Service, Transport},
    meta::sealing_key,
};
use umbel_core::{
    certificate::CertificateId,
    cluster::{Command, Release, Secret, Settings},
    ids::{ClientId, NodeId, ShardId},
    time::Timestamp,
};
use umbel_mqtt::broker::Broker;
use umbel_storage::{
    Ledger,
    nodes::{Nodes, Reach},
};

use super::{
    control_plane::ControlPlane,
    model::{BackupStream, Cluster, Denied, Node, Shard, Token},
    peers::asked,
    report::{CopyReport, Report, ailments, clock_ailment},
    rpc::{Answer, Ask},
    snapshot_readers::Cuts,
    usage::{ClusterUsage, UsageLog},
    views::World,
};
use crate::{
    backup::{self, Wrapped},
    events::LocalMedia,
    feed,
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

    /// Answers another node.
    pub(super) async fn answer(&self, ask: Ask) -> Result<Answer, String> {
        Ok(match ask {
            Ask::Report => Answer::Report(self.report()),
            Ask::Clients { after, limit } => {
                let limit = usize::try_from(limit).unwrap_or(usize::MAX);
                Answer::Clients(self.0.broker.clients(after.as_ref(), limit))
            },
            Ask::Client(client) => Answer::Client(self.0.broker.client(&client)),
            Ask::Connection(client) => {
                let view = self.0.broker.client(&client);
                let connection = view.as_ref().and_then(|view| view.connection.as_ref());
                let target = connection.and_then(|connection| connection.target);
                Answer::Connection(view, target)
            },
            Ask::Subscriptions(client) => {
                Answer::Subscriptions(self.0.broker.subscriptions(&client))
            },
            Ask::Kick { client, kick } => Answer::Done(self.0.broker.kick(&client, kick)),
            Ask::SendDirect { client, message } => {
                Answer::Done(self.0.broker.send_direct(&client, *message))
            },
            Ask::History(query) => {
                let answer = self.0.history.answer(*query).await;
                Answer::History(Box::new(
                    answer.ok_or("its history is starting or stopping")?,
                ))
            },
            Ask::Cut(shard) => Answer::Cut(self.0.cuts.take(&self.0.shards, shard).await?),
            Ask::CutCatalog => Answer::Cut(self.0.cuts.take_catalog(&self.0.shards).await?),
            Ask::Events { from } => Answer::Events(feed::answer(&self.0.fleet, from).await),
            Ask::Part { ticket, offset } => Answer::Part(self.0.cuts.part(ticket, offset).await?),
            Ask::Diagnose(ask) => Answer::Diagnosis(self.diagnose_here(ask).await?),
            Ask::Sinks(ask) => Answer::Sinks(self.answer_for_sinks(ask).await?),
            Ask::Media(ask) => Answer::Media(Box::pin(self.answer_for_media(ask)).await?),
            Ask::Usage { limit } => Answer::Usage(self.0.usage.newest(limit)),
            Ask::Bearers(ids) => Answer::Bearers(self.bearers_here(&ids)),
            Ask::Attached(attachment) => {
                self.heard(*attachment).await;
                Answer::Done(true)
            },
        })
    }

    fn bearers_here(&self, ids: &[CertificateId]) -> Vec<ClientId> {
        let ids: Vec<String> = ids.iter().map(ToString::to_string).collect();
        let is_one = |principal: &str| ids.iter().any(|id| id == principal);
        self.0.broker.bearers(&is_one)
    }

    /// Who is connected with these certificates, to any node that answers.
    pub(crate) async fn bearers(&self, ids: &[CertificateId]) -> BTreeSet<ClientId> {
        let ask = Ask::Bearers(ids.to_vec());
        let elsewhere = self.ask_all(&ask, REPORT_WITHIN).await;
        let mut all: BTreeSet<_> = self.bearers_here(ids).into_iter().collect();
        for answer in elsewhere.into_values() {
            if let Answer::Bearers(some) = answer {
                all.extend(some);
            }
        }
        all
    }

    /// Asks every node that can be spoken to; those that do not answer in time are not in the result.
    pub(crate) async fn ask_all(&self, ask: &Ask, within: Duration) -> BTreeMap<NodeId, Answer> {
        let mut answers = BTreeMap::new();
        let Some(transport) = &self.0.transport else {
            return answers;
        };
        let mut asking = JoinSet::new();
        for peer in self.0.nodes.peers() {
            if peer.reach == Reach::Connected {
                let answer = asked(transport, peer.node, Service::Operator, ask, within);
                asking.spawn(async move {
                    let answer: Result<Answer, _> = answer.await;
                    (peer.node, answer)
                });
            }
        }
        while let Some(done) = asking.join_next().await {
            match done {
                Ok((node, Ok(answer))) => drop(answers.insert(node, answer)),
                Ok((_, Err(error))) => tracing::debug!(%error, "an operator's question"),
                Err(panic) => tracing::error!(%panic, "a request task for another node failed"),
            }
        }
        answers
    }

    /// One question to one node, this one included.
    pub(crate) async fn ask_one(
        &self,
        to: NodeId,
        ask: Ask,
        within: Duration,
    ) -> Result<Answer, String> {
        if to == self.0.nodes.me() {
            return self.answer(ask).await;
        }
        let transport = self.0.transport.as_ref();
        let transport = transport.ok_or_else(|| format!("there is no node {to}"))?;
        let answer = asked(transport, to, Service::Operator, &ask, within);
        answer
            .await
            .map_err(|error: umbel_storage::PeerError| error.to_string())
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
        let answers = self.ask_all(&Ask::Report, REPORT_WITHIN).await;
        let reports = answers
            .into_iter()
            .filter_map(|(node, answer)| match answer {
                Answer::Report(report) => Some((node, report)),
                Answer::Clients(_)
                | Answer::Client(_)
                | Answer::Subscriptions(_)
                | Answer::Done(_)
                | Answer::Sinks(_)
                | Answer::History(_)
                | Answer::Media(_)
                | Answer::Usage(_)
                | Answer::Cut(_)
                | Answer::Part(_)
                | Answer::Connection(..)
                | Answer::Events(_)
                | Answer::Diagnosis(_)
                | Answer::Bearers(_) => None,
            });
        let mut reports: BTreeMap<_, _> = reports.collect();
        reports.insert(self.0.nodes.me(), self.report());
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
