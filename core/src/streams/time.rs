//! Parsing of device timestamps.

use std::time::Duration;

use crate::{time::Timestamp, zone::Zone};

/// Maximum age of a report, roughly the longest history retention. An older timestamp comes from an
/// unset or uptime-based clock and would never become a latest value.
const AGE_MAX: Duration = Duration::from_hours(400 * 24);

/// Maximum forward skew of a device's clock. A value from the future stays the latest until its
/// timestamp has passed.
const CLOCK_SKEW_MAX: Duration = Duration::from_mins(5);

/// Interprets a Unix time in seconds, milliseconds, microseconds or nanoseconds. At most one unit
/// gives a plausible time.
pub(super) fn from_unix_time(number: f64, now: Timestamp) -> Option<Timestamp> {
    let mut millis_factors = [1e3, 1.0, 1e-3, 1e-6].into_iter();
    millis_factors.find_map(|factor| from_unix_millis(number * factor, now))
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the cast saturates, and neither bound is a plausible time"
)]
pub(super) fn from_unix_millis(millis: f64, now: Timestamp) -> Option<Timestamp> {
    plausible_time(Timestamp::from_millis(millis.round() as u64), now)
}

/// Parses a date-time or a Unix time. A time without an offset is in `zone`.
pub(crate) fn parse_timestamp(text: &str, zone: &Zone, now: Timestamp) -> Option<Timestamp> {
    let text = text.trim();
    if let Ok(number) = text.parse() {
        return from_unix_time(number, now);
    }
    let timestamp = Timestamp::parse_lenient(text)?;
    if !Timestamp::is_local_text(text) {
        return plausible_time(timestamp, now);
    }
    // In the repeated hour at the end of DST, prefer the later instant unless it is in the future.
    let [earlier_instant, later_instant] = zone.instants(timestamp);
    plausible_time(later_instant, now).or_else(|| plausible_time(earlier_instant, now))
}

pub(crate) fn plausible_time(at: Timestamp, now: Timestamp) -> Option<Timestamp> {
    (now.since(at) <= AGE_MAX && at.since(now) <= CLOCK_SKEW_MAX).then_some(at)
}
