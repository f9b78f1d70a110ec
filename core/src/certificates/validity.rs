//! The validity period of new device certificates.

use std::time::Duration;

use crate::{
    text::parse_quantity,
    time::{Timestamp, parse_span},
};

const YEAR: Duration = Duration::from_hours(24 * 365);
/// The default for a certificate that the cluster signs. The device is expected to renew it.
pub const DEFAULT_VALIDITY: Duration = YEAR;
/// The default for a certificate that nothing renews.
pub const LONG_VALIDITY: Duration = YEAR.saturating_mul(10);

/// Reads a validity period such as `90d` or `10y`. A year has 365 days.
pub fn parse_validity(text: &str) -> Result<Duration, String> {
    // `6m` is more often meant as months, and would lock a fleet out after six minutes.
    if text.trim_end().ends_with(['m', 'M']) {
        return Err(format!(
            "`{text}` could mean minutes or months: use s, h, d or y, such as 180d"
        ));
    }
    let parse_years = || parse_quantity(text, &[("y", YEAR.as_secs())]).map(Duration::from_secs);
    parse_span(text)
        .or_else(parse_years)
        .filter(|validity| (Duration::from_secs(1)..=YEAR * 30).contains(validity))
        .ok_or_else(|| {
            format!("`{text}` is not a validity period: use 1s to 30y, such as 90d or 10y")
        })
}

/// Returns a warning if the CA expires before a certificate that is issued now would.
pub fn shortened_validity_warning(
    validity: Duration,
    now: Timestamp,
    ca_expiry: Timestamp,
) -> Option<String> {
    // A new ten-year CA must be able to issue a ten-year certificate without a warning.
    let tolerance = (validity / 100).min(Duration::from_hours(24));
    let requested_expiry = now + validity;
    (requested_expiry.since(ca_expiry) > tolerance).then(|| {
        format!(
            "New certificates expire with their CA at {}, not at {}. For the full validity, use a CA that expires later.",
            ca_expiry.rfc3339(),
            Timestamp::from_millis(requested_expiry.seconds() * 1000).rfc3339()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_noticeably_shortened_validity_warns() {
        let now = Timestamp::from_millis(1_790_000_000_000);
        let hour = Duration::from_hours(1);
        let warns = |validity, remaining: Duration| {
            shortened_validity_warning(validity, now, now + remaining).is_some()
        };
        assert!(!warns(YEAR, LONG_VALIDITY));
        assert!(!warns(LONG_VALIDITY + hour, LONG_VALIDITY));
        assert!(warns(LONG_VALIDITY + hour * 25, LONG_VALIDITY));
        assert!(warns(hour * 2, hour));
    }

    #[test]
    fn a_validity_period_has_an_unambiguous_unit_and_a_range() {
        assert_eq!(parse_validity("365d"), Ok(DEFAULT_VALIDITY));
        assert_eq!(parse_validity("10y"), Ok(LONG_VALIDITY));
        for text in ["", "365", "0d", "-1d", "31y", "6m", "99999999999999999y"] {
            assert!(parse_validity(text).is_err(), "{text}");
        }
    }
}
