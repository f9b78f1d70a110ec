//! Aggregates the workers' samples.

use std::{collections::BTreeMap, time::Duration};

use hdrhistogram::Histogram;
use serde::Serialize;
use strum::IntoEnumIterator as _;

use crate::measure::{Count, Latency, Sample};

/// Latencies above an hour count as an hour.
const LATENCY_MAX: u64 = 3_600_000_000;

/// Totals over all workers.
pub(super) struct Totals {
    workers: Vec<Worker>,
    /// Longest lag of any worker.
    pub(super) lag: Duration,
    cumulative: BTreeMap<Latency, Histogram<u64>>,
    /// Since the last call of [`Self::recent_latencies`].
    recent: BTreeMap<Latency, Histogram<u64>>,
    /// Since the last call of [`Self::phase_latencies`].
    phase: BTreeMap<Latency, Histogram<u64>>,
}

#[derive(Clone, Default)]
struct Worker {
    is_ready: bool,
    is_checking: bool,
    counts: BTreeMap<Count, u64>,
    failures: BTreeMap<String, u64>,
    lost_by_server: BTreeMap<u16, u64>,
    generator_bytes: u64,
}

/// Latency percentiles in milliseconds.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Percentiles {
    pub(crate) count: u64,
    pub(crate) p50_ms: f64,
    pub(crate) p90_ms: f64,
    pub(crate) p99_ms: f64,
    pub(crate) p999_ms: f64,
    pub(crate) max_ms: f64,
}

impl Totals {
    pub(super) fn new(workers: u32) -> Self {
        Self {
            workers: vec![Worker::default(); workers as usize],
            lag: Duration::ZERO,
            cumulative: BTreeMap::new(),
            recent: BTreeMap::new(),
            phase: BTreeMap::new(),
        }
    }

    /// Adds a worker's sample.
    pub(super) fn add(&mut self, worker: usize, sample: Sample) {
        self.lag = self.lag.max(Duration::from_micros(sample.lag));
        for (latency, values) in sample.latencies {
            for histograms in [&mut self.cumulative, &mut self.recent, &mut self.phase] {
                let histogram = histograms.entry(latency).or_insert_with(histogram);
                for (value, count) in &values {
                    histogram.saturating_record_n(*value, *count);
                }
            }
        }

        if let Some(worker) = self.workers.get_mut(worker) {
            *worker = Worker {
                is_ready: sample.is_ready,
                is_checking: sample.is_checking,
                counts: sample.counts,
                failures: sample.failures,
                lost_by_server: sample.lost_by_server,
                generator_bytes: sample.generator_bytes,
            };
        }
    }

    /// Whether all clients of all workers are connected.
    pub(super) fn is_ready(&self) -> bool {
        self.workers.iter().all(|worker| worker.is_ready)
    }

    /// Returns whether the verifying subscribers of all workers are ready.
    pub(super) fn is_checking(&self) -> bool {
        self.workers.iter().all(|worker| worker.is_checking)
    }

    /// A count over all workers.
    pub(super) fn count(&self, count: Count) -> u64 {
        let counts = self.workers.iter();
        counts.filter_map(|worker| worker.counts.get(&count)).sum()
    }

    /// All counts that are not 0.
    pub(super) fn counts(&self) -> BTreeMap<Count, u64> {
        let counts = Count::iter().map(|count| (count, self.count(count)));
        counts.filter(|(_, count)| *count > 0).collect()
    }

    /// Failures by text.
    pub(super) fn failures(&self) -> BTreeMap<String, u64> {
        sum(self.workers.iter().map(|worker| &worker.failures))
    }

    /// Returns the lost connections by server index.
    pub(super) fn lost_by_server(&self) -> BTreeMap<u16, u64> {
        sum(self.workers.iter().map(|worker| &worker.lost_by_server))
    }

    /// The most frequent failure.
    pub(super) fn top_failure(&self) -> String {
        let failures = self.failures().into_iter();
        let most_common = failures.max_by_key(|(_, count)| *count);
        most_common.map_or_else(|| "no answer".to_owned(), |(text, _)| text)
    }

