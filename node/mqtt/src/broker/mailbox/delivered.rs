//! The result of offering a message to a mailbox.

use crate::broker::ticket::Pending;

#[derive(Clone, Debug)]
pub(crate) enum EnqueueResult {
    /// Queued, possibly by evicting older messages.
    Queued {
        /// Evicted QoS 0 messages.
        dropped: usize,
        /// Evicted expired messages.
        expired: usize,
    },
    /// Accepted. Its row must be committed under this sequence number.
    ToStore {
        sequence: u64,
        /// Accounted size in bytes.
        cost: usize,
    },
    /// The client just received the message as a retained one. Holds the outcome of storing that
    /// copy.
    Duplicate(Pending),
    Full,
    /// The client is not connected and its session does not keep such messages, or the session is over.
    Absent,
}

impl EnqueueResult {
    /// Returns whether the session accepted the message.
    pub(crate) const fn is_accepted(&self) -> bool {
        matches!(self, Self::Queued { .. } | Self::ToStore { .. })
    }
}
