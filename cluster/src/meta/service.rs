//! The meta room of one node.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use thiserror::Error;
use tokio::{sync::watch, task::JoinSet, time::timeout};
use umbel_core::{
    cluster::{
        Addresses, ClusterMap, Command, Init, Node, NodeState, Outcome, Profile, Rejected, Request,
        decide,
    },
    ids::{NodeId, ShardId},
    time::Timestamp,
};
use umbel_storage::{Nodes, PeerError, ReadError};

use super::{
    catalog::{CatalogStore, Keeper},
    command::named,
    driver,
    groups::Groups,
    leader_lock::Desk,
    messages::{self, Answer, Ask, Fence},
    revocations::{self, RevocationStore},
    rows::RowError,
    view::{self, View},
};
use crate::{
    critical_task::critical_task,
    link::{BoxFuture, Handler, Transport},
    wire,
};

/// Wall time, as the node reads it.
pub type Clock = Arc<dyn Fn() -> Timestamp + Send + Sync>;

/// How long a decision may take to be known here. It holds all the same.
pub(super) const KNOWN_WITHIN: Duration = Duration::from_secs(1);
/// How long a node waits before it says again where it is.
const REPORT_AGAIN: Duration = Duration::from_millis(500);
/// The same after the cluster said no: an operator has to do something about it.
const REFUSED_AGAIN: Duration = Duration::from_secs(5);
/// How long the leader may take for what a node without a way to it has to say.
const PASS_ON_WITHIN: Duration = Duration::from_secs(1);

/// Settings of [`Meta`].
#[derive(Clone)]
pub struct MetaConfig {
    /// This node, as it describes itself.
    pub profile: Profile,
    /// What makes the cluster, on its first node until that was done.
    pub init: Option<Init>,
    /// Shards whose replicas may move at the same time, while this node drives.
    pub moving_max: usize,
    /// Wall time.
    pub clock: Clock,
    /// Called when this node must not go on: its map is from a newer release. A node that was removed finds that in the
    /// map, see [`Meta::watch`], and may end in good order.
    pub fatal: Arc<dyn Fn(String) + Send + Sync>,
}

impl fmt::Debug for MetaConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MetaConfig")
            .field("profile", &self.profile)
            .finish_non_exhaustive()
    }
}

/// Why a command was not carried out, or is not known to be.
#[derive(Debug, Error)]
pub enum MetaError {
    /// A rule forbids it: nothing was changed.
    #[error(transparent)]
    Rejected(#[from] Rejected),
    /// Nobody leads the meta group, or nobody who does can be reached: nothing was changed.
    #[error("the meta group has no reachable leader")]
    NoQuorum,
    /// The leader did not answer in time: it may or may not have been done.
    #[error("the outcome is unknown")]
    Unknown,
    /// The leader could not: nothing was changed.
    #[error("{0}")]
    Failed(String),
}

/// What this node knows of the cluster, and how it changes that.
pub struct Meta {
    pub(super) inner: Arc<Inner>,
    tasks: Mutex<JoinSet<()>>,
}

pub(super) struct Inner {
    pub(super) me: NodeId,
    pub(super) groups: Arc<dyn Groups>,
    pub(super) transport: Arc<dyn Transport>,
    pub(super) nodes: Arc<dyn Nodes>,
    pub(super) view: View,
    pub(super) desk: Desk,
    pub(super) catalog: Arc<Keeper>,
    pub(super) revocations: Arc<revocations::Keeper>,
    pub(super) config: MetaConfig,
    /// Where this node is reached.
    addresses: watch::Sender<Addresses>,
    /// The newest order for each group.
    pub(super) fences: Mutex<BTreeMap<ShardId, Fence>>,
}

impl Meta {
    /// Begins to follow the meta group. Returns at once: the map may be empty until this node has heard of one.
    ///
    /// [`Meta::handler`] has to be made the answer to this module's messages.
    pub fn start(
        groups: Arc<dyn Groups>,
        transport: Arc<dyn Transport>,
        nodes: Arc<dyn Nodes>,
        config: MetaConfig,
    ) -> Result<Arc<Self>, RowError> {
        let has_replica = groups.hosted().contains(&ShardId::META);
        let view = match View::read(groups.as_ref()) {
            Ok(view) => view,
            // It comes by itself, and a node that joined has none before the leader has heard of it.
            Err(RowError::Read(_)) if !has_replica => {
                tracing::info!("this node has not received the cluster map yet");
                View::empty()
            },
            // One that is being rebuilt.
            Err(RowError::Read(error)) => {
                tracing::info!(%error, "cannot read the cluster map yet");
                View::empty()
            },
            Err(error) => return Err(error),
        };
        let catalog = Keeper::start(Arc::clone(&groups), Arc::clone(&config.clock))?;
        let clock = Arc::clone(&config.clock);
        let revocations = revocations::Keeper::start(Arc::clone(&groups), clock)?;
        let inner = Arc::new(Inner {
            me: nodes.me(),
            groups,
            transport,
            nodes,
            view,
            desk: Desk::default(),
            catalog: Arc::new(catalog),
            revocations: Arc::new(revocations),
            addresses: watch::Sender::new(config.profile.addresses.clone()),
            config,
            fences: Mutex::default(),
        });
        let mut tasks = JoinSet::new();
        let fatal = || Arc::clone(&inner.config.fatal);
        let (following, driving) = (
            follow(Arc::clone(&inner)),
            driver::drive(Arc::clone(&inner)),
        );
        tasks.spawn(critical_task(
            "following the cluster map",
            fatal(),
            following,
        ));
        tasks.spawn(introduce(Arc::clone(&inner)));
        tasks.spawn(critical_task("the driver", fatal(), driving));
        Ok(Arc::new(Self {
            inner,
            tasks: Mutex::new(tasks),
        }))
    }

