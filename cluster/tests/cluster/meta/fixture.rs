//! Test cluster: one node bootstraps it, the others join with tokens, and the meta service places
//! the shards.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use tokio::time::{Instant, sleep};
use umbel_cluster::{
    Config, Control, Owners, Shards, begin_boot,
    control::Kind,
    link::{Transport, memory::MemoryNet},
    meta::{ClusterIdentity, JoinHandler, JoinToken, Meta, MetaConfig, ShardGroups, join},
};
use umbel_core::{
    cluster::{Addresses, ClusterMap, Profile, Roles},
    ids::{NodeId, ShardId},
    time::Timestamp,
};
use umbel_storage::{
    Ledger, Nodes,
    memory::{MemoryLog, MemoryState},
};

pub(crate) const TEST_TIMEOUT: Duration = Duration::from_mins(1);
pub(crate) const HOUR: Duration = Duration::from_hours(1);
pub(crate) const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);
pub(crate) const SHARDS: u16 = 6;

#[derive(Clone, Default)]
struct Disk {
    log: Arc<MemoryLog>,
    state: Arc<MemoryState>,
}

/// A running process.
pub(crate) struct Node {
    pub(crate) shards: Arc<Shards>,
    pub(crate) meta: Arc<Meta>,
    _owners: Arc<Owners>,
    pub(crate) control: Arc<Control>,
}

pub(crate) struct TestCluster {
    pub(crate) net: MemoryNet,
    folder: tempfile::TempDir,
    disks: BTreeMap<NodeId, Disk>,
    pub(crate) nodes: BTreeMap<NodeId, Node>,
    /// The roles of the next nodes that join.
    pub(crate) roles: Roles,
}

