//! Slow disk detection based on fsync latency.
//!
//! A single spike is ignored: every disk has them, and a paused process looks the same. Both
//! slowness and recovery must persist, so that a brief change does not move shards.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use super::SyncStats;
use crate::metrics::log as names;

/// Slow threshold for a sync of a few kilobytes. A suitable disk needs a tenth of this.
const SLOW_THRESHOLD: Duration = Duration::from_millis(100);
/// Assumed throughput, which raises the threshold for large flushes.
const BYTES_PER_SECOND: usize = 8 << 20;
/// Length of the sliding window.
const WINDOW: Duration = Duration::from_secs(5);
/// Minimum duration of slowness.
const SLOW_DURATION_MIN: Duration = Duration::from_secs(2);
/// Minimum number of slow syncs.
const SLOW_SYNCS: usize = 3;
/// A single sync counts as hung after this long, if two checks `CONFIRM_DELAY` apart both saw it
/// overdue.
const HUNG_THRESHOLD: Duration = Duration::from_millis(1500);
const CONFIRM_DELAY: Duration = Duration::from_millis(200);
/// Minimum ratio of time in slow syncs to time in fast syncs.
const SLOW_SHARE: u32 = 4;
/// The disk counts as recovered after this long without a slow sync.
const RECOVERY_PERIOD: Duration = Duration::from_secs(10);
/// Interval at which an idle writer syncs to probe a slow disk.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Fast syncs within this period are merged into one sample.
const MERGE_WINDOW: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct SyncMonitor(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    in_flight: Option<InFlightSync>,
    recent_samples: VecDeque<SyncSample>,
    last_slow_at: Option<Instant>,
    is_slow: bool,
    /// Latency when the disk was last found slow. A few fast syncs must not lower the reported
    /// value.
    slow_latency: Duration,
}

struct InFlightSync {
    started_at: Instant,
    slow_threshold: Duration,
    /// Time at which the sync was first seen overdue.
    overdue_since: Option<Instant>,
}

/// One slow sync, or several merged fast ones.
struct SyncSample {
    started_at: Instant,
    ended_at: Instant,
    duration: Duration,
    sync_count: u32,
    is_slow: bool,
}

impl SyncMonitor {
    /// Records the start of a flush.
    pub(super) fn begin(&self, bytes: usize, now: Instant) {
        let write_allowance =
            Duration::from_millis((bytes.saturating_mul(1000) / BYTES_PER_SECOND) as u64);
        self.0.lock().in_flight = Some(InFlightSync {
            started_at: now,
            slow_threshold: SLOW_THRESHOLD + write_allowance,
            overdue_since: None,
        });
    }

    /// Records the end of the flush.
    pub(super) fn end(&self, now: Instant) {
        let mut inner = self.0.lock();
        if let Some(sync) = inner.in_flight.take() {
            inner.record(&sync, now);
        }
        inner.evaluate(now);
    }

    pub(super) fn stats(&self, now: Instant) -> SyncStats {
        let mut inner = self.0.lock();
        inner.evaluate(now);
        SyncStats {
            average: inner.reported_latency(now),
            is_slow: inner.is_slow,
        }
    }
}

impl Inner {
    fn record(&mut self, sync: &InFlightSync, now: Instant) {
        let duration = now.saturating_duration_since(sync.started_at);
        let is_slow = duration >= sync.slow_threshold;
        if let Some(last) = self.recent_samples.back_mut()
            && !is_slow
            && !last.is_slow
            && now.saturating_duration_since(last.started_at) < MERGE_WINDOW
        {
            last.ended_at = now;
            last.duration += duration;
            last.sync_count += 1;
            return;
        }

        self.recent_samples.push_back(SyncSample {
            started_at: sync.started_at,
            ended_at: now,
            duration,
            sync_count: 1,
            is_slow,
        });
        if is_slow {
            self.last_slow_at = Some(now);
        }
    }

    fn evaluate(&mut self, now: Instant) {
        while let Some(first) = self.recent_samples.front()
            && now.saturating_duration_since(first.ended_at) > WINDOW
        {
            self.recent_samples.pop_front();
        }

        let overdue = self.overdue_sync(now);
        if overdue.is_some() {
            self.last_slow_at = Some(now);
        }
        let is_persistent = self.is_persistently_slow(overdue, now);
        if is_persistent {
            self.slow_latency = self.average(true, now);
        }

        let was_slow = self.is_slow;
        self.is_slow = if was_slow {
            let elapsed = self
                .last_slow_at
                .map(|at| now.saturating_duration_since(at));
            elapsed.is_some_and(|elapsed| elapsed < RECOVERY_PERIOD)
        } else {
            is_persistent
        };
        if self.is_slow != was_slow {
            names::record_disk_slow(self.is_slow, self.reported_latency(now));
        }
    }

    /// Returns the age of an overdue sync, and whether an earlier check also saw it overdue.
    fn overdue_sync(&mut self, now: Instant) -> Option<(Duration, bool)> {
        let sync = self.in_flight.as_mut()?;
        let age = now.saturating_duration_since(sync.started_at);
        if age < sync.slow_threshold {
            return None;
        }
        let overdue_since = *sync.overdue_since.get_or_insert(now);
        let is_confirmed = now.saturating_duration_since(overdue_since) >= CONFIRM_DELAY;
        Some((age, is_confirmed))
    }

