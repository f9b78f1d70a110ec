//! Checks the values in a user's query against the types of their fields.

use super::{Field, token::unescape, value::number};
use crate::{
    device::{Reason, Version},
    json::truncate_for_display,
    spelling::nearest,
    time::{Timestamp, parse_span},
};

/// The type of a field's values.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Type {
    Text,
    Choice,
    Number,
    Time,
    Area,
}

impl Type {
    pub(super) const fn from_field(field: &Field) -> Self {
        match field {
            Field::ConnectionChanged | Field::LastSeen => Self::Time,
            Field::Metric(_) | Field::Revision | Field::ConfigVersion => Self::Number,
            Field::Position => Self::Area,
            Field::State
            | Field::Reason
            | Field::Flapping
            | Field::Listed
            | Field::Maintenance
            | Field::Connected
            | Field::DisconnectReason => Self::Choice,
            Field::Any
            | Field::Id
            | Field::Type
            | Field::Site
            | Field::Region
            | Field::Group
            | Field::Tag(_)
            | Field::Attribute(_)
            | Field::Fact(_)
            | Field::Customer(_)
            | Field::ReportedState(_)
            | Field::Unsupported(_) => Self::Text,
        }
    }
}

pub(super) fn has_decimal_comma(text: &str) -> bool {
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let parts = text.trim_start_matches(['v', 'V', '-']).split_once(',');
    parts.is_some_and(|(integer_part, fraction)| is_digits(integer_part) && is_digits(fraction))
}

pub(super) fn check_value(field: &Field, item: &str) -> Result<(), String> {
    let display_text = truncate_for_display(item);
    if item.starts_with(['!', '=']) {
        return Err(format!(
            "`{display_text}` starts with an operator: write `field:value` or `NOT field:value`, or put the value in quotes"
        ));
    }
    check_signs(item)?;

    let text = unescape(item.trim_matches('"'));
    match Type::from_field(field) {
        _ if item.contains(['*', '?']) => Ok(()),
        Type::Number => check_number(field, &text),
        Type::Choice if matches!(field, Field::Reason | Field::DisconnectReason) => {
            check_reason(&text)
        },
        Type::Time if number(&text).is_none() => Err(format!(
            "a time is never exactly `{display_text}`: compare it with `<` or `>`, or use a range"
        )),
        Type::Text | Type::Choice | Type::Time | Type::Area => Ok(()),
    }
}

/// Rejects the signs that word processors put in place of `-`, `<=`, `>=` and `!=`, unless the value is in quotes.
fn check_signs(text: &str) -> Result<(), String> {
    let is_negative = text
        .strip_prefix(['\u{2212}', '\u{2013}'])
        .and_then(number)
        .is_some();
    if text.starts_with('"') || !is_negative && !text.contains(['≤', '≥', '≠']) {
        return Ok(());
    }
    Err(format!(
        "`{}` has a typographic sign: write `-`, `<=`, `>=` or `NOT`, or put the value in quotes",
        truncate_for_display(text)
    ))
}

fn check_reason(text: &str) -> Result<(), String> {
    let uppercase = text.to_ascii_uppercase();
    let reasons = Reason::ALL.map(Reason::as_str);
    // Queries written for AWS IoT can name these two, which Umbel never reports.
    if reasons.contains(&uppercase.as_str()) || uppercase == "UNKNOWN" || uppercase == "NONE" {
        return Ok(());
    }

    let hint = match nearest(&uppercase, reasons.into_iter()) {
        Some(suggestion) => format!("did you mean `{suggestion}`?"),
        None => format!("expected one of {}", reasons.join(", ")),
    };
    Err(format!(
        "unknown reason `{}`; {hint}",
        truncate_for_display(text)
    ))
}

