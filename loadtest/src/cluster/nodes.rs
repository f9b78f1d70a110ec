//! The cluster's processes.

use std::{
    collections::BTreeMap,
    fs,
    net::SocketAddr,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;
use tokio::{task::yield_now, time::sleep};
use umbel_testbed::{ClusterNode, Launcher, Process, Usage, http, is_whole, link_address, usage};

use crate::{client::Target, scheduling};

/// How long a cluster may take to have all its copies.
const PATIENCE: Duration = Duration::from_mins(3);
/// How long owners may take to be where they should.
const BALANCED_WITHIN: Duration = Duration::from_mins(1);
const JOIN_AGAIN: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// How a cluster is made.
pub(crate) struct Plan<'a> {
    pub(crate) umbel: &'a Path,
    pub(crate) folder: &'a Path,
    pub(crate) nodes: usize,
    /// Further nodes, which take connections and keep no shards. If there are some, no other takes connections.
    pub(crate) gateways: usize,
    pub(crate) shards: u16,
    /// Whether a crowd of nodes takes [`scheduling::HUGE_PAGES`].
    pub(crate) huge_pages: bool,
}

impl Plan<'_> {
    fn launcher(&self, n: usize, links: &[String], settings: &str) -> Result<Launcher> {
        let folder = self.folder.join(format!("node-{n}"));
        fs::create_dir(&folder)?;
        let link = links.get(n).context("no such node")?;
        let others = links.iter().filter(|other| *other != link);
        let config = ClusterNode {
            data: &folder.join("data"),
            link,
            seeds: &others.cloned().collect::<Vec<_>>(),
            n,
            shards: self.shards,
        };
        let roles = if self.gateways == 0 {
            ""
        } else if n < self.nodes {
            "roles = [\"voter\", \"shards\"]\n"
        } else {
            "roles = [\"gateway\"]\n"
        };
        let launcher = Launcher::new(self.umbel, &folder, &(config.config() + roles + settings))?;
        if !scheduling::is_one(self.gateways) {
            return Ok(launcher);
        }
        let variables = if n < self.nodes {
            scheduling::OWNER
        } else {
            scheduling::GATEWAY
        };
        let variables = variables
            .iter()
            .chain(self.huge_pages.then_some(&scheduling::HUGE_PAGES))
            .map(|&(name, value)| (name.to_owned(), value.to_owned()));
        Ok(launcher.environment(variables.collect()))
    }
}

/// A cluster that runs; its processes are killed when it is dropped.
pub(crate) struct Nodes {
    nodes: Vec<Process>,
    shards: u16,
}

impl Nodes {
    /// Makes a cluster and waits until it serves with all its copies.
    pub(crate) async fn start(plan: &Plan<'_>) -> Result<Self> {
        Self::start_with(plan, "").await
    }

    /// The same, with more tables in the configuration of the nodes that keep shards.
    pub(crate) async fn start_with(plan: &Plan<'_>, settings: &str) -> Result<Self> {
        let all = plan.nodes + plan.gateways;
        let links = (0..all).map(|_| link_address(None));
        let links: Vec<String> = links.collect();
        let mut this = Self {
            nodes: Vec::new(),
            shards: plan.shards,
        };
        for n in 0..plan.nodes {
            let launcher = plan.launcher(n, &links, settings)?;
            match this.nodes.first().zip(links.first()) {
                None => launcher.init()?,
                Some((first, seed)) => {
                    let token = launcher.token(first.at("http")?)?;
                    launcher.join(seed, &token)?;
                },
            }
            this.nodes.push(launcher.start()?);
            // An interruption is noticed here.
            yield_now().await;
        }
        this.add_gateways(plan, &links).await?;
        this.whole(plan.nodes)
            .await
            .with_context(|| format!("logs are in {}", plan.folder.display()))?;
        this.balanced(plan.nodes).await?;
        Ok(this)
    }

