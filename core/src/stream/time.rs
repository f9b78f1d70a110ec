//! The time that a device says.

use std::{borrow::Cow, time::Duration};

use crate::time::Timestamp;

/// 2000-01-01. What is earlier comes from a clock that was never set, or counts from the device's start.
const EARLIEST: Timestamp = Timestamp::from_millis(946_684_800_000);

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

/// RFC 3339, also with a blank before the hour or without a zone, which means UTC; or a number.
pub(super) fn of_text(text: &str, now: Timestamp) -> Option<Timestamp> {
    let text = text.trim();
    if let Ok(number) = text.parse() {
        return of_number(number, now);
    }
    let text = match text.split_once(' ') {
        Some((day, hour)) => Cow::Owned(format!("{day}T{hour}")),
        None => Cow::Borrowed(text),
    };
    let at = Timestamp::parse(&text).or_else(|| Timestamp::parse(&format!("{text}Z")))?;
    plausible(at, now)
}

fn plausible(at: Timestamp, now: Timestamp) -> Option<Timestamp> {
    (at == now || (EARLIEST..=now + AHEAD_MAX).contains(&at)).then_some(at)
}