/// Whether a text is a date like `31/01/2027`, which does not sort by time.
fn is_slashed_date(text: &str) -> bool {
    let parts: Vec<_> = text.split('/').collect();
    matches!(parts.as_slice(), [first, _, year] if first.len() <= 2 && year.len() == 4)
        && parts.iter().all(|part| part.parse::<u16>().is_ok())
}

fn check_number(field: &Field, text: &str) -> Result<(), String> {
    let is_version = *field == Field::ConfigVersion;
    // The parser suggests the right spelling for a decimal comma.
    if number(text).is_some()
        || is_version && (has_decimal_comma(text) || text.to_lowercase().parse::<Version>().is_ok())
    {
        return Ok(());
    }

    let expected = if is_version {
        "a version like `v2.10`"
    } else {
        "a number without a unit"
    };
    Err(format!(
        "this field cannot be compared with `{}`: write {expected}",
        truncate_for_display(text)
    ))
}

pub(super) fn check_bound(field: &Field, text: &str, is_quoted: bool) -> Result<(), String> {
    let display_text = truncate_for_display(text);
    let without_unit = text.trim_end_matches(|c: char| c.is_alphabetic() || "%°/".contains(c));
    let has_unit =
        number(text).is_none() && number(without_unit).is_some() || has_decimal_comma(without_unit);
    let is_relative = text == "now" || text.starts_with("now-") || text.starts_with("now+");

    match Type::from_field(field) {
        _ if text == "*" => Ok(()),
        Type::Number => check_number(field, text),
        Type::Choice => {
            Err("the values of this field have no order: name them with `OR`".to_owned())
        },
        _ if is_quoted || *field == Field::Id || field.holds_versions() => Ok(()),
        _ if is_relative => Err(format!(
            "only `last_seen` and `connectivity.timestamp` can be compared with `{display_text}`"
        )),
        _ if has_unit => Err(format!(
            "`{display_text}` is not a number: remove the unit and use a decimal point, or put it in quotes to compare text"
        )),
        _ if is_slashed_date(text) => Err(format!(
            "`{display_text}` would be compared as text, not as a date: store and compare dates like `2027-01-31`"
        )),
        Type::Text | Type::Time | Type::Area => check_signs(text),
    }
}

/// Converts a date or a relative time to an instant. Returns `None` if the text needs no
/// conversion.
pub(super) fn parse_time_bound(
    text: &str,
    now: Option<Timestamp>,
) -> Result<Option<Timestamp>, String> {
    let invalid_time_error = || {
        format!(
            "`{}` is not a time: write `2027-01-31`, `2027-01-31T12:00Z`, `now-2h`, or milliseconds since 1970",
            truncate_for_display(text)
        )
    };

    if let Some(millis) = number(text) {
        // A year, a date without dashes, or seconds: as milliseconds, all of them are in the 1970s.
        // Microseconds and nanoseconds would be thousands of years ahead.
        let other_units = [1970.0..1e11, 1e15..4e15, 1e18..4e18];
        let is_other_unit = other_units.iter().any(|unit| unit.contains(&millis));
        return if is_other_unit {
            Err(invalid_time_error())
        } else {
            Ok(None)
        };
    }

    let Some(offset) = text.strip_prefix("now") else {
        return if text == "*" {
            Ok(None)
        } else {
            Timestamp::parse_lenient(text)
                .map(Some)
                .ok_or_else(invalid_time_error)
        };
    };

    let now = now.ok_or("a relative time works only in lists and counts: write a date")?;
    let span = |span| parse_span(span).ok_or_else(invalid_time_error);
    Ok(Some(match offset.split_at_checked(1) {
        None if offset.is_empty() => now,
        Some(("+", future_offset)) => now + span(future_offset)?,
        Some(("-", past_offset)) => {
            let past_offset = u64::try_from(span(past_offset)?.as_millis()).unwrap_or(u64::MAX);
            Timestamp::from_millis(now.millis().saturating_sub(past_offset))
        },
        Some(_) | None => return Err(invalid_time_error()),
    }))
}
