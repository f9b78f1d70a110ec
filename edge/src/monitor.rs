//! A shared value that threads can change and wait on.

use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// A lock and its condition variable.
#[derive(Debug, Default)]
pub(crate) struct Monitor<T> {
    value: Mutex<T>,
    changed: Condvar,
}

impl<T> Monitor<T> {
    /// Accesses the value without waking waiters.
    pub(crate) fn with<R>(&self, look: impl FnOnce(&mut T) -> R) -> R {
        look(&mut self.value.lock())
    }

    /// Changes the value and wakes all waiters.
    pub(crate) fn update<R>(&self, change: impl FnOnce(&mut T) -> R) -> R {
        let result = self.with(change);
        self.changed.notify_all();
        result
    }

    /// Waits until `look` returns `Some`. `Duration::MAX` means no timeout.
    pub(crate) fn wait<R>(
        &self,
        within: Duration,
        mut look: impl FnMut(&mut T) -> Option<R>,
    ) -> Option<R> {
        let deadline = Instant::now().checked_add(within);
        let mut value = self.value.lock();
        loop {
            if let Some(found) = look(&mut value) {
                return Some(found);
            }
            match deadline {
                None => self.changed.wait(&mut value),
                Some(at) if self.changed.wait_until(&mut value, at).timed_out() => {
                    return look(&mut value);
                },
                Some(_) => {},
            }
        }
    }
}

/// Blocks the current thread.
#[expect(
    clippy::disallowed_methods,
    reason = "a plain thread has no runtime to block"
)]
pub(crate) fn sleep(time: Duration) {
    std::thread::sleep(time);
}
