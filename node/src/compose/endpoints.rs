//! The addresses of a node.

use std::{collections::BTreeMap, net::SocketAddr};

/// A node's bound addresses.
#[derive(Clone, Debug, Default)]
pub struct Endpoints {
    /// MQTT listeners by name.
    pub listeners: BTreeMap<String, SocketAddr>,
    /// The API over plain HTTP.
    pub http: Option<SocketAddr>,
    /// The authenticated API over HTTPS.
    pub api: Option<SocketAddr>,
    /// Probes and metrics.
    pub monitoring: Option<SocketAddr>,
    pub camera: Option<SocketAddr>,
    /// The AWS data plane.
    pub aws: Option<SocketAddr>,
    /// The certificate service of F2 controllers.
    pub f2_certificates: Option<SocketAddr>,
    /// The link to other nodes.
    pub link: Option<SocketAddr>,
    pub gossip: Option<SocketAddr>,
}