pub(crate) fn profile(index: u16) -> Profile {
    let address: SocketAddr = ([127, 0, 0, 1], 7000 + index).into();
    Profile {
        addresses: Addresses {
            link: address,
            gossip: address,
            client: None,
        },
        zone: String::new(),
        roles: Roles::default(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    }
}

const OFF: &str = "off:1";

/// Sends a join request with a seed list whose last entry is unreachable.
pub(crate) async fn request_join(
    handler: JoinHandler,
    data: PathBuf,
    token: &JoinToken,
    slot: u16,
) -> Result<ClusterIdentity, String> {
    request_join_as(profile(slot), handler, data, token).await
}

async fn request_join_as(
    profile: Profile,
    handler: JoinHandler,
    data: PathBuf,
    token: &JoinToken,
) -> Result<ClusterIdentity, String> {
    let send = |seed: String, _fingerprint, body, _timeout| {
        let response = handler(([127, 0, 0, 1], 9).into(), body);
        async move {
            if seed == OFF {
                return Err(format!("{seed} cannot be reached"));
            }
            response.await
        }
    };

    let seeds = ["seed:1".to_owned(), OFF.to_owned()];
    let joined = join(&data, token, &seeds, profile, send).await;
    joined.map_err(|error| error.to_string())
}

impl TestCluster {
    /// Bootstraps a one-node cluster.
    pub(crate) async fn bootstrap() -> Self {
        umbel_cluster::use_runtime_clock();
        let mut world = Self {
            roles: Roles::default(),
            net: MemoryNet::new(),
            folder: tempfile::tempdir().expect("a folder"),
            disks: BTreeMap::new(),
            nodes: BTreeMap::new(),
        };
        let data = world.data(1);
        let identity = ClusterIdentity::init(&data, NodeId(1), SHARDS, NOW).expect("founded");
        world.boot(&identity, 1).await;
        let first = world.at(NodeId(1));
        first.shards.bootstrap().await.expect("founded");
        first.meta.ready().await;
        world
    }

    /// The data directory of a node.
    pub(crate) fn data(&self, index: u16) -> PathBuf {
        self.folder.path().join(index.to_string())
    }

    pub(crate) fn at(&self, id: NodeId) -> &Node {
        self.nodes.get(&id).expect("the node runs")
    }

    /// The log of a node's disk.
    pub(crate) fn log(&self, id: NodeId) -> Arc<MemoryLog> {
        Arc::clone(&self.disks.get(&id).expect("the node has a disk").log)
    }

    /// Joins and starts another node.
    pub(crate) async fn join(&mut self, slot: u16) -> NodeId {
        let seed = self.nodes.values().next().expect("a node is running");
        let (meta, handler) = (Arc::clone(&seed.meta), seed.meta.join_handler());
        let token = meta.create_token(HOUR).await.expect("a token");
        let identity = request_join_as(self.profile(slot), handler, self.data(slot), &token).await;
        let identity = identity.expect("the join succeeds");
        let node = identity.node;
        self.boot(&identity, slot).await;
        node
    }

    fn profile(&self, index: u16) -> Profile {
        Profile {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            roles: self.roles,
            ..profile(index)
        }
    }

    async fn boot(&mut self, identity: &ClusterIdentity, slot: u16) {
        let id = identity.node;
        let disk = self.disks.entry(id).or_default().clone();
        let boot = begin_boot(disk.log.as_ref())
            .await
            .expect("the boot counter is stored");
        let mut config = Config::new(id, SHARDS);
        config.boot = Some(boot);

        let transport: Arc<dyn Transport> = self.net.node(id, boot);
        let control = Control::start(transport.as_ref());
        let shards = Shards::start(
            config,
            disk.log,
            disk.state,
            Some(Arc::clone(&transport)),
            Arc::new(|reason| panic!("{reason}")),
        );
        let shards = shards.await.expect("shards start");
        let owners = Owners::start(Arc::clone(&shards), Arc::clone(&transport), &control);

        let profile = self.profile(slot);
        let config = MetaConfig {
            init: identity.init_command(&profile),
            profile,
            moving_max: 4,
            clock: Arc::new(|| NOW),
            // Ignore fatal errors. The test kills removed nodes itself.
            on_fatal: Arc::new(drop),
        };
        let nodes = Arc::clone(&owners) as Arc<dyn Nodes>;
        let groups = Arc::new(ShardGroups(Arc::clone(&shards)));
        let meta = Meta::start(groups, transport, nodes, config).expect("meta starts");
        control.register(Kind::Meta, meta.handler());
        owners.attach_map(meta.watch());

        let node = Node {
            shards,
            meta,
            _owners: owners,
            control,
        };
        self.nodes.insert(id, node);
    }

    /// Ends a node's process in the middle of whatever it does.
    pub(crate) async fn kill(&mut self, id: NodeId) {
        self.net.stop(id);
        if let Some(running) = self.nodes.remove(&id) {
            running.meta.shutdown().await;
            tokio::spawn(async move { running.shards.shutdown().await });
        }
    }

    /// The current meta leader.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        let mut nodes = self.nodes.iter();
        let leads = nodes.find(|(_, node)| node.shards.term(ShardId::META).is_some());
        leads.map(|(id, _)| *id)
    }

    /// The shard's voters according to its owner. `None` during a membership change.
    pub(crate) fn voters(&self, shard: ShardId) -> Option<BTreeSet<NodeId>> {
        let mut nodes = self.nodes.values();
        let owner = nodes.find(|node| node.shards.term(shard).is_some())?;
        let members = owner.shards.members(shard)?;
        (!members.joint && members.learners.is_empty()).then_some(members.voters)
    }

    /// Returns `true` if exactly these nodes host every shard and their maps agree.
    pub(crate) fn is_held_by(&self, nodes: &[NodeId]) -> bool {
        let expected: BTreeSet<NodeId> = nodes.iter().copied().collect();
        let shards = || (0..SHARDS).map(ShardId);
        let voters_match = shards().all(|shard| self.voters(shard).as_ref() == Some(&expected));
        let maps: Vec<Arc<ClusterMap>> = nodes.iter().map(|id| self.at(*id).meta.map()).collect();
        let maps_agree = maps.windows(2).all(|pair| pair[0] == pair[1]);
        let assignments_match = shards().all(|shard| {
            let row = maps[0].shards.get(&shard);
            row.is_some_and(|row| row.voters() == expected)
        });
        voters_match && maps_agree && assignments_match
    }
}

/// Polls until the condition holds.
pub(crate) async fn until(description: &str, mut condition: impl FnMut() -> bool) {
    let started_at = Instant::now();
    while !condition() {
        assert!(started_at.elapsed() < TEST_TIMEOUT, "never: {description}");
        sleep(Duration::from_millis(20)).await;
    }
}
