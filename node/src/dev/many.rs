//! `umbel dev --nodes N`: runs a cluster of real processes on this machine.
//!
//! Each node runs this executable with its own configuration file and directory, and becomes a
//! member through `cluster init` or `cluster join`. A node exits when its standard input closes.
//! That is a pipe from this process, so no child outlives it.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
    ops::Range,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use rustix::io::Errno;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::{
    process::{Child, Command},
    time::{Instant, sleep},
};
use umbel_cluster::meta::ClusterIdentity;
use umbel_ctl::commands::client::{Client, Method};

use super::Files;
use crate::{cli::DevArgs, config, membership, run::REMOVED};

/// Port offset between consecutive nodes.
const PORT_STEP: u16 = 100;
/// The first node's link port.
const LINK_PORT: u16 = 7400;
/// Link ports for `--any-port`. They are chosen before the nodes start and kept across restarts, so
/// they lie below the ephemeral range, where any connection could take them.
const ANY_LINK_PORT: Range<u16> = 10_000..20_000;
/// A loopback address that no node binds.
const RESERVATION_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
/// How long a node may take to answer for the first time.
const START_TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Concurrent shard transfers. High, because the shards are empty or small.
const TRANSFERS_MAX: u16 = 16;
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(35);

/// A node's addresses, from its ports file.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Ports {
    pub(super) http: SocketAddr,
    pub(super) mqtt: SocketAddr,
    pub(super) mqtts: SocketAddr,
    pub(super) ws: SocketAddr,
    pub(super) aws: SocketAddr,
}

/// A node of the cluster.
pub(super) struct Member {
    pub(super) id: u64,
    pub(super) ports: Ports,
    pub(super) config_file: PathBuf,
    pub(super) log_file: PathBuf,
    /// The full contents of the ports file.
    ports_json: Value,
    pub(super) child: Child,
}

impl Member {
    /// Returns the process ID, or 0 after the process has exited.
    pub(super) fn pid(&self) -> u32 {
        self.child.id().unwrap_or_default()
    }

    pub(super) fn client(&self) -> Result<Client> {
        Ok(Client::new(&format!("http://{}", self.ports.http))?)
    }
}

/// Creates any missing files, starts all nodes and waits until they are ready.
pub(super) async fn start(args: &DevArgs, files: &Files) -> Result<Vec<Member>> {
    let folder = super::utf8_data_dir(&args.data)?;
    let node_count = usize::from(args.nodes);
    let mut free_ports = args
        .any_port
        .then(|| free_link_ports(rand::random_range(ANY_LINK_PORT)));
    let slots = (0..node_count).map(|index| NodeSlot::prepare(&folder, index, free_ports.as_mut()));
    let slots = slots.collect::<Result<Vec<_>>>()?;
    let seeds: Vec<_> = slots
        .iter()
        .map(|slot| slot.cluster_address.to_string())
        .collect();

    // Start existing members first, because joining requires a quorum.
    let (existing, mut new_slots): (Vec<_>, Vec<_>) =
        slots.iter().partition(|slot| slot.is_member());
    for slot in &slots {
        slot.configure(files, &seeds, args.any_port)?;
    }
    let (mut members, removed_slots) = start_existing_members(existing).await?;
    // Replace each node that an operator removed with a new one.
    for slot in removed_slots {
        slot.archive_removed_node()?;
        new_slots.push(slot);
    }

    for slot in new_slots {
        let loaded = config::load(Some(&slot.config()), std::env::vars_os())?;
        if let Some(first) = members.first() {
            let token = token(first).await?;
            membership::join(&loaded.config, &seeds, &token).await?;
        } else {
            membership::init(&loaded.config).await?;
        }
        let member = match slot.start().await? {
            Some(member) => wait_until_ready(member).await?,
            None => None,
        };
        members.push(member.context("a node was removed while it started")?);
    }

    members.sort_by_key(|member| member.id);
    Ok(members)
}

/// Starts the existing members. Also returns the slots of those that have since been removed.
async fn start_existing_members(slots: Vec<&NodeSlot>) -> Result<(Vec<Member>, Vec<&NodeSlot>)> {
    let mut started = Vec::with_capacity(slots.len());
    for slot in slots {
        started.push((slot, slot.start().await?));
    }

    let mut serving = Vec::with_capacity(started.len());
    let mut removed = Vec::new();
    for (slot, member) in started {
        match member {
            Some(member) => match wait_until_ready(member).await? {
                Some(member) => serving.push((slot, member)),
                None => removed.push(slot),
            },
            None => removed.push(slot),
        }
    }

    let member_ids = wait_for_membership(serving.iter().map(|(_, member)| member)).await?;
    let mut members = Vec::with_capacity(serving.len());
    for (slot, mut member) in serving {
        if member_ids.contains(&member.id) {
            members.push(member);
        } else {
            member.child.wait().await?;
            removed.push(slot);
        }
    }
    Ok((members, removed))
}

