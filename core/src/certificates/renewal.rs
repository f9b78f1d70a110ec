//! Timing of automatic certificate renewal.

use crate::time::Timestamp;

/// Returns the renewal time, at two thirds of the lifetime. The last third is a margin for
/// failures.
pub fn renewal_due(not_before: Timestamp, not_after: Timestamp) -> Timestamp {
    let validity = not_after.since(not_before);
    not_before + validity.mul_f64(2.0 / 3.0)
}
