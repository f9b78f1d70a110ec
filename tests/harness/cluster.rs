//! A cluster of real processes, on loopback or each in a network namespace of its own.

use std::{fs, path::PathBuf, thread};

use serde_json::Value;
use tempfile::TempDir;
use umbel_core::ids::ShardId;
use umbel_testbed::{ClusterNode, Namespace, Network, link_address};

use crate::{Member, TestCa, eventually};

/// The listener for devices with certificates.
const TLS_LISTENER_CONFIG: &str = r#"
[tls]
ca = "@/ca.pem"
certificate = "@/server.pem"
key = "@/server.key"

[[listener]]
name = "mqtts"
kind = "tls"
bind = "127.0.0.1:0"
identity = "certificate"
"#;

/// Options for a test cluster.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    /// Initial number of nodes.
    pub nodes: usize,
    /// Number of shards. Keep it small, so that a busy machine starts and moves them quickly.
    pub shards: u16,
    /// Runs each node in its own network namespace, to allow partitions. Needs root.
    pub allows_partitions: bool,
    /// Adds a test CA for device certificates and a TLS listener named `mqtts`.
    pub has_certificates: bool,
    /// Additional TOML tables for every node.
    pub extra_config: &'static str,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        Self {
            nodes: 3,
            shards: 6,
            allows_partitions: false,
            has_certificates: false,
            extra_config: "",
        }
    }
}

/// A cluster; its processes are killed and its networks removed when dropped.
pub struct Cluster {
    nodes: Vec<Member>,
    options: ClusterOptions,
    network: Option<Network>,
    ca: Option<TestCa>,
    folder: TempDir,
}

impl Cluster {
    /// Starts a three-node cluster.
    pub fn start() -> Self {
        Self::with(ClusterOptions::default())
    }

    /// Starts a cluster and waits until all shards are served and fully replicated.
    pub fn with(options: ClusterOptions) -> Self {
        let nodes = options.nodes;
        let mut cluster = Self::without_nodes(options);
        let first = cluster.prepare();
        cluster.nodes[first].launcher.init().unwrap();
        cluster.nodes[first].start();

        for _ in 1..nodes {
            let token = cluster.token();
            let n = cluster.prepare();
            cluster.join(n, &token);
        }

        thread::scope(|scope| {
            for node in cluster.nodes.iter_mut().skip(1) {
                scope.spawn(|| node.start());
            }
        });
        cluster.wait_until_stable();
        cluster
    }

    /// Creates an empty cluster, for tests that start the nodes themselves.
    pub fn without_nodes(options: ClusterOptions) -> Self {
        let folder = tempfile::tempdir().unwrap();
        Self {
            nodes: Vec::new(),
            network: options
                .allows_partitions
                .then(|| Network::create().unwrap()),
            ca: options
                .has_certificates
                .then(|| TestCa::create(folder.path())),
            folder,
            options,
        }
    }

    /// Creates the directory and configuration for a new node without starting it. Returns its
    /// index.
    pub fn prepare(&mut self) -> usize {
        let n = self.nodes.len();
        let folder = self.folder.path().join(format!("node-{n}"));
        fs::create_dir(&folder).unwrap();
        let namespace = self.network.as_mut();
        let namespace = namespace.map(|network| network.add_node().unwrap());

        let seeds: Vec<String> = self.nodes.iter().map(|n| n.link().to_owned()).collect();
        let config = ClusterNode {
            data: &folder.join("data"),
            link: &link_address(namespace.as_ref()),
            seeds: &seeds,
            n,
            shards: self.options.shards,
        };
        let mut extra_config = self.options.extra_config.to_owned() + "\n";
        if self.ca.is_some() {
            let ca = self.folder.path().join("ca").display().to_string();
            extra_config += &TLS_LISTENER_CONFIG.replace('@', &ca);
        }

        self.nodes
            .push(Member::new(&folder, &config, &extra_config, namespace));
        n
    }

    /// Creates a join token on a running node.
    pub fn token(&self) -> String {
        let node = self.running().next().unwrap();
        node.launcher.token(node.listener_address("http")).unwrap()
    }

    /// Joins and starts a new node. Returns its index.
    pub fn add(&mut self) -> usize {
        let token = self.token();
        let n = self.prepare();
        self.join(n, &token);
        self.nodes[n].start();
        n
    }

    /// Joins a prepared node to the cluster.
    pub fn join(&self, n: usize, token: &str) {
        let seed = self.running().next().unwrap().link();
        self.nodes[n].launcher.join(seed, token).unwrap();
    }

    /// Issues a certificate. Returns the directory with `name.pem`, `name.key` and `ca.pem`.
    pub fn issue(&self, name: &str) -> PathBuf {
        self.ca.as_ref().unwrap().issue(name);
        self.folder.path().join("ca")
    }

