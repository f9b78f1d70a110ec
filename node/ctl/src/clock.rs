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

#[cfg(test)]
mod tests {
    use super::*;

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
