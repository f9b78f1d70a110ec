//! TLS handshakes of HTTPS listeners.

use std::{net::SocketAddr, sync::Arc};

use rustls::pki_types::CertificateDer;
use tokio::{
    io::AsyncBufReadExt as _,
    net::TcpStream,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    time::timeout,
};
use tokio_rustls::server::TlsStream;

use umbel_mqtt::transport::tls::{HandshakeError, HandshakeLimiter, read_client_hello};

use super::{ListenerRole, ReloadableTls, SharedConnection, count_refused};
use crate::{limits::Limits, metrics as names};

/// Each listener has its own limit, so a storm of devices does not delay the API's handshakes.
const HANDSHAKES_MAX: usize = 32;

pub(super) struct TlsHandshakes {
    tls: ReloadableTls,
    role: ListenerRole,
    limits: Limits,
    limiter: HandshakeLimiter,
    descriptor_permits: Arc<Semaphore>,
    /// Returns connections to the accept loop when their first request arrives.
    ready_sender: mpsc::Sender<SharedConnection>,
}

impl TlsHandshakes {
    pub(super) fn new(
        tls: ReloadableTls,
        role: ListenerRole,
        limits: &Limits,
        ready_sender: mpsc::Sender<SharedConnection>,
    ) -> Arc<Self> {
        Arc::new(Self {
            tls,
            role,
            limits: limits.clone(),
            limiter: HandshakeLimiter::new(HANDSHAKES_MAX),
            descriptor_permits: Arc::new(Semaphore::new(limits.borrowed_descriptors_max)),
            ready_sender,
        })
    }

    /// Whether the requests of a connection may use its client certificate.
    pub(super) fn keeps_chain(&self, chain: &[CertificateDer<'_>]) -> bool {
        self.tls
            .verifier
            .as_ref()
            .is_none_or(|access| access.is_signed_by_ca(chain))
    }

    /// Runs a handshake, and counts its failure.
    pub(super) async fn run(
        &self,
        stream: TcpStream,
        address: SocketAddr,
    ) -> Option<TlsStream<TcpStream>> {
        let handshake = async {
            let (start, config) = read_client_hello(stream, self.limits.tls_record_max, |hello| {
                self.tls.config.load().for_client(hello)
            })
            .await?;
            self.limiter.finish(start, config, || (), || false).await
        };
        let result = timeout(self.limits.header_timeout, Box::pin(handshake)).await;
        let result = result.unwrap_or(Err(HandshakeError::Timeout));

        if let Err(error) = &result {
            tracing::debug!(%error, %address, "TLS failed");
            count_refused(self.role, names::REASON_TLS);
        }
        result.ok()
    }

    /// Waits for a client's handshake and first request without a connection slot. Returns the
    /// socket if no descriptor can be borrowed. It then needs a slot, where the quotas apply.
    pub(super) fn try_spawn(
        self: &Arc<Self>,
        stream: TcpStream,
        address: SocketAddr,
    ) -> Result<(), TcpStream> {
        let Some(permits) = self.borrow_descriptor() else {
            return Err(stream);
        };
        let handshakes = Arc::clone(self);
        drop(tokio::spawn(async move {
            tokio::select! {
                _ = Box::pin(handshakes.wait_for_request(stream, address)) => {},
                () = handshakes.ready_sender.closed() => {},
            }
            drop(permits);
        }));
        Ok(())
    }

    fn borrow_descriptor(&self) -> Option<[OwnedSemaphorePermit; 2]> {
        Some([
            Arc::clone(&self.descriptor_permits)
                .try_acquire_owned()
                .ok()?,
            self.limits.borrow_descriptor()?,
        ])
    }

    async fn wait_for_request(&self, stream: TcpStream, address: SocketAddr) -> Option<()> {
        let mut stream = self.run(stream, address).await?;
        let first_bytes = timeout(self.limits.header_timeout, stream.fill_buf()).await;
        if !matches!(first_bytes, Ok(Ok([_, ..]))) {
            return None;
        }
        self.ready_sender.send((stream, address)).await.ok()
    }
}
