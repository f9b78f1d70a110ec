//! Wall-clock times of commands: the current one, and those that users type.

use std::time::{SystemTime, UNIX_EPOCH};

use umbel_core::time::Timestamp;

#[expect(
    clippy::disallowed_methods,
    reason = "commands run outside a node and have no cluster clock"
)]
pub(crate) fn now() -> Timestamp {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
    Timestamp::default() + since_epoch.unwrap_or_default()
}

/// Parses an RFC 3339 time, or a date as midnight UTC.
pub(crate) fn parse(text: &str) -> Option<Timestamp> {
    Timestamp::parse_saturating(text)
        .or_else(|| Timestamp::parse_saturating(&format!("{text}T00:00:00Z")))
}

/// A time to the second, with its distance from `now`. Text that is not a time is not changed.
pub(crate) fn with_age(text: &str, now: Timestamp) -> String {
    const UNITS: [(u64, char); 4] = [(365 * 86_400, 'y'), (86_400, 'd'), (3_600, 'h'), (60, 'm')];
    let Some(time) = Timestamp::parse(text) else {
        return text.to_owned();
    };

    let seconds = time.seconds().abs_diff(now.seconds());
    let (unit_seconds, unit) = UNITS
        .into_iter()
        .find(|(unit_seconds, _)| seconds >= 2 * unit_seconds)
        .unwrap_or((1, 's'));
    let formatted = Timestamp::from_millis(time.seconds() * 1000).rfc3339();
    let count = seconds / unit_seconds;

    if time.seconds() > now.seconds() {
        format!("{formatted} (in {count}{unit})")
    } else {
        format!("{formatted} ({count}{unit} ago)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_shown_with_its_age() {
        let now = parse("2026-11-20T12:00:00Z").unwrap();
        for (time, expected) in [
            ("2026-11-20T11:58:30.042Z", "2026-11-20T11:58:30Z (90s ago)"),
            ("2026-11-20T09:00:00Z", "2026-11-20T09:00:00Z (3h ago)"),
            ("2026-12-20T12:00:00Z", "2026-12-20T12:00:00Z (in 30d)"),
            ("", ""),
        ] {
            assert_eq!(with_age(time, now), expected);
        }
    }

    #[test]
    fn a_typed_time_is_a_date_or_rfc_3339() {
        for (typed, utc) in [
            ("2026-11-20", "2026-11-20T00:00:00Z"),
            ("2026-11-20t17:14:33.0429z", "2026-11-20T17:14:33.042Z"),
            ("2026-11-20 18:44:33+01:30", "2026-11-20T17:14:33Z"),
            ("0001-01-01T00:00:00Z", "1970-01-01T00:00:00Z"),
        ] {
            assert_eq!(parse(typed).map(Timestamp::rfc3339).as_deref(), Some(utc));
        }
        for invalid in ["", "2026-02-29", "2026-11-20T17:14:33", "yesterday"] {
            assert_eq!(parse(invalid), None, "{invalid}");
        }
    }
}
