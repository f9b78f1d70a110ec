//! Matches one value against a term. Allocates only to match a number against a pattern.

use std::{cmp::Ordering, ops::Bound};

use super::{
    Field,
    token::{characters, unescape},
    version_order,
};
use crate::{
    device::Version,
    geo::{Geofence, Polygon, Position},
};

/// A value of a record.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Value<'a> {
    /// Compared case-insensitively.
    Text(&'a str),
    Number(f64),
    Position(Position),
}

/// The predicate of a term.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Predicate {
    Exists,
    Equals(Literal),
    /// Like `Equals`, but case-sensitive: `owner:="Anna"`.
    Exactly(Box<str>),
    /// Matches a wildcard pattern.
    Like(Box<[Piece]>),
    /// The value is within a range.
    Within(Bound<Literal>, Bound<Literal>),
    /// Is a position in a circle or box.
    Inside(Geofence),
    InPolygon(Polygon),
}

/// A literal in a query.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Literal {
    /// In lower case.
    text: Box<str>,
    number: Option<f64>,
    is_version: bool,
}

/// A part of a pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Piece {
    /// `*`: any characters, or none.
    Many,
    /// `?`: any character.
    One,
    /// This character, in lower case.
    Char(char),
}

impl Predicate {
    /// Whether no text can match both predicates.
    pub(super) fn contradicts(&self, other: &Self) -> bool {
        if let (Self::Equals(literal), predicate) | (predicate, Self::Equals(literal)) =
            (self, other)
        {
            return !predicate.matches(Value::Text(&literal.text));
        }
        let [left, right] = [self, other].map(Self::prefix);
        !left.starts_with(&right) && !right.starts_with(&left)
    }

    /// Parses a word. Unescaped `*` and `?` are wildcards.
    pub(super) fn from_unquoted(text: &str) -> Self {
        if text.bytes().all(|byte| byte == b'*') {
            return Self::Exists;
        }
        if !characters(text).any(|(c, is_escaped)| !is_escaped && (c == '*' || c == '?')) {
            return Self::Equals(Literal::new(text));
        }

        let mut pattern = Vec::new();
        for (c, is_escaped) in characters(text) {
            match c {
                '*' if !is_escaped => pattern.push(Piece::Many),
                '?' if !is_escaped => pattern.push(Piece::One),
                _ => pattern.extend(c.to_lowercase().map(Piece::Char)),
            }
        }
        Self::Like(pattern.into())
    }

    /// Returns a lowercase prefix of every matching string.
    pub(crate) fn prefix(&self) -> String {
        match self {
            Self::Exists | Self::Within(..) | Self::Inside(_) | Self::InPolygon(_) => String::new(),
            Self::Equals(literal) => literal.text.as_ref().to_owned(),
            Self::Exactly(text) => lower(text).collect(),
            Self::Like(pattern) => {
                let literal_chars = pattern.iter().map_while(|token| match token {
                    Piece::Char(c) => Some(*c),
                    Piece::Many | Piece::One => None,
                });
                literal_chars.collect()
            },
        }
    }

    pub(crate) fn matches(&self, value: Value<'_>) -> bool {
        match (self, value) {
            (Self::Exists, _) => true,
            (Self::Exactly(text), _) => value == Value::Text(text),
            (Self::Inside(fence), Value::Position(position)) => fence.contains(position),
            (Self::InPolygon(polygon), Value::Position(position)) => polygon.contains(position),
            (Self::Inside(_) | Self::InPolygon(_), _) | (_, Value::Position(_)) => false,
            (Self::Equals(literal), Value::Text(text)) => literal.eq_ignore_case(text),
            (Self::Equals(literal), Value::Number(_)) => {
                literal.compare(value) == Some(Ordering::Equal)
            },
            (Self::Like(pattern), Value::Text(text)) => is_like(pattern, text),
            (Self::Like(pattern), Value::Number(number)) => is_like(pattern, &number.to_string()),
            (Self::Within(from, to), _) => {
                let satisfies_bound = |bound: &Bound<Literal>, expected: Ordering| match bound {
                    Bound::Unbounded => true,
                    Bound::Excluded(literal) => literal.compare(value) == Some(expected),
                    Bound::Included(literal) => {
                        let order = literal.compare(value);
                        order.is_some_and(|order| order == expected || order == Ordering::Equal)
                    },
                };
                satisfies_bound(from, Ordering::Greater) && satisfies_bound(to, Ordering::Less)
            },
        }
    }
}