    /// They start side by side, since there may be dozens.
    async fn add_gateways(&mut self, plan: &Plan<'_>, links: &[String]) -> Result<()> {
        for n in plan.nodes..plan.nodes + plan.gateways {
            let launcher = plan.launcher(n, links, "")?;
            let token = launcher.token(self.node(0)?.at("http")?)?;
            let seed = links.first().context("no first node")?;
            let began = Instant::now();
            while let Err(error) = launcher.join(seed, &token) {
                // A cluster lets only so many in at a time.
                let is_limited = error.to_string().contains("try again");
                ensure!(is_limited && began.elapsed() < PATIENCE, "{error:#}");
                sleep(JOIN_AGAIN).await;
            }
            self.nodes.push(launcher.spawn()?);
            yield_now().await;
        }
        for gateway in self.nodes.iter_mut().skip(plan.nodes) {
            ensure!(gateway.listens()?, "a gateway has ended");
            if scheduling::is_one(plan.gateways) {
                scheduling::renice(gateway.id(), scheduling::GATEWAY_NICE)?;
            }
            yield_now().await;
        }
        Ok(())
    }

    /// Waits until every shard is served with all its copies, as every node that keeps some sees it, and all gateways are
    /// ready.
    async fn whole(&mut self, owners: usize) -> Result<()> {
        let began = Instant::now();
        let mut whole = 0;
        while whole < owners {
            for node in &mut self.nodes {
                if let Some(status) = node.ended()? {
                    bail!("a node ended by itself: {status}");
                }
            }
            let seen = http::get(self.node(whole)?.at("http")?, "/api/v1/cluster").await;
            let seen = seen.map(|answer| answer.json());
            if seen.as_ref().is_ok_and(is_whole) {
                whole += 1;
                continue;
            }
            ensure!(
                began.elapsed() < PATIENCE,
                "the cluster is not whole within {PATIENCE:?}: {seen:?}"
            );
            sleep(self.pause()).await;
        }
        for gateway in self.nodes.iter().skip(owners) {
            while let Err(error) = http::get(gateway.at("http")?, "/readyz").await {
                ensure!(
                    began.elapsed() < PATIENCE,
                    "a gateway is not ready: {error:#}"
                );
                sleep(LOOK_EVERY).await;
            }
        }
        Ok(())
    }

    /// Between two questions about the whole cluster: the node that is asked asks all others.
    fn pause(&self) -> Duration {
        LOOK_EVERY * u32::try_from(self.nodes.len()).unwrap_or(u32::MAX) / 3
    }

    /// Waits until every shard is owned where it should be, so that no move is measured; says so if that does not come.
    async fn balanced(&self, owners: usize) -> Result<()> {
        let began = Instant::now();
        loop {
            if is_balanced(&self.shards(0).await?, owners) {
                return Ok(());
            }
            if began.elapsed() > BALANCED_WITHIN {
                println!("note: owners are not balanced after {BALANCED_WITHIN:?}");
                return Ok(());
            }
            sleep(self.pause()).await;
        }
    }

    /// All shards, as a node sees them.
    async fn shards(&self, n: usize) -> Result<Vec<Value>> {
        let answer = http::get(self.node(n)?.at("http")?, "/api/v1/cluster/shards").await?;
        let shards = answer
            .json()
            .get("items")
            .and_then(Value::as_array)
            .cloned();
        shards.context("no list of shards")
    }

    /// The number that a node has in the cluster.
    pub(crate) async fn number(&self, n: usize) -> Result<u64> {
        let answer = http::get(self.node(n)?.at("http")?, "/api/v1/cluster").await?;
        let number = answer.json().get("me").and_then(Value::as_u64);
        number.context("a node does not say which it is")
    }

    /// Waits until every shard has an owner, and none this one; how long it took, or `None` if it did not come in time.
    pub(crate) async fn owned_without(
        &self,
        lost: u64,
        within: Duration,
    ) -> Result<Option<Duration>> {
        let began = Instant::now();
        while began.elapsed() < within {
            // A node that is busy with elections may not answer.
            let shards = self.shards(0).await.unwrap_or_default();
            let owners = shards.iter().map(|shard| shard.get("owner")?.as_u64());
            let is_owned = |owner: Option<u64>| owner.is_some_and(|owner| owner != lost);
            if !shards.is_empty() && owners.into_iter().all(is_owned) {
                return Ok(Some(began.elapsed()));
            }
            sleep(2 * LOOK_EVERY).await;
        }
        Ok(None)
    }