    /// Like `issue`, but reuses an existing certificate.
    pub fn issue_once(&self, name: &str) -> PathBuf {
        let folder = self.folder.path().join("ca");
        if folder.join(format!("{name}.pem")).exists() {
            folder
        } else {
            self.issue(name)
        }
    }

    pub fn node(&self, n: usize) -> &Member {
        &self.nodes[n]
    }

    pub fn node_mut(&mut self, n: usize) -> &mut Member {
        &mut self.nodes[n]
    }

    pub fn running(&self) -> impl Iterator<Item = &Member> {
        self.nodes.iter().filter(|node| node.is_running())
    }

    /// Indices of all nodes.
    pub fn indices(&self) -> std::ops::Range<usize> {
        0..self.nodes.len()
    }

    /// Returns the node ID of the node at index `n`.
    pub fn id(&self, n: usize) -> u64 {
        eventually(format!("node {n} says who it is"), || {
            self.nodes[n].get("/api/v1/cluster")?["me"].as_u64()
        })
    }

    /// Waits until every running node reports all shards as fully replicated and served by their
    /// preferred owner. Placement is then stable.
    pub fn wait_until_stable(&self) {
        for (n, node) in self.nodes.iter().enumerate() {
            if node.is_running() {
                eventually(format!("node {n} sees all shards settled"), || {
                    let cluster = node.get("/api/v1/cluster")?;
                    let shards = cluster["shards"].as_u64()?;
                    let is_settled = shards == u64::from(self.options.shards)
                        && cluster["shards_served"] == shards
                        && cluster["shards_ok"] == shards
                        && self.has_preferred_owners(n);
                    let ready = node.http("GET", "/readyz", &[], b"").ok()?.status == 200;
                    (is_settled && ready).then_some(())
                });
            }
        }
    }

    /// Returns whether every shard is on its preferred owner.
    fn has_preferred_owners(&self, observer: usize) -> bool {
        self.shards(observer).is_some_and(|shards| {
            let is_preferred = |shard: &Value| shard["owner"] == shard["preferred"];
            shards.iter().all(is_preferred)
        })
    }

    /// Shards as a node sees them.
    pub fn shards(&self, observer: usize) -> Option<Vec<Value>> {
        let shards = self.nodes[observer].get("/api/v1/cluster/shards")?;
        shards["items"].as_array().cloned()
    }

    /// The shard of a device, client or topic.
    pub fn shard_of(&self, key: &str) -> u16 {
        ShardId::for_key(key, self.options.shards).0
    }

    /// Index of the node that owns a device, client or topic.
    pub fn owner_of(&self, key: &str) -> usize {
        let shard = self.shard_of(key);
        let observer = self.nodes.iter().position(Member::is_running).unwrap();
        let id = eventually(format!("the shard of {key} has an owner"), || {
            let shards = self.shards(observer)?;
            let shard = shards.iter().find(|s| s["id"] == shard)?;
            shard["owner"].as_u64()
        });
        self.index_of(id)
    }

    /// Returns the index of the node with this node ID.
    pub fn index_of(&self, id: u64) -> usize {
        let mut indices = self.indices();
        indices
            .find(|n| self.nodes[*n].is_running() && self.id(*n) == id)
            .unwrap()
    }

    /// Returns a name that hashes to a shard owned by node `n`.
    pub fn name_owned_by(&self, n: usize, prefix: &str) -> String {
        let names = (0..1000).map(|i| format!("{prefix}-{i}"));
        names
            .into_iter()
            .find(|name| self.owner_of(name) == n)
            .unwrap()
    }

    /// Returns the indices of all nodes except `n`.
    pub fn other_indices(&self, n: usize) -> Vec<usize> {
        self.indices().filter(|other| *other != n).collect()
    }

    /// Partitions a node from all others, in both directions.
    pub fn isolate(&self, n: usize) {
        for other in self.other_indices(n) {
            self.block_one_way(n, other);
            self.block_one_way(other, n);
        }
    }

    fn namespace(&self, n: usize) -> &Namespace {
        self.nodes[n].launcher.namespace().unwrap()
    }

    /// Makes node `receiver` drop packets from node `sender`. The other direction is unaffected.
    pub fn block_one_way(&self, receiver: usize, sender: usize) {
        self.namespace(receiver)
            .drop_packets_from(self.namespace(sender))
            .unwrap();
    }

    /// Drops all gossip traffic and nothing else.
    pub fn drop_gossip(&self) {
        for n in self.indices() {
            self.namespace(n).drop_gossip().unwrap();
        }
    }

    /// Drops all traffic of a node's plain MQTT listener. Clients vanish without a DISCONNECT or a
    /// TCP close.
    pub fn drop_client_traffic(&self, n: usize) {
        let port = self.nodes[n].listener_address("mqtt").port();
        self.namespace(n).drop_client_traffic(port).unwrap();
    }

    /// Removes all network faults.
    pub fn heal(&self) {
        self.network.as_ref().unwrap().heal().unwrap();
    }
}
