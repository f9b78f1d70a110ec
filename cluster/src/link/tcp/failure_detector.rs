//! Derives a peer's reachability from this node's outbound connections. Pure: time is an argument.

use tokio::time::Instant;
use umbel_storage::nodes::{Boot, Reachability};

use super::{super::Timing, handshake::Lane};

/// Tracks whether a peer is connected, unreachable or gone.
#[derive(Clone, Copy, Debug)]
pub(super) struct FailureDetector {
    boot: Option<Boot>,
    is_lane_up: [bool; Lane::ALL.len()],
    /// Time at which the control lane went down.
    down_since: Instant,
    /// The peer closed the last link, as opposed to a timeout.
    was_reset: bool,
    /// Start of the current run of refused connections.
    refused_since: Option<Instant>,
    is_gone: bool,
}

impl FailureDetector {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            boot: None,
            is_lane_up: [false; Lane::ALL.len()],
            down_since: now,
            was_reset: false,
            refused_since: None,
            is_gone: false,
        }
    }

    /// The peer's last known boot.
    pub(super) fn boot(&self) -> Option<Boot> {
        self.boot
    }

    pub(super) fn is_refused(&self) -> bool {
        self.refused_since.is_some()
    }

    /// Records that a lane is up.
    pub(super) fn on_lane_up(&mut self, lane: Lane, boot: Boot) {
        self.boot = Some(boot);
        self.set_lane_up(lane, true);
        self.refused_since = None;
        self.is_gone = false;
    }

    /// Records that a lane is down. `was_reset` means that the peer closed it.
    pub(super) fn on_lane_down(&mut self, lane: Lane, was_reset: bool, now: Instant) {
        self.set_lane_up(lane, false);
        if lane == Lane::Control {
            self.down_since = now;
            self.was_reset = was_reset;
            self.refused_since = None;
        }
    }

    /// Records a failed dial. `is_refused` means that the TCP connection was refused.
    pub(super) fn on_dial_failed(&mut self, is_refused: bool, now: Instant) {
        if !is_refused {
            self.refused_since = None;
        } else if self.refused_since.is_none() {
            self.refused_since = Some(now);
        }
    }

    /// Records an inbound hello and returns `true` for a new boot. A new process has lost nothing
    /// yet, so it is not gone.
    pub(super) fn observe_boot(&mut self, boot: Boot, now: Instant) -> bool {
        if self.boot == Some(boot) {
            return false;
        }
        self.boot = Some(boot);
        self.is_gone = false;
        self.was_reset = false;
        self.refused_since = None;
        if !self.is_up(Lane::Control) {
            self.down_since = now;
        }
        true
    }

    /// Returns the reachability. A peer stays gone until it reconnects or restarts.
    pub(super) fn update_reachability(&mut self, timing: &Timing, now: Instant) -> Reachability {
        if self.is_lane_up.iter().all(|is_up| *is_up) {
            return Reachability::Connected;
        }
        if !self.is_up(Lane::Control) && self.gone_at(timing) <= now {
            self.is_gone = true;
        }
        if self.is_gone {
            Reachability::Gone
        } else {
            Reachability::Unreachable
        }
    }

    /// The time at which the peer becomes gone without further events.
    pub(super) fn changes_at(&self, timing: &Timing) -> Option<Instant> {
        let is_pending = !self.is_gone && !self.is_up(Lane::Control);
        is_pending.then(|| self.gone_at(timing))
    }

    fn gone_at(&self, timing: &Timing) -> Instant {
        let silence_deadline = self.down_since + timing.gone_after;
        match self.refused_since {
            Some(since) if self.was_reset => {
                silence_deadline.min(since + timing.gone_after_refused)
            },
            _ => silence_deadline,
        }
    }

    fn is_up(&self, lane: Lane) -> bool {
        self.is_lane_up
            .get(lane as usize - 1)
            .copied()
            .unwrap_or(false)
    }

    fn set_lane_up(&mut self, lane: Lane, is_up: bool) {
        if let Some(slot) = self.is_lane_up.get_mut(lane as usize - 1) {
            *slot = is_up;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn after(start: Instant, ms: u64) -> Instant {
        start + Duration::from_millis(ms)
    }

    fn up(detector: &mut FailureDetector, boot: u64) {
        for lane in Lane::ALL {
            detector.on_lane_up(lane, Boot(boot));
        }
    }

    #[test]
    fn connected_means_every_lane_and_a_lost_lane_alone_is_never_gone() {
        let timing = Timing::default();
        let start = Instant::now();
        let mut peer = FailureDetector::new(start);
        peer.on_lane_up(Lane::Control, Boot(1));
        peer.on_lane_up(Lane::Work, Boot(1));
        assert_eq!(
            peer.update_reachability(&timing, after(start, 60_000)),
            Reachability::Unreachable
        );
        assert_eq!(peer.changes_at(&timing), None);
        peer.on_lane_up(Lane::Bulk, Boot(1));
        assert_eq!(
            peer.update_reachability(&timing, after(start, 60_000)),
            Reachability::Connected
        );
    }

    #[test]
    fn silence_is_gone_after_three_seconds_and_refusal_after_a_half() {
        let timing = Timing::default();
        let start = Instant::now();
        let mut peer = FailureDetector::new(start);
        up(&mut peer, 1);
        peer.on_lane_down(Lane::Control, false, start);
        peer.on_dial_failed(true, start);
        assert_eq!(
            peer.update_reachability(&timing, after(start, 2999)),
            Reachability::Unreachable
        );
        assert_eq!(peer.changes_at(&timing), Some(after(start, 3000)));
        assert_eq!(
            peer.update_reachability(&timing, after(start, 3000)),
            Reachability::Gone
        );

        up(&mut peer, 1);
        peer.on_lane_down(Lane::Control, true, start);
        assert_eq!(
            peer.update_reachability(&timing, after(start, 2999)),
            Reachability::Unreachable
        );
        peer.on_dial_failed(true, after(start, 100));
        peer.on_dial_failed(true, after(start, 300));
        assert_eq!(
            peer.update_reachability(&timing, after(start, 599)),
            Reachability::Unreachable
        );
        assert_eq!(
            peer.update_reachability(&timing, after(start, 600)),
            Reachability::Gone
        );
        peer.on_dial_failed(false, after(start, 700));
        let still = peer.update_reachability(&timing, after(start, 700));
        assert_eq!(still, Reachability::Gone, "gone until it reconnects");
    }

    #[test]
    fn a_new_boot_clears_the_gone_state() {
        let timing = Timing::default();
        let start = Instant::now();
        let mut peer = FailureDetector::new(start);
        assert_eq!(
            peer.update_reachability(&timing, after(start, 3000)),
            Reachability::Gone
        );
        assert!(peer.observe_boot(Boot(2), after(start, 4000)));
        assert!(!peer.observe_boot(Boot(2), after(start, 4000)));
        assert_eq!(
            peer.update_reachability(&timing, after(start, 4001)),
            Reachability::Unreachable
        );
        assert_eq!(peer.boot(), Some(Boot(2)));
        assert_eq!(
            peer.update_reachability(&timing, after(start, 7000)),
            Reachability::Gone
        );
    }
}
