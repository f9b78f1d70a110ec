//! Average, minimum, maximum and count. Invariant: merging the summaries of parts yields the
//! summary of the whole.

use serde::{Deserialize, Serialize};

/// Aggregate of a set of samples.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    pub count: u64,
    pub min: f64,
    pub max: f64,
    /// May have overflowed.
    pub sum: f64,
}

impl Default for Summary {
    fn default() -> Self {
        Self {
            count: 0,
            min: f64::INFINITY,
            max: f64::NEG_INFINITY,
            sum: 0.0,
        }
    }
}

impl Summary {
    /// Creates the summary of a single sample.
    pub const fn from_sample(value: f64) -> Self {
        Self {
            count: 1,
            min: value,
            max: value,
            sum: value,
        }
    }

    pub fn merge(&mut self, other: Self) {
        self.count = self.count.saturating_add(other.count);
        self.min = self.min.min(other.min);
        self.max = self.max.max(other.max);
        self.sum += other.sum;
    }

    /// Returns the average, rounded to 13 digits: further digits depend only on the order of
    /// summation. The result is always finite and between `min` and `max`.
    #[expect(clippy::cast_precision_loss, reason = "counts are far below 2^52")]
    pub fn average(&self) -> f64 {
        let exact = self.sum / self.count as f64;
        let rounded = if exact.is_finite() {
            format!("{exact:.12e}").parse().unwrap_or(exact)
        } else {
            self.min.midpoint(self.max)
        };
        rounded.max(self.min).min(self.max)
    }
}
