//! One connection that is to be judged again, because something changed that is about its client alone.

use std::sync::atomic::Ordering;

use super::Mailbox;

impl Mailbox {
    /// Has the connection judged again as soon as it looks, which is now.
    pub(crate) fn summon(&self) {
        self.summoned.store(true, Ordering::Release);
        self.lock().wake();
    }

    /// Whether the connection is to be judged again; says so once.
    pub(crate) fn is_summoned(&self) -> bool {
        // Every turn of every connection asks: mostly it only reads.
        self.summoned.load(Ordering::Relaxed) && self.summoned.swap(false, Ordering::AcqRel)
    }
}
