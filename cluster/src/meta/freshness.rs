//! A lease on this node's copy of the catalog and the revocation list.
//!
//! A node authorizes from memory. After a pause or a partition, that memory may lack a revocation. So the node asks the meta
//! leader for its revisions several times a second, waits until it has adopted them, and trusts its copy for [`LEASE`] from the
//! time of the question.
//!
//! Without a meta leader nothing can change. The node then compares itself with all nodes that it reaches. That counts only if one
//! of them leads a shard, which a node in an isolated minority cannot find.
//!
//! Only relays, which are voters or have replicas, ask every node. The other nodes ask the relays for their last results, so the
//! traffic grows linearly with the gateways. A lease counts from the start of the relay's poll.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep_until, timeout, timeout_at},
};
use umbel_core::{
    cluster::ClusterMap,
    ids::{NodeId, ShardId},
    supervision::critical,
};
use umbel_storage::{Reachability, polling};

use super::{
    CatalogStore, RevocationStore,
    service::{Inner, Meta},
};
use crate::{
    clock::BootInstant,
    control::{Control, Kind},
    link::{BoxFuture, Handler, Service},
    metrics::CATALOG_STALE,
    wire,
};

/// The longest time for which a node ignores an acknowledged change.
const LEASE: Duration = Duration::from_secs(1);
const RENEW_INTERVAL: Duration = Duration::from_millis(250);
/// Time to wait for the presumed leader before polling all nodes, and for more responses after the
/// first usable one.
const SHORT_TIMEOUT: Duration = Duration::from_millis(250);
/// Time to wait for a usable response after an unusable one, and for adopting the reported
/// revisions.
const LONG_TIMEOUT: Duration = Duration::from_secs(2);
/// Time that requests wait after the lease has expired. Later requests fail immediately.
const GRACE: Duration = Duration::from_secs(5);

/// The body of a request for [`Relayed`]. An empty body requests [`Progress`]. Since 0.5.
const RELAY_REQUEST: &[u8] = &[1];

/// The revisions that a node has applied. Part of the wire format.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Progress {
    catalog_revision: u64,
    revocation_revision: u64,
    leads_meta: bool,
    leads_shard: bool,
}

impl Progress {
    fn local(inner: &Arc<Inner>) -> Self {
        let term = inner.groups.term(ShardId::META);
        if term.is_some() {
            // The copies of a new leader may lag behind its rows.
            inner.refresh();
        }

        let catalog = CatalogStore::for_cluster(inner);
        let revocations = RevocationStore::for_cluster(inner);
        let catalog = *catalog.watch().borrow();
        let revocations = *revocations.watch().borrow();
        let is_leader_of = |shard: &ShardId| inner.groups.term(*shard).is_some();
        Self {
            catalog_revision: catalog,
            revocation_revision: revocations,
            leads_meta: term.is_some() && inner.groups.term(ShardId::META) == term,
            leads_shard: inner.groups.hosted().iter().any(is_leader_of),
        }
    }

    fn merge(self, other: Self) -> Self {
        Self {
            catalog_revision: self.catalog_revision.max(other.catalog_revision),
            revocation_revision: self.revocation_revision.max(other.revocation_revision),
            leads_meta: self.leads_meta || other.leads_meta,
            leads_shard: self.leads_shard || other.leads_shard,
        }
    }
}

/// The highest revisions that a node has found, and the time until which they are complete.
#[derive(Clone, Copy, Debug)]
struct Poll {
    progress: Progress,
    valid_at: BootInstant,
}

/// A relay's roles, with the revisions of its last poll. Part of the wire format.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Relayed {
    progress: Progress,
    age: Duration,
}

impl Relayed {
    fn new(local: Progress, last_poll: Poll) -> Self {
        let progress = Progress {
            leads_meta: local.leads_meta,
            leads_shard: local.leads_shard,
            ..local.merge(last_poll.progress)
        };
        // The meta leader has the newest revisions itself.
        let age = if local.leads_meta {
            Duration::ZERO
        } else {
            BootInstant::now().since(last_poll.valid_at)
        };
        Self { progress, age }
    }
}

/// A table of the meta group from which a cache is derived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// See [`CatalogStore::watch`].
    Catalog,
    /// See [`RevocationStore::watch`].
    Revocations,
}

/// The lease on this node's catalog and revocation list.
#[derive(Debug, Default)]
pub struct Freshness {
    /// False for a node without a cluster, whose copy is always current.
    is_needed: bool,
    /// The end of the lease.
    lease_end: RwLock<BootInstant>,
    /// Counts the renewals that came after the end of the lease.
    lapse_count: AtomicU64,
    lapsed: Arc<Notify>,
    renewed: Notify,
    /// A renewal has failed, and none has succeeded since.
    is_failing: AtomicBool,
    /// Deadline for requests that wait for a renewal. Set by the first that finds the lease
    /// expired.
    deadline: Mutex<Option<Instant>>,
    /// The revisions that the caches have adopted.
    cache_revisions: Mutex<Vec<(Source, watch::Receiver<u64>)>>,
    last_poll: Mutex<Option<Poll>>,
}

