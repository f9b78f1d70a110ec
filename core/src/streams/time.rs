//! The time that a device says.

use std::time::Duration;

use crate::{time::Timestamp, zone::Zone};

/// How late a report may be: about as long as history keeps anything. What is older comes from a clock that was never set, or
/// counts from the device's start, and would never become a latest value.
const AGE_MAX: Duration = Duration::from_hours(400 * 24);

/// How far the clock of a device may be ahead. A value from further on would stay the latest until its time has come.
const AHEAD_MAX: Duration = Duration::from_mins(5);

/// Seconds, milliseconds, microseconds or nanoseconds since 1970: only one of them makes a time that can be.
pub(super) fn of_number(number: f64, now: Timestamp) -> Option<Timestamp> {
    let mut units = [1e3, 1.0, 1e-3, 1e-6].into_iter();
    units.find_map(|unit| of_millis(number * unit, now))
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the cast saturates, and neither end is a time that can be"
)]
pub(super) fn of_millis(millis: f64, now: Timestamp) -> Option<Timestamp> {
    plausible(Timestamp::from_millis(millis.round() as u64), now)
}

/// A date with a time, or a number. A time without an offset is in `zone`.
pub(super) fn of_text(text: &str, zone: &Zone, now: Timestamp) -> Option<Timestamp> {
    let text = text.trim();
    if let Ok(number) = text.parse() {
        return of_number(number, now);
    }
    let at = Timestamp::parse_lenient(text)?;
    if !Timestamp::is_local_text(text) {
        return plausible(at, now);
    }
    // In the hour that repeats, a live report is the later one as soon as that is not in the future.
    let [earlier, later] = zone.instants(at);
    plausible(later, now).or_else(|| plausible(earlier, now))
}

pub(crate) fn plausible(at: Timestamp, now: Timestamp) -> Option<Timestamp> {
    (now.since(at) <= AGE_MAX && at.since(now) <= AHEAD_MAX).then_some(at)
}
