//! Node startup errors.

use std::net::SocketAddr;

use thiserror::Error;

use crate::datadir::DataError;

/// A startup failure. Anything that was already opened has been closed.
#[derive(Debug, Error)]
pub enum StartError {
    #[error("data folder")]
    Data(#[from] DataError),
    #[error("log")]
    Log(#[from] umbel_storage::log::OpenError),
    #[error("state")]
    State(#[from] umbel_storage::state::StateError),
    /// Opening the log or the state store panicked.
    #[error("opening log and state: {0}")]
    Open(String),
    /// The disk is full, and commands do not wait for free space.
    #[error("{0}: free disk space and run this again")]
    DiskFull(String),
    /// The node's cluster membership could not be established.
    #[error("cluster: {0}")]
    Member(String),
    /// The history thread could not be started.
    #[error("the thread of the history")]
    History(#[source] std::io::Error),
    /// The media directory could not be opened.
    #[error("the folder `media` of the data")]
    Media(#[source] std::io::Error),
    /// The Raft runtime could not be started.
    #[error("threads of the cluster")]
    Runtime(#[source] std::io::Error),
    #[error("link")]
    Link(#[from] umbel_cluster::link::tcp::LinkError),
    #[error("gossip")]
    Gossip(#[from] umbel_cluster::gossip::GossipError),
    #[error("map of the cluster")]
    Map(#[from] umbel_cluster::meta::RowError),
    #[error("shards")]
    Shards(#[from] umbel_cluster::StartError),
    /// The device actors could not be started.
    #[error("fleet")]
    Fleet(#[from] umbel_actors::StartError),
    #[error("certificates")]
    Certificates(#[from] umbel_pki::PkiError),
    #[error("TLS: {0}")]
    Tls(String),
    /// An MQTT listener could not be opened.
    #[error("MQTT")]
    Listen(#[from] umbel_mqtt::listener::ListenError),
    /// An HTTP listener could not be opened.
    #[error("cannot listen on {address}")]
    Bind {
        address: SocketAddr,
        source: std::io::Error,
    },
}
