//! The addresses of a node.

use std::{collections::BTreeMap, net::SocketAddr};

/// Where a node listens.
#[derive(Clone, Debug, Default)]
pub struct Endpoints {
    /// MQTT listeners by name.
    pub listeners: BTreeMap<String, SocketAddr>,
    /// Our API.
    pub http: Option<SocketAddr>,
    /// Our API over HTTPS, for those who say who they are.
    pub api: Option<SocketAddr>,
    /// Probes and metrics.
    pub monitoring: Option<SocketAddr>,
    /// The port of cameras.
    pub camera: Option<SocketAddr>,
    /// The AWS data plane.
    pub aws: Option<SocketAddr>,
    /// The certificate service of F2 controllers.
    pub f2_certificates: Option<SocketAddr>,
    /// The link to other nodes.
    pub link: Option<SocketAddr>,
    /// Gossip of other nodes.
    pub gossip: Option<SocketAddr>,
}
