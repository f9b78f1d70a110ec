//! Dates in the patterns of Java, such as `yyyy-MM-dd'T'HH:mm`.

use time::{Date, Month, OffsetDateTime, UtcOffset};

use crate::{time::Timestamp, zone::Zone};

pub(super) const PATTERN_BYTES_MAX: usize = 256;

/// Splits a pattern into pairs of a letter and its count. A count of zero marks a literal.
fn symbols(pattern: &str) -> Option<Vec<(char, usize)>> {
    let mut symbols = Vec::new();
    let mut is_quoted = false;
    let mut characters = Some(pattern)
        .filter(|pattern| pattern.len() <= PATTERN_BYTES_MAX)?
        .chars()
        .peekable();

    while let Some(character) = characters.next() {
        if character == '\'' && characters.next_if_eq(&'\'').is_none() {
            is_quoted = !is_quoted;
        } else if is_quoted || !character.is_ascii_alphabetic() {
            symbols.push((character, 0));
        } else {
            symbols.push((
                character,
                1 + std::iter::from_fn(|| characters.next_if_eq(&character)).count(),
            ));
        }
    }
    Some(symbols)
}

/// Parses `Z`, `UTC`, `+0100` or `UTC+01:00` into seconds.
fn fixed_offset_seconds(zone: &str) -> Option<i32> {
    let digits = zone
        .trim_start_matches("UTC")
        .trim_start_matches("GMT")
        .replace(':', "");
    let hours_minutes = match digits.len() {
        _ if digits.is_empty() || digits == "Z" => 0,
        3 => digits.parse::<i32>().ok()? * 100,
        5 => digits.parse().ok()?,
        _ => return None,
    };
    Some(hours_minutes / 100 * 3600 + hours_minutes % 100 * 60)
}

pub(super) fn format(pattern: &str, millis: i64, zone: &str) -> Option<String> {
    let (offset_seconds, abbreviation) = match fixed_offset_seconds(zone) {
        Some(offset_seconds) => (offset_seconds, zone.to_owned()),
        None => Zone::find(zone)?.offset_and_abbreviation(millis.div_euclid(1000))?,
    };
    let utc = OffsetDateTime::from_unix_timestamp_nanos(i128::from(millis) * 1_000_000).ok()?;
    let time = utc.checked_to_offset(UtcOffset::from_whole_seconds(offset_seconds).ok()?)?;

    let parts = symbols(pattern)?.into_iter().map(|(letter, count)| {
        let zero_pad = |value: i32| format!("{value:0count$}");
        let name = |name: String| {
            if count > 3 {
                name
            } else {
                format!("{name:.3}")
            }
        };

        Some(match (letter, count) {
            (_, 0) => letter.to_string(),
            ('G', _) => if time.year() > 0 { "AD" } else { "BC" }.to_owned(),
            ('y' | 'Y', 2) => zero_pad(time.year() % 100),
            ('y' | 'Y', _) => zero_pad(time.year()),
            ('M', 3..) => name(time.month().to_string()),
            ('M', _) => zero_pad(u8::from(time.month()).into()),
            ('w', _) => zero_pad(time.iso_week().into()),
            ('D', _) => zero_pad(time.ordinal().into()),
            ('d', _) => zero_pad(time.day().into()),
            ('E', _) => name(time.weekday().to_string()),
            ('e', _) => zero_pad(time.weekday().number_from_monday().into()),
            ('a', _) => if time.hour() < 12 { "AM" } else { "PM" }.to_owned(),
            ('H', _) => zero_pad(time.hour().into()),
            ('h', _) => zero_pad(((time.hour() + 11) % 12 + 1).into()),
            ('m', _) => zero_pad(time.minute().into()),
            ('s', _) => zero_pad(time.second().into()),
            ('S', _) => format!("{:0<count$.count$}", format!("{:03}", time.millisecond())),
            ('z', _) => abbreviation.clone(),
            ('Z', 3..) => zone.to_owned(),
            ('Z', _) => format!(
                "{}{:02}{}{:02}",
                if offset_seconds < 0 { '-' } else { '+' },
                offset_seconds.abs() / 3600,
                ":".repeat(count - 1),
                offset_seconds.abs() / 60 % 60
            ),
            _ => return None,
        })
    });
    parts.collect()
}

/// Returns milliseconds since the Unix epoch.
pub(super) fn parse(mut text: &str, pattern: &str) -> Option<i64> {
    let mut year = None;
    let mut month = None;
    let mut day = None;
    let mut zone = "UTC";
    let mut hour = 0_u8;
    let mut minute = 0;
    let mut second = 0;
    let mut milli = 0;
    let mut pm_hours = 0;

    for (letter, count) in symbols(pattern)? {
        let length = field_length(text, letter, count)?;
        let (part, rest) = text.split_at_checked(length).filter(|_| length > 0)?;
        text = rest;

        match (letter, count) {
            (_, 0) | ('E', _) => {},
            ('y' | 'u', _) => {
                year =
                    Some(i32::from(part.parse::<u16>().ok()?) + if count == 2 { 2000 } else { 0 });
            },
            ('M', 3..) => {
                month = (0..12)
                    .map(|index| Month::January.nth_next(index))
                    .find(|month| length >= 3 && month.to_string().starts_with(part));
            },
            ('M', _) => month = Month::try_from(part.parse::<u8>().ok()?).ok(),
            ('d', _) => day = part.parse().ok(),
            ('H', _) => hour = part.parse().ok()?,
            ('h', _) => hour = part.parse::<u8>().ok()? % 12,
            ('a', _) => {
                pm_hours = if part.eq_ignore_ascii_case("PM") {
                    12
                } else {
                    0
                }
            },
            ('m', _) => minute = part.parse().ok()?,
            ('s', _) => second = part.parse().ok()?,
            ('S', _) => milli = format!("{part:0<3.3}").parse().ok()?,
            ('V' | 'z' | 'Z' | 'X' | 'x', _) => zone = part,
            _ => return None,
        }
    }

    let date = Date::from_calendar_date(year?, month?, day?)
        .ok()
        .filter(|_| text.is_empty())?;
    let local_millis = date
        .with_hms(hour.checked_add(pm_hours)?, minute, second)
        .ok()?
        .assume_utc()
        .unix_timestamp()
        * 1000
        + milli;
    to_utc(local_millis, zone)
}

fn field_length(text: &str, letter: char, count: usize) -> Option<usize> {
    let measure_prefix =
        |predicate: fn(char) -> bool| text.find(|c| !predicate(c)).unwrap_or(text.len());
    let length = match (letter, count) {
        (_, 0) => text.starts_with(letter).then_some(letter.len_utf8())?,
        ('M', 3..) | ('E' | 'a', _) => measure_prefix(|c| c.is_ascii_alphabetic()),
        ('V' | 'z' | 'Z' | 'X' | 'x', _) => {
            measure_prefix(|c| c.is_ascii_alphanumeric() || "+-:/_".contains(c))
        },
        (_, 1) => measure_prefix(|c| c.is_ascii_digit()),
        _ => count,
    };
    Some(length)
}

fn to_utc(local_millis: i64, zone: &str) -> Option<i64> {
    Some(match fixed_offset_seconds(zone) {
        Some(offset_seconds) => local_millis - i64::from(offset_seconds) * 1000,
        None => Zone::find(zone)?
            .instant(Timestamp::from_millis(local_millis.try_into().ok()?))
            .millis()
            .cast_signed(),
    })
}
