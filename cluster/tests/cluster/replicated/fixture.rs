//! In-process test cluster with a simulated network and disks.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    sync::Arc,
    time::Duration,
};

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    time::{Instant, sleep, timeout},
};
use umbel_cluster::{
    Changed, Config, Control, Owners, Shards, begin_boot,
    link::{Transport, memory::MemoryNet},
};
use umbel_core::ids::{NodeId, ShardId, Term};
use umbel_storage::{
    Ledger, ProposeError, Table, Write,
    memory::{MemoryLog, MemoryState},
};

pub(crate) const TEST_TIMEOUT: Duration = Duration::from_mins(1);
pub(crate) const SHARD: ShardId = ShardId(0);

/// A node's disk, which outlives its process.
#[derive(Clone, Default)]
pub(crate) struct Disk {
    pub(crate) log: Arc<MemoryLog>,
    pub(crate) state: Arc<MemoryState>,
}

/// A running process.
pub(crate) struct Node {
    pub(crate) shards: Arc<Shards>,
    pub(crate) owners: Arc<Owners>,
    _control: Arc<Control>,
}

pub(crate) struct TestCluster {
    pub(crate) net: MemoryNet,
    pub(crate) shards: u16,
    disks: BTreeMap<NodeId, Disk>,
    nodes: BTreeMap<NodeId, Node>,
    pub(crate) adjust: fn(&mut Config),
}

pub(crate) fn node(id: u64) -> NodeId {
    NodeId(id)
}

