//! Times as people and programs read them: RFC 3339, UTC, milliseconds.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use umbel_core::time::Timestamp;
use utoipa::{
    PartialSchema, ToSchema,
    openapi::{
        ObjectBuilder, RefOr, Schema,
        schema::{KnownFormat, SchemaFormat, Type},
    },
};

const MILLIS_PER_DAY: u64 = 86_400_000;

/// A point in time that prints and serialises as `2026-11-20T17:14:33.042Z`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(pub Timestamp);

impl Moment {
    /// Reads a time of RFC 3339, with whatever offset. What was before 1970 counts as its beginning.
    pub fn parse(text: &str) -> Option<Self> {
        let (at, rest) = text.split_at_checked(19)?;
        let at = clock_time(at.as_bytes())?;
        let (fraction, zone) = match rest.strip_prefix('.') {
            Some(rest) => rest.split_at(rest.find(|c: char| !c.is_ascii_digit())?),
            None => ("0", rest),
        };
        let millis: u64 = format!("{fraction:0<3}").get(..3)?.parse().ok()?;
        let at = (at + millis).checked_add_signed(-offset(zone)?);
        let is_whole = !fraction.is_empty();
        is_whole.then(|| Self(Timestamp::from_millis(at.unwrap_or_default())))
    }
}

/// Digits as a number.
fn number(digits: &[u8]) -> Option<u64> {
    let is_number = digits.iter().all(u8::is_ascii_digit);
    let text = str::from_utf8(digits).ok().filter(|_| is_number)?;
    text.parse().ok()
}

/// Milliseconds since 1970 at `2026-11-20T17:14:33`.
fn clock_time(text: &[u8]) -> Option<u64> {
    let [date @ .., b'T' | b't' | b' ', _, _, b':', _, _, b':', _, _] = text else {
        return None;
    };
    let [year @ .., b'-', _, _, b'-', _, _] = date else {
        return None;
    };
    let two = |from: usize| number(text.get(from..from + 2)?);
    let (year, month, day) = (number(year)?, two(5)?, two(8)?);
    let (hour, minute, second) = (two(11)?, two(14)?, two(17)?);
    let is_date = (1..=12).contains(&month) && (1..=31).contains(&day);
    // A leap second is the last of its minute.
    if !is_date || hour > 23 || minute > 59 || second > 60 {
        return None;
    }
    let days = days(year, month, day);
    match year {
        0..1970 => Some(0),
        // There is no 30th of February.
        _ if civil(days) != (year, month, day) => None,
        _ => Some(days * MILLIS_PER_DAY + (hour * 60 + minute) * 60_000 + second.min(59) * 1000),
    }
}

/// Milliseconds that a zone, `Z` or `+01:30`, is ahead of UTC.
fn offset(zone: &str) -> Option<i64> {
    let (sign, hours, minutes) = match zone.as_bytes() {
        b"Z" | b"z" => return Some(0),
        [b'+', hours @ .., b':', a, b] => (1, hours, [*a, *b]),
        [b'-', hours @ .., b':', a, b] => (-1, hours, [*a, *b]),
        _ => return None,
    };
    let (hours, minutes) = (
        number(hours).filter(|_| hours.len() == 2)?,
        number(&minutes)?,
    );
    let minutes = (hours < 24 && minutes < 60).then_some(hours * 60 + minutes)?;
    i64::try_from(minutes * 60_000)
        .ok()
        .map(|ahead| sign * ahead)
}

impl From<Timestamp> for Moment {
    fn from(at: Timestamp) -> Self {
        Self(at)
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millis = self.0.millis();
        let (year, month, day) = civil(millis / MILLIS_PER_DAY);
        let of_day = millis % MILLIS_PER_DAY;
        let (hour, minute) = (of_day / 3_600_000, of_day / 60_000 % 60);
        let (second, milli) = (of_day / 1000 % 60, of_day % 1000);
        write!(
            f,
            "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{milli:03}Z"
        )
    }
}

impl<'de> Deserialize<'de> for Moment {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Self::parse(&text).ok_or_else(|| D::Error::custom("not an RFC 3339 time"))
    }
}

impl Serialize for Moment {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl PartialSchema for Moment {
    fn schema() -> RefOr<Schema> {
        ObjectBuilder::new()
            .schema_type(Type::String)
            .format(Some(SchemaFormat::KnownFormat(KnownFormat::DateTime)))
            .description(Some("RFC 3339, UTC, milliseconds"))
            .examples([serde_json::json!("2026-11-20T17:14:33.042Z")])
            .into()
    }
}

impl ToSchema for Moment {}

/// Year, month and day of a day number since 1970-01-01, in the proleptic Gregorian calendar.
///
/// The era arithmetic of Hinnant's "chrono-compatible low-level date algorithms"; unsigned, because nothing
/// here happened before 1970.
const fn civil(days: u64) -> (u64, u64, u64) {
    let shifted = days + 719_468;
    let era = shifted / 146_097;
    let of_era = shifted % 146_097;
    let year_of_era = (of_era - of_era / 1460 + of_era / 36_524 - of_era / 146_096) / 365;
    let day_of_year = of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = if month_from_march < 10 {
        month_from_march + 3
    } else {
        month_from_march - 9
    };
    let year = year_of_era + era * 400 + if month <= 2 { 1 } else { 0 };
    (year, month, day)
}

/// The number of a day since 1970-01-01; 0 for those before. The other way round of [`civil`].
const fn days(year: u64, month: u64, day: u64) -> u64 {
    let year = if month <= 2 {
        year.saturating_sub(1)
    } else {
        year
    };
    let month_from_march = if month > 2 { month - 3 } else { month + 9 };
    let (era, year_of_era) = (year / 400, year % 400);
    let day_of_year = (153 * month_from_march + 2) / 5 + day - 1;
    let of_era = year_of_era * 365 + year_of_era / 4 - year_of_era / 100 + day_of_year;
    (era * 146_097 + of_era).saturating_sub(719_468)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_reads_as_rfc_3339_in_utc_with_milliseconds() {
        for (millis, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_399_999, "2000-02-28T23:59:59.999Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (1_709_251_199_001, "2024-02-29T23:59:59.001Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
            (1_795_194_873_042, "2026-11-20T17:14:33.042Z"),
        ] {
            let moment = Moment(Timestamp::from_millis(millis));
            assert_eq!(moment.to_string(), text);
            assert_eq!(Moment::parse(text), Some(moment));
        }
    }

    #[test]
    fn a_time_is_read_as_people_and_programs_write_it() {
        for same in [
            "2026-11-20T17:14:33.042Z",
            "2026-11-20t17:14:33.0429999z",
            "2026-11-20 18:44:33.042+01:30",
            "2026-11-20T07:14:33.042-10:00",
        ] {
            let read = Moment::parse(same).map(|moment| moment.to_string());
            assert_eq!(read.as_deref(), Some("2026-11-20T17:14:33.042Z"), "{same}");
        }
        assert_eq!(
            Moment::parse("1969-12-31T23:59:59Z"),
            Some(Moment::default())
        );
        for foreign in [
            "",
            "2026-11-20",
            "2026-11-20T17:14:33",
            "2026-11-20T17:14:33.Z",
            "2026-02-29T00:00:00Z",
            "2026-13-01T00:00:00Z",
            "2026-11-20T24:00:00Z",
            "2026-11-20T17:14:33+1:00",
            "+026-11-20T17:14:33Z",
            "2026-11-20T17:14:33+0ü:0",
        ] {
            assert_eq!(Moment::parse(foreign), None, "{foreign}");
        }
    }
}
