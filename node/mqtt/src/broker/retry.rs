//! Retry policy for shards that are busy or have no owner.

use std::time::Duration;

use super::ticket::Outcome;

/// Time for which a publisher without error responses waits for a shard without an owner.
/// After a reconnect, it would send its messages to all other recipients again.
pub(crate) const OUTAGE_TIMEOUT: Duration = Duration::from_mins(10);

/// Distinguishes the first write of a retained message from a retry, which must not replace a newer one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Attempt {
    First,
    Retry,
}

/// The reaction to a busy shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryPolicy {
    /// Fail immediately. The client resends its message.
    Never,
    /// Like [`Self::Never`], for MQTT 3.1 and 3.1.1 clients. They have no negative acknowledgment,
    /// so a lasting failure disconnects them. A message for a full shared subscription is therefore
    /// dropped, as for any other subscriber.
    NeverLegacyClient,
    /// Like [`Self::Never`], for a retained message that its subscribers already have.
    RetainOnly,
    /// Like [`Self::Never`], for an inbound bridge.
    Bridge,
    /// Like [`Self::Never`], for an acknowledged message that moves to another group member.
    Reassigned,
    /// Retry for a while. Used for the cluster's own messages, such as events and deltas, which no
    /// client retries. Waiting delays only the device concerned.
    WhileBusy,
    /// Like [`Self::WhileBusy`], but also outlasts a lost quorum or a full disk. A subscriber has no
    /// other way to get a will.
    Will,
}

impl RetryPolicy {
    /// Returns whether the broker retries while a shard is busy.
    pub(crate) const fn retries(self) -> bool {
        matches!(self, Self::WhileBusy | Self::Will)
    }

    /// Returns the attempt with which the retained write of a routed message starts.
    pub(crate) const fn retain_attempt(self) -> Attempt {
        if matches!(self, Self::RetainOnly) {
            Attempt::Retry
        } else {
            Attempt::First
        }
    }

    /// Maps the failures after which a message waits for its shard to [`Outcome::Unavailable`].
    pub(crate) const fn classify(self, outcome: Outcome) -> Outcome {
        match (self, outcome) {
            (Self::Will, Outcome::QuotaExceeded) => Outcome::Unavailable,
            _ => outcome,
        }
    }

    /// The retry attempts, which total two seconds with [`Self::pause`]. A full queue drains in a
    /// tenth of that, and a waiter occupies capacity in the fleet.
    pub(crate) const fn attempts() -> std::ops::Range<u32> {
        0..40
    }

    /// Timeout for a shard without an owner. A client gets the error in time to resend. Messages
    /// that are never resent wait out a slow election.
    pub(crate) const fn owner_timeout(self) -> Duration {
        match self {
            Self::Never
            | Self::NeverLegacyClient
            | Self::RetainOnly
            | Self::Bridge
            | Self::Reassigned => Duration::from_secs(2),
            Self::WhileBusy => Duration::from_secs(6),
            Self::Will => Duration::from_mins(1),
        }
    }

    /// Returns whether a message keeps its place in a shard's queue during an outage.
    pub(crate) const fn outlasts_outage(self) -> bool {
        matches!(
            self,
            Self::NeverLegacyClient | Self::Bridge | Self::Reassigned
        )
    }

    /// Timeout for the delivery to a shard's sessions.
    pub(crate) const fn delivery_timeout(self) -> Duration {
        if self.outlasts_outage() {
            OUTAGE_TIMEOUT
        } else {
            self.owner_timeout()
        }
    }

    /// Sleeps between attempts, for a few batches of a busy shard.
    pub(crate) async fn pause() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    /// Converts the flag in another node's request.
    pub(crate) const fn from_retry_flag(should_retry: bool) -> Self {
        if should_retry {
            Self::WhileBusy
        } else {
            Self::Never
        }
    }
}
