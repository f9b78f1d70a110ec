//! Crash injection for tests. The code calls [`point`] before and after critical writes and
//! replies.
//!
//! Crash points exist only in debug builds and with the `crash-points` feature. At each point, a
//! node started with `UMBEL_CRASH_AT` reads the file at that path. The file holds the name of a
//! point and the hit count at which to crash. The node deletes the file first, so that it does not
//! crash again after the restart.

/// Kills the process with SIGKILL if a test has armed this crash point.
#[cfg(any(debug_assertions, feature = "crash-points"))]
pub fn point(name: &str) {
    match crate::simulation::hooks() {
        Some(hooks) => (hooks.crash_point)(name),
        None => armed::pass(name),
    }
}

/// No-op in release builds.
#[cfg(not(any(debug_assertions, feature = "crash-points")))]
#[inline(always)]
pub const fn point(_name: &str) {}

#[cfg(any(debug_assertions, feature = "crash-points"))]
mod armed {
    use std::{
        env, fs,
        path::PathBuf,
        sync::{
            LazyLock,
            atomic::{AtomicU32, Ordering},
        },
        thread,
    };

    use rustix::process::{Signal, getpid, kill_process};

    static TRIGGER_FILE: LazyLock<Option<PathBuf>> =
        LazyLock::new(|| env::var_os("UMBEL_CRASH_AT").map(PathBuf::from));
    static HITS: AtomicU32 = AtomicU32::new(0);

    pub(super) fn pass(name: &str) {
        let Some(path) = &*TRIGGER_FILE else {
            return;
        };
        let Ok(trigger) = fs::read_to_string(path) else {
            return;
        };
        if is_due(&trigger, name) && fs::remove_file(path).is_ok() {
            kill_self();
        }
    }

    /// Counts a hit of the armed point and returns `true` once the configured count is reached.
    fn is_due(trigger: &str, name: &str) -> bool {
        let mut words = trigger.split_whitespace();
        if words.next() != Some(name) {
            return false;
        }
        let hit_count = words.next().and_then(|count| count.parse().ok());
        HITS.fetch_add(1, Ordering::Relaxed) + 1 >= hit_count.unwrap_or(1)
    }

    fn kill_self() {
        if kill_process(getpid(), Signal::KILL).is_ok() {
            // Make no further progress until the signal is delivered.
            loop {
                thread::park();
            }
        }
    }

    #[cfg(test)]
    mod tests {
        #[test]
        fn crash_is_due_only_at_the_configured_point_and_hit() {
            assert!(!super::is_due("here 3", "there"));
            assert!(!super::is_due("here 3", "here"));
            assert!(!super::is_due("here 3", "here"));
            assert!(super::is_due("here 3", "here"));
        }
    }
}
