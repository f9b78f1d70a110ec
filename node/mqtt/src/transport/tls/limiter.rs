//! Limits the TLS handshakes that compute at once. A handshake holds no permit while it waits for
//! its client, so slow clients do not delay each other.

use std::{future::poll_fn, sync::Arc, task::Poll, time::Duration};

use futures_util::poll;
use rustix::event::PollFlags;
use rustls::ServerConfig;
use tokio::{
    task::yield_now,
    time::{Instant, sleep},
};
use tokio_rustls::{StartHandshake, server::TlsStream};
use umbel_actors::{CongestionWindow, QueueOrder, WindowLimits, WindowPermit};

use super::HandshakeError;
use crate::connection::Stream;

/// A TLS 1.3 client can send its last flight and its messages, and close without reading. A closed
/// socket therefore means a timeout only after the handshake has waited this long for a permit.
const ABANDONED_AFTER: Duration = Duration::from_secs(1);
/// Most clients have given up by then.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// Some handshakes must start even while the backlog does not move.
const START_DELAY_MAX: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Bounds the handshake steps in the scheduler's run queue, and thus the delay of all other tasks.
#[derive(Debug)]
pub struct HandshakeLimiter {
    step_window: CongestionWindow,
    /// New handshakes, which yield to the clients that have already cost CPU time.
    start_window: CongestionWindow,
}

impl HandshakeLimiter {
    pub fn new(permits: usize) -> Self {
        let size = u16::try_from(permits).unwrap_or(u16::MAX);
        let fixed_window =
            |size| CongestionWindow::new(WindowLimits::fixed(size, QueueOrder::AdaptiveLifo));
        Self {
            step_window: fixed_window(size),
            start_window: fixed_window(size.div_ceil(4)),
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.start_window.has_waiters() || self.step_window.try_acquire().is_none()
    }

    /// Completes a handshake after its `ClientHello`. Keeps the result of `on_wait` during each wait
    /// for a permit. Delays the start while `has_backlog` reports work that follows a handshake.
    pub async fn finish<S: Stream, Guard>(
        &self,
        start: StartHandshake<S>,
        config: Arc<ServerConfig>,
        on_wait: impl Fn() -> Guard,
        has_backlog: impl Fn() -> bool,
    ) -> Result<TlsStream<S>, HandshakeError> {
        let is_closed = |stream: &S| stream.is_socket_ready(PollFlags::RDHUP);
        let guard = on_wait();
        let mut permit = self.acquire_first(has_backlog).await?;
        drop(guard);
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

            let woken_at = Instant::now();
            permit = self.acquire(&on_wait).await;
            if woken_at.elapsed() >= ABANDONED_AFTER && handshake.get_ref().is_some_and(is_closed) {
                return Err(HandshakeError::Abandoned);
            }
        }
    }

    /// A slow client sends its `ClientHello` long after the listener admitted its socket, so the
    /// node may have become congested since.
    async fn acquire_first(
        &self,
        has_backlog: impl Fn() -> bool,
    ) -> Result<WindowPermit, HandshakeError> {
        let _start = self
            .start_window
            .acquire(START_TIMEOUT)
            .await
            .ok_or(HandshakeError::Overloaded)?;

        let started_at = Instant::now();
        while (self.step_window.has_waiters() || has_backlog())
            && started_at.elapsed() < START_DELAY_MAX
        {
            sleep(POLL_INTERVAL).await;
        }
        Ok(self.acquire(&|| ()).await)
    }

    async fn acquire<Guard>(&self, on_wait: &impl Fn() -> Guard) -> WindowPermit {
        if let Some(permit) = self.step_window.try_acquire() {
            // A permit that is released within one poll would never make another handshake wait.
            yield_now().await;
            return permit;
        }
        let _guard = on_wait();
        self.step_window.wait().await
    }
}

/// Suspends the task until a waker that it has already registered fires.
async fn next_wake() {
    let mut state = Poll::Pending;
    poll_fn(|_| std::mem::replace(&mut state, Poll::Ready(()))).await;
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_new_handshake_yields_to_begun_ones_and_to_waiting_connects() {
        let limiter = HandshakeLimiter::new(1);
        let mut handshake = pin!(limiter.acquire_first(|| true));
        assert!(poll!(&mut handshake).is_pending());
        assert!(
            limiter.step_window.try_acquire().is_some(),
            "it took no permit"
        );

        let started_at = Instant::now();
        handshake.await.expect("it starts despite the backlog");
        assert!(started_at.elapsed() >= START_DELAY_MAX);
    }
}
