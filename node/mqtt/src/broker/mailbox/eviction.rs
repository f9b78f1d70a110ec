//! Reasons for which the broker closes a connection.

use umbel_actors::ports::EvictReason;

/// The reason for evicting a connection, and the effect on its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Eviction {
    Requested {
        reason: EvictReason,
        prevent_will: bool,
        end_session: bool,
    },
    /// This node drains its clients or makes them reconnect.
    Moved,
    /// This node needs the memory of the client's queue.
    LowMemory,
}

impl Eviction {
    /// A newer connection of the client has taken over.
    pub(crate) const TAKEN_OVER: Self = Self::Requested {
        reason: EvictReason::TakenOver,
        prevent_will: false,
        end_session: false,
    };
}