impl Literal {
    pub(super) fn new(raw: &str) -> Self {
        let text: String = lower(&unescape(raw)).collect();
        Self {
            number: number(&text),
            text: text.into(),
            is_version: false,
        }
    }

    /// Parses a range bound for a field.
    pub(super) fn bound(text: &str, field: &Field) -> Self {
        let digits = text.trim_start_matches(['v', 'V']);
        let is_dotted = digits.starts_with(|c: char| c.is_ascii_digit()) && digits.contains('.');
        // `2.10.1` and `v2.10` can only be versions. `2.10` is a number, unless the field's name indicates a version.
        let is_version = is_dotted
            && (field.is_named_version() || number(text).is_none() && !text.contains(':'));
        Self {
            is_version: field.holds_versions() || is_version,
            ..Self::new(text)
        }
    }

    /// Returns the lowercase text.
    pub(super) fn text(&self) -> &str {
        &self.text
    }

    fn eq_ignore_case(&self, text: &str) -> bool {
        if text.is_ascii() {
            self.text.eq_ignore_ascii_case(text)
        } else {
            lower(text).eq(self.text.chars())
        }
    }

    /// Compares a value with this literal. Numbers compare numerically, even if the record stores
    /// them as text. Other strings compare by character. A numeric value compares with a
    /// non-numeric literal only if that is a version.
    fn compare(&self, value: Value<'_>) -> Option<Ordering> {
        match (self.number, value) {
            (_, Value::Position(_)) => None,
            (_, Value::Text(text)) if self.is_version => {
                Some(version_order::compare(text, &self.text))
            },
            (Some(number), Value::Number(value)) => value.partial_cmp(&number),
            (Some(number), Value::Text(text)) => self::number(text)?.partial_cmp(&number),
            // Records store configuration versions as numbers, and users write them as `v2.3`.
            (None, Value::Number(value)) => {
                let version = self.text.parse::<Version>().ok()?;
                value.partial_cmp(&version.as_f64())
            },
            (None, Value::Text(text)) => Some(lower(text).cmp(self.text.chars())),
        }
    }
}

/// Parses a finite number. `nan` and `infinity` are plain words.
pub(super) fn number(text: &str) -> Option<f64> {
    text.parse().ok().filter(|number: &f64| number.is_finite())
}

/// Lowercases text for comparison.
pub(crate) fn lower(text: &str) -> impl Iterator<Item = char> + Clone {
    text.chars().flat_map(char::to_lowercase)
}

fn is_like(pattern: &[Piece], text: &str) -> bool {
    // A search tests every device ID. IDs are ASCII, and need no Unicode case mapping.
    if text.is_ascii() {
        let bytes = text.bytes().map(|byte| byte.to_ascii_lowercase());
        return matches_pattern(pattern, bytes.map(char::from));
    }
    matches_pattern(pattern, lower(text))
}

/// Matches lower-case characters. Backtracks only to the last `*`.
fn matches_pattern(pattern: &[Piece], mut rest: impl Iterator<Item = char> + Clone) -> bool {
    let mut index = 0;
    let mut last_star = None;

    loop {
        let checkpoint = rest.clone();
        match (pattern.get(index), rest.next()) {
            (Some(Piece::Many), _) if index + 1 == pattern.len() => return true,
            (Some(Piece::Many), _) => {
                index += 1;
                rest = checkpoint;
                last_star = Some((index, rest.clone()));
            },
            (None, None) => return true,
            (Some(Piece::One), Some(_)) => index += 1,
            (Some(Piece::Char(expected)), Some(c)) if *expected == c => index += 1,
            (Some(_), None) => return false,
            (Some(_) | None, Some(_)) => {
                let Some((resume_index, resume_chars)) = &mut last_star else {
                    return false;
                };
                // Let the `*` consume one more character.
                resume_chars.next();
                index = *resume_index;
                rest = resume_chars.clone();
            },
        }
    }
}
