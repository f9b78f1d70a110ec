//! The cluster's processes.

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;
use tokio::{runtime::Handle, sync::watch, time::sleep};
use umbel_testbed::{
    Clock, Disk, Endpoints, Launcher, Network, Process, http, is_cluster_healthy, link_address,
};

use super::{namespace::NamespaceRuntime, plan::Plan, schedule::Kind};
use crate::site::{LiveNode, NodeHandle, NodeHandles};

/// Timeout for a new cluster to form.
const STARTUP_TIMEOUT: Duration = Duration::from_mins(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// All nodes, running or not.
pub(super) struct Nodes {
    pub(super) launchers: Vec<Launcher>,
    pub(super) processes: Vec<Option<Process>>,
    endpoints: Vec<watch::Sender<Option<Endpoints>>>,
    /// Node IDs by index.
    pub(super) ids: Vec<u64>,
    /// Cluster addresses by index.
    addresses: Vec<String>,
    /// The index without a member, which the next replacement node takes.
    pub(super) spare_index: Option<usize>,
    /// The binary under test.
    pub(super) umbel_binary: PathBuf,
    runtimes: Vec<NamespaceRuntime>,
    pub(super) folder: PathBuf,
    clocks: Vec<Clock>,
    pub(super) network: Option<Network>,
    pub(super) disks: Vec<Disk>,
    pub(super) handles: NodeHandles,
}

/// A shard as the cluster shows it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shard {
    pub(super) id: u16,
    /// Index of its owner.
    pub(super) owner: Option<usize>,
    /// Index of its preferred owner.
    preferred: Option<usize>,
    pub(super) term: u64,
}

impl Shard {
    /// Returns whether the preferred node owns the shard, so that rebalancing will not move it.
    pub(super) fn has_preferred_owner(&self) -> bool {
        self.owner.is_some() && self.owner == self.preferred
    }

    /// Whether it has the same owner in the same term.
    pub(super) fn has_same_owner_and_term(&self, other: &Self) -> bool {
        (self.id, self.owner, self.term) == (other.id, other.owner, other.term)
    }
}

impl Nodes {
    /// Starts a cluster and waits until it is fully replicated.
    pub(super) async fn start(plan: Plan<'_>) -> Result<Self> {
        let spare_index = plan
            .has_fault(|kind| *kind == Kind::ReplaceNode)
            .then_some(plan.node_count);
        let slot_count = plan.node_count + usize::from(spare_index.is_some());
        let mut network = None;
        if plan.has_fault(|kind| kind.needs_network()) {
            let network = network.insert(Network::create()?);
            for _ in 0..slot_count {
                network.add_node()?;
            }
        }

        let namespace = |n: usize| network.as_ref().and_then(|network| network.nodes().get(n));
        let addresses = (0..slot_count).map(|n| link_address(namespace(n)));
        let addresses: Vec<String> = addresses.collect();

        let mut launchers = vec![];
        let mut runtimes = vec![];
        let mut endpoints = vec![];
        let mut handles = vec![];
        let mut disks = vec![];
        let mut clocks = vec![];
        for n in 0..slot_count {
            let resources = plan.prepare_node(n, &addresses, namespace(n).cloned())?;
            launchers.push(resources.launcher);
            disks.extend(resources.disk);
            clocks.extend(resources.clock);
            if let Some(namespace) = namespace(n) {
                runtimes.push(NamespaceRuntime::start(namespace)?);
            }

            let (sender, receiver) = watch::channel(None);
            endpoints.push(sender);
            let runtime = runtimes
                .get(n)
                .map_or_else(Handle::current, |runtimes: &NamespaceRuntime| {
                    runtimes.runtime.clone()
                });
            handles.push(NodeHandle::new(n, receiver, runtime));
        }

        let mut nodes = Self {
            processes: launchers.iter().map(|_| None).collect(),
            launchers,
            endpoints,
            ids: vec![0; slot_count],
            addresses,
            spare_index,
            umbel_binary: plan.umbel_binary.to_owned(),
            runtimes,
            folder: plan.folder.to_owned(),
            clocks,
            network,
            disks,
            handles: NodeHandles::new(handles),
        };

        nodes.launcher(0)?.init()?;
        nodes.start_new_node(0).await?;
        for n in 1..plan.node_count {
            nodes.join(n).await?;
        }
        nodes.wait_healthy(STARTUP_TIMEOUT).await?;
        Ok(nodes)
    }

    /// Adds node `index` to the cluster. Its data directory must be empty.
    pub(super) async fn join(&mut self, index: usize) -> Result<()> {
        let seed = self.first_live_node()?;
        let token = self.launcher(seed.node)?.token(seed.endpoints.http)?;
        let address = self.addresses.get(seed.node).context("no such node")?;
        self.launcher(index)?.join(address, &token)?;
        self.start_new_node(index).await
    }

    pub(super) async fn start_new_node(&mut self, index: usize) -> Result<()> {
        self.start_node(index)?;
        let cluster = self.get_json(index, "/api/v1/cluster").await?;
        let id = cluster.get("me").and_then(Value::as_u64);
        *self.ids.get_mut(index).context("no such node")? = id.context("the node reports no ID")?;
        Ok(())
    }

