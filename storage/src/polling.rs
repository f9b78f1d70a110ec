//! Timer coalescing. Waking a thread costs more than most polls, so periodic polls share wake-ups.

use std::{sync::OnceLock, time::Duration};

use tokio::time::{Instant, Sleep, sleep_until};

/// A poll is aligned to the longest of these steps that fits into its period.
const STEPS: [Duration; 3] = [
    Duration::from_secs(1),
    Duration::from_millis(500),
    Duration::from_millis(250),
];

static ORIGIN: OnceLock<Instant> = OnceLock::new();

/// Turns coalescing on for the process. It stays off with simulated time, which has no common origin.
pub fn coalesce() {
    ORIGIN.get_or_init(Instant::now);
}

/// Returns the time of the next poll: after at most `period`, and at least half of it.
pub fn deadline(period: Duration) -> Instant {
    let now = Instant::now();
    let origin = ORIGIN.get();
    now + origin.map_or(period, |origin| aligned(now - *origin, period))
}

/// Sleeps until the [`deadline`].
pub fn sleep(period: Duration) -> Sleep {
    sleep_until(deadline(period))
}

fn aligned(uptime: Duration, period: Duration) -> Duration {
    let Some(step) = STEPS.into_iter().find(|step| *step <= period) else {
        return period;
    };
    let excess = (uptime + period).as_nanos() % step.as_nanos();
    let excess = Duration::from_nanos(u64::try_from(excess).unwrap_or_default());
    period.saturating_sub(excess).max(period / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polls_converge_on_common_times_and_are_never_late() {
        for period in [250, 500, 1_000, 5_000].map(Duration::from_millis) {
            for mut uptime in (0..1_000).map(Duration::from_millis) {
                for _ in 0..2 {
                    let delay = aligned(uptime, period);
                    assert!((period / 2..=period).contains(&delay));
                    uptime += delay;
                }
                assert_eq!(uptime.as_millis() % period.as_millis().min(1_000), 0);
            }
        }
    }
}