pub(crate) fn set(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

impl TestCluster {
    /// Nodes 1 to `nodes`, each of which votes in every shard; node 1 owns them all.
    pub(crate) async fn new(nodes: u64, shards: u16) -> Self {
        Self::with(nodes, shards, |_| {}).await
    }

    pub(crate) async fn with(nodes: u64, shards: u16, adjust: fn(&mut Config)) -> Self {
        Self::over(MemoryNet::new(), nodes, shards, adjust).await
    }

    pub(crate) async fn over(
        net: MemoryNet,
        nodes: u64,
        shards: u16,
        adjust: fn(&mut Config),
    ) -> Self {
        // Tests on one thread run in simulated time.
        if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
            umbel_cluster::use_runtime_clock();
        }
        let mut world = Self {
            net,
            shards,
            disks: BTreeMap::new(),
            nodes: BTreeMap::new(),
            adjust,
        };
        for id in 1..=nodes {
            world.boot(id).await;
        }
        world.at(1).shards.bootstrap().await.expect("founded");
        world.at(1).shards.settled().await;
        let all: Vec<u64> = (1..=nodes).collect();
        for shard in (0..shards).map(ShardId) {
            for id in 2..=nodes {
                let hosted = world.at(id).shards.host(shard).await;
                hosted.expect("hosted");
            }
            let voters = set(&all);
            let changed = world.at(1).shards.change_members(shard, voters, set(&[]));
            let expected = if nodes > 1 {
                Changed::Done
            } else {
                Changed::Unchanged
            };
            assert_eq!(changed.await.expect("members change"), expected);
        }
        world
    }

    /// Starts a node, on its old disk if it has one.
    pub(crate) async fn boot(&mut self, id: u64) {
        let id = node(id);
        let disk = self.disks.entry(id).or_default().clone();
        let boot = begin_boot(disk.log.as_ref())
            .await
            .expect("the boot counter is stored");
        let mut config = Config::new(id, self.shards);
        config.boot = Some(boot);
        (self.adjust)(&mut config);

        let transport = self.net.node(id, boot);
        transport.set_election_timeout(config.election_max);
        let transport: Arc<dyn Transport> = transport;
        let control = Control::start(transport.as_ref());

        let shards = Shards::start(
            config,
            disk.log,
            disk.state,
            Some(Arc::clone(&transport)),
            Arc::new(|reason| panic!("{reason}")),
        );
        let shards = shards.await.expect("shards start");
        shards.enable_heartbeat_rounds();
        let owners = Owners::start(Arc::clone(&shards), transport, &control);

        let running = Node {
            shards,
            owners,
            _control: control,
        };
        self.nodes.insert(id, running);
    }

    /// Ends a node's process in the middle of whatever it does.
    #[expect(
        clippy::unused_async,
        reason = "a shutdown is spawned, which needs the runtime"
    )]
    pub(crate) async fn kill(&mut self, id: u64) {
        let id = node(id);
        self.net.stop(id);
        let Some(running) = self.nodes.remove(&id) else {
            return;
        };
        if let Some(disk) = self.disks.get_mut(&id) {
            // Copy the state first: running tasks may still append, and the state must not be ahead
            // of the log.
            let state = Arc::new(disk.state.crash_copy());
            let log = Arc::new(disk.log.crash_copy());
            *disk = Disk { log, state };
        }
        // Its remaining tasks write to the discarded disk.
        drop(running.owners);
        tokio::spawn(async move { running.shards.shutdown().await });
    }

    pub(crate) fn at(&self, id: u64) -> &Node {
        self.nodes.get(&node(id)).expect("the node runs")
    }

    pub(crate) fn disk(&mut self, id: u64) -> &mut Disk {
        self.disks.entry(node(id)).or_default()
    }

    pub(crate) fn running(&self) -> Vec<u64> {
        self.nodes.keys().map(|id| id.0).collect()
    }

    /// Returns the current owner and asserts that there is at most one.
    pub(crate) fn current_owner(&self, shard: ShardId) -> Option<(u64, Term)> {
        let mut serving: Vec<_> = self
            .nodes
            .iter()
            .filter_map(|(id, running)| Some((id.0, running.shards.term(shard)?)))
            .collect();
        // A transfer can complete between two reads. Leases overlap only if they hold in both passes.
        serving.retain(|(id, term)| self.at(*id).shards.term(shard) == Some(*term));
        assert!(serving.len() <= 1, "G2: {serving:?} serve shard {shard}");
        serving.first().copied()
    }

    /// Waits until the shard has an owner.
    pub(crate) async fn wait_for_owner(&self, shard: ShardId) -> (u64, Term) {
        until("the shard has an owner", || self.current_owner(shard)).await
    }

    /// Writes a key on the current owner, retrying until it is acknowledged.
    pub(crate) async fn put(&self, shard: ShardId, key: &str, value: &str) {
        let started_at = Instant::now();
        loop {
            if let Some((owner, term)) = self.current_owner(shard) {
                let writes = vec![Write::put(Table::Device, key, value.into())];
                let receipt = self.at(owner).shards.propose(shard, term, writes);
                match timeout(TEST_TIMEOUT, receipt).await.expect("answered") {
                    Ok(()) => return,
                    Err(ProposeError::NotOwner | ProposeError::Unknown | ProposeError::Busy) => {},
                    Err(other) => panic!("refused: {other}"),
                }
            }
            assert!(started_at.elapsed() < TEST_TIMEOUT, "no node accepts {key}");
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Reads a key on one node, as far as that has applied.
    pub(crate) fn get(&self, id: u64, shard: ShardId, key: &str) -> Option<String> {
        let value = self.at(id).shards.get(shard, Table::Device, key.as_bytes());
        value
            .expect("readable")
            .map(|value| String::from_utf8(value).expect("text"))
    }

    /// Waits until a node has a value.
    pub(crate) async fn wait_for_value(&self, id: u64, shard: ShardId, key: &str, value: &str) {
        until(&format!("node {id} has {key} = {value}"), || {
            (self.get(id, shard, key).as_deref() == Some(value)).then_some(())
        })
        .await;
    }
}

/// Polls until `probe` returns a value.
pub(crate) async fn until<T>(description: &str, mut probe: impl FnMut() -> Option<T>) -> T {
    let polling = async {
        loop {
            if let Some(value) = probe() {
                return value;
            }
            sleep(Duration::from_millis(5)).await;
        }
    };
    within(description, polling).await
}

pub(crate) async fn within<T>(description: &str, future: impl Future<Output = T>) -> T {
    let result = timeout(TEST_TIMEOUT, future).await;
    result.unwrap_or_else(|_| panic!("not in time: {description}"))
}
