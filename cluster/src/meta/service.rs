//! The meta service of one node.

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
        Addresses, ClusterCommandError, ClusterMap, Command, Init, Node, NodeState, Outcome,
        Profile, Release, Request, decide,
    },
    ids::{NodeId, ShardId},
    supervision::critical,
    time::Timestamp,
};
use umbel_storage::{Nodes, PeerError, ReadError};

use super::{
    catalog::{CatalogService, CatalogStore},
    command::with_request_id,
    connectivity::Links,
    driver,
    groups::Groups,
    leader_lock::DecisionLock,
    messages::{self, Fence, MetaRequest, MetaResponse},
    revocations::{self, RevocationStore},
    rows::RowError,
    view::{self, MapCache},
};
use crate::{
    link::{BoxFuture, Handler, Transport},
    wire,
};

/// Wall time, as the node reads it.
pub type Clock = Arc<dyn Fn() -> Timestamp + Send + Sync>;

/// Time to wait for a committed command to show in the local map. A timeout does not fail the
/// command.
const LOCAL_APPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// Retry interval for reporting this node's address.
const REPORT_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Retry interval after a rejected report, which needs operator action.
const REJECTED_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout for a report that is forwarded to the leader.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(1);

/// Settings of [`Meta`].
#[derive(Clone)]
pub struct MetaConfig {
    /// This node, as it describes itself.
    pub profile: Profile,
    /// The command that initializes the cluster. Set on the first node until it has run.
    pub init: Option<Init>,
    /// Maximum shards whose replicas move concurrently while this node runs the driver.
    pub moving_max: usize,
    /// Wall time.
    pub clock: Clock,
    /// Called if the map is from a newer release. Removal is not fatal: the node sees it through
    /// [`Meta::watch`] and can shut down gracefully.
    pub on_fatal: Arc<dyn Fn(String) + Send + Sync>,
}

impl fmt::Debug for MetaConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MetaConfig")
            .field("profile", &self.profile)
            .finish_non_exhaustive()
    }
}

/// A command that failed or has an unknown outcome.
#[derive(Debug, Error)]
pub enum MetaError {
    /// The change violates a rule. Nothing was changed.
    #[error(transparent)]
    Rejected(#[from] ClusterCommandError),
    /// The meta group has no reachable leader. Nothing was changed.
    #[error("the meta group has no reachable leader")]
    NoQuorum,
    /// The request timed out and may have been applied.
    #[error("the outcome is unknown")]
    Unknown,
    /// The leader failed to execute the command. Nothing was changed.
    #[error("{0}")]
    Failed(String),
}

/// Reads and changes the cluster metadata.
pub struct Meta {
    pub(super) inner: Arc<Inner>,
    tasks: Mutex<JoinSet<()>>,
}

pub(super) struct Inner {
    pub(super) node_id: NodeId,
    pub(super) groups: Arc<dyn Groups>,
    pub(super) transport: Arc<dyn Transport>,
    pub(super) nodes: Arc<dyn Nodes>,
    pub(super) map_cache: MapCache,
    pub(super) decision_lock: DecisionLock,
    pub(super) catalog: Arc<CatalogService>,
    pub(super) revocations: Arc<revocations::RevocationService>,
    pub(super) config: MetaConfig,
    pub(super) links: Links,
    /// This node's advertised addresses.
    addresses: watch::Sender<Addresses>,
    /// The newest order for each group.
    pub(super) fences: Mutex<BTreeMap<ShardId, Fence>>,
}

impl Meta {
    /// Starts following the meta group. Returns immediately, so the map may still be empty.
    ///
    /// The caller must register [`Meta::handler`] with the control service.
    pub fn start(
        groups: Arc<dyn Groups>,
        transport: Arc<dyn Transport>,
        nodes: Arc<dyn Nodes>,
        config: MetaConfig,
    ) -> Result<Arc<Self>, RowError> {
        let has_replica = groups.hosted().contains(&ShardId::META);
        let map_cache = match MapCache::read(groups.as_ref()) {
            Ok(map_cache) => map_cache,
            // A new node gets its replica once the leader has heard from it.
            Err(RowError::Read(_)) if !has_replica => {
                tracing::info!("this node has not received the cluster map yet");
                MapCache::empty()
            },
            // The replica is being rebuilt.
            Err(RowError::Read(error)) => {
                tracing::info!(%error, "cannot read the cluster map yet");
                MapCache::empty()
            },
            Err(error) => return Err(error),
        };

        let catalog = CatalogService::start(Arc::clone(&groups), Arc::clone(&config.clock))?;
        let clock = Arc::clone(&config.clock);
        let revocations = revocations::RevocationService::start(Arc::clone(&groups), clock)?;
        let inner = Arc::new(Inner {
            node_id: nodes.me(),
            groups,
            transport,
            nodes,
            map_cache,
            decision_lock: DecisionLock::default(),
            catalog: Arc::new(catalog),
            revocations: Arc::new(revocations),
            addresses: watch::Sender::new(config.profile.addresses.clone()),
            config,
            fences: Mutex::default(),
            links: Links::default(),
        });

        let mut tasks = JoinSet::new();
        let follow_task = refresh_on_change(Arc::clone(&inner));
        let driver_task = driver::drive(Arc::clone(&inner));
        tasks.spawn(critical("cluster_map", follow_task));
        tasks.spawn(critical(
            "node_registration",
            register_node(Arc::clone(&inner)),
        ));
        tasks.spawn(critical("meta_driver", driver_task));

        Ok(Arc::new(Self {
            inner,
            tasks: Mutex::new(tasks),
        }))
    }

