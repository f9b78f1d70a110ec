//! Admission control. ractor mailboxes are unbounded, so permits bound them.
//!
//! A command holds one node permit and one shard permit until it completes or is lost with a
//! crashed actor. Permits are released on drop. Without a free permit, the command is rejected
//! immediately.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

/// A non-blocking counting semaphore.
#[derive(Debug)]
pub(crate) struct PermitPool {
    in_use: AtomicUsize,
    max: usize,
}

impl PermitPool {
    pub(crate) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self {
            in_use: AtomicUsize::new(0),
            max,
        })
    }

    pub(crate) fn try_acquire(self: &Arc<Self>) -> Option<PoolPermit> {
        let in_use_before = self.in_use.fetch_add(1, Ordering::AcqRel);
        let permit = PoolPermit(Arc::clone(self));
        // Over the limit, dropping the permit undoes the increment.
        (in_use_before < self.max).then_some(permit)
    }

    /// Whether only the last quarter of the permits is free.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.permits_in_use() >= self.max - self.max / 4
    }

    /// Permits available to background work, which must not crowd out clients.
    pub(crate) fn spare_permits(&self) -> usize {
        (self.max / 4).saturating_sub(self.permits_in_use())
    }

    pub(crate) fn permits_in_use(&self) -> usize {
        self.in_use.load(Ordering::Acquire)
    }
}

/// A permit, released on drop.
#[derive(Debug)]
pub(crate) struct PoolPermit(Arc<PermitPool>);

impl Drop for PoolPermit {
    fn drop(&mut self) {
        self.0.in_use.fetch_sub(1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_pool_rejects_until_a_permit_is_dropped() {
        let pool = PermitPool::new(2);
        let first = pool.try_acquire().expect("free");
        let _second = pool.try_acquire().expect("free");
        assert!(pool.try_acquire().is_none());
        drop(first);
        assert!(pool.try_acquire().is_some());
        assert_eq!(pool.permits_in_use(), 1);
    }

    #[test]
    fn background_work_gets_only_spare_permits() {
        let pool = PermitPool::new(8);
        assert_eq!(pool.spare_permits(), 2);
        let permits: Vec<_> = (0..3).map(|_| pool.try_acquire()).collect();
        assert_eq!(pool.spare_permits(), 0);
        drop(permits);
        assert_eq!(pool.spare_permits(), 2);
    }
}
