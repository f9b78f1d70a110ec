//! Time types. The caller always supplies the current time.
//!
//! [`Timestamp`] is wall-clock time, for users and documents, and may jump. [`Tick`] is the
//! monotonic time of one process, for deadlines. The two must not be mixed.

use std::{
    fmt,
    ops::{Add, Sub},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use time::{UtcDateTime, format_description::well_known::Rfc3339};

/// Wall time: milliseconds since the Unix epoch.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Timestamp(u64);

impl Timestamp {
    /// From milliseconds since the Unix epoch.
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis)
    }

    /// Milliseconds since the Unix epoch.
    pub const fn millis(self) -> u64 {
        self.0
    }

    /// Whole seconds since the Unix epoch: the unit of every shadow timestamp.
    pub const fn seconds(self) -> u64 {
        self.0 / 1000
    }

    /// Reads `2027-01-31T12:00:00Z` (RFC 3339), in any zone.
    pub fn parse(text: &str) -> Option<Self> {
        u64::try_from(rfc3339_millis(text)?).ok().map(Self)
    }

    /// Like [`Self::parse`], but a time before 1970 becomes the epoch.
    pub fn parse_saturating(text: &str) -> Option<Self> {
        Some(Self(u64::try_from(rfc3339_millis(text)?).unwrap_or(0)))
    }

    /// Parses RFC 3339 and the common variants that users and `strftime` produce. The default zone
    /// is UTC.
    pub fn parse_lenient(text: &str) -> Option<Self> {
        let (date, rest) = text.split_at_checked("2026-11-20".len())?;
        let rest = match rest {
            "" => "00:00",
            rest => rest.strip_prefix(['T', 't', ' '])?,
        };

        let is_time_char = |c: char| c.is_ascii_digit() || matches!(c, ':' | '.' | ',');
        let (time_of_day, zone) =
            rest.split_at(rest.find(|c| !is_time_char(c)).unwrap_or(rest.len()));
        let hour_padding = if time_of_day.find(':') == Some(1) {
            "0"
        } else {
            ""
        };
        let seconds_suffix = if time_of_day.matches(':').count() == 1 {
            ":00"
        } else {
            ""
        };

        let zone = match zone.trim().to_ascii_uppercase().as_str() {
            "" | "Z" | "UTC" | "GMT" => "Z".to_owned(),
            zone => {
                let sign = if zone.starts_with('-') { '-' } else { '+' };
                let digits = zone.strip_prefix(['+', '-']).unwrap_or(zone);
                let (hours, minutes) = digits.split_at_checked(2)?;
                let minutes = minutes.strip_prefix(':').unwrap_or(minutes);
                let minutes = if minutes.is_empty() { "00" } else { minutes };
                format!("{sign}{hours}:{minutes}")
            },
        };

        let time_of_day = time_of_day.replace(',', ".");
        Self::parse(&format!(
            "{date}T{hour_padding}{time_of_day}{seconds_suffix}{zone}"
        ))
    }

    /// Whether a text that [`Self::parse_lenient`] accepts has no zone or offset.
    pub fn is_local_text(text: &str) -> bool {
        let time_of_day = text.get("2026-11-20T".len()..).unwrap_or_default();
        let mut time_of_day = time_of_day.trim_end().bytes();
        time_of_day.all(|byte| byte.is_ascii_digit() || b":.,".contains(&byte))
    }

    /// Formats the time as RFC 3339 in UTC, with millisecond precision.
    pub fn rfc3339(self) -> String {
        let fixed = self.rfc3339_fixed().to_string();
        let trimmed = fixed.trim_end_matches(['Z', '0']).trim_end_matches('.');
        format!("{trimmed}Z")
    }

    /// Formats like [`Self::rfc3339`], but always with three fraction digits: `2026-11-20T17:14:33.000Z`.
    pub fn rfc3339_fixed(self) -> impl fmt::Display {
        let nanos = i128::from(self.0) * 1_000_000;
        // Clamp times after the year 9999, which no real clock reports.
        let datetime = UtcDateTime::from_unix_timestamp_nanos(nanos).unwrap_or(UtcDateTime::MAX);
        let date = datetime.date();
        let (hour, minute, second, milli) = datetime.as_hms_milli();
        fmt::from_fn(move |f| write!(f, "{date}T{hour:02}:{minute:02}:{second:02}.{milli:03}Z"))
    }

    /// Returns the time elapsed since `earlier`, saturating at zero.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Timestamp {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(millis_of(duration)))
    }
}

/// Monotonic time: milliseconds since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tick(u64);

impl Tick {
    /// From milliseconds since the process started.
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis)
    }

    /// Milliseconds since the process started.
    pub const fn millis(self) -> u64 {
        self.0
    }
}

impl Add<Duration> for Tick {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(millis_of(duration)))
    }
}

impl Sub for Tick {
    type Output = Duration;

    /// Zero when `earlier` is later.
    fn sub(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

/// Duration units and their lengths in milliseconds.
pub const DURATION_UNITS: [(&str, u64); 5] = [
    ("ms", 1),
    ("s", 1000),
    ("m", 60_000),
    ("h", 3_600_000),
    ("d", 86_400_000),
];

/// Reads `250ms`, `30s`, `10m`, `1h` or `7d`.
pub fn parse_span(text: &str) -> Option<Duration> {
    crate::text::parse_quantity(text, &DURATION_UNITS).map(Duration::from_millis)
}

/// Formats a duration in the largest unit that divides it, such as `90s` or `2h`.
pub fn span_text(duration: Duration) -> String {
    crate::text::format_quantity(millis_of(duration), &DURATION_UNITS)
}

fn rfc3339_millis(text: &str) -> Option<i128> {
    let parsed = time::OffsetDateTime::parse(text, &Rfc3339).ok()?;
    Some(parsed.unix_timestamp_nanos() / 1_000_000)
}

fn millis_of(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::Timestamp;

    #[test]
    fn timestamps_parse_in_any_zone_and_format_in_utc() {
        for (text, written) in [
            ("2027-01-31T12:00:00Z", "2027-01-31T12:00:00Z"),
            ("2027-01-31T13:30:00.25+01:30", "2027-01-31T12:00:00.25Z"),
        ] {
            let at = Timestamp::parse(text).expect(text);
            assert_eq!(at.rfc3339(), written);
            assert_eq!(Timestamp::parse(&at.rfc3339()), Some(at));
        }
        for odd in [
            "",
            "2027-01-31",
            "2027-02-30T12:00:00Z",
            "1969-01-01T00:00:00Z",
        ] {
            assert_eq!(Timestamp::parse(odd), None, "{odd}");
        }
        assert_eq!(
            Timestamp::from_millis(u64::MAX).rfc3339().get(..4),
            Some("9999")
        );
    }
}
