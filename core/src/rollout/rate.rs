//! How fast devices are released.

use crate::{
    execution::{Counts, Status},
    time::Tick,
};

/// Devices in a minute.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    /// At most so many.
    pub per_minute: u32,
    /// How it rises to that.
    pub growth: Option<Growth>,
}

/// A rate that rises exponentially.
#[derive(Clone, Copy, Debug)]
pub struct Growth {
    /// At first.
    pub start: u32,
    /// It is multiplied by this …
    pub factor: f64,
    /// … each time that so many more devices were released.
    pub every: u64,
    /// Only those count that have succeeded.
    pub by_success: bool,
}

impl Default for Rate {
    /// A hundred in a second: about a hundredth of what a small cluster can write.
    fn default() -> Self {
        Self {
            per_minute: 6_000,
            growth: None,
        }
    }
}

impl Rate {
    /// Devices in a minute, with executions as far as they are.
    pub fn at(&self, counts: &Counts) -> f64 {
        let max = f64::from(self.per_minute);
        let Some(growth) = self.growth else {
            return max;
        };
        let devices = if growth.by_success {
            counts.get(Status::Succeeded)
        } else {
            counts.released()
        };
        let steps = i32::try_from(devices / growth.every.max(1)).unwrap_or(i32::MAX);
        max.min(f64::from(growth.start) * growth.factor.powi(steps))
    }
}

/// Keeps a rate. It saves up for one second at most, so a pause is not made up for.
#[derive(Clone, Copy, Debug, Default)]
pub struct TokenBucket {
    tokens: f64,
    filled: Option<Tick>,
}

impl TokenBucket {
    /// How many of the `wanted` devices may be released now.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a whole number between 0 and `wanted`"
    )]
    pub fn take(&mut self, wanted: u32, per_minute: f64, now: Tick) -> u32 {
        let per_second = per_minute / 60.0;
        self.tokens = match self.filled.replace(now) {
            None => per_second.max(1.0),
            // With room for the part of a device that is left over, or slow rates would be slower.
            Some(at) => (self.tokens + (now - at).as_secs_f64() * per_second).min(per_second + 1.0),
        };
        let taken = self.tokens.floor().min(f64::from(wanted));
        self.tokens -= taken;
        taken as u32
    }
}
