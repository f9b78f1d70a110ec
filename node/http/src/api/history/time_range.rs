//! Parses human-friendly times and durations.

use umbel_core::{text::parse_quantity, time::Timestamp, zone::Zone};

pub(crate) const SECOND: u64 = 1000;
pub(crate) const MINUTE: u64 = 60 * SECOND;
pub(crate) const HOUR: u64 = 60 * MINUTE;
pub(crate) const DAY: u64 = 24 * HOUR;

/// The accepted formats, for error messages.
pub(crate) const TIME_FORMATS_HINT: &str = "a time like 2026-11-20T17:14:33Z, 2026-11-20, 2026-11-20 17:14 (UTC), now, -24h, or seconds or \
                                milliseconds since 1970";

const UNITS: [(&str, u64); 8] = [
    ("ms", 1),
    ("s", SECOND),
    ("m", MINUTE),
    ("min", MINUTE),
    ("h", HOUR),
    ("d", DAY),
    ("w", 7 * DAY),
    ("y", 365 * DAY),
];

/// The end of the year 9999.
const MILLIS_MAX: u64 = 253_402_300_799_999;
/// Timestamps from this value up are milliseconds. As seconds they would be in the year 5138.
const MILLIS_FROM: u64 = 100_000_000_000;
/// Fewer digits are more likely a year or a date than a time in the 1970s.
const EPOCH_DIGITS_MIN: usize = 9;

/// Parses `90s`, `5m`, `1h`, `7d` or `2w` into milliseconds. Rejects a capital `M`, which means
/// months in other tools.
pub(crate) fn span(text: &str) -> Option<u64> {
    let text = Some(text.trim()).filter(|text| !text.ends_with('M'))?;
    parse_quantity(&text.to_ascii_lowercase(), &UNITS).filter(|span| *span <= MILLIS_MAX)
}

/// A point in time. Days, and times without an offset, are those of `zone`.
pub(crate) fn time(text: &str, zone: &Zone, now: Timestamp) -> Option<Timestamp> {
    let midnight = |days_ago: u64| {
        let day = (zone.local(now).millis() / DAY).saturating_sub(days_ago);
        zone.instant(Timestamp::from_millis(day * DAY)).millis()
    };

    let text = text.trim();
    let now = now.millis();
    let now_prefix_split = text.split_at_checked(3);
    let now_prefix_split =
        now_prefix_split.filter(|(prefix, _)| prefix.eq_ignore_ascii_case("now"));
    let millis = if let Some((_, rest)) = now_prefix_split {
        match rest.split_at_checked(1) {
            None if rest.is_empty() => now,
            Some(("-", past_offset)) => now.saturating_sub(span(past_offset)?),
            // An unescaped plus is decoded as a space.
            Some(("+" | " ", future_offset)) => now + span(future_offset)?,
            Some(_) | None => return None,
        }
    } else if text.eq_ignore_ascii_case("today") {
        midnight(0)
    } else if text.eq_ignore_ascii_case("yesterday") {
        midnight(1)
    } else if let Some(past_offset) = span(text.strip_prefix('-').unwrap_or(text)) {
        now.saturating_sub(past_offset)
    } else if let Some(millis) = parse_unix_time(text) {
        millis
    } else if Timestamp::is_local_text(text) {
        zone.instant(Timestamp::parse_lenient(text)?).millis()
    } else {
        Timestamp::parse_lenient(text)?.millis()
    };

    (millis <= MILLIS_MAX).then_some(Timestamp::from_millis(millis))
}

fn parse_unix_time(text: &str) -> Option<u64> {
    let (integer, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if !is_number(integer)
        || !is_number(fraction)
        || (integer.len() < EPOCH_DIGITS_MIN && text != "0")
    {
        return None;
    }

    let number: u64 = integer.parse().ok()?;
    let millis: u64 = format!("{fraction:0<3}").get(..3)?.parse().ok()?;
    Some(if number < MILLIS_FROM {
        number * SECOND + millis
    } else {
        number
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Option<String> {
        let now = Timestamp::parse("2026-11-20T17:14:33Z").expect("a time");
        time(text, &Zone::UTC, now).map(Timestamp::rfc3339)
    }

    #[test]
    fn common_time_formats_are_parsed() {
        let same = |expected: &str, texts: &[&str]| {
            for text in texts {
                assert_eq!(read(text).as_deref(), Some(expected), "{text}");
            }
        };
        same(
            "2026-11-20T17:14:33Z",
            &[
                "now",
                " NOW ",
                "1795194873",
                "1795194873000",
                "1795194873.0",
            ],
        );
        same("2026-11-19T17:14:33Z", &["-24h", "now-1d", "24H", "-1440m"]);
        same("2026-11-20T18:14:33Z", &["now+1h", "now 1h"]);
        same("2026-11-20T00:00:00Z", &["2026-11-20", "today"]);
        same("2026-11-19T00:00:00Z", &["yesterday"]);
        same(
            "2026-11-20T03:00:00Z",
            &[
                "2026-11-20 03:00",
                "2026-11-20 3:00 UTC",
                "2026-11-20t03:00:00,000z",
                "2026-11-20T04:00:00+01:00",
                "2026-11-20T04:00:00 01:00",
                "2026-11-20 04:00+0100",
                "2026-11-19 22:00:00-05",
            ],
        );
    }

    #[test]
    fn ambiguous_or_invalid_times_are_rejected() {
        for text in [
            "",
            "-",
            "2026",
            "20261120",
            "11/12/2026",
            "20.11.2026",
            "2026-02-30",
            "2026-11-20 25:00",
            "2026-11-20 03:00 CET",
            "2026-11-20 03:00 pm",
            "-1M",
            "nowhere",
            "now-",
            "noü",
            "now+9000y",
            "99999999999999999999",
        ] {
            assert_eq!(read(text), None, "{text}");
        }
    }
}
