//! Adapts the load of the tests to the machine.
//!
//! Nodes need CPU time for heartbeats while their test waits. With too many at once, heartbeats take
//! all of it: the suite gets slower, and leases expire.

use std::{
    env, fs,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

/// This many tests run however busy the machine is.
const TESTS_MIN: usize = 4;
const RUNNABLE_THREADS_PER_CORE_MAX: usize = 3;
const SAMPLES: usize = 20;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

static RUNNING_TESTS: AtomicUsize = AtomicUsize::new(0);

/// Returns `full_size` if `UMBEL_FULL_SIZE` is set, as in `.ci/release`, and otherwise `quick_size`.
pub fn sized<T>(quick_size: T, full_size: T) -> T {
    env::var_os("UMBEL_FULL_SIZE").map_or(quick_size, |_| full_size)
}

/// Waits until the machine has CPU time for another test. Only the first call of a test waits.
pub(crate) fn wait_for_cpu() {
    thread_local!(static PERMIT: Permit = Permit::acquire());

    // Each test has its own thread, which is named after the test's path.
    if thread::current()
        .name()
        .is_some_and(|name| name.contains("::"))
    {
        PERMIT.with(|_| ());
    }
}

struct Permit;

impl Permit {
    fn acquire() -> Self {
        static QUEUE: Mutex<()> = Mutex::new(());
        let _guard = QUEUE.lock().unwrap();
        while RUNNING_TESTS.load(Ordering::Relaxed) >= TESTS_MIN && is_machine_busy() {
            thread::yield_now();
        }
        RUNNING_TESTS.fetch_add(1, Ordering::Relaxed);
        Self
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        RUNNING_TESTS.fetch_sub(1, Ordering::Relaxed);
    }
}

fn is_machine_busy() -> bool {
    let samples = (0..SAMPLES).filter_map(|_| {
        thread::park_timeout(SAMPLE_INTERVAL);
        runnable_threads()
    });
    let cores = thread::available_parallelism().map_or(1, usize::from);
    samples.sum::<usize>() > SAMPLES * cores * RUNNABLE_THREADS_PER_CORE_MAX
}

fn runnable_threads() -> Option<usize> {
    let load = fs::read_to_string("/proc/loadavg").ok()?;
    load.split([' ', '/']).nth(3)?.parse().ok()
}