/// Builds the ports file: the fields of a single node's file, plus the addresses of every node.
pub(super) fn ports_json(members: &[Member], ca: &Path) -> Value {
    let nodes: Vec<_> = members
        .iter()
        .map(|member| {
            let details = json!({
                "node": member.id,
                "pid": member.pid(),
                "config": member.config_file,
                "log": member.log_file,
            });
            merged(&member.ports_json, details)
        })
        .collect();
    let first = members.first();
    let first = first.map_or(Value::Null, |first| first.ports_json.clone());
    merged(&first, json!({ "ca": ca, "nodes": nodes }))
}

/// Merges the fields of two JSON objects.
fn merged(base: &Value, other: Value) -> Value {
    let mut fields = base.as_object().cloned().unwrap_or_default();
    if let Value::Object(other) = other {
        fields.extend(other);
    }
    Value::Object(fields)
}

/// Stops all running nodes and waits for them to exit.
pub(super) async fn stop_all(members: Vec<Member>) {
    let mut children: Vec<_> = members.into_iter().map(|member| member.child).collect();
    for child in &mut children {
        drop(child.stdin.take());
    }
    for child in &mut children {
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, child.wait())
            .await
            .is_err()
        {
            tracing::warn!("timed out waiting for a node to stop; killing it");
            drop(child.kill().await);
        }
    }
}

/// Yields ports that are free for both the link and gossip. The nodes bind them seconds later, so
/// the iterator reserves them against another `umbel dev` until it is dropped.
fn free_link_ports(first_port: u16) -> impl Iterator<Item = u16> {
    let ports = (first_port..ANY_LINK_PORT.end).chain(ANY_LINK_PORT.start..first_port);
    #[expect(clippy::collection_is_never_read, reason = "keeps the sockets bound")]
    let mut reservations = Vec::new();
    ports.filter(move |port| {
        let address = (Ipv4Addr::LOCALHOST, *port);
        UdpSocket::bind((RESERVATION_ADDRESS, *port))
            .map(|socket| reservations.push(socket))
            .is_ok()
            && TcpListener::bind(address).is_ok()
            && UdpSocket::bind(address).is_ok()
    })
}

/// The directory and link address of one node.
struct NodeSlot {
    index: u16,
    folder: PathBuf,
    cluster_address: SocketAddr,
}

impl NodeSlot {
    /// Prepares node `index`'s directory and link address. The port is kept across restarts,
    /// because peers remember it.
    fn prepare(
        folder: &Path,
        index: usize,
        free_ports: Option<impl Iterator<Item = u16>>,
    ) -> Result<Self> {
        let folder = folder.join(format!("node-{}", index + 1));
        let folder_name = || folder.display().to_string();
        fs::create_dir_all(&folder).with_context(folder_name)?;
        let index = u16::try_from(index)?;

        let port_file = folder.join("link-port");
        let stored_port = fs::read_to_string(&port_file).ok();
        let stored_port = stored_port.and_then(|text| text.trim().parse::<u16>().ok());
        let port = match (stored_port, free_ports) {
            (Some(port), _) => port,
            (None, Some(mut free_ports)) => {
                free_ports.next().context("no free port for the link")?
            },
            (None, None) => LINK_PORT + index * PORT_STEP,
        };
        fs::write(&port_file, port.to_string()).with_context(folder_name)?;

        let cluster_address = SocketAddr::from(([127, 0, 0, 1], port));
        Ok(Self {
            index,
            folder,
            cluster_address,
        })
    }

    fn config(&self) -> PathBuf {
        self.folder.join("umbel.toml")
    }

    fn data(&self) -> PathBuf {
        self.folder.join("state")
    }

    fn is_member(&self) -> bool {
        ClusterIdentity::load(&self.data()).is_ok_and(|identity| identity.is_some())
    }

    fn configure(&self, files: &Files, seeds: &[String], any_port: bool) -> Result<()> {
        let other_seeds = seeds
            .iter()
            .filter(|seed| **seed != self.cluster_address.to_string());
        let other_seeds: Vec<_> = other_seeds.map(|seed| format!("\"{seed}\"")).collect();
        let cluster_address = self.cluster_address;
        let zone = self.index + 1;
        let other_seeds = other_seeds.join(", ");
        let cluster_section = format!(
            "[cluster]\nbind = \"{cluster_address}\"\nseeds = [{other_seeds}]\nzone = \"zone-{zone}\"\ntransfers_max = {TRANSFERS_MAX}\n\n"
        );
        let port_offset = (!any_port).then_some(self.index * PORT_STEP);
        let text = super::configuration(&self.data(), &files.ca_dir, port_offset, &cluster_section);
        let text = text + &files.extra_sections(port_offset);
        let path = self.config();
        fs::write(&path, text).with_context(|| path.display().to_string())
    }

    /// Moves a removed node's data aside, so that a new node can use the slot.
    fn archive_removed_node(&self) -> Result<()> {
        let identity = ClusterIdentity::load(&self.data())?;
        let id = identity.context("the node has no cluster identity")?.node;
        let from = self.data();
        let to = self.folder.join(format!("removed-node-{id}"));
        fs::rename(&from, &to).with_context(|| from.display().to_string())
    }

