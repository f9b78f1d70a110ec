//! Load hints for choosing a member of a shared subscription.

use std::sync::atomic::Ordering;

use umbel_core::share::MemberReadiness;

use super::{Mailbox, State};

impl Mailbox {
    /// Returns this member's readiness for a message. The result may be outdated immediately.
    pub(crate) fn readiness(&self) -> MemberReadiness {
        match (self.is_connected(), self.busy.load(Ordering::Acquire)) {
            (true, false) => MemberReadiness::Free,
            (true, true) => MemberReadiness::Busy,
            (false, _) => MemberReadiness::Offline,
        }
    }

    /// Marks the session as ended permanently, as opposed to moved.
    pub(crate) fn set_terminated(&self) {
        self.is_terminated.store(true, Ordering::Release);
    }

    /// See [`Self::set_terminated`].
    pub(crate) fn is_terminated(&self) -> bool {
        self.is_terminated.load(Ordering::Acquire)
    }

    /// Updates the busy hint. Call after each change of the queue.
    pub(crate) fn update_busy(&self, state: &State) {
        let (inflight, queued) = state.backlog();
        let is_busy = state.window > 0 && inflight as u64 + queued >= u64::from(state.window);
        if self.busy.load(Ordering::Relaxed) != is_busy {
            self.busy.store(is_busy, Ordering::Release);
        }
    }
}
