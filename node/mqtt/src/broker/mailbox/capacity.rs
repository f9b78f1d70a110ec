//! Whether a client has room for more messages, for those who choose among several.

use std::sync::atomic::Ordering;

use umbel_core::share::Standing;

use super::{Mailbox, State};

impl Mailbox {
    /// How ready this member of a shared group is to take a message. A hint: it may change before the caller acts on it.
    pub(crate) fn standing(&self) -> Standing {
        match (self.is_connected(), self.busy.load(Ordering::Acquire)) {
            (true, false) => Standing::Free,
            (true, true) => Standing::Busy,
            (false, _) => Standing::Away,
        }
    }

    /// The session is over, and does not go on at another home.
    pub(crate) fn set_over(&self) {
        self.over.store(true, Ordering::Release);
    }

    /// See [`Self::set_over`].
    pub(crate) fn is_over(&self) -> bool {
        self.over.load(Ordering::Acquire)
    }

    /// Messages came, went or were acknowledged: says whether the client has room for more.
    pub(crate) fn note_room(&self, state: &State) {
        let (inflight, queued) = state.backlog();
        let is_busy = state.window > 0 && inflight as u64 + queued >= u64::from(state.window);
        if self.busy.load(Ordering::Relaxed) != is_busy {
            self.busy.store(is_busy, Ordering::Release);
        }
    }
}
