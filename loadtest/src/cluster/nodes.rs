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
use umbel_testbed::{
    ClusterNode, Launcher, Process, Usage, free_addresses, http, is_cluster_healthy, link_address,
    single_node_config, usage,
};

use crate::{client::Target, scheduling};

/// Timeout for a cluster to become fully replicated.
const STARTUP_TIMEOUT: Duration = Duration::from_mins(3);
/// Timeout for shard ownership to balance.
const BALANCE_TIMEOUT: Duration = Duration::from_mins(1);
const JOIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Completes the base configuration of a node.
type Configure<'a> = &'a dyn Fn(String) -> Result<String>;

/// Cluster topology and settings.
pub(crate) struct Plan<'a> {
    pub(crate) umbel: &'a Path,
    pub(crate) folder: &'a Path,
    pub(crate) nodes: usize,
    /// Additional nodes without shards. If there are any, only they accept connections.
    pub(crate) gateways: usize,
    pub(crate) shards: u16,
    /// Use [`scheduling::HUGE_PAGES`], unless there are only a few gateways.
    pub(crate) huge_pages: bool,
}

impl Plan<'_> {
    fn launcher(
        &self,
        index: usize,
        cluster_addresses: &[String],
        configure: Configure<'_>,
    ) -> Result<Launcher> {
        let folder = self.folder.join(format!("node-{index}"));
        fs::create_dir(&folder)?;
        let own_address = cluster_addresses.get(index).context("no such node")?;
        let others = cluster_addresses
            .iter()
            .filter(|other| *other != own_address);
        let config = ClusterNode {
            data: &folder.join("data"),
            link: own_address,
            seeds: &others.cloned().collect::<Vec<_>>(),
            n: index,
            shards: self.shards,
        };

        let roles = if self.gateways == 0 {
            ""
        } else if index < self.nodes {
            "roles = [\"voter\", \"shards\"]\n"
        } else {
            "roles = [\"gateway\"]\n"
        };
        self.tuned_launcher(index, &folder, &configure(config.config() + roles)?)
    }

    fn tuned_launcher(&self, index: usize, folder: &Path, config: &str) -> Result<Launcher> {
        let launcher = Launcher::new(self.umbel, folder, config)?;
        if self.gateways > 0 && !scheduling::is_oversubscribed(self.gateways) {
            return Ok(launcher);
        }

        let variables = if self.gateways == 0 {
            &[]
        } else if index < self.nodes {
            scheduling::OWNER_ENV
        } else {
            scheduling::GATEWAY_ENV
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
    /// Starts a cluster and waits until it is fully replicated.
    pub(crate) async fn start(plan: &Plan<'_>) -> Result<Self> {
        Self::start_with(plan, "").await
    }

    /// Like `start`, with additional TOML settings.
    pub(crate) async fn start_with(plan: &Plan<'_>, settings: &str) -> Result<Self> {
        Self::start_cluster(plan, &|base| Ok(base + settings)).await
    }

    /// Like `start_with`, with addresses that survive a restart. A single node runs standalone.
    pub(crate) async fn start_on_fixed_ports(plan: &Plan<'_>, settings: &str) -> Result<Self> {
        let configure = |base: String| {
            let mut config = base + settings;
            // HTTP, MQTT and MQTT over TLS.
            for address in free_addresses::<3>()? {
                config = config.replacen("127.0.0.1:0", &address.to_string(), 1);
            }
            Ok(config)
        };
        if plan.nodes > 1 {
            return Self::start_cluster(plan, &configure).await;
        }

        let folder = plan.folder.join("node-0");
        fs::create_dir(&folder)?;
        let config = configure(single_node_config(&folder.join("data")))?;
        Ok(Self {
            nodes: vec![plan.tuned_launcher(0, &folder, &config)?.start()?],
            shards: plan.shards,
        })
    }

    async fn start_cluster(plan: &Plan<'_>, configure: Configure<'_>) -> Result<Self> {
        let total = plan.nodes + plan.gateways;
        let cluster_addresses = (0..total).map(|_| link_address(None));
        let cluster_addresses: Vec<String> = cluster_addresses.collect();
        let mut cluster = Self {
            nodes: Vec::new(),
            shards: plan.shards,
        };

        for n in 0..plan.nodes {
            let launcher = plan.launcher(n, &cluster_addresses, configure)?;
            match cluster.nodes.first().zip(cluster_addresses.first()) {
                None => launcher.init()?,
                Some((first, seed)) => {
                    let token = launcher.token(first.at("http")?)?;
                    launcher.join(seed, &token)?;
                },
            }
            cluster.nodes.push(launcher.start()?);
            // Yield, so that a signal can cancel the startup.
            yield_now().await;
        }

        cluster
            .add_gateways(plan, &cluster_addresses, configure)
            .await?;
        cluster
            .wait_healthy(plan.nodes)
            .await
            .with_context(|| format!("logs are in {}", plan.folder.display()))?;
        cluster.wait_balanced(plan.nodes).await?;
        Ok(cluster)
    }

    /// Starts the gateways concurrently, because there can be dozens.
    async fn add_gateways(
        &mut self,
        plan: &Plan<'_>,
        cluster_addresses: &[String],
        configure: Configure<'_>,
    ) -> Result<()> {
        for n in plan.nodes..plan.nodes + plan.gateways {
            let launcher = plan.launcher(n, cluster_addresses, configure)?;
            let token = launcher.token(self.node(0)?.at("http")?)?;
            let seed = cluster_addresses.first().context("no first node")?;

            let started_at = Instant::now();
            while let Err(error) = launcher.join(seed, &token) {
                // The cluster limits the rate of joins.
                let is_limited = error.to_string().contains("try again");
                ensure!(
                    is_limited && started_at.elapsed() < STARTUP_TIMEOUT,
                    "{error:#}"
                );
                sleep(JOIN_RETRY_DELAY).await;
            }
            self.nodes.push(launcher.spawn()?);
            yield_now().await;
        }

        for gateway in self.nodes.iter_mut().skip(plan.nodes) {
            ensure!(gateway.wait_listening()?, "a gateway has ended");
            if scheduling::is_oversubscribed(plan.gateways) {
                scheduling::renice(gateway.id(), scheduling::GATEWAY_NICE)?;
            }
            yield_now().await;
        }
        Ok(())
    }

    /// Waits until every node with shards reports full replication, and all gateways are ready.
    async fn wait_healthy(&mut self, owners: usize) -> Result<()> {
        let started_at = Instant::now();
        let mut healthy_nodes = 0;
        while healthy_nodes < owners {
            for node in &mut self.nodes {
                if let Some(status) = node.exit_status()? {
                    bail!("a node exited unexpectedly: {status}");
                }
            }

            let status = http::get(self.node(healthy_nodes)?.at("http")?, "/api/v1/cluster").await;
            let status = status.map(|response| response.json());
            if status.as_ref().is_ok_and(is_cluster_healthy) {
                healthy_nodes += 1;
                continue;
            }
            ensure!(
                started_at.elapsed() < STARTUP_TIMEOUT,
                "the cluster is not whole within {STARTUP_TIMEOUT:?}: {status:?}"
            );
            sleep(self.poll_interval()).await;
        }

        for gateway in self.nodes.iter().skip(owners) {
            while let Err(error) = http::get(gateway.at("http")?, "/readyz").await {
                ensure!(
                    started_at.elapsed() < STARTUP_TIMEOUT,
                    "a gateway is not ready: {error:#}"
                );
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Returns the poll interval for the cluster status. It grows with the cluster, because each
    /// query fans out to all nodes.
    fn poll_interval(&self) -> Duration {
        POLL_INTERVAL * u32::try_from(self.nodes.len()).unwrap_or(u32::MAX) / 3
    }

    /// Waits until every shard has its preferred owner, so that transfers do not affect the
    /// measurement. Prints a note on timeout.
    async fn wait_balanced(&self, owners: usize) -> Result<()> {
        let started_at = Instant::now();
        loop {
            if is_balanced(&self.shards(0).await?, owners) {
                return Ok(());
            }
            if started_at.elapsed() > BALANCE_TIMEOUT {
                println!("note: owners are not balanced after {BALANCE_TIMEOUT:?}");
                return Ok(());
            }
            sleep(self.poll_interval()).await;
        }
    }

    /// All shards, as a node sees them.
    async fn shards(&self, index: usize) -> Result<Vec<Value>> {
        let response = http::get(self.node(index)?.at("http")?, "/api/v1/cluster/shards").await?;
        let shards = response
            .json()
            .get("items")
            .and_then(Value::as_array)
            .cloned();
        shards.context("no list of shards")
    }

    /// Returns the node ID of node `index`.
    pub(crate) async fn node_id(&self, index: usize) -> Result<u64> {
        let response = http::get(self.node(index)?.at("http")?, "/api/v1/cluster").await?;
        let id = response.json().get("me").and_then(Value::as_u64);
        id.context("a node does not report its ID")
    }

    /// Waits until every shard has an owner other than `lost_node`. Returns the elapsed time, or
    /// `None` on timeout.
    pub(crate) async fn wait_for_failover(
        &self,
        lost_node: u64,
        timeout: Duration,
    ) -> Result<Option<Duration>> {
        let started_at = Instant::now();
        while started_at.elapsed() < timeout {
            // A node that is busy with elections may not answer.
            let shards = self.shards(0).await.unwrap_or_default();
            let owners = shards.iter().map(|shard| shard.get("owner")?.as_u64());
            let is_owned = |owner: Option<u64>| owner.is_some_and(|owner| owner != lost_node);
            if !shards.is_empty() && owners.into_iter().all(is_owned) {
                return Ok(Some(started_at.elapsed()));
            }
            sleep(2 * POLL_INTERVAL).await;
        }
        Ok(None)
    }

    /// Waits until the first `owners` nodes have loaded the devices of all shards. Returns `false`
    /// on timeout.
    pub(crate) async fn wait_all_served(&self, owners: usize, timeout: Duration) -> Result<bool> {
        let started_at = Instant::now();
        while started_at.elapsed() < timeout {
            let mut served_shards = 0.0;
            for n in 0..owners {
                served_shards += self.gauge(n, "umbel_fleet_shards_served").await?;
            }
            if served_shards >= f64::from(self.shards) {
                return Ok(true);
            }
            sleep(2 * POLL_INTERVAL).await;
        }
        Ok(false)
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(Process::id).collect()
    }

    /// Reads a gauge from one node's `/metrics`.
    pub(crate) async fn gauge(&self, index: usize, name: &str) -> Result<f64> {
        let page = http::get(self.node(index)?.at("http")?, "/metrics").await?;
        Ok(http::metric(&page.text(), name, ""))
    }

    fn node(&self, index: usize) -> Result<&Process> {
        self.nodes.get(index).context("no such node")
    }

    pub(crate) const fn count(&self) -> usize {
        self.nodes.len()
    }

    /// Returns a node's API address.
    pub(crate) fn api(&self, index: usize) -> Result<SocketAddr> {
        self.node(index)?.at("http")
    }

    pub(crate) fn apis(&self) -> Result<Vec<SocketAddr>> {
        (0..self.count()).map(|n| self.api(n)).collect()
    }

    /// Returns the address of a node's listener.
    pub(crate) fn listener(&self, index: usize, name: &str) -> Result<SocketAddr> {
        self.node(index)?.at(name)
    }

    /// Kills all nodes and restarts them with their data. Returns the start time.
    pub(crate) fn restart(&mut self, plan: &Plan<'_>) -> Result<Instant> {
        let started_at = self.respawn(plan)?;
        for node in &mut self.nodes {
            ensure!(node.wait_listening()?, "a node has ended");
        }
        Ok(started_at)
    }

    /// Kills a node, and keeps it in the list for a restart.
    pub(crate) fn crash(&mut self, index: usize) -> Result<()> {
        self.nodes.get_mut(index).context("no such node")?.kill()
    }

    /// Like `restart`, but does not wait for the nodes to report their addresses.
    pub(crate) fn respawn(&mut self, plan: &Plan<'_>) -> Result<Instant> {
        self.nodes.iter_mut().try_for_each(Process::kill)?;
        let started_at = Instant::now();
        for (n, node) in self.nodes.iter_mut().enumerate() {
            let folder = plan.folder.join(format!("node-{n}"));
            let config = fs::read_to_string(folder.join("umbel.toml"))?;
            *node = plan.tuned_launcher(n, &folder, &config)?.spawn()?;
        }
        Ok(started_at)
    }

    /// Returns a node's MQTT target.
    pub(crate) fn target(&self, index: usize) -> Result<Target> {
        Ok(Target {
            address: self.node(index)?.at("mqtt")?,
            tls: None,
        })
    }

    /// Returns each node's resource usage since its start.
    pub(crate) fn usage(&self) -> Result<Vec<Usage>> {
        self.nodes.iter().map(|node| usage(node.id())).collect()
    }

    /// CPU time of all nodes together since their start.
    pub(crate) fn cpu(&self) -> Result<Duration> {
        Ok(self.usage()?.iter().map(|usage| usage.cpu).sum())
    }

    /// Sums a counter from `/metrics` over all series and nodes.
    pub(crate) async fn counter(&self, name: &str) -> Result<f64> {
        self.counter_with(name, "").await
    }

    /// Like `counter`, for the series whose labels contain `label`.
    pub(crate) async fn counter_with(&self, name: &str, label: &str) -> Result<f64> {
        let mut sum = 0.0;
        for node in &self.nodes {
            let page = http::get(node.at("http")?, "/metrics").await?.text();
            sum += http::metric(&page, name, label);
        }
        Ok(sum)
    }

    /// Kills a node with SIGKILL and removes it from the list.
    pub(crate) fn kill(&mut self, index: usize) -> Result<()> {
        if index >= self.nodes.len() {
            bail!("no such node");
        }
        let mut node = self.nodes.remove(index);
        // The process needs CPU time to close its sockets. At low priority on an oversubscribed
        // machine, that takes ten seconds.
        scheduling::renice(node.id(), 0)?;
        node.kill()
    }

    /// Kills every node.
    pub(crate) fn kill_all(mut self) -> Result<()> {
        self.nodes.iter_mut().try_for_each(Process::kill)
    }
}

fn is_balanced(shards: &[Value], nodes: usize) -> bool {
    let mut shards_per_owner = BTreeMap::new();
    for shard in shards {
        let Some(owner) = shard.get("owner").and_then(Value::as_u64) else {
            return false;
        };
        if shard.get("preferred").and_then(Value::as_u64) != Some(owner) {
            return false;
        }
        *shards_per_owner.entry(owner).or_insert(0_usize) += 1;
    }

    let max = shards_per_owner.values().max();
    let min = shards_per_owner.values().min();
    shards_per_owner.len() == nodes.min(shards.len())
        && max.zip(min).is_some_and(|(max, min)| max - min <= 1)
}
