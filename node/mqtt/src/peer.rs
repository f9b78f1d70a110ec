//! Network-level information about a client.

use std::{fmt, net::SocketAddr, sync::Arc};

use rustls::pki_types::CertificateDer;

/// The name a listener has in the configuration.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ListenerId(Arc<str>);

impl ListenerId {
    pub fn new(name: &str) -> Self {
        Self(Arc::from(name))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for ListenerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for ListenerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Transport {
    Tcp,
    /// TLS over TCP.
    Tls,
    /// WebSocket over TCP.
    Ws,
    /// WebSocket over TLS.
    Wss,
}

impl Transport {
    pub const ALL: [Self; 4] = [Self::Tcp, Self::Tls, Self::Ws, Self::Wss];

    /// Label of this transport in metrics, and its name in the configuration.
    pub fn label(self) -> &'static str {
        self.into()
    }

    /// Whether bytes are encrypted.
    pub const fn is_secure(self) -> bool {
        matches!(self, Self::Tls | Self::Wss)
    }
}

/// The other end of an accepted connection.
#[derive(Clone, Debug)]
pub struct Peer {
    /// Source address. With PROXY protocol this is the client's address, not the proxy's.
    pub address: SocketAddr,
    /// The address that the client connected to: this node's, or the one that the load balancer
    /// reports.
    pub server_address: Option<SocketAddr>,
    pub listener: ListenerId,
    pub transport: Transport,
    /// The client's certificate chain, leaf first.
    pub certificates: Option<Arc<[CertificateDer<'static>]>>,
    /// Present until a WebSocket client is authenticated.
    pub upgrade: Option<Arc<UpgradeRequest>>,
}

/// The HTTP request that opened a WebSocket.
pub struct UpgradeRequest(pub tokio_tungstenite::tungstenite::http::request::Parts);

impl fmt::Debug for UpgradeRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The query and the headers hold credentials.
        f.write_str("UpgradeRequest")
    }
}
