//! Counters and latency histograms of one worker.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use strum::{EnumCount as _, IntoEnumIterator as _};

use super::clock::Micros;
use crate::measure::{Count, Latency, Sample};

/// Latencies above an hour count as an hour.
const LATENCY_MAX: u64 = 3_600_000_000;
/// Maximum distinct failure messages. Further ones are counted together.
const FAILURES_MAX: usize = 20;

pub(super) struct Stats {
    counts: [u64; Count::COUNT],
    latencies: [Histogram<u32>; Latency::COUNT],
    failures: BTreeMap<String, u64>,
    lost_by_server: BTreeMap<u16, u64>,
}

impl Stats {
    pub(super) fn new() -> Self {
        let histogram = Histogram::new_with_bounds(1, LATENCY_MAX, 3)
            .expect("the bounds are constants that hdrhistogram accepts");
        Self {
            counts: [0; Count::COUNT],
            latencies: std::array::from_fn(|_| histogram.clone()),
            failures: BTreeMap::new(),
            lost_by_server: BTreeMap::new(),
        }
    }

    pub(super) const fn count(&mut self, count: Count) {
        self.add(count, 1);
    }

    pub(super) const fn add(&mut self, count: Count, amount: u64) {
        self.counts[count as usize] += amount;
    }

    /// Decrements the number of connected devices.
    pub(super) const fn disconnected(&mut self) {
        self.counts[Count::Connected as usize] -= 1;
    }

    /// Counts an unexpected disconnect from this server.
    pub(super) fn record_lost_connection(&mut self, server: u16) {
        *self.lost_by_server.entry(server).or_default() += 1;
    }

    /// Records the time since something was due.
    pub(super) fn record_latency(&mut self, latency: Latency, due: Micros, now: Micros) {
        self.latencies[latency as usize].saturating_record(now.saturating_sub(due).max(1));
    }

    /// Counts a failure by its text.
    pub(super) fn record_failure(&mut self, error: &anyhow::Error) {
        let text = error.root_cause().to_string();
        let has_room = self.failures.contains_key(&text) || self.failures.len() < FAILURES_MAX;
        let text = if has_room { text } else { "other".to_owned() };
        *self.failures.entry(text).or_default() += 1;
    }

    /// Takes a sample and resets the latencies.
    pub(super) fn sample(&mut self) -> Sample {
        let counts = Count::iter().map(|count| (count, self.counts[count as usize]));
        let latencies = Latency::iter().filter_map(|latency| {
            let histogram = &mut self.latencies[latency as usize];
            if histogram.is_empty() {
                return None;
            }
            let values = histogram.iter_recorded();
            let values =
                values.map(|bucket| (bucket.value_iterated_to(), bucket.count_at_value().into()));
            let values = values.collect();
            histogram.reset();
            Some((latency, values))
        });

        Sample {
            counts: counts.collect(),
            latencies: latencies.collect(),
            failures: self.failures.clone(),
            lost_by_server: self.lost_by_server.clone(),
            ..Sample::default()
        }
    }
}
