//! Preflight checks. `umbel node` and `umbel config check` share them, so both reach the same
//! result.

use std::{
    fs::{self, File},
    io,
    net::{SocketAddr, UdpSocket},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::Command,
    thread,
};

use rustix::{
    process::{Gid, Uid, geteuid},
    thread::{set_thread_gid, set_thread_groups, set_thread_uid},
};
use thiserror::Error;
use tokio::net::TcpSocket;
use umbel_cluster::{Identity, StartError, meta::ClusterIdentity};
use umbel_core::ids::NodeId;

use crate::{
    config::{self, Config, ConfigError, LoadedConfig},
    datadir::{self, DataError},
    membership, private,
};

#[derive(Debug, Error)]
pub(crate) enum PreflightError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The node should accept clients but has no listener.
    #[error("no [[listener]]: no client could connect; see node/deploy/umbel.toml")]
    NoListener,
    #[error("data folder: {0}")]
    Data(#[from] DataError),
    /// The data belongs to another cluster or node than the configured one.
    #[error("cluster: {0}")]
    Member(String),
    /// The stored shard count or node ID differs from the configuration.
    #[error("shards: {0}")]
    Shards(StartError),
    /// An address is not local, or is in use.
    #[error("{key}: {address}: {source}")]
    Address {
        key: String,
        address: SocketAddr,
        source: io::Error,
    },
    /// Root can read a file, and the owner of the data folder cannot.
    #[error(
        "{key}: {path}: user {user}, who owns the data folder and so runs the node, cannot read it: {source}"
    )]
    Unreadable {
        key: String,
        path: PathBuf,
        user: u32,
        source: io::Error,
    },
}

impl PreflightError {
    /// Returns whether the configuration must change, so that a restart would not help.
    pub(crate) fn is_configuration(&self) -> bool {
        // A node reports unreadable files while it loads its configuration.
        matches!(
            self,
            Self::Config(_) | Self::NoListener | Self::Unreadable { .. }
        )
    }
}

/// Loads the configuration and runs the checks of a node start.
pub(crate) fn load_and_check(path: Option<&Path>) -> Result<LoadedConfig, PreflightError> {
    let loaded = config::load(path, std::env::vars_os())?;
    if loaded.config.is_gateway_without_listeners() {
        return Err(PreflightError::NoListener);
    }
    let data_dir = &loaded.config.node.data_dir;
    private::check(data_dir)?;
    datadir::check_complete(data_dir)?;
    Ok(loaded)
}

/// Runs the checks that a start would fail later, or only as the node's user. Returns the remaining
/// setup steps.
pub(crate) async fn check_environment(
    loaded: &LoadedConfig,
    path: Option<&Path>,
) -> Result<Vec<String>, PreflightError> {
    let config = &loaded.config;
    check_bindable(loaded)?;
    // With a bootstrap secret, the names may resolve only after the nodes have started.
    if let Some(link) = config
        .cluster
        .link
        .as_ref()
        .filter(|link| link.bootstrap.is_none())
    {
        let profile = membership::profile(config, link).await;
        profile.map_err(|error| PreflightError::Member(format!("{error:#}")))?;
    }

    let mut pending_steps = check_readable_by_owner(loaded, path)?;
    match membership::identity(config) {
        Ok(Some(_)) => {},
        Ok(None) => check_data_identity(config)?,
        Err(_) if membership::pending_bootstrap(config).is_some() => {},
        Err(reason) if is_new(config) => {
            check_data_identity(config)?;
            pending_steps.push(reason);
        },
        Err(reason) => return Err(PreflightError::Member(reason)),
    }
    Ok(pending_steps)
}