    /// Starts the process and waits for its ports file. Returns `None` if it exits because it was
    /// removed from the cluster.
    async fn start(&self) -> Result<Option<Member>> {
        let log_path = self.folder.join("node.log");
        let log = File::options().create(true).append(true).open(&log_path)?;
        let ports_file = self.folder.join("ports.json");
        // Remove the stale file of an earlier run.
        drop(fs::remove_file(&ports_file));
        let mut child = Command::new(std::env::current_exe()?)
            .args(["node", "--until-eof", "--config"])
            .arg(self.config())
            .arg("--ports-file")
            .arg(&ports_file)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            .kill_on_drop(true)
            .spawn()?;

        let started_at = Instant::now();
        let ports_json: Value = loop {
            if let Some(status) = child.try_wait()? {
                if status.code() == Some(REMOVED.into()) {
                    return Ok(None);
                }
                let log_tail = last_line(&log_path);
                let hint = if log_tail.contains(&io::Error::from(Errno::ADDRINUSE).to_string()) {
                    "; --any-port lets the system choose"
                } else {
                    ""
                };
                bail!(
                    "node {} ended with {status}: {log_tail} ({}){hint}",
                    self.index + 1,
                    log_path.display()
                );
            }

            let ports_json = fs::read(&ports_file).ok();
            if let Some(ports_json) = ports_json.and_then(|text| serde_json::from_slice(&text).ok())
            {
                break ports_json;
            }
            if started_at.elapsed() > START_TIMEOUT {
                bail!(
                    "node {} does not start; see {}",
                    self.index + 1,
                    log_path.display()
                );
            }
            sleep(POLL_INTERVAL).await;
        };

        let identity = ClusterIdentity::load(&self.data())?;
        let identity = identity.context("the node has no cluster identity")?;
        Ok(Some(Member {
            id: identity.node.0,
            ports: serde_json::from_value(ports_json.clone())?,
            config_file: self.config(),
            log_file: log_path,
            ports_json,
            child,
        }))
    }
}

fn last_line(log: &Path) -> String {
    let text = fs::read_to_string(log).unwrap_or_default();
    text.lines().last().unwrap_or_default().to_owned()
}

/// Creates a join token, retrying until the cluster can commit it.
async fn token(member: &Member) -> Result<String> {
    let client = member.client()?;
    let started_at = Instant::now();
    loop {
        let body = Some(json!({}).to_string());
        let path = ["api", "v1", "cluster", "tokens"];
        match client.send(Method::POST, &path, &[], body, None).await {
            Ok(response) => return Ok(text(&response, "token")),
            Err(error) if started_at.elapsed() > START_TIMEOUT => return Err(error.into()),
            Err(_not_yet) => sleep(POLL_INTERVAL).await,
        }
    }
}

fn text(value: &Value, name: &str) -> String {
    let text = value.get(name).and_then(Value::as_str);
    text.unwrap_or_default().to_owned()
}

/// Fetches the membership from a node that knows the meta group's leader. A node that was removed
/// while down is briefly ready before it finds out, but no peer talks to it.
async fn wait_for_membership(serving: impl Iterator<Item = &Member>) -> Result<BTreeSet<u64>> {
    let clients: Vec<Client> = serving.map(Member::client).collect::<Result<_>>()?;
    let started_at = Instant::now();
    while !clients.is_empty() {
        for client in &clients {
            if let Some(members) = fetch_membership(client).await {
                return Ok(members);
            }
        }
        if started_at.elapsed() > START_TIMEOUT {
            bail!("the cluster has not reached a quorum");
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(BTreeSet::new())
}

async fn fetch_membership(client: &Client) -> Option<BTreeSet<u64>> {
    let cluster = client.get(&["api", "v1", "cluster"], &[]).await.ok()?;
    cluster.get("meta_leader")?.as_u64()?;
    let nodes = ["api", "v1", "cluster", "nodes"];
    let nodes = client.get(&nodes, &[]).await.ok()?;
    let nodes = nodes.get("items")?.as_array()?.iter();
    Some(nodes.filter_map(|node| node.get("id")?.as_u64()).collect())
}

/// Waits until a node is ready. Returns `None` if it exits because it was removed from the cluster.
async fn wait_until_ready(mut member: Member) -> Result<Option<Member>> {
    let client = member.client()?;
    let started_at = Instant::now();
    loop {
        let reply = client
            .request(Method::GET, &["readyz"], &[], None, None)
            .await;
        match reply {
            Ok(reply) if reply.status == 200 => return Ok(Some(member)),
            _ if started_at.elapsed() > START_TIMEOUT => {
                bail!(
                    "node {} is not ready; see {}",
                    member.id,
                    member.log_file.display()
                )
            },
            _ => sleep(POLL_INTERVAL).await,
        }

        if let Some(status) = member.child.try_wait()? {
            if status.code() == Some(REMOVED.into()) {
                return Ok(None);
            }
            let log_tail = last_line(&member.log_file);
            bail!("node {} ended with {status}: {log_tail}", member.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clusters_that_start_together_get_different_ports() {
        let mut first = free_link_ports(ANY_LINK_PORT.start);
        let mut second = free_link_ports(ANY_LINK_PORT.start);
        assert_ne!(first.next().unwrap(), second.next().unwrap());
    }
}
