//! Keeps a burst of CONNECT packets from filling the scheduler's run queue.
//!
//! A listener notices congestion only when CONNECT packets arrive. Over slow links, it has admitted
//! a whole storm by then, and open connections would wait behind all of those packets.
//!
//! Each connect gets its own start time. A semaphore would starve connects during broadcasts,
//! because every handover of a permit waits in the run queue.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    time::{Instant, sleep_until},
};

/// Pacing starts above this many runnable tasks that no worker thread has taken.
const RUN_QUEUE_MAX: usize = 1024;
/// Time between two paced connects, per worker thread.
const INTERVAL: Duration = Duration::from_micros(300);
/// Most clients have given up by then.
const WAIT_MAX: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct ConnectPacer {
    next_start: Mutex<Option<Instant>>,
}

impl ConnectPacer {
    /// Waits until a CONNECT may be handled. Returns false at once if that would take too long.
    pub(crate) async fn wait(&self) -> bool {
        let runtime = Handle::current().metrics();
        if runtime.global_queue_depth() <= RUN_QUEUE_MAX {
            return true;
        }

        let workers = u32::try_from(runtime.num_workers()).unwrap_or(u32::MAX);
        let Some(start) = self.reserve(INTERVAL / workers) else {
            return false;
        };
        sleep_until(start).await;
        true
    }

    fn reserve(&self, interval: Duration) -> Option<Instant> {
        let now = Instant::now();
        let mut next_start = self.next_start.lock();
        let start = next_start.map_or(now, |start| start.max(now));
        (start - now < WAIT_MAX).then(|| {
            *next_start = Some(start + interval);
            start
        })
    }
}

#[cfg(test)]
mod tests {
    use std::{
        iter,
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering::Relaxed},
        },
    };

    use futures_util::future::try_join_all;
    use tokio::{runtime::Builder, time::advance};

    use super::*;

    #[test]
    fn an_open_connection_does_not_wait_behind_a_burst_of_connects() {
        let mut builder = Builder::new_current_thread();
        let runtime = builder.enable_time().start_paused(true).build().unwrap();
        let pacer = Arc::new(ConnectPacer::default());
        let handled = Arc::new(AtomicUsize::new(0));
        let connects = try_join_all((0..10_000).map(|_| {
            let pacer = Arc::clone(&pacer);
            let handled = Arc::clone(&handled);
            runtime.spawn(async move {
                assert!(pacer.wait().await);
                handled.fetch_add(1, Relaxed);
            })
        }));

        let ping = runtime.spawn(async move { handled.load(Relaxed) });
        assert!(runtime.block_on(ping).unwrap() < 2 * RUN_QUEUE_MAX);
        runtime.block_on(connects).unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn start_times_are_limited_and_return_although_no_earlier_connect_has_run() {
        let pacer = ConnectPacer::default();
        let reserve_all = || iter::from_fn(|| pacer.reserve(WAIT_MAX / 100)).count();
        assert_eq!(reserve_all(), 100);

        advance(WAIT_MAX / 4).await;
        assert_eq!(reserve_all(), 25);
    }
}
