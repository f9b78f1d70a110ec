//! Reauthorization of a single connection, after a change that affects only its client.

use std::sync::atomic::Ordering;

use super::Mailbox;

impl Mailbox {
    /// Sets the flag and wakes the connection.
    pub(crate) fn request_reauthorization(&self) {
        self.summoned.store(true, Ordering::Release);
        self.lock().wake();
    }

    /// Returns and clears the flag.
    pub(crate) fn take_reauthorization_request(&self) -> bool {
        // Called on every poll of every connection, so read before writing.
        self.summoned.load(Ordering::Relaxed) && self.summoned.swap(false, Ordering::AcqRel)
    }
}