    /// The current local copy of the cluster map.
    pub fn map(&self) -> Arc<ClusterMap> {
        self.inner.map_cache.map()
    }

    /// Watches the cluster map.
    pub fn watch(&self) -> watch::Receiver<Arc<ClusterMap>> {
        self.inner.map_cache.watch()
    }

    /// Resolves when this node has a map of a cluster it belongs to.
    pub async fn ready(&self) {
        let node_id = self.inner.node_id;
        let mut map = self.watch();
        let joined = map.wait_for(|map| map.nodes.get(&node_id).is_some_and(Node::is_member));
        // The sender lives as long as this does.
        drop(joined.await);
    }

    /// Returns a handle to the catalog.
    pub fn catalog(&self) -> CatalogStore {
        CatalogStore::for_cluster(&self.inner)
    }

    /// Returns a handle to the revocation list.
    pub fn revocations(&self) -> RevocationStore {
        RevocationStore::for_cluster(&self.inner)
    }

    /// Submits a command to the meta leader. Retries for a few seconds, and the retries are
    /// idempotent. Then waits briefly for the local map to reflect the result, which gives
    /// read-your-writes unless the node is overloaded.
    pub async fn command(&self, command: Command) -> Result<Outcome, MetaError> {
        let request = with_request_id(command);
        let outcome = self.inner.submit_request(request.clone()).await?;
        // The map reflects the command once deciding it again changes no rows.
        let now = (self.inner.config.clock)();
        let is_applied = |map: &Arc<ClusterMap>| {
            decide(map, &request, now).is_ok_and(|decision| decision.rows.is_empty())
        };
        drop(timeout(LOCAL_APPLY_TIMEOUT, self.watch().wait_for(is_applied)).await);
        Ok(outcome)
    }

    /// Changes this node's addresses and reports them until the map has them.
    pub fn set_addresses(&self, addresses: Addresses) {
        self.inner.addresses.send_if_modified(|current| {
            let changed = *current != addresses;
            *current = addresses;
            changed
        });
    }

