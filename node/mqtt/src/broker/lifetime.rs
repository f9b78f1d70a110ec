//! Message expiry that tolerates a wall clock that is set back.
//!
//! The expiry is stored as wall time because it must survive restarts. A receive time in the future
//! comes from a clock that was set back since, or from another node. The process tracks what the
//! unadjusted clock would show, and the remaining lifetime never exceeds the original one.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use umbel_core::{
    message::Message,
    time::{Tick, Timestamp},
};

/// A receive time at most this far in the future is normal clock skew between nodes.
pub(super) const CLOCK_SKEW_TOLERANCE: Duration = Duration::from_secs(1);

/// Tracks the largest offset of the wall clock from the monotonic clock.
#[derive(Debug, Default)]
pub(crate) struct FurthestClock {
    /// The offset in milliseconds.
    offset_millis: AtomicU64,
}

impl FurthestClock {
    /// Combines readings of both clocks.
    pub(crate) fn moment_at(&self, wall: Timestamp, tick: Tick) -> Moment {
        let offset = wall.millis().saturating_sub(tick.millis());
        // Read first: the offset rarely grows, and this avoids writes to shared memory.
        let max_offset = self.offset_millis.load(Ordering::Relaxed);
        if offset > max_offset {
            self.offset_millis.fetch_max(offset, Ordering::Relaxed);
        }
        Moment {
            wall,
            furthest: Timestamp::from_millis(tick.millis().saturating_add(offset.max(max_offset))),
        }
    }
}

/// The time of a message expiry check.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    pub(crate) wall: Timestamp,
    /// The wall time as if the clock had never been set back.
    furthest: Timestamp,
}

impl Moment {
    /// Returns the remaining lifetime of a message, or `None` if it never expires.
    pub(crate) fn remaining_lifetime(self, message: &Message) -> Option<Duration> {
        let expires_at = message.expires_at?;
        let now = if message.received_at > self.wall + CLOCK_SKEW_TOLERANCE {
            self.furthest
        } else {
            self.wall
        };
        Some(
            expires_at
                .since(now)
                .min(expires_at.since(message.received_at)),
        )
    }

    pub(crate) fn has_expired(self, message: &Message) -> bool {
        self.remaining_lifetime(message) == Some(Duration::ZERO)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use umbel_core::message::Qos;

    use super::*;

    const HOUR: u64 = 3_600_000;

    fn message(received_at: u64, ttl_ms: u64) -> Message {
        let received_at = Timestamp::from_millis(received_at);
        Message {
            expires_at: Some(received_at + Duration::from_millis(ttl_ms)),
            ..Message::from_cluster("t".to_owned(), Bytes::new(), Qos::AtLeastOnce, received_at)
        }
    }

    fn left(moment: Moment, message: &Message) -> u128 {
        moment.remaining_lifetime(message).unwrap().as_millis()
    }

    #[test]
    fn a_message_expires_on_time_after_the_clock_is_set_back() {
        let clock = FurthestClock::default();
        let at =
            |wall, tick| clock.moment_at(Timestamp::from_millis(wall), Tick::from_millis(tick));
        let earlier = message(10 * HOUR, 3_000);
        assert_eq!(left(at(10 * HOUR, 1_000), &earlier), 3_000);
        assert_eq!(left(at(9 * HOUR + 1_000, 2_000), &earlier), 2_000);
        assert!(at(9 * HOUR + 3_000, 4_000).has_expired(&earlier));

        // Later messages use the current clock, even if they came through a node that is slightly
        // ahead.
        let later = message(9 * HOUR, 3_000);
        assert_eq!(left(at(9 * HOUR + 1_000, 2_000), &later), 2_000);
        let remote = message(9 * HOUR + 1_005, 3_000);
        assert_eq!(left(at(9 * HOUR + 1_000, 2_000), &remote), 3_000);
    }

    #[test]
    fn the_remaining_lifetime_never_exceeds_the_original() {
        // The clock's history is unknown after a restart, and always for other nodes.
        let clock = FurthestClock::default();
        let moment = clock.moment_at(Timestamp::from_millis(9 * HOUR), Tick::from_millis(0));
        assert_eq!(left(moment, &message(10 * HOUR, 3_000)), 3_000);
        assert!(moment.has_expired(&message(10 * HOUR, 0)));
        let lasting = Message::from_cluster(
            "t".to_owned(),
            Bytes::new(),
            Qos::AtLeastOnce,
            Timestamp::default(),
        );
        assert!(!moment.has_expired(&lasting));
    }
}