impl Freshness {
    /// For a node without a cluster.
    pub fn standalone() -> Arc<Self> {
        Arc::default()
    }

    /// Renews the lease until `meta` is dropped. Without a meta leader, renewals stop after `leaderless_max`.
    pub fn start(meta: &Meta, control: &Control, leaderless_max: Duration) -> Arc<Self> {
        let freshness = Arc::new(Self {
            is_needed: true,
            ..Self::default()
        });
        freshness.track_revision(Source::Catalog, meta.catalog().watch());
        freshness.track_revision(Source::Revocations, meta.revocations().watch());

        let responder = Responder {
            inner: Arc::downgrade(&meta.inner),
            freshness: Arc::clone(&freshness),
        };
        control.register(Kind::Freshness, Arc::new(responder));
        meta.spawn(critical(
            "catalog_lease",
            Arc::clone(&freshness).run(Arc::clone(&meta.inner), leaderless_max),
        ));
        freshness
    }

    /// Makes renewals wait until a cache has adopted the revision that the cluster reported.
    pub fn track_revision(&self, source: Source, revision_rx: watch::Receiver<u64>) {
        self.cache_revisions.lock().push((source, revision_rx));
    }

    /// Like [`Self::track_revision`]. The cache sends each revision after it has adopted it.
    pub fn register_cache(&self, source: Source) -> watch::Sender<u64> {
        let (sender, revision_rx) = watch::channel(0);
        self.track_revision(source, revision_rx);
        sender
    }

    /// Returns `true` if the node may authorize from its copy now.
    pub fn is_current(&self) -> bool {
        !self.is_needed || BootInstant::now() < *self.lease_end.read()
    }

    /// Identifies the period for which the lease has held without a break. `None` while it has expired.
    pub fn period(&self) -> Option<u64> {
        let lease_end = self.lease_end.read();
        let is_current = !self.is_needed || BootInstant::now() < *lease_end;
        is_current.then(|| self.lapse_count.load(Ordering::Relaxed))
    }

    /// Fires when a new period begins.
    pub fn lapse_signal(&self) -> Arc<Notify> {
        Arc::clone(&self.lapsed)
    }

    /// Waits briefly until the node may authorize from its copy. False if it is still stale.
    pub async fn confirm(&self) -> bool {
        if self.is_current() {
            return true;
        }

        let requested_at = BootInstant::now();
        loop {
            let renewed = self.renewed.notified();
            if requested_at < *self.lease_end.read() {
                return true;
            }
            if timeout_at(self.deadline(), renewed).await.is_err() {
                return false;
            }
        }
    }

    fn deadline(&self) -> Instant {
        *self.deadline.lock().get_or_insert(Instant::now() + GRACE)
    }

    async fn run(self: Arc<Self>, inner: Arc<Inner>, leaderless_max: Duration) {
        let mut leader_seen_at = BootInstant::now();
        loop {
            let next_renewal_at = polling::deadline(RENEW_INTERVAL);
            let poll = gather_progress(&inner).await;
            *self.last_poll.lock() = poll;
            let poll = poll.filter(|Poll { progress, valid_at }| {
                progress.leads_meta
                    || progress.leads_shard && valid_at.since(leader_seen_at) < leaderless_max
            });

            let mut is_renewed = false;
            if let Some(Poll { progress, valid_at }) = poll {
                if progress.leads_meta {
                    leader_seen_at = valid_at;
                }
                let adopted = timeout(LONG_TIMEOUT, self.wait_for_caches(progress));
                is_renewed = adopted.await.is_ok() && self.renew(valid_at);
            }

            self.report_staleness(
                !is_renewed && !self.is_current() && self.deadline() <= Instant::now(),
            );
            sleep_until(next_renewal_at).await;
        }
    }

    /// Returns `false` if the lease is that long already, as after a relay's repeated result.
    fn renew(&self, valid_at: BootInstant) -> bool {
        let mut lease_end = self.lease_end.write();
        if valid_at.plus(LEASE) <= *lease_end {
            return false;
        }
        if *lease_end <= BootInstant::now() {
            self.lapse_count.fetch_add(1, Ordering::Relaxed);
            self.lapsed.notify_one();
        }
        *lease_end = valid_at.plus(LEASE);
        drop(lease_end);

        *self.deadline.lock() = None;
        self.renewed.notify_waiters();
        true
    }

    async fn wait_for_caches(&self, progress: Progress) {
        let cache_revisions = self.cache_revisions.lock().clone();
        for (source, mut revision_rx) in cache_revisions {
            let required_revision = match source {
                Source::Catalog => progress.catalog_revision,
                Source::Revocations => progress.revocation_revision,
            };
            // An error means that the cache is gone, because the node is stopping.
            drop(
                revision_rx
                    .wait_for(|revision| *revision >= required_revision)
                    .await,
            );
        }
    }

