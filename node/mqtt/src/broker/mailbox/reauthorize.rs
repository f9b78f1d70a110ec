//! Reauthorization of a single connection, after a change that affects only its client.

use std::sync::atomic::Ordering;

use super::Mailbox;

impl Mailbox {
    /// Sets the flag and wakes the connection.
    pub(crate) fn request_reauthorization(&self) {
        self.needs_reauthorization.store(true, Ordering::Release);
        self.lock().wake();
    }

    /// Returns and clears the flag.
    pub(crate) fn take_reauthorization_request(&self) -> bool {
        // Called on every poll of every connection, so read before writing.
        self.needs_reauthorization.load(Ordering::Relaxed)
            && self.needs_reauthorization.swap(false, Ordering::AcqRel)
    }
}