    /// Waits until the first `owners` nodes have read the devices of all shards; false if that did not come in time.
    pub(crate) async fn serve_all(&self, owners: usize, within: Duration) -> Result<bool> {
        let began = Instant::now();
        while began.elapsed() < within {
            let mut served = 0.0;
            for n in 0..owners {
                served += self.gauge(n, "umbel_fleet_shards_served").await?;
            }
            if served >= f64::from(self.shards) {
                return Ok(true);
            }
            sleep(2 * LOOK_EVERY).await;
        }
        Ok(false)
    }

    /// The processes.
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(Process::id).collect()
    }

    /// What a gauge of one node's `/metrics` says.
    pub(crate) async fn gauge(&self, n: usize, name: &str) -> Result<f64> {
        let page = http::get(self.node(n)?.at("http")?, "/metrics").await?;
        Ok(http::metric(&page.text(), name, ""))
    }

    fn node(&self, n: usize) -> Result<&Process> {
        self.nodes.get(n).context("no such node")
    }

    /// How many nodes there are.
    pub(crate) const fn count(&self) -> usize {
        self.nodes.len()
    }

    /// Where a node has its API.
    pub(crate) fn api(&self, n: usize) -> Result<SocketAddr> {
        self.node(n)?.at("http")
    }

    /// Kills all nodes at once and starts them on their data; when they were started.
    pub(crate) fn restart(&mut self, plan: &Plan<'_>) -> Result<Instant> {
        self.nodes.iter_mut().try_for_each(Process::kill)?;
        let began = Instant::now();
        for (n, node) in self.nodes.iter_mut().enumerate() {
            let folder = plan.folder.join(format!("node-{n}"));
            let config = fs::read_to_string(folder.join("umbel.toml"))?;
            *node = Launcher::new(plan.umbel, &folder, &config)?.spawn()?;
        }
        for node in &mut self.nodes {
            ensure!(node.listens()?, "a node has ended");
        }
        Ok(began)
    }

    /// Where a node takes MQTT connections.
    pub(crate) fn target(&self, n: usize) -> Result<Target> {
        Ok(Target {
            address: self.node(n)?.at("mqtt")?,
            tls: None,
        })
    }

    /// What each node needed since its start.
    pub(crate) fn usage(&self) -> Result<Vec<Usage>> {
        self.nodes.iter().map(|node| usage(node.id())).collect()
    }

    /// CPU time of all nodes together since their start.
    pub(crate) fn cpu(&self) -> Result<Duration> {
        Ok(self.usage()?.iter().map(|usage| usage.cpu).sum())
    }

    /// A counter of `/metrics`, all its series and all nodes together.
    pub(crate) async fn counter(&self, name: &str) -> Result<f64> {
        let mut sum = 0.0;
        for node in &self.nodes {
            let page = http::get(node.at("http")?, "/metrics").await?.text();
            sum += http::metric(&page, name, "");
        }
        Ok(sum)
    }

    /// Kills a node at once (SIGKILL). It is not one of this cluster's nodes any more.
    pub(crate) fn kill(&mut self, n: usize) -> Result<()> {
        if n >= self.nodes.len() {
            bail!("no such node");
        }
        let mut node = self.nodes.remove(n);
        // Closing its sockets is its own work: in a crowd it would take ten seconds to die.
        scheduling::renice(node.id(), 0)?;
        node.kill()
    }

    /// Kills every node.
    pub(crate) fn end(mut self) -> Result<()> {
        self.nodes.iter_mut().try_for_each(Process::kill)
    }
}

fn is_balanced(shards: &[Value], nodes: usize) -> bool {
    let mut counts = BTreeMap::new();
    for shard in shards {
        let Some(owner) = shard.get("owner").and_then(Value::as_u64) else {
            return false;
        };
        if shard.get("preferred").and_then(Value::as_u64) != Some(owner) {
            return false;
        }
        *counts.entry(owner).or_insert(0_usize) += 1;
    }
    let (most, least) = (counts.values().max(), counts.values().min());
    counts.len() == nodes.min(shards.len())
        && most
            .zip(least)
            .is_some_and(|(most, least)| most - least <= 1)
}