    /// What this node knows of the cluster now.
    pub fn map(&self) -> Arc<ClusterMap> {
        self.inner.view.map()
    }

    /// What this node knows of the cluster, and word of changes.
    pub fn watch(&self) -> watch::Receiver<Arc<ClusterMap>> {
        self.inner.view.watch()
    }

    /// Resolves when this node has a map of a cluster it belongs to.
    pub async fn ready(&self) {
        let me = self.inner.me;
        let mut map = self.watch();
        let known = map.wait_for(|map| map.nodes.get(&me).is_some_and(Node::is_member));
        // The sender lives as long as this does.
        drop(known.await);
    }

    /// What people defined, and the way to change it.
    pub fn catalog(&self) -> CatalogStore {
        CatalogStore::of(&self.inner)
    }

    /// Who is refused although the certificate is valid, and the way to change it.
    pub fn revocations(&self) -> RevocationStore {
        RevocationStore::of(&self.inner)
    }

    /// Has a command decided, on whichever node leads. Asks again by itself for a few seconds; a command that was decided
    /// and whose answer was lost is not decided twice. When it returns, this node knows what was decided, or is very busy:
    /// who asks next how the cluster is gets no answer from before.
    pub async fn command(&self, command: Command) -> Result<Outcome, MetaError> {
        let request = named(command);
        let outcome = self.inner.submit_named(request.clone()).await?;
        // What was decided is remembered under its name, and what was so before changes nothing.
        let now = (self.inner.config.clock)();
        let is_known = |map: &Arc<ClusterMap>| {
            decide(map, &request, now).is_ok_and(|decision| decision.rows.is_empty())
        };
        drop(timeout(KNOWN_WITHIN, self.watch().wait_for(is_known)).await);
        Ok(outcome)
    }

    /// This node is reached elsewhere from now on. The cluster is told, until it knows.
    pub fn set_addresses(&self, addresses: Addresses) {
        self.inner.addresses.send_if_modified(|known| {
            let changed = *known != addresses;
            *known = addresses;
            changed
        });
    }

    /// Answers this module's messages: to be registered with the control service.
    pub fn handler(&self) -> Arc<dyn Handler> {
        Arc::new(Answers(Arc::downgrade(&self.inner)))
    }

    /// Runs a task until [`Self::shutdown`].
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.lock().spawn(task);
    }

    /// Stops following and driving.
    pub async fn shutdown(&self) {
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.shutdown().await;
    }
}

struct Answers(Weak<Inner>);

impl Handler for Answers {
    fn request(&self, from: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let inner = self.0.upgrade();
        Box::pin(async move {
            let inner = inner.ok_or_else(|| "the node is stopping".to_owned())?;
            let ask = wire::decode(&body).map_err(|error| error.to_string())?;
            let answer = inner.answer(from, ask).await;
            Ok(wire::encode(&answer))
        })
    }

    fn notice(&self, _from: NodeId, _body: Bytes) {}
}