    fn launcher(&self, index: usize) -> Result<&Launcher> {
        self.launchers.get(index).context("no such node")
    }

    /// Returns the first running member.
    pub(super) fn first_live_node(&self) -> Result<LiveNode> {
        let mut live = self.handles.iter().filter_map(NodeHandle::live);
        live.find(|live_node| Some(live_node.node) != self.spare_index)
            .context("no node is running")
    }

    pub(super) fn data_dir(&self, index: usize) -> PathBuf {
        let folder = self.folder.join(format!("node-{index}"));
        self.disks
            .get(index)
            .map_or(&*folder, Disk::path)
            .join("data")
    }

    /// Starts a node that does not run.
    pub(super) fn start_node(&mut self, index: usize) -> Result<()> {
        let process = self.launcher(index)?.start()?;
        if let Some(endpoints) = self.endpoints.get(index) {
            endpoints.send_replace(Some(process.ports()?));
        }
        if let Some(slot) = self.processes.get_mut(index) {
            *slot = Some(process);
        }
        Ok(())
    }

    /// Stops a node gracefully and restarts it.
    pub(super) fn restart(&mut self, index: usize) -> Result<()> {
        let status = self.take(index)?.terminate()?;
        ensure!(
            status.success(),
            "node {index}, asked to end, ended with {status}"
        );
        self.start_node(index)
    }

    /// Hides a node from clients.
    pub(super) fn hide(&self, index: usize) {
        if let Some(endpoints) = self.endpoints.get(index) {
            endpoints.send_replace(None);
        }
    }

    /// Takes a running node's process and hides the node from clients. Dropping the process kills it.
    pub(super) fn take(&mut self, index: usize) -> Result<Process> {
        self.hide(index);
        let process = self.processes.get_mut(index).and_then(Option::take);
        process.with_context(|| format!("node {index} does not run"))
    }

    /// A node that runs.
    pub(super) fn process(&self, index: usize) -> Result<&Process> {
        let process = self.processes.get(index).and_then(Option::as_ref);
        process.with_context(|| format!("node {index} does not run"))
    }

    /// A node's wall clock.
    pub(super) fn clock(&self, index: usize) -> Result<&Clock> {
        self.clocks.get(index).context("the clocks cannot be moved")
    }

    /// Every member by its index.
    pub(super) fn indices(&self) -> impl Iterator<Item = usize> + use<> {
        let spare = self.spare_index;
        (0..self.launchers.len()).filter(move |n| Some(*n) != spare)
    }

    /// Fails if a node exited unexpectedly.
    pub(super) fn ensure_running(&mut self) -> Result<()> {
        for (n, process) in self.processes.iter_mut().enumerate() {
            if let Some(process) = process
                && let Some(status) = process.exit_status()?
            {
                bail!("node {n} exited unexpectedly: {status}");
            }
        }
        Ok(())
    }

    /// The JSON of a GET to one node.
    pub(super) async fn get_json(&self, index: usize, path: &'static str) -> Result<Value> {
        let handle = self.handles.iter().nth(index).context("no such node")?;
        let node = handle.live().context("the node is down")?;
        let server = node.endpoints.http;
        let response = node.run(async move { http::get(server, path).await });
        Ok(response.await??.json())
    }

    /// Waits until every node reports all shards as served and fully replicated.
    pub(super) async fn wait_healthy(&mut self, timeout: Duration) -> Result<Duration> {
        let started_at = Instant::now();
        loop {
            let mut is_healthy = true;
            let mut details = String::new();
            for n in self.indices() {
                let cluster = self.get_json(n, "/api/v1/cluster").await;
                is_healthy &= cluster.as_ref().is_ok_and(is_cluster_healthy);
                details = format!("{details} node {n}: {cluster:?}");
            }
            if is_healthy {
                return Ok(started_at.elapsed());
            }

            self.ensure_running()?;
            if started_at.elapsed() > timeout {
                bail!("the cluster is not whole within {timeout:?}:{details}");
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// All shards, as a node sees them.
    pub(super) async fn shards(&self) -> Result<Vec<Shard>> {
        let live_node = self.first_live_node()?.node;
        let response = self.get_json(live_node, "/api/v1/cluster/shards").await?;
        let items = response.get("items").and_then(Value::as_array);

        let parse_shard = |item: &Value| {
            let get_number = |key: &str| item.get(key).and_then(Value::as_u64);
            let find_node = |key: &str| self.ids.iter().position(|id| Some(*id) == get_number(key));
            Some(Shard {
                id: u16::try_from(get_number("id")?).ok()?,
                owner: find_node("owner"),
                preferred: find_node("preferred"),
                term: get_number("term").unwrap_or_default(),
            })
        };
        let shards = items.context("no list of shards")?.iter().map(parse_shard);
        shards.collect::<Option<_>>().context("an odd shard")
    }

    /// Kills everything.
    pub(super) fn kill_all(&mut self) -> Result<()> {
        for process in self.processes.iter_mut().filter_map(Option::as_mut) {
            process.kill()?;
        }
        self.runtimes.clear();
        Ok(())
    }
}