    fn is_persistently_slow(&self, overdue: Option<(Duration, bool)>, now: Instant) -> bool {
        let slow_samples = || self.recent_samples.iter().filter(|sample| sample.is_slow);
        let slow_time: Duration = slow_samples().map(|sample| sample.duration).sum();
        let fast_samples = self.recent_samples.iter().filter(|sample| !sample.is_slow);
        let fast_time: Duration = fast_samples.map(|sample| sample.duration).sum();
        let overdue_time = overdue.map_or(Duration::ZERO, |(age, _)| age);
        let is_hung =
            overdue.is_some_and(|(age, is_confirmed)| is_confirmed && age >= HUNG_THRESHOLD);
        let first_slow_at = slow_samples().map(|sample| sample.started_at).min();
        let is_prolonged =
            first_slow_at.is_some_and(|at| now.saturating_duration_since(at) >= SLOW_DURATION_MIN);
        let is_frequent = slow_samples().count() + usize::from(overdue.is_some()) >= SLOW_SYNCS;
        let is_mostly_slow = slow_time + overdue_time >= fast_time.saturating_mul(SLOW_SHARE);
        is_mostly_slow && (is_hung || (is_frequent && is_prolonged))
    }

    fn reported_latency(&self, now: Instant) -> Duration {
        if self.is_slow {
            self.slow_latency
        } else {
            self.average(false, now)
        }
    }

    /// Average duration of all syncs, or only of the slow ones.
    fn average(&self, only_slow: bool, now: Instant) -> Duration {
        let age = |sync: &InFlightSync| now.saturating_duration_since(sync.started_at);
        let overdue = self
            .in_flight
            .as_ref()
            .filter(|sync| age(sync) >= sync.slow_threshold);
        let samples = || {
            self.recent_samples
                .iter()
                .filter(|sample| sample.is_slow || !only_slow)
        };
        let sync_count: u32 = samples().map(|sample| sample.sync_count).sum();
        let duration: Duration = samples().map(|sample| sample.duration).sum();
        let total = duration + overdue.map_or_default(age);
        total
            .checked_div(sync_count + u32::from(overdue.is_some()))
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Fixture {
        pulse: SyncMonitor,
        now: Instant,
    }

    impl Fixture {
        fn new() -> Self {
            Self {
                pulse: SyncMonitor::default(),
                now: Instant::now(),
            }
        }

        fn pass(&mut self, millis: u64) {
            self.now += Duration::from_millis(millis);
        }

        fn sync(&mut self, bytes: usize, millis: u64) {
            self.pulse.begin(bytes, self.now);
            self.pass(millis);
            self.pulse.end(self.now);
        }

        fn is_slow(&self) -> bool {
            self.pulse.stats(self.now).is_slow
        }
    }

    #[test]
    fn f17_sustained_slow_syncs_are_detected_within_seconds() {
        for millis in [100, 250, 1000] {
            let mut world = Fixture::new();
            let started_at = world.now;
            while !world.is_slow() {
                world.sync(100, millis);
                assert!(
                    world.now - started_at < Duration::from_secs(4),
                    "{millis} ms"
                );
            }
            let average = world.pulse.stats(world.now).average;
            assert_eq!(average, Duration::from_millis(millis));
        }
    }

    #[test]
    fn f17_a_hung_sync_is_detected_in_flight() {
        let mut world = Fixture::new();
        world.pulse.begin(100, world.now);
        for _ in 0..6 {
            world.pass(200);
            assert!(!world.is_slow());
        }
        world.pass(400);
        assert!(world.is_slow());
    }

    #[test]
    fn f17_a_hiccup_a_pause_and_a_large_flush_are_not_a_slow_disk() {
        let mut world = Fixture::new();
        for _ in 0..20 {
            world.sync(100, 4);
            world.pass(20);
        }
        world.sync(100, 3000);
        assert!(!world.is_slow(), "one hiccup");
        // The process is paused during a sync, which completes when it resumes.
        world.pulse.begin(100, world.now);
        world.pass(4000);
        assert!(!world.is_slow(), "a pause");
        world.pulse.end(world.now);
        world.pass(6000);
        for _ in 0..20 {
            world.sync(8 << 20, 400);
        }
        assert!(!world.is_slow(), "large flushes");
    }

    #[test]
    fn f17_slow_syncs_between_many_good_ones_are_not_a_slow_disk() {
        let mut world = Fixture::new();
        for _ in 0..10 {
            for _ in 0..40 {
                world.sync(100, 5);
            }
            world.sync(100, 150);
        }
        assert!(!world.is_slow());
    }

    #[test]
    fn f17_a_disk_recovers_after_the_recovery_period() {
        let mut world = Fixture::new();
        for _ in 0..5 {
            world.sync(100, 600);
        }
        assert!(world.is_slow());
        for _ in 0..9 {
            world.pass(1000);
            world.sync(100, 4);
            let stats = world.pulse.stats(world.now);
            assert!(stats.is_slow, "too soon");
            assert_eq!(
                stats.average.as_millis(),
                600,
                "peers must still see the slow latency"
            );
        }
        world.sync(100, 200);
        world.pass(9000);
        assert!(world.is_slow(), "it was slow again meanwhile");
        world.pass(1500);
        assert!(!world.is_slow());
    }

    #[test]
    fn sample_history_is_bounded() {
        let mut world = Fixture::new();
        for _ in 0..100_000 {
            world.sync(100, 1);
        }
        assert!(world.pulse.0.lock().recent_samples.len() < 100);
    }
}