    /// Memory that the workers took for their clients.
    pub(super) fn generator_bytes(&self) -> u64 {
        self.workers
            .iter()
            .map(|worker| worker.generator_bytes)
            .sum()
    }

    /// Forgets the heartbeat latencies and send delays from the time when devices were still connecting.
    pub(super) fn begin(&mut self) {
        self.cumulative.remove(&Latency::Ping);
        self.cumulative.remove(&Latency::Send);
    }

    /// Latencies since the beginning.
    pub(super) fn latencies(&self) -> BTreeMap<Latency, Percentiles> {
        percentiles_by_latency(&self.cumulative)
    }

    /// Returns and resets the latencies since the last call.
    pub(super) fn recent_latencies(&mut self) -> BTreeMap<Latency, Percentiles> {
        take_percentiles(&mut self.recent)
    }

    /// Latencies of the phase that ends.
    pub(super) fn phase_latencies(&mut self) -> BTreeMap<Latency, Percentiles> {
        take_percentiles(&mut self.phase)
    }
}

fn sum<'a, T: Clone + Ord + 'a>(
    parts: impl Iterator<Item = &'a BTreeMap<T, u64>>,
) -> BTreeMap<T, u64> {
    let mut totals = BTreeMap::new();
    for (key, count) in parts.flatten() {
        *totals.entry(key.clone()).or_default() += count;
    }
    totals
}

fn take_percentiles(
    histograms: &mut BTreeMap<Latency, Histogram<u64>>,
) -> BTreeMap<Latency, Percentiles> {
    let percentiles = percentiles_by_latency(histograms);
    histograms.values_mut().for_each(Histogram::reset);
    percentiles
}

fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_MAX, 3)
        .expect("the bounds are constants that hdrhistogram accepts")
}

fn percentiles_by_latency(
    histograms: &BTreeMap<Latency, Histogram<u64>>,
) -> BTreeMap<Latency, Percentiles> {
    let non_empty = histograms
        .iter()
        .filter(|(_, histogram)| !histogram.is_empty());
    non_empty
        .map(|(latency, histogram)| (*latency, Percentiles::from_histogram(histogram)))
        .collect()
}

impl Percentiles {
    fn from_histogram(histogram: &Histogram<u64>) -> Self {
        let ms = |micros: u64| micros as f64 / 1000.0;
        Self {
            count: histogram.len(),
            p50_ms: ms(histogram.value_at_quantile(0.5)),
            p90_ms: ms(histogram.value_at_quantile(0.9)),
            p99_ms: ms(histogram.value_at_quantile(0.99)),
            p999_ms: ms(histogram.value_at_quantile(0.999)),
            max_ms: ms(histogram.max()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(sent: u64, deliver: &[(u64, u64)]) -> Sample {
        Sample {
            is_ready: true,
            counts: [(Count::Sent, sent)].into(),
            latencies: [(Latency::Deliver, deliver.to_vec())].into(),
            ..Sample::default()
        }
    }

    #[test]
    fn counts_replace_and_latencies_add_up() {
        let mut totals = Totals::new(2);
        totals.add(0, sample(5, &[(1000, 5)]));
        assert!(!totals.is_ready());
        totals.add(1, sample(7, &[(1000, 94)]));
        assert_eq!(totals.recent_latencies()[&Latency::Deliver].count, 99);
        totals.add(0, sample(6, &[(50_000, 1)]));
        assert!(totals.is_ready());
        assert_eq!(totals.count(Count::Sent), 13);
        let all = totals.latencies()[&Latency::Deliver];
        assert_eq!(all.count, 100);
        assert!((0.99..1.01).contains(&all.p99_ms), "{all:?}");
        assert!(all.max_ms >= 50.0, "{all:?}");
        assert_eq!(totals.recent_latencies()[&Latency::Deliver].count, 1);
    }
}
