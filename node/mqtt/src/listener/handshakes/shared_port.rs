//! Separates MQTT, WebSocket and HTTPS on one TLS port.

use std::net::SocketAddr;

use tokio::{
    io::AsyncBufReadExt as _,
    net::TcpStream,
    sync::{OwnedSemaphorePermit, mpsc},
    time::timeout,
};
use tokio_rustls::server::TlsStream;
use tokio_util::task::TaskTracker;

use super::{PendingConnection, UNKNOWN_ADDRESS, certificates_of};
use crate::{
    connection::ConnectionTask, driver::Admission, peer::Transport, refusal::Refusal,
    transport::websocket::Origins,
};

/// The first byte of an MQTT CONNECT. No HTTP request starts with it.
const CONNECT: u8 = 0x10;
const UPGRADE: &[u8] = b"GET /mqtt";

impl<G: Admission> PendingConnection<G> {
    /// Continues with the protocol of the first TLS record. ALPN does not suffice, because WebSocket and HTTPS share a name.
    pub(super) async fn dispatch(
        mut self,
        mut stream: TlsStream<TcpStream>,
        origins: Origins,
        https_sender: mpsc::Sender<(TlsStream<TcpStream>, SocketAddr)>,
        tasks: &TaskTracker,
        permit: OwnedSemaphorePermit,
    ) -> Option<()> {
        let certificates = certificates_of(&stream);
        let time_limit = self.context.limits.connect_timeout;

        match self
            .unless_evicted(timeout(time_limit, stream.fill_buf()))
            .await?
        {
            Ok(Ok([CONNECT, ..])) => {
                tasks.spawn(ConnectionTask::new(
                    Box::pin(self.open(stream, certificates)),
                    permit,
                ));
            },
            Ok(Ok([]) | Err(_)) => {
                return self.reject_connection(Refusal::Abandoned, &"before its first request");
            },
            Ok(Ok(first_bytes)) if first_bytes.starts_with(UPGRADE) => {
                self.transport = Transport::Wss;
                let address = self.address;
                let (stream, mut pending) =
                    Box::pin(self.accept_websocket(stream, &origins)).await?;
                if pending.address != address {
                    // Client certificates need a TCP proxy, which passes on the client's own `X-Forwarded-For`.
                    pending.address = SocketAddr::new(UNKNOWN_ADDRESS, 0);
                }

                tasks.spawn(ConnectionTask::new(
                    Box::pin(pending.open(stream, certificates)),
                    permit,
                ));
            },
            Ok(Ok(_)) => match self
                .unless_evicted(timeout(time_limit, https_sender.reserve()))
                .await?
            {
                Ok(Ok(slot)) => slot.send((stream, self.address)),
                Ok(Err(_)) | Err(_) => {
                    return self.reject_connection(Refusal::Busy, &"too many HTTPS connections");
                },
            },
            Err(elapsed) => return self.reject_connection(Refusal::Timeout, &elapsed),
        }
        Some(())
    }
}
