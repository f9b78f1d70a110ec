//! TCP transport configuration.

use std::{io, net::SocketAddr, time::Duration};

use thiserror::Error;
use tokio::runtime::Handle;
use umbel_core::{ids::NodeId, timeouts::TimeoutScale};
use umbel_storage::nodes::Boot;

use super::super::{
    ELECTION_TIMEOUT, Limits, Timing,
    tls::{Credentials, CredentialsError},
};

/// Configuration of the TCP transport.
pub struct TcpConfig {
    /// This node.
    pub node_id: NodeId,
    pub boot: Boot,
    pub bind: SocketAddr,
    /// Fallback addresses (`host:port`) for members that are not at their listed address.
    pub seeds: Vec<String>,
    /// The cluster, a DNS label.
    pub cluster_id: String,
    pub credentials: Credentials,
    /// This node's release, sent to peers.
    pub software_version: String,
    pub limits: Limits,
    pub timing: Timing,
    /// Applies to `timing`, to connects and to requests.
    pub timeout_scale: TimeoutScale,
    /// Time for which local groups withhold votes after hearing from a leader. Advertised to peers.
    pub election_timeout: Duration,
    /// Timeout for TLS and the hello exchange, sized for a fully loaded machine.
    pub handshake_timeout: Duration,
    /// Runtime for connections with device and user traffic. Defaults to the current one. A
    /// separate runtime keeps that traffic from delaying Raft heartbeats.
    pub work_runtime: Option<Handle>,
}

impl TcpConfig {
    pub fn new(
        node_id: NodeId,
        boot: Boot,
        bind: SocketAddr,
        cluster_id: String,
        credentials: Credentials,
    ) -> Self {
        Self {
            node_id,
            boot,
            bind,
            seeds: Vec::new(),
            cluster_id,
            credentials,
            software_version: env!("CARGO_PKG_VERSION").to_owned(),
            limits: Limits::default(),
            timing: Timing::default(),
            timeout_scale: TimeoutScale::default(),
            election_timeout: ELECTION_TIMEOUT,
            handshake_timeout: Duration::from_secs(5),
            work_runtime: None,
        }
    }
}

/// A failure to start the transport.
#[derive(Debug, Error)]
pub enum LinkError {
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// The address cannot be listened on.
    #[error("the cluster link cannot listen on {address}: {source}")]
    Bind {
        address: SocketAddr,
        source: io::Error,
    },
}
