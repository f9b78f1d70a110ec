//! Listener configuration.

use std::net::SocketAddr;

use tokio::{net::TcpStream, sync::mpsc};
use tokio_rustls::server::TlsStream;

use crate::{
    peer::{ListenerId, Transport},
    transport::{tls::TlsHandle, websocket::Origins},
};

#[derive(Clone, Debug)]
pub struct ListenerConfig {
    pub id: ListenerId,
    /// Port 0 selects a free port.
    pub bind: SocketAddr,
    pub transport: TransportConfig,
    /// Every connection starts with a PROXY header, version 1 or 2.
    pub proxy_protocol: bool,
    /// Largest payload of a TLS record; `None`: what the protocol allows. A client that asks for less gets less.
    pub tls_record_bytes_max: Option<usize>,
}

/// The transport of a listener, with its settings.
#[derive(Clone, Debug)]
pub enum TransportConfig {
    Tcp,
    Tls(TlsHandle),
    /// WebSocket.
    Ws(Origins),
    /// WebSocket over TLS.
    Wss(TlsHandle, Origins),
    /// MQTT, WebSocket and HTTPS on one port. HTTPS connections go to the channel.
    Shared(
        TlsHandle,
        Origins,
        mpsc::Sender<(TlsStream<TcpStream>, SocketAddr)>,
    ),
}

impl TransportConfig {
    pub const fn transport(&self) -> Transport {
        match self {
            Self::Tcp => Transport::Tcp,
            Self::Tls(_) | Self::Shared(..) => Transport::Tls,
            Self::Ws(_) => Transport::Ws,
            Self::Wss(..) => Transport::Wss,
        }
    }
}
