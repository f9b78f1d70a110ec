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
    pub(crate) fn with<R>(&self, f: impl FnOnce(&mut T) -> R) -> R {
        f(&mut self.value.lock())
    }

    /// Changes the value and wakes all waiters.
    pub(crate) fn update<R>(&self, change: impl FnOnce(&mut T) -> R) -> R {
        let result = self.with(change);
        self.changed.notify_all();
        result
    }

    /// Waits until `check` returns `Some`. `Duration::MAX` means no timeout.
    pub(crate) fn wait<R>(
        &self,
        timeout: Duration,
        mut check: impl FnMut(&mut T) -> Option<R>,
    ) -> Option<R> {
        let deadline = Instant::now().checked_add(timeout);
        let mut value = self.value.lock();

        loop {
            if let Some(result) = check(&mut value) {
                return Some(result);
            }
            match deadline {
                None => self.changed.wait(&mut value),
                Some(instant) if self.changed.wait_until(&mut value, instant).timed_out() => {
                    return check(&mut value);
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
pub(crate) fn sleep(duration: Duration) {
    std::thread::sleep(duration);
}
