//! When whoever renews certificates by themselves does it.

use crate::time::Timestamp;

/// From when on a certificate is renewed: two thirds of its life are over then, and the last one is left for whatever goes
/// wrong meanwhile.
pub fn renewal_due(not_before: Timestamp, not_after: Timestamp) -> Timestamp {
    let life = not_after.since(not_before);
    not_before + life.mul_f64(2.0 / 3.0)
}
