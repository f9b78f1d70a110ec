//! Gossip membership: foca (SWIM) over one UDP socket, with encrypted packets.
//!
//! Gossip provides only hints and never changes ownership. Links detect a broken connection first.
//! Gossip distinguishes a dead node from a cut link, and spreads the [`suspects`] for direct checks. It also
//! spreads address changes and discovers peers at startup.
//!
//! [`core`] is the sans-I/O state machine, and [`task`] drives it.

mod core;
mod encryption;
mod event;
mod filter;
mod identity;
mod keys;
pub mod metrics;
mod replay;
mod rng;
mod settings;
mod suspects;
mod task;
mod wire;

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use thiserror::Error;
use tokio::{
    net::UdpSocket,
    sync::{mpsc, watch},
    task::JoinHandle,
    time::timeout,
};
use umbel_core::{ids::NodeId, placement::Link, supervision::critical};
use umbel_storage::nodes::Boot;

pub use self::{
    encryption::RngError,
    identity::{Identity, ZONE_BYTES_MAX},
    keys::{Key, Keys, SECRET_BYTES},
    settings::Settings,
};

/// Capacity of the task's command channel. Commands are rare.
const COMMANDS_MAX: usize = 16;
/// Shutdown timeout. Leaving sends only a few packets.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Gossip configuration.
#[derive(Debug)]
pub struct GossipConfig {
    /// This node. A gossip address with port 0 is given the port that was bound.
    pub identity: Identity,
    pub bind: SocketAddr,
    /// Link addresses (`host:port`) of seed nodes. Names are resolved periodically.
    pub seeds: Vec<String>,
    /// Secrets of the cluster.
    pub keys: Keys,
    /// Id of the cluster: packets of another are refused, even under the same key.
    pub cluster_id: String,
    pub settings: Settings,
}

/// Another node, as gossip sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub node: NodeId,
    pub boot: Boot,
    /// Address of the link listener.
    pub link_address: SocketAddr,
    /// Address of the gossip socket.
    pub gossip_address: SocketAddr,
    /// Bitmask of roles.
    pub roles: u8,
    /// Its failure domain.
    pub zone: String,
    pub version: [u16; 3],
    /// `false` if the node is considered down. Down members stay listed for a day.
    pub alive: bool,
}

impl Member {
    fn from_foca(member: &foca::Member<Identity>) -> Self {
        let id = member.id();
        Self {
            node: id.node,
            boot: id.boot,
            link_address: id.link_address,
            gossip_address: id.gossip_address,
            roles: id.roles,
            zone: id.zone.clone(),
            version: id.version,
            alive: member.state() != foca::State::Down,
        }
    }
}

/// A failure to start gossip.
#[derive(Debug, Error)]
pub enum GossipError {
    #[error("gossip cannot listen on {bind}")]
    Bind {
        bind: SocketAddr,
        source: std::io::Error,
    },
    #[error(transparent)]
    Random(#[from] RngError),
    #[error("the zone name is longer than {ZONE_BYTES_MAX} bytes")]
    Zone,
}

/// A command for the gossip task.
enum GossipCommand {
    Keys(Keys),
    Contacts(BTreeSet<SocketAddr>),
    Moved {
        link: SocketAddr,
        gossip: SocketAddr,
    },
    Unreachable(BTreeSet<NodeId>),
    Leave,
}

/// Handle to the gossip task. Dropping it stops the task without a leave announcement.
pub struct Gossip {
    commands: mpsc::Sender<GossipCommand>,
    members: watch::Receiver<Vec<Member>>,
    suspects: watch::Receiver<BTreeSet<Link>>,
    local_addr: SocketAddr,
    task: JoinHandle<()>,
}

impl Gossip {
    /// Binds the socket and starts the task.
    pub async fn start(config: GossipConfig) -> Result<Self, GossipError> {
        let bind = config.bind;
        let bind_error = |source| GossipError::Bind { bind, source };
        if config.identity.zone.len() > ZONE_BYTES_MAX {
            return Err(GossipError::Zone);
        }

        let socket = UdpSocket::bind(bind).await.map_err(bind_error)?;
        let local_addr = socket.local_addr().map_err(bind_error)?;
        let mut identity = config.identity;
        if identity.gossip_address.port() == 0 {
            identity.gossip_address.set_port(local_addr.port());
        }

        let core = core::Core::new(
            identity,
            &config.cluster_id,
            config.keys,
            config.settings,
            rand::random(),
        )?;

        let (commands, command_receiver) = mpsc::channel(COMMANDS_MAX);
        let (members_sender, members) = watch::channel(Vec::new());
        let (suspects_sender, suspects) = watch::channel(BTreeSet::new());
        let task = tokio::spawn(critical(
            "gossip",
            task::run(task::GossipDriver::new(
                socket,
                core,
                config.seeds,
                command_receiver,
                members_sender,
                suspects_sender,
            )),
        ));

        Ok(Self {
            commands,
            members,
            suspects,
            local_addr,
            task,
        })
    }

    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Watches all known peers, ordered by ID. Updates when one joins, leaves or changes address.
    pub fn members(&self) -> watch::Receiver<Vec<Member>> {
        self.members.clone()
    }

    /// Watches the links that any node reports as broken while its peer seems to be alive.
    pub fn suspect_links(&self) -> watch::Receiver<BTreeSet<Link>> {
        self.suspects.clone()
    }

    /// Sets the peers to which this node has no link.
    pub async fn set_unreachable(&self, peers: BTreeSet<NodeId>) {
        self.send_command(GossipCommand::Unreachable(peers)).await;
    }

    /// Replaces the encryption keys.
    pub async fn set_keys(&self, keys: Keys) {
        self.send_command(GossipCommand::Keys(keys)).await;
    }

    /// Sets the addresses from the cluster map, which are contacted in addition to the seeds.
    pub async fn set_contacts(&self, contacts: impl IntoIterator<Item = SocketAddr>) {
        self.send_command(GossipCommand::Contacts(contacts.into_iter().collect()))
            .await;
    }

    /// Changes this node's advertised addresses.
    pub async fn set_addresses(&self, link_address: SocketAddr, gossip_address: SocketAddr) {
        self.send_command(GossipCommand::Moved {
            link: link_address,
            gossip: gossip_address,
        })
        .await;
    }

    /// Announces that this node is leaving and stops. Peers mark it as down immediately.
    pub async fn shutdown(mut self) {
        self.send_command(GossipCommand::Leave).await;
        if timeout(LEAVE_TIMEOUT, &mut self.task).await.is_err() {
            self.task.abort();
        }
    }

    async fn send_command(&self, command: GossipCommand) {
        // The task stops only with this handle, so a send error can be ignored.
        drop(self.commands.send(command).await);
    }
}

impl Drop for Gossip {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[cfg(test)]
mod tests;
