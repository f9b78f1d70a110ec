//! Why a node does not start.

use std::net::SocketAddr;

use thiserror::Error;

use crate::datadir::DataError;

/// Why a node did not start. What was opened is closed again.
#[derive(Debug, Error)]
pub enum StartError {
    /// The data folder.
    #[error("data folder")]
    Data(#[from] DataError),
    /// The log.
    #[error("log")]
    Log(#[from] umbel_storage::log::OpenError),
    /// The state.
    #[error("state")]
    State(#[from] umbel_storage::state::StateError),
    /// Opening log or state failed in a way that is a defect of ours or of theirs.
    #[error("opening log and state: {0}")]
    Open(String),
    /// A command does not wait until there is room.
    #[error("{0}: free disk space and run this again")]
    NoRoom(String),
    /// Whether and how this node belongs to a cluster.
    #[error("cluster: {0}")]
    Member(String),
    /// The thread of the history.
    #[error("the thread of the history")]
    History(#[source] std::io::Error),
    /// The folder of pictures and recordings.
    #[error("the folder `media` of the data")]
    Media(#[source] std::io::Error),
    /// The runtime of the cluster.
    #[error("threads of the cluster")]
    Runtime(#[source] std::io::Error),
    /// The link to other nodes.
    #[error("link")]
    Link(#[from] umbel_cluster::link::tcp::LinkError),
    /// Gossip.
    #[error("gossip")]
    Gossip(#[from] umbel_cluster::gossip::GossipError),
    /// The map of the cluster.
    #[error("map of the cluster")]
    Map(#[from] umbel_cluster::meta::RowError),
    /// The shards.
    #[error("shards")]
    Shards(#[from] umbel_cluster::StartError),
    /// The device actors.
    #[error("fleet")]
    Fleet(#[from] umbel_actors::StartError),
    /// Passwords.
    #[error("passwords: {0}")]
    Passwords(String),
    /// Certificates.
    #[error("certificates")]
    Certificates(#[from] umbel_pki::PkiError),
    /// TLS.
    #[error("TLS: {0}")]
    Tls(String),
    /// An MQTT listener.
    #[error("MQTT")]
    Listen(#[from] umbel_mqtt::listener::ListenError),
    /// An HTTP listener.
    #[error("cannot listen on {address}")]
    Bind {
        /// Where.
        address: SocketAddr,
        /// Why not.
        source: std::io::Error,
    },
}
