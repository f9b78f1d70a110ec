//! An in-process cluster of fleets with one shared store. Tests move the shard owners and cut the
//! links.

mod ports;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::watch;
use umbel_core::{
    device::{Connect, DisconnectReason, Presence},
    ids::{ClientId, NodeId, SessionEpoch, ShardId, Term},
    message::Message,
};
use umbel_storage::{
    PeerError, codec,
    ledger::{Ledger, ProposeError, Receipt},
    memory::{MemoryLedger, MemoryNodes},
    nodes::{Boot, Owner, Peer, Reachability},
    table::{Pairs, ReadError, Table, Write},
};

use self::ports::{FakeBroker, FakeTransport, NodeLedger};
use crate::{
    Config, DeviceView, FleetRouter, GatewayTasks, LoadShedder, LocalFleet, Refused, Running,
    ports::{BoxFuture, Clock, EvictReason, Outbox, Peers},
    rpc::{FleetRequest, FleetResponse},
    tests::{ManualClock, TIMING, client, eventually, fast_config},
};

pub(crate) const SHARDS: u16 = 4;

/// The label of the RPC whose response is lost, and a hook that runs instead.
type ResponseLoss = (&'static str, Box<dyn FnOnce() + Send>);

/// The simulated network behavior for one RPC.
#[derive(Clone)]
pub(crate) enum RpcOutcome {
    Delivered,
    RequestLost,
    /// The request waits for this signal, so later requests overtake it.
    RequestDelayed(watch::Receiver<bool>),
    /// The request is processed, and the response is lost.
    ResponseLost,
    /// The request is processed, and the response waits for this signal.
    Delayed(watch::Receiver<bool>),
}

type RpcFilter = Box<dyn FnMut(&'static str) -> RpcOutcome + Send>;

/// Called with the topic of each publish, which completes with the returned future.
type PublishHook = Box<dyn FnMut(&str) -> BoxFuture<'static, ()> + Send>;

/// State shared by all nodes.
pub(crate) struct TestCluster {
    pub(crate) ledger: MemoryLedger,
    pub(crate) clock: Arc<ManualClock>,
    owners: Mutex<BTreeMap<ShardId, Owner>>,
    /// Source of terms that are unique across shards.
    terms: AtomicU64,
    /// When set, owners remain leaders but have no lease.
    pub(crate) is_lapsed: AtomicBool,
    sites: Mutex<BTreeMap<NodeId, Arc<TestNode>>>,
    /// Blocked links, as (from, to).
    cut: Mutex<BTreeSet<(NodeId, NodeId)>>,
    /// Runs instead of the response to the next RPC with this label.
    lose: Mutex<Option<ResponseLoss>>,
    fates: Mutex<Option<RpcFilter>>,
    publishing: Mutex<Option<PublishHook>>,
    /// The shard whose scans block.
    slow: Mutex<Option<ShardId>>,
    /// Number of commits to accept before one is rejected.
    taken: Mutex<Option<u32>>,
    pub(crate) asked: Mutex<Vec<(NodeId, NodeId, &'static str)>>,
    pub(crate) published: Mutex<Vec<(NodeId, String, Value)>>,
    pub(crate) config: Config,
}

/// One incarnation of a node.
pub(crate) struct TestNode {
    pub(crate) me: NodeId,
    pub(crate) boot: u64,
    pub(crate) nodes: Arc<MemoryNodes>,
    pub(crate) router: FleetRouter,
    alive: watch::Sender<bool>,
    running: Mutex<Option<(GatewayTasks, Running)>>,
    /// Connections, as a broker would hold them.
    pub(crate) open: Mutex<BTreeMap<ClientId, SessionEpoch>>,
    pub(crate) evicted: Mutex<Vec<(ClientId, SessionEpoch, EvictReason)>>,
}

impl TestCluster {
    /// Nodes 1 to `count`; every shard belongs to the last.
    pub(crate) async fn new(count: u64) -> Arc<Self> {
        Self::with(count, fast_config()).await
    }

    pub(crate) async fn with(count: u64, config: Config) -> Arc<Self> {
        let net = Arc::new(Self {
            ledger: MemoryLedger::new(SHARDS),
            clock: Arc::default(),
            owners: Mutex::default(),
            terms: AtomicU64::new(1),
            is_lapsed: AtomicBool::new(false),
            sites: Mutex::default(),
            cut: Mutex::default(),
            lose: Mutex::default(),
            fates: Mutex::default(),
            publishing: Mutex::default(),
            slow: Mutex::default(),
            taken: Mutex::default(),
            asked: Mutex::default(),
            published: Mutex::default(),
            config,
        });
        for number in 0..SHARDS {
            net.owners.lock().insert(
                ShardId(number),
                Owner {
                    node: NodeId(count),
                    term: Term(1),
                },
            );
        }
        for node in 1..=count {
            net.start(node, 1).await;
        }
        // An owner republishes a repeated disconnect unless it was recorded after the takeover.
        net.clock.advance(Duration::from_millis(1));
        net
    }

    pub(crate) async fn start(self: &Arc<Self>, node: u64, boot: u64) {
        let me = NodeId(node);
        let nodes = Arc::new(MemoryNodes::new(me, Boot(boot)));
        for (shard, owner) in self.owners.lock().iter() {
            nodes.set_owner(*shard, Some(*owner));
        }
        let alive = watch::Sender::new(true);
        let ledger = NodeLedger {
            me,
            net: Arc::clone(self),
            alive: alive.subscribe(),
        };
        let outbox = FakeBroker {
            me,
            net: Arc::clone(self),
            alive: alive.subscribe(),
        };
        let (fleet, running) = LocalFleet::start(
            Config {
                shedder: LoadShedder::default(),
                ..self.config.clone()
            },
            Arc::new(ledger),
            Arc::clone(&nodes) as Arc<_>,
            Arc::new(outbox),
            Arc::clone(&self.clock) as Arc<dyn Clock>,
        )
        .await
        .expect("the fleet starts");
        let wire = FakeTransport {
            me,
            net: Arc::clone(self),
        };
        let (router, rounds) = FleetRouter::start(fleet, Arc::new(wire), TIMING);
        let site = Arc::new(TestNode {
            me,
            boot,
            nodes,
            router,
            alive,
            running: Mutex::new(Some((rounds, running))),
            open: Mutex::default(),
            evicted: Mutex::default(),
        });
        let others: Vec<_> = self.sites.lock().values().map(Arc::clone).collect();
        for other in others {
            site.nodes
                .set_peer(peer(other.me, other.boot, Reachability::Connected));
            other
                .nodes
                .set_peer(peer(me, boot, Reachability::Connected));
        }
        self.sites.lock().insert(me, Arc::clone(&site));
        site.router.local().recover().await;
    }

    pub(crate) fn node(&self, node: u64) -> Arc<TestNode> {
        Arc::clone(self.sites.lock().get(&NodeId(node)).expect("alive"))
    }

    pub(crate) fn router(&self, node: u64) -> FleetRouter {
        self.node(node).router.clone()
    }

    /// Kills a node. Its peers see the link break immediately. [`Self::confirm_dead`] confirms the
    /// failure.
    pub(crate) fn kill(&self, node: u64) -> Arc<TestNode> {
        let site = self.sites.lock().remove(&NodeId(node)).expect("alive");
        site.alive.send_replace(false);
        let running = site.running.lock().take();
        if let Some((rounds, running)) = running {
            tokio::spawn(async move {
                rounds.shutdown().await;
                running.shutdown(Duration::ZERO).await;
            });
        }
        for other in self.sites.lock().values() {
            let boot = site.boot;
            other
                .nodes
                .set_peer(peer(site.me, boot, Reachability::Unreachable));
        }
        site
    }

    /// Marks a node as dead on all its peers.
    pub(crate) fn confirm_dead(&self, site: &TestNode) {
        for other in self.sites.lock().values() {
            other
                .nodes
                .set_peer(peer(site.me, site.boot, Reachability::Gone));
        }
    }

    /// Sets the reachability of `other` as `node` sees it.
    pub(crate) fn set_reachability(&self, node: u64, other: u64, reachability: Reachability) {
        let boot = self
            .sites
            .lock()
            .get(&NodeId(other))
            .map_or(1, |site| site.boot);
        self.node(node)
            .nodes
            .set_peer(peer(NodeId(other), boot, reachability));
    }

    /// Blocks or restores one direction of a link.
    pub(crate) fn cut(&self, from: u64, to: u64, is_cut: bool) {
        let direction = (NodeId(from), NodeId(to));
        if is_cut {
            self.cut.lock().insert(direction);
        } else {
            self.cut.lock().remove(&direction);
        }
    }

    /// Drops the response to the next RPC with this label, and runs `on_loss`.
    pub(crate) fn lose_next(&self, label: &'static str, on_loss: impl FnOnce() + Send + 'static) {
        *self.lose.lock() = Some((label, Box::new(on_loss)));
    }

    /// Sets the network behavior of RPCs by label.
    pub(crate) fn set_rpc_filter(
        &self,
        fates: impl FnMut(&'static str) -> RpcOutcome + Send + 'static,
    ) {
        *self.fates.lock() = Some(Box::new(fates));
    }

    pub(crate) fn on_publish(
        &self,
        publishing: impl FnMut(&str) -> BoxFuture<'static, ()> + Send + 'static,
    ) {
        *self.publishing.lock() = Some(Box::new(publishing));
    }

    pub(crate) fn clear_rpc_filter(&self) {
        *self.fates.lock() = None;
    }

    /// Blocks scans of a shard. `None` unblocks them.
    pub(crate) fn read_slowly(&self, shard: Option<ShardId>) {
        *self.slow.lock() = shard;
    }

    /// Accepts `commits` commits, then rejects one.
    pub(crate) fn refuse_after(&self, commits: u32) {
        *self.taken.lock() = Some(commits);
    }

    fn is_refused(&self) -> bool {
        let mut remaining_commits = self.taken.lock();
        let is_refused = *remaining_commits == Some(0);
        *remaining_commits = remaining_commits.and_then(|commits| commits.checked_sub(1));
        is_refused
    }

    fn rpc_outcome(&self, label: &'static str) -> RpcOutcome {
        let mut fates = self.fates.lock();
        fates
            .as_mut()
            .map_or(RpcOutcome::Delivered, |fates| fates(label))
    }

    /// Sets or clears the owner of a shard and notifies all nodes.
    pub(crate) fn set_owner(&self, shard: ShardId, node: Option<u64>) {
        let owner = self.set_owner_silently(shard, node);
        for site in self.sites.lock().values() {
            site.nodes.set_owner(shard, owner);
        }
    }

    /// Sets or clears the owner of a shard without notifying any node.
    pub(crate) fn set_owner_silently(&self, shard: ShardId, node: Option<u64>) -> Option<Owner> {
        let term = Term(self.terms.fetch_add(2, Ordering::SeqCst) + 2);
        let owner = node.map(|node| Owner {
            node: NodeId(node),
            term,
        });
        let mut owners = self.owners.lock();
        match owner {
            Some(owner) => owners.insert(shard, owner),
            None => owners.remove(&shard),
        };
        self.ledger.set_term(shard, Some(term));
        owner
    }

    pub(crate) fn set_all_owners(&self, node: Option<u64>) {
        for number in 0..SHARDS {
            self.set_owner(ShardId(number), node);
        }
    }

    pub(crate) fn owner(&self, shard: ShardId) -> Option<u64> {
        self.owners.lock().get(&shard).map(|owner| owner.node.0)
    }

    /// Connects a client through a node, as its broker would.
    pub(crate) async fn connect(
        &self,
        node: u64,
        id: &str,
        request: Connect,
    ) -> Result<SessionEpoch, Refused> {
        let test_node = self.node(node);
        let request = Connect {
            gateway: test_node.me,
            gateway_boot: test_node.boot,
            ..request
        };
        let opened = test_node.router.connect(&client(id), request).await?;
        opened.activity.touch(self.clock.tick());
        let mut connections = test_node.open.lock();
        let latest_epoch = connections.entry(client(id)).or_insert(opened.epoch);
        *latest_epoch = (*latest_epoch).max(opened.epoch);
        Ok(opened.epoch)
    }

    /// Closes a connection on a node.
    pub(crate) async fn disconnect(
        &self,
        node: u64,
        id: &str,
        epoch: SessionEpoch,
        reason: DisconnectReason,
    ) -> Result<(), Refused> {
        let test_node = self.node(node);
        {
            let mut open = test_node.open.lock();
            if open.get(&client(id)) == Some(&epoch) {
                open.remove(&client(id));
            }
        }
        let id = client(id);
        test_node
            .router
            .disconnect(&id, epoch, reason, None, false)
            .await
    }

    /// Reads a client from its owner, through `node`.
    pub(crate) async fn view(&self, node: u64, id: &str) -> Option<DeviceView> {
        self.router(node)
            .client(&client(id))
            .await
            .expect("answered")
    }

    pub(crate) async fn presence(&self, node: u64, id: &str) -> Presence {
        self.view(node, id).await.expect("known").record.presence
    }

    /// Waits until `node` reports the wanted presence for a client.
    pub(crate) async fn wait_for_presence(&self, node: u64, id: &str, expected: Presence) {
        let deadline = tokio::time::Instant::now() + super::super::TEST_TIMEOUT;
        loop {
            let view = self.router(node).client(&client(id)).await;
            let actual = view.ok().flatten().map(|view| view.record.presence);
            if actual == Some(expected) {
                return;
            }
            assert!(
                tokio::time::Instant::now() < deadline,
                "{id} never became {expected:?}, it is {actual:?}"
            );
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Counts the publishes to a topic.
    pub(crate) fn count(&self, topic: &str) -> usize {
        let published = self.published.lock();
        published
            .iter()
            .filter(|message| message.1 == topic)
            .count()
    }

    pub(crate) fn rpc_count(&self, label: &str) -> usize {
        let rpcs = self.asked.lock();
        rpcs.iter().filter(|rpcs| rpcs.2 == label).count()
    }

    /// Returns whether an owner is waiting for a gateway to report its connections.
    pub(crate) fn is_resync_pending(&self) -> bool {
        let sites = self.sites.lock().clone();
        sites.values().any(|site| {
            let shards = &site.router.local().shards;
            shards.iter().any(|shard| shard.sweeps.is_any_open())
        })
    }

    /// Waits until the maintenance loop of every node has run at the current time.
    pub(crate) async fn wait_for_maintenance(&self) {
        let now = self.clock.tick();
        eventually("every node has run its maintenance", || {
            let sites = self.sites.lock().clone();
            sites.values().all(|site| {
                let shards = &site.router.local().shards;
                shards.iter().all(|shard| shard.uptime.last() >= Some(now))
            })
        })
        .await;
    }

    /// Waits until every owner serves its shards.
    pub(crate) async fn wait_until_served(&self) {
        eventually("every shard is served by its owner", || {
            let owners = self.owners.lock().clone();
            let sites = self.sites.lock().clone();
            owners.iter().all(|(shard, owner)| {
                let site = sites.get(&owner.node);
                site.is_some_and(|site| {
                    let shard = site.router.local().shard_by_id(*shard).expect("a shard");
                    shard.term().is_ok()
                })
            })
        })
        .await;
    }
}

fn peer(node: NodeId, boot: u64, reachability: Reachability) -> Peer {
    Peer {
        node,
        boot: Some(Boot(boot)),
        reachability,
    }
}

pub(crate) fn shard(id: &str) -> ShardId {
    ShardId::for_key(id, SHARDS)
}
