//! Limits the TLS handshakes that compute at once. A handshake holds no permit while it waits for
//! its client, so slow clients do not delay each other.

use std::{future::poll_fn, sync::Arc, task::Poll, time::Duration};

use futures_util::poll;
use rustix::event::PollFlags;
use rustls::ServerConfig;
use tokio::{task::yield_now, time::Instant};
use tokio_rustls::{StartHandshake, server::TlsStream};
use umbel_actors::{CongestionWindow, QueueOrder, WindowLimits, WindowPermit};

use super::HandshakeError;
use crate::connection::Stream;

/// A TLS 1.3 client can send its last flight and its messages, and close without reading. A closed
/// socket therefore means a timeout only after the handshake has waited this long for a permit.
const ABANDONED_AFTER: Duration = Duration::from_secs(1);

/// Bounds the handshake steps in the scheduler's run queue, and thus the delay of all other tasks.
#[derive(Debug)]
pub struct HandshakeLimiter(CongestionWindow);

impl HandshakeLimiter {
    pub fn new(permits: usize) -> Self {
        let size = u16::try_from(permits).unwrap_or(u16::MAX);
        Self(CongestionWindow::new(WindowLimits::fixed(
            size,
            QueueOrder::AdaptiveLifo,
        )))
    }

    pub(crate) fn is_full(&self) -> bool {
        self.0.try_acquire().is_none()
    }

    /// Completes a handshake after its `ClientHello`. Keeps the result of `on_wait` during each wait
    /// for a permit.
    pub async fn finish<S: Stream, Guard>(
        &self,
        start: StartHandshake<S>,
        config: Arc<ServerConfig>,
        on_wait: impl Fn() -> Guard,
    ) -> Result<TlsStream<S>, HandshakeError> {
        let is_closed = |stream: &S| stream.is_socket_ready(PollFlags::RDHUP);
        let mut permit = self.acquire(&on_wait).await;
        if is_closed(&start.io) {
            return Err(HandshakeError::Abandoned);
        }

        let mut handshake = start.into_stream(config);
        loop {
            if let Poll::Ready(result) = poll!(&mut handshake) {
                return result.map_err(HandshakeError::Tls);
            }
            drop(permit);
            next_wake().await;

            let woken = Instant::now();
            permit = self.acquire(&on_wait).await;
            if woken.elapsed() >= ABANDONED_AFTER && handshake.get_ref().is_some_and(is_closed) {
                return Err(HandshakeError::Abandoned);
            }
        }
    }

    async fn acquire<Guard>(&self, on_wait: &impl Fn() -> Guard) -> WindowPermit {
        if let Some(permit) = self.0.try_acquire() {
            // A permit that is released within one poll would never make another handshake wait.
            yield_now().await;
            return permit;
        }
        let _guard = on_wait();
        self.0.wait().await
    }
}

/// Suspends the task until a waker that it has already registered fires.
async fn next_wake() {
    let mut state = Poll::Pending;
    poll_fn(|_| std::mem::replace(&mut state, Poll::Ready(()))).await;
}