impl Inner {
    async fn answer(self: &Arc<Self>, from: NodeId, ask: Ask) -> Answer {
        match ask {
            Ask::Command(request) => {
                let answer = self.command(&request).await;
                if let Answer::NotLeader(Some(leader)) = answer {
                    return self.pass_on(from, leader, request).await;
                }
                answer
            },
            Ask::Observe => Answer::Observed(self.holding()),
            Ask::Order {
                fence,
                shard,
                order,
            } => self.obey(fence, shard, order).await,
            Ask::Catalog(_) | Ask::CatalogRevision | Ask::Seal | Ask::Uses(_) => {
                self.catalog.answer(&ask).await
            },
            Ask::Revoke(orders) => self.revocations.decide(orders).await,
        }
    }

    /// A node that moved may find this one, and neither find the leader nor be found by it before its new address is known:
    /// so its report is passed on. Only its own, hence never twice.
    async fn pass_on(&self, from: NodeId, leader: NodeId, request: Request) -> Answer {
        let is_own = matches!(&request.command, Command::Report { node, .. } if *node == from);
        if !is_own || leader == from || leader == self.me {
            return Answer::NotLeader(Some(leader));
        }
        match self
            .ask(leader, &Ask::Command(request), PASS_ON_WITHIN)
            .await
        {
            Ok(answer) => answer,
            Err(PeerError::Unknown(_)) => Answer::Unknown,
            Err(_not_sent) => Answer::NotLeader(Some(leader)),
        }
    }

    /// Whether this node leads the meta group.
    pub(super) fn leads(&self) -> bool {
        self.groups.term(ShardId::META).is_some()
    }

    /// Asks another node.
    pub(super) async fn ask(
        &self,
        node: NodeId,
        ask: &Ask,
        within: Duration,
    ) -> Result<Answer, PeerError> {
        let frame = messages::frame(ask);
        let answer = self
            .transport
            .request(node, crate::link::Service::Control, frame, within)
            .await?;
        messages::answer(&answer).map_err(|error| PeerError::Refused {
            node,
            why: error.to_string(),
        })
    }

    /// Takes newer rows into the view, the catalog and the list of who is refused. Damage is repaired by the group; a newer release's rows cannot be.
    pub(super) fn refresh(&self) {
        match self.view.refresh(self.groups.as_ref()) {
            Ok(()) | Err(RowError::Read(ReadError::Damaged { .. })) => {},
            Err(RowError::Read(error)) => tracing::warn!(%error, "cannot read the cluster map"),
            Err(error) => (self.config.fatal)(error.to_string()),
        }
        for refreshed in [self.catalog.refresh(), self.revocations.refresh()] {
            if let Err(error) = refreshed {
                (self.config.fatal)(error.to_string());
            }
        }
    }
}

async fn follow(inner: Arc<Inner>) {
    loop {
        inner.refresh();
        view::changed(inner.groups.as_ref()).await;
    }
}

/// Makes the cluster if that is this node's to do, and tells it where this node is, now and whenever that changes.
async fn introduce(inner: Arc<Inner>) {
    let mut addresses = inner.addresses.subscribe();
    let mut refused = None;
    loop {
        let map = inner.view.map();
        let mine = addresses.borrow_and_update().clone();
        if said(&map, &inner, &mine) {
            if addresses.changed().await.is_err() {
                return;
            }
            continue;
        }
        let command = match &inner.config.init {
            Some(init) if map.identity.is_none() => Command::Init(Box::new(init.clone())),
            // Also without a map: a node that was let in gets its copy once it has said where it is.
            _ => Command::Report {
                node: inner.me,
                addresses: mine,
                version: inner.config.profile.version.clone(),
            },
        };
        match inner.submit(command).await {
            Ok(_) => inner.refresh(),
            Err(MetaError::NoQuorum | MetaError::Unknown) => {},
            Err(error) => {
                let why = error.to_string();
                if refused.as_ref() != Some(&why) {
                    tracing::warn!(%error, "the cluster rejected this node's address");
                    refused = Some(why);
                }
                tokio::time::sleep(REFUSED_AGAIN).await;
                continue;
            },
        }
        tokio::time::sleep(REPORT_AGAIN).await;
    }
}

fn said(map: &ClusterMap, inner: &Inner, mine: &Addresses) -> bool {
    map.nodes.get(&inner.me).is_some_and(|node| {
        node.state != NodeState::Joining
            && node.profile.addresses == *mine
            && node.profile.version == inner.config.profile.version
    })
}
