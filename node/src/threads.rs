//! Runtime thread count and wake-up batching.
//!
//! An idle thread wakes for every packet, and at low rates waking costs more than the work. The
//! batching delay makes an idle thread sleep first, which trades latency for larger batches.

use std::{
    env,
    num::NonZeroUsize,
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::Duration,
};

use tokio::runtime::Builder;

/// Tokio's variable for the number of worker threads.
const WORKERS_VARIABLE: &str = "TOKIO_WORKER_THREADS";
/// Older spelling of `node.batching_delay`, in milliseconds. The longer of both applies.
const BATCHING_DELAY_VARIABLE: &str = "UMBEL_COLLECT_MS";
/// An RPC takes several wake-ups and times out after two seconds.
pub(crate) const BATCHING_DELAY_MAX: u64 = 200;
/// Gossip and Raft need responses within 150 ms.
const CLUSTER_BATCHING_DELAY_MAX: u64 = 50;
/// Tokio gives blocking calls to its idle threads in turn. With its default of ten seconds, periodic
/// work would keep dozens of threads alive after a burst, each with its own allocator cache.
const BLOCKING_THREAD_IDLE_MAX: Duration = Duration::from_millis(500);

/// The main runtime starts before the configuration is read.
static BATCHING_DELAY_MS: AtomicU64 = AtomicU64::new(0);

/// Sets the batching delay of all runtimes.
pub(crate) fn set_batching_delay(delay: Duration) {
    let millis = u64::try_from(delay.as_millis()).unwrap_or(BATCHING_DELAY_MAX);
    BATCHING_DELAY_MS.store(millis, Ordering::Relaxed);
}

#[expect(
    clippy::disallowed_methods,
    reason = "the thread has nothing to do: it would wait for packets anyway"
)]
fn rest(pause: Duration) {
    thread::sleep(pause);
}

/// A runtime with as many threads as there are processors.
pub fn builder() -> Builder {
    umbel_storage::polling::coalesce();
    batching_builder(&BATCHING_DELAY_MS, BATCHING_DELAY_MAX)
}

/// A runtime for latency-sensitive work that failure detection depends on.
pub(crate) fn low_latency_builder() -> Builder {
    batching_builder(&BATCHING_DELAY_MS, CLUSTER_BATCHING_DELAY_MAX)
}

fn batching_builder(delay_ms: &'static AtomicU64, max_ms: u64) -> Builder {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(count()).enable_all();
    builder.thread_keep_alive(BLOCKING_THREAD_IDLE_MAX);
    let min_ms = number(BATCHING_DELAY_VARIABLE)
        .unwrap_or_default()
        .min(max_ms);
    builder.on_thread_park(move || {
        let millis = delay_ms.load(Ordering::Relaxed).clamp(min_ms, max_ms);
        if millis > 0 {
            rest(Duration::from_millis(millis));
        }
    });
    builder
}

/// Returns the default number of worker threads.
pub(crate) fn count() -> usize {
    let configured =
        number(WORKERS_VARIABLE).and_then(|configured| usize::try_from(configured).ok());
    let configured = configured.filter(|threads| *threads > 0);
    configured.unwrap_or_else(|| thread::available_parallelism().map_or(2, NonZeroUsize::get))
}

#[expect(
    clippy::disallowed_methods,
    reason = "the runtime starts before the configuration is read"
)]
fn number(name: &str) -> Option<u64> {
    env::var(name).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Barrier, mpsc};

    use super::*;

    #[test]
    fn an_idle_worker_waits_for_the_batching_delay_before_it_polls() {
        static DELAY_MS: AtomicU64 = AtomicU64::new(20);
        let mut builder = batching_builder(&DELAY_MS, 20);
        let runtime = builder.worker_threads(1).build().unwrap();

        let ten_timers = runtime.spawn(async {
            let started = tokio::time::Instant::now();
            for _ in 0..10 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            started.elapsed()
        });

        assert!(runtime.block_on(ten_timers).unwrap() >= Duration::from_millis(100));
    }

    #[test]
    fn periodic_blocking_calls_do_not_keep_the_threads_of_a_burst_alive() {
        const BURST: usize = 20;
        let (stop, stopped) = mpsc::sync_channel(BURST);
        let mut builder = builder();
        builder.on_thread_stop(move || stop.try_send(()).unwrap_or_default());
        let (runtime, barrier) = (builder.build().unwrap(), Arc::new(Barrier::new(BURST)));
        for barrier in std::iter::repeat_n(barrier, BURST) {
            runtime.spawn_blocking(move || barrier.wait());
        }
        let stops = (0..300).filter(|_| {
            runtime.spawn_blocking(|| ());
            rest(Duration::from_millis(100));
            stopped.try_recv().is_ok()
        });
        assert_eq!(stops.take(BURST / 2).count(), BURST / 2);
    }
}
