//! Average, minimum, maximum and count. Law: summaries of parts merge to the summary of the whole.

use serde::{Deserialize, Serialize};

/// What is kept of some samples.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    /// How many there were.
    pub count: u64,
    /// The least.
    pub min: f64,
    /// The greatest.
    pub max: f64,
    /// Their sum. May have overflowed.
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
    /// Of one sample.
    pub const fn of(value: f64) -> Self {
        Self {
            count: 1,
            min: value,
            max: value,
            sum: value,
        }
    }

    /// Takes in other samples.
    pub fn merge(&mut self, other: Self) {
        self.count = self.count.saturating_add(other.count);
        self.min = self.min.min(other.min);
        self.max = self.max.max(other.max);
        self.sum += other.sum;
    }

    /// The average, to 13 digits: those behind them only tell the order in which samples were added up. Always a finite number
    /// between the least and the greatest.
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
