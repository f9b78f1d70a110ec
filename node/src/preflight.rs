//! Preflight checks: what has to hold before a node starts. `umbel node` and `umbel config check` ask here, so that what
//! one passes the other does not refuse.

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
    config::{self, Config, ConfigError, Loaded},
    datadir::{self, DataError},
    membership, private,
};

/// Why a node would not start.
#[derive(Debug, Error)]
pub(crate) enum Unfit {
    /// The configuration cannot be used, here or elsewhere.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Clients are to connect, and nowhere can.
    #[error("no [[listener]]: no client could connect; see node/deploy/umbel.toml")]
    Deaf,
    /// The data folder.
    #[error("data folder: {0}")]
    Data(#[from] DataError),
    /// The data belongs to another cluster or node than the configuration says.
    #[error("cluster: {0}")]
    Member(String),
    /// The data has another number of shards than the configuration says, or is another node's.
    #[error("shards: {0}")]
    Shards(StartError),
    /// An address is not this machine's, or another program has it.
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
    Closed {
        key: String,
        path: PathBuf,
        user: u32,
        source: io::Error,
    },
}

impl Unfit {
    /// Whether another configuration is needed: to start again does not help.
    pub(crate) fn is_configuration(&self) -> bool {
        // What its user cannot read is refused to a node while it reads its configuration.
        matches!(self, Self::Config(_) | Self::Deaf | Self::Closed { .. })
    }
}

/// Reads a configuration, and judges it and what it names as a start does.
pub(crate) fn judge(path: Option<&Path>) -> Result<Loaded, Unfit> {
    let loaded = config::load(path, std::env::vars_os())?;
    if loaded.config.is_deaf() {
        return Err(Unfit::Deaf);
    }
    let data = &loaded.config.node.data_dir;
    private::check(data)?;
    datadir::check_whole(data)?;
    Ok(loaded)
}

/// What a start finds out later, and what only the user who runs the node would. Returns what is still to be done.
pub(crate) async fn foresee(loaded: &Loaded, path: Option<&Path>) -> Result<Vec<String>, Unfit> {
    let config = &loaded.config;
    bindable(loaded)?;
    if let Some(link) = &config.cluster.link {
        let profile = membership::profile(config, link).await;
        profile.map_err(|error| Unfit::Member(format!("{error:#}")))?;
    }
    let mut to_do = readable_to_owner(loaded, path)?;
    match membership::identity(config) {
        Ok(Some(_)) => {},
        Ok(None) => is_for_data(config)?,
        Err(why) if is_new(config) => {
            is_for_data(config)?;
            to_do.push(why);
        },
        Err(why) => return Err(Unfit::Member(why)),
    }
    Ok(to_do)
}

/// Binds to each address without listening there. The node itself may run and have them.
fn bindable(loaded: &Loaded) -> Result<(), Unfit> {
    let streams = loaded.addresses().into_iter();
    let streams = streams.map(|(key, address)| (bind_stream(address), key, address));
    let link = loaded.config.cluster.link.as_ref();
    let gossip = link.map(|link| {
        let bound = UdpSocket::bind(link.gossip_bind).map(drop);
        (
            bound,
            "cluster.gossip_bind (UDP)".to_owned(),
            link.gossip_bind,
        )
    });
    for (bound, key, address) in streams.chain(gossip) {
        let Err(source) = bound else {
            continue;
        };
        // Any other error may be one of who asks only: the service may have the right to low ports.
        let kind = source.kind();
        let is_taken = kind == io::ErrorKind::AddrInUse;
        let is_lost = kind == io::ErrorKind::AddrNotAvailable
            || is_taken && !datadir::is_in_use(&loaded.config.node.data_dir);
        if is_lost {
            return Err(Unfit::Address {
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

/// Compares the configuration of a node that belongs to no cluster with what its data was made for.
fn is_for_data(config: &Config) -> Result<(), Unfit> {
    let Some(stored) = datadir::made_for(&config.node.data_dir) else {
        return Ok(());
    };
    // `umbel cluster init` takes the number that the data has.
    let number = match config.cluster.link {
        Some(_) => stored.node.0,
        None => membership::LONE_NODE,
    };
    let configured = Identity {
        node: NodeId(config.node.id.unwrap_or(number)),
        shards: config.cluster.shards,
    };
    if configured == stored {
        return Ok(());
    }
    Err(Unfit::Shards(StartError::Identity { stored, configured }))
}

/// Whether a cluster is still to be made or joined.
fn is_new(config: &Config) -> bool {
    config.cluster.link.is_some()
        && ClusterIdentity::load(&config.node.data_dir).is_ok_and(|found| found.is_none())
}

/// Root reads everything. The node is run by the owner of the data folder, so the files are opened as that user. The
/// configuration itself may be a draft that is still to be put in its place.
fn readable_to_owner(loaded: &Loaded, path: Option<&Path>) -> Result<Vec<String>, Unfit> {
    let Ok(folder) = fs::metadata(&loaded.config.node.data_dir) else {
        return Ok(Vec::new());
    };
    let user = folder.uid();
    if !geteuid().is_root() || user == 0 {
        return Ok(Vec::new());
    }
    let (files, path) = (loaded.files(), path.map(Path::to_owned));
    let data = loaded.config.node.data_dir.clone();
    let groups = groups_of(user);
    let opening = thread::spawn(move || {
        // These calls change the thread alone.
        set_thread_groups(&groups)?;
        set_thread_gid(Gid::from_raw(folder.gid()))?;
        set_thread_uid(Uid::from_raw(user))?;
        let mut opened = files.into_iter().map(|(key, path)| {
            let source = File::open(&path).err()?;
            Some(Unfit::Closed {
                key,
                path,
                user,
                source,
            })
        });
        let closed = opened.find_map(|closed| closed);
        let closed = closed.or_else(|| private::check(&data).err().map(Unfit::Data));
        let draft = path.filter(|path| File::open(path).is_err());
        Ok::<_, io::Error>((closed, draft))
    });
    // A container's root may not become somebody else: then nobody is asked.
    let Ok(Ok((closed, draft))) = opening.join() else {
        return Ok(Vec::new());
    };
    let word = |path: PathBuf| {
        let path = path.display();
        format!("user {user}, who owns the data folder and so runs the node, cannot read {path}")
    };
    closed.map_or_else(|| Ok(draft.into_iter().map(word).collect()), Err)
}

/// The groups of a user, as `id` knows them, wherever the system keeps them.
fn groups_of(user: u32) -> Vec<Gid> {
    let said = Command::new("id").args(["-G", &user.to_string()]).output();
    let said = said.map(|output| output.stdout).unwrap_or_default();
    let said = String::from_utf8_lossy(&said).into_owned();
    said.split_whitespace()
        .filter_map(|group| group.parse().ok())
        .map(Gid::from_raw)
        .collect()
}
