//! The threads of this process: how many there are, and how often they wake.
//!
//! A thread with nothing to do sleeps until something happens, and wakes for each packet. Where dozens of nodes share a few
//! processors, as in a load test, waking costs more than the work itself. There `UMBEL_COLLECT_MS` lets work collect for some
//! milliseconds before a thread looks again: everything takes so much longer, and more of it is done at a time.

use std::{env, num::NonZeroUsize, thread, time::Duration};

use tokio::runtime::Builder;

/// Where tokio looks for the number of threads.
const WORKERS: &str = "TOKIO_WORKER_THREADS";
/// How long work may collect, in milliseconds.
const COLLECT: &str = "UMBEL_COLLECT_MS";
/// Requests between nodes take several turns, and are given up after two seconds.
const COLLECT_MAX: u64 = 200;
/// Gossip and Raft want answers within 150 ms.
const PROMPT_COLLECT_MAX: u64 = 50;

#[expect(
    clippy::disallowed_methods,
    reason = "the thread has nothing to do: it would wait for packets anyway"
)]
fn rest(pause: Duration) {
    thread::sleep(pause);
}

/// A runtime with as many threads as there are processors.
pub fn builder() -> Builder {
    collecting(COLLECT_MAX)
}

/// The same for work that other nodes judge this one by.
pub(crate) fn prompt_builder() -> Builder {
    collecting(PROMPT_COLLECT_MAX)
}

fn collecting(max_ms: u64) -> Builder {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(count()).enable_all();
    if let Some(pause) = number(COLLECT).filter(|pause| *pause > 0) {
        let pause = Duration::from_millis(pause.min(max_ms));
        builder.on_thread_park(move || rest(pause));
    }
    builder
}

/// How many threads a runtime has that is free to choose.
pub(crate) fn count() -> usize {
    let told = number(WORKERS).and_then(|told| usize::try_from(told).ok());
    let told = told.filter(|threads| *threads > 0);
    told.unwrap_or_else(|| thread::available_parallelism().map_or(2, NonZeroUsize::get))
}

#[expect(
    clippy::disallowed_methods,
    reason = "threads are there before the configuration is read"
)]
fn number(name: &str) -> Option<u64> {
    env::var(name).ok()?.parse().ok()
}
