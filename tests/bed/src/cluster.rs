//! Cluster formation and health checks.

use std::{
    net::SocketAddr,
    path::Path,
    sync::atomic::{AtomicU16, Ordering},
    time::Duration,
};

use anyhow::{Result, bail};
use serde_json::Value;

use crate::{Launcher, Namespace, single_node_config, until};

/// The cluster port. Nodes differ by address, so that no free port has to be found.
const LINK_PORT: u16 = 7400;
/// Timeout for creating a join token while a new cluster elects its leader.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of addresses that this process has allocated.
static COUNT: AtomicU16 = AtomicU16::new(0);

/// Returns a cluster address for a new node: in its namespace, or on a loopback address that no
/// other run uses.
pub fn link_address(namespace: Option<&Namespace>) -> String {
    if let Some(namespace) = namespace {
        return format!("{}:{LINK_PORT}", namespace.address);
    }
    // The PID separates concurrent runs.
    let [_, a, b, c] = std::process::id().to_be_bytes();
    let n = COUNT.fetch_add(1, Ordering::Relaxed);
    // Avoid the shared 127.0.0.1.
    let second = 64 + u16::from(a & 1) * 64 + n % 64;
    // A process has 64 addresses. After those, it uses each again with the next port.
    let port = LINK_PORT + n / 64;
    format!("127.{second}.{b}.{c}:{port}")
}

/// Non-default settings of one cluster node.
#[derive(Clone, Copy, Debug)]
pub struct ClusterNode<'a> {
    pub data: &'a Path,
    /// The node's cluster address.
    pub link: &'a str,
    /// Cluster addresses of other nodes.
    pub seeds: &'a [String],
    /// Index of the node. Each node has its own zone.
    pub n: usize,
    /// Shards of the cluster.
    pub shards: u16,
}

impl ClusterNode<'_> {
    /// The configuration; it ends in the table `[cluster]`.
    pub fn config(&self) -> String {
        let seeds: Vec<String> = self.seeds.iter().map(|at| format!("\"{at}\"")).collect();
        format!(
            "{}[cluster]\nbind = \"{}\"\nseeds = [{}]\nzone = \"zone-{}\"\nshards = {}\n",
            single_node_config(self.data),
            self.link,
            seeds.join(", "),
            self.n,
            self.shards
        )
    }
}

impl Launcher {
    /// Makes the first node of a new cluster (`umbel cluster init`).
    pub fn init(&self) -> Result<()> {
        self.cluster(&["init"])
    }

    /// Joins the cluster at `seed` (`umbel cluster join`).
    pub fn join(&self, seed: &str, token: &str) -> Result<()> {
        self.cluster(&["join", "--seed", seed, "--token", token])
    }

    fn cluster(&self, arguments: &[&str]) -> Result<()> {
        let config = self.config().display().to_string();
        let output = self.run(&[&["cluster"], arguments, &["--config", &config]].concat())?;
        if output.code != Some(0) {
            bail!("cluster {arguments:?}: {} {}", output.out, output.error);
        }
        Ok(())
    }

    /// Creates a join token through the API at `server`, from this node's namespace.
    pub fn token(&self, server: SocketAddr) -> Result<String> {
        let server = format!("http://{server}");
        let create = ["ctl", "--server", &server, "-o", "json", "token", "create"];
        until(TOKEN_TIMEOUT, "a token is made", || {
            let output = self.run(&create)?;
            let token: Option<Value> = serde_json::from_str(&output.out).ok();
            let token = token.as_ref().and_then(|token| token.get("token"));
            Ok(token.and_then(Value::as_str).map(str::to_owned))
        })
    }
}

/// Returns whether a response of `/api/v1/cluster` shows all nodes up and all shards served and
/// fully replicated.
pub fn is_cluster_healthy(cluster: &Value) -> bool {
    let number = |key: &str| cluster.get(key).and_then(Value::as_u64);
    let shards = number("shards");
    shards > Some(0)
        && number("shards_served") == shards
        && number("shards_ok") == shards
        && number("nodes_up") == number("nodes")
}
