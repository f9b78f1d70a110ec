//! Latencies of one kind, measured by many tasks.

use std::{fmt, sync::Mutex, time::Duration};

use hdrhistogram::Histogram;
use serde::Serialize;

/// Longer latencies are clamped to this value.
const LATENCY_MAX_MICROS: u64 = 60_000_000;

/// Latencies of one kind of operation.
pub(crate) struct Latencies(Mutex<Histogram<u64>>);

/// Latency percentiles in milliseconds.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Summary {
    pub(crate) count: u64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub(crate) max_ms: f64,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            count,
            p50_ms,
            p99_ms,
            max_ms,
        } = self;
        write!(
            f,
            "p50 {p50_ms:.2} ms, p99 {p99_ms:.2} ms, longest of {count} {max_ms:.2} ms"
        )
    }
}

impl Latencies {
    pub(crate) fn new() -> Self {
        let histogram = Histogram::new_with_bounds(1, LATENCY_MAX_MICROS, 3)
            .expect("the bounds are constants that hdrhistogram accepts");
        Self(Mutex::new(histogram))
    }

    /// Records one latency.
    pub(crate) fn record(&self, latency: Duration) {
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        let mut histogram = self.0.lock().expect("the lock is not poisoned");
        histogram.saturating_record(micros.max(1));
    }

    pub(crate) fn summary(&self) -> Summary {
        let histogram = self.0.lock().expect("the lock is not poisoned");
        #[expect(clippy::cast_precision_loss, reason = "at most 6e7 microseconds")]
        let ms = |micros: u64| micros as f64 / 1000.0;
        Summary {
            count: histogram.len(),
            p50_ms: ms(histogram.value_at_quantile(0.5)),
            p99_ms: ms(histogram.value_at_quantile(0.99)),
            max_ms: ms(histogram.max()),
        }
    }
}