    /// Returns the handler to register with the control service.
    pub fn handler(&self) -> Arc<dyn Handler> {
        Arc::new(MetaHandler(Arc::downgrade(&self.inner)))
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

struct MetaHandler(Weak<Inner>);

impl Handler for MetaHandler {
    fn request(&self, from: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let inner = self.0.upgrade();
        Box::pin(async move {
            let inner = inner.ok_or_else(|| "the node is stopping".to_owned())?;
            let request = wire::decode(&body).map_err(|error| error.to_string())?;
            let response = inner.handle_request(from, request).await;
            Ok(wire::encode(&response))
        })
    }

    fn notice(&self, _from: NodeId, _body: Bytes) {}
}

impl Inner {
    async fn handle_request(
        self: &Arc<Self>,
        from: NodeId,
        meta_request: MetaRequest,
    ) -> MetaResponse {
        match meta_request {
            MetaRequest::Command(request) => {
                let response = self.command(&request).await;
                if let MetaResponse::NotLeader(Some(leader)) = response {
                    return self.forward_report(from, leader, request).await;
                }
                response
            },
            MetaRequest::Observe => MetaResponse::Observed(self.node_report()),
            MetaRequest::Survey => MetaResponse::Survey(self.survey()),
            MetaRequest::Order {
                fence,
                shard,
                order,
            } => self.execute_order(fence, shard, order).await,
            MetaRequest::Catalog(_)
            | MetaRequest::CatalogAs(..)
            | MetaRequest::CatalogRevision
            | MetaRequest::CreateEncryptionKey
            | MetaRequest::RecordUses(_) => self.catalog.handle_request(&meta_request).await,
            MetaRequest::Revoke(updates) => self.revocations.decide(updates).await,
        }
    }

    /// Forwards a node's address report to the leader, which a moved node may be unable to reach.
    /// Only a sender's own report is forwarded, so there is at most one hop.
    async fn forward_report(&self, from: NodeId, leader: NodeId, request: Request) -> MetaResponse {
        let is_self_report =
            matches!(&request.command, Command::Report { node, .. } if *node == from);
        if !is_self_report || leader == from || leader == self.node_id {
            return MetaResponse::NotLeader(Some(leader));
        }

        match self
            .call(leader, &MetaRequest::Command(request), FORWARD_TIMEOUT)
            .await
        {
            Ok(response) => response,
            Err(PeerError::Unknown(_)) => MetaResponse::Unknown,
            Err(_not_sent) => MetaResponse::NotLeader(Some(leader)),
        }
    }

    pub(super) fn is_meta_leader(&self) -> bool {
        self.groups.term(ShardId::META).is_some()
    }

    /// Sends a request to another node.
    pub(super) async fn call(
        &self,
        node: NodeId,
        request: &MetaRequest,
        timeout: Duration,
    ) -> Result<MetaResponse, PeerError> {
        let frame = messages::encode_request(request);
        let response = self
            .transport
            .request(node, crate::link::Service::Control, frame, timeout)
            .await?;
        messages::decode_response(&response).map_err(|error| PeerError::Refused {
            node,
            reason: error.to_string(),
        })
    }

    /// Reloads the map, the catalog and the revocation list. The group repairs corruption, but rows
    /// of a newer release are fatal.
    pub(super) fn refresh(&self) {
        match self.map_cache.refresh(self.groups.as_ref()) {
            Ok(()) | Err(RowError::Read(ReadError::Damaged { .. })) => {},
            Err(RowError::Read(error)) => tracing::warn!(%error, "cannot read the cluster map"),
            Err(error) => (self.config.on_fatal)(error.to_string()),
        }
        for result in [self.catalog.refresh(), self.revocations.refresh()] {
            if let Err(error) = result {
                (self.config.on_fatal)(error.to_string());
            }
        }
    }
}

async fn refresh_on_change(inner: Arc<Inner>) {
    loop {
        inner.refresh();
        view::changed(inner.groups.as_ref()).await;
    }
}

/// Initializes the cluster on the first node, and reports this node's addresses whenever they
/// change.
async fn register_node(inner: Arc<Inner>) {
    let mut addresses = inner.addresses.subscribe();
    let mut last_rejection = None;
    let mut version = inner.config.profile.version.as_str();

    loop {
        let map = inner.map_cache.map();
        let own_addresses = addresses.borrow_and_update().clone();
        if is_registered(&map, &inner, &own_addresses, version) {
            if addresses.changed().await.is_err() {
                return;
            }
            continue;
        }

        let command = match &inner.config.init {
            Some(init) if map.identity.is_none() => Command::Init(Box::new(init.clone())),
            // Report even without a map, because a new node gets its replica only after reporting.
            _ => Command::Report {
                node: inner.node_id,
                addresses: own_addresses,
                version: version.to_owned(),
            },
        };

        match inner.submit(command).await {
            Ok(_) => inner.refresh(),
            Err(MetaError::NoQuorum | MetaError::Unknown) => {},
            Err(error) => {
                if matches!(
                    error,
                    MetaError::Rejected(ClusterCommandError::TooOld { .. })
                ) && let Some(running_version) = Release::running_version(version)
                {
                    tracing::warn!(
                        "`cluster.hold_release` has no effect, because the upgrade is already final: remove the key"
                    );
                    version = running_version;
                    continue;
                }

                let reason = error.to_string();
                if last_rejection.as_ref() != Some(&reason) {
                    tracing::warn!(%error, "the cluster rejected this node's address");
                    last_rejection = Some(reason);
                }
                tokio::time::sleep(REJECTED_RETRY_INTERVAL).await;
                continue;
            },
        }
        tokio::time::sleep(REPORT_RETRY_INTERVAL).await;
    }
}

fn is_registered(
    map: &ClusterMap,
    inner: &Inner,
    own_addresses: &Addresses,
    version: &str,
) -> bool {
    map.nodes.get(&inner.node_id).is_some_and(|node| {
        node.state != NodeState::Joining
            && node.profile.addresses == *own_addresses
            && node.profile.version == version
    })
}
