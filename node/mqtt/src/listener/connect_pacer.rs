//! Keeps a burst of CONNECT packets from filling the scheduler's run queue.
//!
//! A listener notices congestion only when CONNECT packets arrive. Over slow links, it has admitted
//! a whole storm by then, and open connections would wait behind all of those packets.

use std::time::Duration;

use tokio::{runtime::Handle, sync::Semaphore, task::yield_now, time::sleep};

/// Pacing starts above this many runnable tasks that no worker thread has taken.
const RUN_QUEUE_MAX: usize = 1024;
/// While the run queue is long, this many connects start per [`INTERVAL`].
const CONNECTS_MAX: usize = 8;
const INTERVAL: Duration = Duration::from_millis(1);

pub(crate) struct ConnectPacer(Semaphore);

impl ConnectPacer {
    pub(crate) fn new() -> Self {
        Self(Semaphore::new(CONNECTS_MAX))
    }

    pub(crate) fn is_full(&self) -> bool {
        self.0.available_permits() == 0
    }

    /// Waits until a CONNECT may be handled. Returns at once on a node that keeps up.
    pub(crate) async fn wait(&self) {
        if !self.is_full() && !is_run_queue_long() {
            return;
        }

        let _permit = self.0.acquire().await;
        if is_run_queue_long() {
            sleep(INTERVAL).await;
        } else {
            yield_now().await;
        }
    }
}

fn is_run_queue_long() -> bool {
    Handle::current().metrics().global_queue_depth() > RUN_QUEUE_MAX
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    };

    use futures_util::{FutureExt as _, future::try_join_all};
    use tokio::runtime::Builder;

    use super::*;

    #[test]
    fn an_open_connection_does_not_wait_behind_a_burst_of_connects() {
        let mut builder = Builder::new_current_thread();
        let runtime = builder.enable_time().start_paused(true).build().unwrap();
        let pacer = Arc::new(ConnectPacer::new());
        let handled = Arc::new(AtomicUsize::new(0));
        let connects = try_join_all((0..10_000).map(|_| {
            let pacer = Arc::clone(&pacer);
            let handled = Arc::clone(&handled);
            runtime.spawn(async move {
                pacer.wait().await;
                handled.fetch_add(1, Relaxed);
            })
        }));

        let ping = runtime.spawn(async move { handled.load(Relaxed) });
        assert!(runtime.block_on(ping).unwrap() <= RUN_QUEUE_MAX);
        assert!(pacer.is_full());

        runtime.block_on(connects).unwrap();
        let _context = runtime.enter();
        assert_eq!(pacer.wait().now_or_never(), Some(()));
    }
}