    fn report_staleness(&self, is_stale: bool) {
        metrics::gauge!(CATALOG_STALE).set(f64::from(u8::from(is_stale)));
        match (self.is_failing.swap(is_stale, Ordering::Relaxed), is_stale) {
            (false, true) => tracing::warn!(
                "this node cannot confirm that its catalog is current: it rejects connects, publishes and API credentials until it reaches the cluster"
            ),
            (true, false) => tracing::info!("the catalog of this node is current again"),
            (true, true) | (false, false) => {},
        }
    }
}

/// The progress of the meta leader, or else of all reachable nodes together. `None` before this node knows the cluster.
async fn gather_progress(inner: &Arc<Inner>) -> Option<Poll> {
    let valid_at = BootInstant::now();
    let map = inner.map_cache.map();
    let mut progress = Progress::local(inner);
    if map.nodes.is_empty() {
        return None;
    }

    let leader = inner.groups.leader(ShardId::META);
    if let Some(leader) = leader.filter(|leader| !progress.leads_meta && *leader != inner.node_id)
        && let Some(response) = request(inner, leader, &[], SHORT_TIMEOUT).await
    {
        progress = progress.merge(response);
    }
    if progress.leads_meta {
        return Some(Poll { progress, valid_at });
    }
    Some(poll_peers(inner, &map, progress).await)
}

async fn poll_peers(inner: &Inner, map: &ClusterMap, local: Progress) -> Poll {
    let uses_relays = inner.nodes.is_upgraded() && !is_relay(map, inner.node_id);
    let requested_at = BootInstant::now();
    let peers = inner.nodes.peers().into_iter();
    let mut responses: FuturesUnordered<_> = peers
        .filter(|peer| peer.reachability == Reachability::Connected)
        .filter(|peer| !uses_relays || is_relay(map, peer.node))
        .map(|peer| fetch_progress(inner, peer.node, uses_relays))
        .collect();

    let mut progress = local;
    let mut lowest_age = None;
    let mut deadline = Instant::now() + GRACE;
    while !progress.leads_meta
        && let Ok(Some(response)) = timeout_at(deadline, responses.next()).await
    {
        let Some(response) = response else { continue };
        progress = progress.merge(response.progress);
        if response.progress.leads_meta || response.progress.leads_shard {
            lowest_age = Some(response.age.min(lowest_age.unwrap_or(Duration::MAX)));
        }

        let extra_wait = if progress.leads_shard {
            SHORT_TIMEOUT
        } else {
            LONG_TIMEOUT
        };
        deadline = deadline.min(Instant::now() + inner.transport.timeout_scale().apply(extra_wait));
    }

    let valid_at = requested_at.minus(lowest_age.unwrap_or_default());
    Poll { progress, valid_at }
}

fn is_relay(map: &ClusterMap, node: NodeId) -> bool {
    // Every node is a learner of the meta group.
    let mut shards = map.shards.iter().filter(|(id, _)| **id != ShardId::META);
    let record = map.nodes.get(&node);
    record.is_none_or(|record| record.profile.roles.voter)
        || shards.any(|(_, shard)| shard.includes(node))
}

/// A late response still releases the requests that waited for it, so an overloaded node waits as long as they do.
async fn fetch_progress(inner: &Inner, node: NodeId, is_relayed: bool) -> Option<Relayed> {
    if is_relayed {
        return request(inner, node, RELAY_REQUEST, GRACE).await;
    }
    Some(Relayed {
        progress: request(inner, node, &[], GRACE).await?,
        age: Duration::ZERO,
    })
}

async fn request<T: DeserializeOwned>(
    inner: &Inner,
    node: NodeId,
    body: &[u8],
    timeout: Duration,
) -> Option<T> {
    let frame = Control::frame(Kind::Freshness, body);
    let response = inner
        .transport
        .request(node, Service::Control, frame, timeout);
    wire::decode(&response.await.ok()?).ok()
}

struct Responder {
    inner: Weak<Inner>,
    freshness: Arc<Freshness>,
}

impl Handler for Responder {
    fn request(&self, _from: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let inner = self.inner.upgrade();
        let last_poll = *self.freshness.last_poll.lock();
        Box::pin(async move {
            let inner = inner.ok_or_else(|| "the node is stopping".to_owned())?;
            let local = Progress::local(&inner);
            if body != RELAY_REQUEST {
                return Ok(wire::encode(&local));
            }

            let last_poll = last_poll.ok_or_else(|| "the node is starting".to_owned())?;
            Ok(wire::encode(&Relayed::new(local, last_poll)))
        })
    }

    fn notice(&self, _from: NodeId, _body: Bytes) {}
}
