//! The one-time offline commands `umbel cluster init` and `join`.

use std::{
    net::{SocketAddr, UdpSocket},
    path::Path,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use sd_notify::NotifyState;
use tokio::{sync::watch, time::Instant};
use umbel_actors::{
    ports::Clock as _,
    tasks::{Next, Task, TaskError, TaskResult},
};
use umbel_cluster::{
    Identity, link,
    meta::{BootstrapConfig, ClusterIdentity, JoinToken, join as join_with},
    stored_identity,
};
use umbel_core::{
    cluster::{Addresses, Profile, Roles},
    ids::NodeId,
};
use umbel_storage::log::{Log, LogOptions};

use crate::{
    clock::SystemClock,
    config::{Config, Link, NodeRole},
    datadir::DataDir,
    systemd::notify,
};

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval for resolving this node's advertised name, whose address may change at runtime.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(10);
/// Retry interval for resolving the name before the node starts.
const STARTUP_RESOLVE_INTERVAL: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(30);
/// The node ID if none is configured.
pub(crate) const DEFAULT_NODE_ID: u64 = 1;

/// Creates a cluster with this node as its first member. Existing standalone data becomes the
/// cluster's.
pub(crate) async fn init(config: &Config) -> Result<String> {
    let link = link_of(config)?;
    // Detect wrong addresses now, before other nodes fail to connect.
    profile(config, link).await?;

    let data_dir = &config.node.data_dir;
    let _lock = DataDir::open(data_dir)?;
    let stored = identity_of_data(data_dir).await?;
    let node = node_of(config, stored)?;

    let now = SystemClock::start().wall();
    remove_unused_identity(data_dir, stored)?;
    let identity = ClusterIdentity::init(data_dir, node, config.cluster.shards, now)?;
    Ok(format!(
        "cluster {} with {} shards; this is node {}. Start it, then add other nodes with `umbel ctl cluster join-token`",
        identity.cluster, identity.shards, identity.node
    ))
}

/// Reads the identity from a data directory. Returns `None` if no node has used it.
async fn identity_of_data(data_dir: &Path) -> Result<Option<Identity>> {
    let folder = data_dir.join("log");
    if !folder.exists() {
        return Ok(None);
    }
    let task = tokio::task::spawn_blocking(move || -> Result<_> {
        // No acknowledged write depends on this log handle, so its failure callback is empty.
        let log = Log::open(&LogOptions::new(folder, Arc::new(|_reason| ())))?;
        Ok(stored_identity(&log)?)
    });
    task.await?
}

/// Returns the first node's ID. Existing standalone data determines it.
fn node_of(config: &Config, stored: Option<Identity>) -> Result<NodeId> {
    let Some(stored) = stored else {
        return Ok(NodeId(config.node.id.unwrap_or(DEFAULT_NODE_ID)));
    };

    let folder = config.node.data_dir.display();
    let shards = config.cluster.shards;
    ensure!(
        stored.shards == shards,
        "nothing was changed: the data in {folder} has {0} shards, which cannot be changed, and \
         the configuration has {shards}: set `cluster.shards = {0}`",
        stored.shards
    );
    ensure!(
        config.node.id.is_none_or(|id| id == stored.node.0),
        "nothing was changed: the data in {folder} is that of node {}: leave `node.id` out",
        stored.node
    );
    Ok(stored.node)
}

/// Removes an identity that has no matching data and so never formed a cluster.
fn remove_unused_identity(data_dir: &Path, stored: Option<Identity>) -> Result<()> {
    if let Some(existing) = ClusterIdentity::load(data_dir)? {
        let identity = Identity {
            node: existing.node,
            shards: existing.shards,
        };
        if stored != Some(identity) {
            existing.undo_init(data_dir)?;
        }
    }
    Ok(())
}

/// Joins this node to a running cluster.
pub(crate) async fn join(config: &Config, seeds: &[String], token: &str) -> Result<String> {
    let link = link_of(config)?;
    let token: JoinToken = token.parse()?;
    let seeds = if seeds.is_empty() { &link.seeds } else { seeds };
    if seeds.is_empty() {
        bail!("no seed node: specify one with --seed HOST:PORT, or set `cluster.seeds`");
    }

    let profile = profile(config, link).await?;
    let data_dir = &config.node.data_dir;
    let _lock = DataDir::open(data_dir)?;
    if data_dir.join("log").exists() && ClusterIdentity::load(data_dir)?.is_none() {
        bail!(
            "{} holds data of a standalone node, which a cluster cannot import; join with an empty folder",
            data_dir.display()
        );
    }

    let send_request = async |seed: String, ca, body, timeout| {
        let response = link::join::request(&seed, ca, body, timeout).await;
        response.map_err(|error| error.to_string())
    };
    let identity = join_with(data_dir, &token, seeds, profile, send_request).await?;
    Ok(format!(
        "this is node {} of cluster {}. Start it: it gets its shards automatically",
        identity.node, identity.cluster
    ))
}

fn link_of(config: &Config) -> Result<&Link> {
    let link = config.cluster.link.as_ref();
    link.context("cluster.bind is not set: other nodes could not reach this one")
}

/// Returns the settings with which this node will look for its cluster, if it has a bootstrap secret
/// and no data. Standalone data is never discarded or imported automatically.
pub(crate) fn pending_bootstrap(config: &Config) -> Option<(&Link, &BootstrapConfig)> {
    let link = config.cluster.link.as_ref()?;
    let settings = link.bootstrap.as_ref()?;
    let data_dir = &config.node.data_dir;
    let is_empty =
        !data_dir.join("log").exists() && matches!(ClusterIdentity::load(data_dir), Ok(None));
    is_empty.then_some((link, settings))
}

/// Loads this node's cluster identity, if any, and checks it against the configuration.
pub(crate) fn identity(config: &Config) -> Result<Option<ClusterIdentity>, String> {
    let data_dir = &config.node.data_dir;
    let stored = ClusterIdentity::load(data_dir)
        .map_err(|error| format!("{error}: {:?}", std::error::Error::source(&error)))?;

    match (stored, &config.cluster.link) {
        (None, None) => Ok(None),
        (None, Some(link)) if link.bootstrap.is_some() => Err(format!(
            "{} holds the data of a standalone node: run `umbel cluster init` to make it the first node of a cluster, or \
             delete the data to join one",
            data_dir.display()
        )),
        (None, Some(_)) => Err(
            "cluster.bind is set and this node belongs to no cluster yet: `umbel cluster init` \
             creates one, `umbel cluster join` joins one"
                .to_owned(),
        ),
        (Some(identity), None) => Err(format!(
            "the data belongs to node {} of cluster {}, and cluster.bind is not set",
            identity.node, identity.cluster
        )),
        (Some(identity), Some(_)) => {
            if let Some(id) = config.node.id
                && id != identity.node.0
            {
                return Err(format!(
                    "node.id says {id} and the cluster says {}; leave node.id out",
                    identity.node
                ));
            }
            Ok(Some(identity))
        },
    }
}

/// Builds the profile that this node advertises.
pub(crate) async fn profile(config: &Config, link: &Link) -> Result<Profile> {
    let address = advertised_address(link).await?;
    let has_role = |role| config.cluster.roles.contains(&role);
    Ok(Profile {
        addresses: Addresses {
            link: address,
            gossip: SocketAddr::new(address.ip(), link.gossip_bind.port()),
            client: config.cluster.gateway_address.clone(),
        },
        zone: config.cluster.zone.clone(),
        roles: Roles {
            voter: has_role(NodeRole::Voter),
            shards: has_role(NodeRole::Shards),
            gateway: has_role(NodeRole::Gateway),
        },
        version: env!("CARGO_PKG_VERSION").to_owned(),
    })
}

/// Returns this node's advertised address. Names are resolved here, because peers receive only
/// addresses.
async fn advertised_address(link: &Link) -> Result<SocketAddr> {
    let addresses = match advertised_name(link) {
        Ok(address) if link.advertise.is_none() && address.ip().is_unspecified() => {
            return address_toward_seeds(link).await;
        },
        Ok(address) => return Ok(address),
        Err(name) => resolve(&name).await?,
    };
    let first = addresses.first().copied();
    first.context("cluster.advertise: the name has no address")
}

/// Returns the local address from which the kernel would reach a seed, so that all nodes can have
/// the same configuration.
async fn address_toward_seeds(link: &Link) -> Result<SocketAddr> {
    for seed in &link.seeds {
        let addresses = resolve(seed).await.unwrap_or_default();
        // A machine's own name often resolves to a loopback address, which no peer can reach.
        for peer in addresses
            .into_iter()
            .filter(|peer| !peer.ip().is_loopback())
        {
            // Connecting a UDP socket selects a route and sends nothing.
            let local_address = UdpSocket::bind((link.bind.ip(), 0))
                .and_then(|socket| socket.connect(peer).and_then(|()| socket.local_addr()));
            if let Ok(local_address) = local_address {
                return Ok(SocketAddr::new(
                    local_address.ip().to_canonical(),
                    link.bind.port(),
                ));
            }
        }
    }
    bail!(
        "cluster.advertise is not set, and no seed resolves to a routable address: {}",
        link.seeds.join(", ")
    )
}

/// Returns the advertised address, or `Err` with a `host:port` that must be resolved.
fn advertised_name(link: &Link) -> Result<SocketAddr, String> {
    let Some(text) = &link.advertise else {
        return Ok(link.bind);
    };
    if let Ok(ip) = text.parse::<std::net::IpAddr>() {
        return Ok(SocketAddr::new(ip, link.bind.port()));
    }
    let with_port = if text.contains(':') {
        text.clone()
    } else {
        format!("{text}:{}", link.bind.port())
    };
    with_port.parse().map_err(|_is_a_name| with_port)
}

async fn resolve(name: &str) -> Result<Vec<SocketAddr>> {
    let no_address_message = || format!("cluster.advertise: `{name}` has no address");
    let lookup = tokio::net::lookup_host(name);
    let addresses = tokio::time::timeout(RESOLVE_TIMEOUT, lookup)
        .await
        .with_context(no_address_message)?
        .with_context(no_address_message)?;
    let addresses: Vec<SocketAddr> = addresses.collect();
    if addresses.is_empty() {
        return Err(anyhow!(no_address_message()));
    }
    Ok(addresses)
}

/// Waits until the advertised name resolves. After a power failure, the DNS server may start later
/// than the nodes.
pub(crate) async fn wait_until_resolved(link: &Link) {
    let mut logged_at: Option<Instant> = None;
    while let Err(error) = advertised_address(link).await {
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            logged_at = Some(Instant::now());
            let reason = format!("{error:#}");
            tracing::error!(
                why = reason,
                "the node does not start yet: it cannot resolve its own host name"
            );
        }
        notify(NotifyState::Status("waiting to resolve its host name"));
        tokio::time::sleep(STARTUP_RESOLVE_INTERVAL).await;
    }
}