/// Test-binds each address. A running node may already hold them.
fn check_bindable(loaded: &LoadedConfig) -> Result<(), PreflightError> {
    let tcp_binds = loaded.addresses().into_iter();
    let tcp_binds = tcp_binds.map(|(key, address)| (bind_stream(address), key, address));
    let link = loaded.config.cluster.link.as_ref();
    let gossip_bind = link.map(|link| {
        let result = UdpSocket::bind(link.gossip_bind).map(drop);
        (
            result,
            "cluster.gossip_bind (UDP)".to_owned(),
            link.gossip_bind,
        )
    });

    for (result, key, address) in tcp_binds.chain(gossip_bind) {
        let Err(source) = result else {
            continue;
        };
        // Other errors may affect only this user: the service may be allowed to bind low ports.
        let kind = source.kind();
        let is_taken = kind == io::ErrorKind::AddrInUse;
        let is_unavailable = kind == io::ErrorKind::AddrNotAvailable
            || is_taken && !datadir::is_in_use(&loaded.config.node.data_dir);
        if is_unavailable {
            return Err(PreflightError::Address {
                key,
                address,
                source,
            });
        }
    }
    Ok(())
}

fn bind_stream(address: SocketAddr) -> io::Result<()> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)
}

/// Compares the configured ID and shard count of a standalone node with its data.
fn check_data_identity(config: &Config) -> Result<(), PreflightError> {
    let Some(stored) = datadir::recorded_identity(&config.node.data_dir) else {
        return Ok(());
    };

    // `umbel cluster init` takes the node ID from the data.
    let default_id = match config.cluster.link {
        Some(_) => stored.node.0,
        None => membership::DEFAULT_NODE_ID,
    };
    let configured = Identity {
        node: NodeId(config.node.id.unwrap_or(default_id)),
        shards: config.cluster.shards,
    };
    if configured == stored {
        return Ok(());
    }
    Err(PreflightError::Shards(StartError::Identity {
        stored,
        configured,
    }))
}

/// Whether the node has yet to create or join a cluster.
fn is_new(config: &Config) -> bool {
    config.cluster.link.is_some()
        && ClusterIdentity::load(&config.node.data_dir).is_ok_and(|identity| identity.is_none())
}

/// When run as root, checks that the owner of the data directory, who runs the node, can read the
/// configured files. An unreadable configuration file is only a to-do, because it may be a draft.
fn check_readable_by_owner(
    loaded: &LoadedConfig,
    path: Option<&Path>,
) -> Result<Vec<String>, PreflightError> {
    let Ok(dir_metadata) = fs::metadata(&loaded.config.node.data_dir) else {
        return Ok(Vec::new());
    };
    let owner_uid = dir_metadata.uid();
    if !geteuid().is_root() || owner_uid == 0 {
        return Ok(Vec::new());
    }

    let files = loaded.files();
    let path = path.map(Path::to_owned);
    let data_dir = loaded.config.node.data_dir.clone();
    let groups = groups_of(owner_uid);
    let checker = thread::spawn(move || {
        // These calls affect only the current thread.
        set_thread_groups(&groups)?;
        set_thread_gid(Gid::from_raw(dir_metadata.gid()))?;
        set_thread_uid(Uid::from_raw(owner_uid))?;

        let mut open_errors = files.into_iter().map(|(key, path)| {
            let source = File::open(&path).err()?;
            Some(PreflightError::Unreadable {
                key,
                path,
                user: owner_uid,
                source,
            })
        });
        let error = open_errors.find_map(|error| error);
        let error = error.or_else(|| private::check(&data_dir).err().map(PreflightError::Data));
        let unreadable_config = path.filter(|path| File::open(path).is_err());
        Ok::<_, io::Error>((error, unreadable_config))
    });

    // Root in a container may be unable to switch users. Skip the check then.
    let Ok(Ok((error, unreadable_config))) = checker.join() else {
        return Ok(Vec::new());
    };
    let to_warning = |path: PathBuf| {
        let path = path.display();
        format!(
            "user {owner_uid}, who owns the data folder and so runs the node, cannot read {path}"
        )
    };
    error.map_or_else(
        || Ok(unreadable_config.into_iter().map(to_warning).collect()),
        Err,
    )
}

/// Returns a user's groups from `id`, which covers every user database.
fn groups_of(uid: u32) -> Vec<Gid> {
    let id_output = Command::new("id").args(["-G", &uid.to_string()]).output();
    let id_output = id_output.map_or_default(|output| output.stdout);
    let id_output = String::from_utf8_lossy(&id_output).into_owned();
    id_output
        .split_whitespace()
        .filter_map(|group| group.parse().ok())
        .map(Gid::from_raw)
        .collect()
}
