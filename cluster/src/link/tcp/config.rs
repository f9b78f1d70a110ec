//! What a transport has to know.

use std::{io, net::SocketAddr, time::Duration};

use thiserror::Error;
use tokio::runtime::Handle;
use umbel_core::ids::NodeId;
use umbel_storage::nodes::Boot;

use super::super::{
    ELECTION_TIMEOUT, Limits, Timing,
    tls::{Credentials, CredentialsError},
};

/// What a transport has to know.
pub struct TcpConfig {
    /// This node.
    pub me: NodeId,
    /// This life of it.
    pub boot: Boot,
    /// Where it listens.
    pub bind: SocketAddr,
    /// Where members may be found that are not where the address book says, as `host:port`.
    pub seeds: Vec<String>,
    /// The cluster, a DNS label.
    pub cluster_id: String,
    /// What it shows and whom it trusts.
    pub credentials: Credentials,
    /// Its release, for the logs of others.
    pub software: String,
    /// Bounds.
    pub limits: Limits,
    /// When a link is broken.
    pub timing: Timing,
    /// For how long the groups of this node elect nobody else after a leader's word: leaders have to know.
    pub election_timeout: Duration,
    /// TLS and the first words take milliseconds; a machine under full load gets so long.
    pub handshake: Duration,
    /// Where the connections run on which devices and users are served; by default where the link is started. A runtime
    /// of their own keeps what they ask from standing before the heartbeats of the groups.
    pub work: Option<Handle>,
}

impl TcpConfig {
    /// With the default bounds and times.
    pub fn new(
        me: NodeId,
        boot: Boot,
        bind: SocketAddr,
        cluster_id: String,
        credentials: Credentials,
    ) -> Self {
        Self {
            me,
            boot,
            bind,
            seeds: Vec::new(),
            cluster_id,
            credentials,
            software: env!("CARGO_PKG_VERSION").to_owned(),
            limits: Limits::default(),
            timing: Timing::default(),
            election_timeout: ELECTION_TIMEOUT,
            handshake: Duration::from_secs(5),
            work: None,
        }
    }
}

/// Why there is no transport.
#[derive(Debug, Error)]
pub enum LinkError {
    /// The certificates do not do.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// The address cannot be listened on.
    #[error("the cluster link cannot listen on {address}: {source}")]
    Bind {
        /// Which.
        address: SocketAddr,
        /// What the system said.
        source: io::Error,
    },
}
