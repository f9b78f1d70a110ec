//! Limits and timeouts of the link.

use std::time::Duration;

use umbel_core::timeouts::TimeoutScale;

use super::Service;

/// Queue and concurrency limits per peer and service.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum queued messages. Further sends fail as busy, because a longer queue only adds
    /// latency.
    pub queue_messages_max: usize,
    /// Bytes that may wait to be sent.
    pub queue_bytes_max: usize,
    /// Maximum in-flight requests from one peer to one service.
    pub requests_max: usize,
    /// Bytes of the bodies of those requests.
    pub request_bytes_max: usize,
    /// Maximum body size: the limit of [`crate::wire`] plus the format byte.
    pub body_bytes_max: usize,
    /// Time that a handler may run after its caller timed out. The future is then dropped, so that
    /// a stuck handler releases its slot.
    pub grace_period: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            queue_messages_max: 16_384,
            queue_bytes_max: 32 << 20,
            requests_max: 1024,
            request_bytes_max: 32 << 20,
            body_bytes_max: crate::wire::MESSAGE_BYTES_MAX + (64 << 10),
            grace_period: Duration::from_secs(30),
        }
    }
}

/// Failure detection timeouts.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Silence after which a peer is unreachable.
    pub silence_timeout: Duration,
    /// Link downtime after which a peer is gone.
    pub gone_after: Duration,
    /// Shorter `gone_after` for when the link was reset and new connections are refused.
    pub gone_after_refused: Duration,
}

impl Timing {
    pub(super) fn scaled(self, scale: TimeoutScale) -> Self {
        Self {
            silence_timeout: scale.apply(self.silence_timeout),
            gone_after: scale.apply(self.gone_after),
            ..self
        }
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            silence_timeout: Duration::from_millis(1200),
            gone_after: Duration::from_secs(3),
            gone_after_refused: Duration::from_millis(500),
        }
    }
}

/// Index of a service in per-service arrays.
pub(super) const fn service_index(service: Service) -> usize {
    service as usize - 1
}