/// Watches the address of `cluster.advertise` for DNS changes, until all receivers are dropped.
pub(crate) fn watch_address(link: &Link, initial: SocketAddr) -> watch::Receiver<SocketAddr> {
    let (sender, address) = watch::channel(initial);
    if let Err(name) = advertised_name(link) {
        Task::new("address_resolution")
            .every(RESOLVE_INTERVAL)
            .delayed()
            .spawn((name, sender), |(name, sender)| {
                Box::pin(follow_name(name, sender))
            })
            .detach();
    }
    address
}

async fn follow_name(name: &str, sender: &watch::Sender<SocketAddr>) -> TaskResult {
    if sender.is_closed() {
        return Ok(Next::Stop);
    }
    let addresses = resolve(name).await.map_err(|error| {
        TaskError::Failed(format!(
            "cannot resolve this node's host name; keeping the last address: {error:#}"
        ))
    })?;

    // A name with several addresses is answered in changing order.
    if let Some(first) = addresses
        .first()
        .filter(|_| !addresses.contains(&sender.borrow()))
    {
        tracing::warn!(name, address = %first, "this node's host name resolves to a new address");
        sender.send_replace(*first);
    }
    Ok(Next::Scheduled)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(bind: &str, advertise: Option<&str>) -> Link {
        let bind = bind.parse().unwrap();
        Link {
            bind,
            advertise: advertise.map(str::to_owned),
            gossip_bind: bind,
            seeds: Vec::new(),
            bootstrap: None,
        }
    }

    #[tokio::test]
    async fn the_advertised_address_is_parsed_and_resolved() {
        for (advertise, expected) in [
            (None, "127.0.0.1:7400"),
            (Some("10.0.0.9"), "10.0.0.9:7400"),
            (Some("10.0.0.9:1"), "10.0.0.9:1"),
            (Some("[::1]:5"), "[::1]:5"),
            (Some("::1"), "[::1]:7400"),
        ] {
            let link = link("127.0.0.1:7400", advertise);
            let reached = advertised_address(&link).await.unwrap();
            assert_eq!(reached, expected.parse().unwrap(), "{advertise:?}");
        }
        let nowhere = link("127.0.0.1:7400", Some("no-such-name.invalid"));
        let refused = advertised_address(&nowhere).await.unwrap_err().to_string();
        assert!(refused.contains("no-such-name.invalid:7400"), "{refused}");
    }
}
