//! The lease that a member's session holds with a message of a queue.

use std::{
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::broker::peers::groups::Leased;

/// Clones share one lease. Dropping the last one returns the message, unless the lease has ended.
#[derive(Clone, Debug)]
pub(crate) struct Lease(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    sequence: u64,
    is_redelivery: bool,
    has_ended: AtomicBool,
    ends: Arc<LeaseEnds>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaseEnd {
    Acknowledged,
    /// The client has not seen the message.
    Unused,
    Dropped,
}

/// The ended leases that a consumer has not collected. The lock is a leaf.
#[derive(Debug, Default)]
pub(super) struct LeaseEnds {
    ends: Mutex<Vec<(u64, LeaseEnd)>>,
    pub(super) signal: Notify,
}

impl LeaseEnds {
    pub(super) fn take(&self) -> Vec<(u64, LeaseEnd)> {
        mem::take(&mut *self.ends.lock())
    }
}

impl Lease {
    pub(super) fn new(leased: &Leased, ends: &Arc<LeaseEnds>) -> Self {
        Self(Arc::new(Inner {
            sequence: leased.sequence,
            is_redelivery: leased.is_redelivery,
            has_ended: AtomicBool::new(false),
            ends: Arc::clone(ends),
        }))
    }

    pub(crate) fn is_redelivery(&self) -> bool {
        self.0.is_redelivery
    }

    /// Lets the queue delete the message.
    pub(crate) fn acknowledge(&self) {
        self.0.end(LeaseEnd::Acknowledged);
    }

    /// Returns a message that the client has not seen. Returns false if the lease has already ended.
    pub(crate) fn give_back(&self) -> bool {
        self.0.end(LeaseEnd::Unused)
    }
}

impl PartialEq for Lease {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Lease {}

impl Inner {
    fn end(&self, end: LeaseEnd) -> bool {
        let is_first = !self.has_ended.swap(true, Ordering::AcqRel);
        if is_first {
            self.ends.ends.lock().push((self.sequence, end));
            self.ends.signal.notify_one();
        }
        is_first
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.end(LeaseEnd::Dropped);
    }
}
