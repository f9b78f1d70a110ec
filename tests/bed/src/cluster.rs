//! How a node becomes part of a cluster, and when the cluster is whole.

use std::{
    net::SocketAddr,
    path::Path,
    sync::atomic::{AtomicU16, Ordering},
    time::Duration,
};

use anyhow::{Result, bail};
use serde_json::Value;

use crate::{Launcher, Namespace, alone, until};

/// The port between nodes: addresses differ instead, so that no port has to be guessed.
const LINK_PORT: u16 = 7400;
/// How long a token may take while a new cluster elects.
const TOKEN_WITHIN: Duration = Duration::from_secs(30);
/// Addresses that this process has given away.
static COUNT: AtomicU16 = AtomicU16::new(0);

/// Where the other nodes find a new one: in its namespace, or at an address of this machine that no other run uses.
pub fn link_address(namespace: Option<&Namespace>) -> String {
    if let Some(namespace) = namespace {
        return format!("{}:{LINK_PORT}", namespace.address);
    }
    // Processes differ by their id.
    let [_, a, b, c] = std::process::id().to_be_bytes();
    let n = COUNT.fetch_add(1, Ordering::Relaxed);
    // 127.0.0.1 itself is everybody's.
    let second = 64 + u16::from(a & 1) * 64 + n % 64;
    // A process has 64 addresses. After those, it uses each again with the next port.
    let port = LINK_PORT + n / 64;
    format!("127.{second}.{b}.{c}:{port}")
}

/// What the configuration of one node of a cluster says; the rest are defaults.
#[derive(Clone, Copy, Debug)]
pub struct ClusterNode<'a> {
    /// Its data folder.
    pub data: &'a Path,
    /// Where the others reach it.
    pub link: &'a str,
    /// Where it may find others.
    pub seeds: &'a [String],
    /// Its place in the order of nodes; each is a zone of its own.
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
            alone(self.data),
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

    /// Makes it a node of the cluster that is found at `seed` (`umbel cluster join`).
    pub fn join(&self, seed: &str, token: &str) -> Result<()> {
        self.cluster(&["join", "--seed", seed, "--token", token])
    }

    fn cluster(&self, arguments: &[&str]) -> Result<()> {
        let config = self.config().display().to_string();
        let done = self.run(&[&["cluster"], arguments, &["--config", &config]].concat())?;
        if done.code != Some(0) {
            bail!("cluster {arguments:?}: {} {}", done.out, done.error);
        }
        Ok(())
    }

    /// Makes a token that lets in one node, where this node runs and its API is at `server`.
    pub fn token(&self, server: SocketAddr) -> Result<String> {
        let server = format!("http://{server}");
        let create = ["ctl", "--server", &server, "-o", "json", "token", "create"];
        until(TOKEN_WITHIN, "a token is made", || {
            let made = self.run(&create)?;
            let token: Option<Value> = serde_json::from_str(&made.out).ok();
            let token = token.as_ref().and_then(|token| token.get("token"));
            Ok(token.and_then(Value::as_str).map(str::to_owned))
        })
    }
}

/// Whether `/api/v1/cluster` of a node says that all nodes are up and every shard is served with all its copies.
pub fn is_whole(cluster: &Value) -> bool {
    let number = |key: &str| cluster.get(key).and_then(Value::as_u64);
    let shards = number("shards");
    shards > Some(0)
        && number("shards_served") == shards
        && number("shards_ok") == shards
        && number("nodes_up") == number("nodes")
}
