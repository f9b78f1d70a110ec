//! Resource patterns: text with `*`, `?` and variables.

#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};

/// A pseudo-variable that matches one topic level. Only generated policies use it.
pub(crate) const LEVEL: &str = "+";
/// A pseudo-variable that matches no text, and fails before a `$`, like a leading MQTT wildcard.
pub(crate) const NOT_RESERVED: &str = "^";

/// One element of a pattern as written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Token {
    Character(char),
    /// `*`: any text, including the empty string and slashes.
    Any,
    /// `?`: one character.
    One,
    /// `${name}`.
    Variable(Arc<str>),
}

impl Token {
    pub(super) const fn variable(&self) -> Option<&Arc<str>> {
        if let Self::Variable(name) = self {
            Some(name)
        } else {
            None
        }
    }

    /// Returns the character as written, for comparisons without wildcards.
    pub(super) const fn literal(&self) -> Option<char> {
        match self {
            Self::Character(character) => Some(*character),
            Self::Any => Some('*'),
            Self::One => Some('?'),
            Self::Variable(_) => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum TokenError {
    Unclosed,
    /// An invalid variable name.
    Variable(String),
}

/// A pattern ready to be matched.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Pattern {
    parts: Box<[Part]>,
}

/// A set of alternative patterns. Patterns for a client's own topics share a prefix of a literal
/// and a variable, which is compared only once.
#[derive(Clone, Debug, Default)]
pub(super) struct Patterns {
    groups: Vec<PrefixGroup>,
}

#[derive(Clone, Debug)]
struct PrefixGroup {
    /// Only literals and variables, so matching needs no backtracking.
    head: Box<[Part]>,
    tails: Vec<Pattern>,
}

/// The variant order is part of the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Part {
    Literal(Box<str>),
    Any,
    One,
    /// Everything up to the next `/`.
    Level,
    NotReserved,
    /// An index into the policy's variables.
    Variable(u16),
}

/// Gives a variable's value, or `None` when there is no usable one.
pub(super) trait Values {
    fn value(&self, variable: u16) -> Option<&str>;

    /// Whether a variable without a value matches any text, instead of none.
    fn is_any_without_value(&self) -> bool {
        false
    }
}

/// For patterns without variables.
pub(super) struct NoValues;

impl Values for NoValues {
    fn value(&self, _variable: u16) -> Option<&str> {
        None
    }
}

/// Splits a pattern into tokens. `${*}`, `${?}` and `${$}` are the characters themselves.
pub(super) fn tokens(text: &str) -> Result<Vec<Token>, TokenError> {
    let mut tokens = Vec::new();
    let mut rest = text;
    while let Some(character) = rest.chars().next() {
        if let Some(inner) = rest.strip_prefix("${") {
            let (name, after) = inner.split_once('}').ok_or(TokenError::Unclosed)?;
            tokens.push(variable_token(name)?);
            rest = after;
            continue;
        }

        rest = rest.get(character.len_utf8()..).unwrap_or_default();
        match character {
            // Collapse consecutive stars.
            '*' if tokens.last() == Some(&Token::Any) => {},
            '*' => tokens.push(Token::Any),
            '?' => tokens.push(Token::One),
            _ => tokens.push(Token::Character(character)),
        }
    }
    Ok(tokens)
}

fn variable_token(name: &str) -> Result<Token, TokenError> {
    match name {
        "*" => return Ok(Token::Character('*')),
        "?" => return Ok(Token::Character('?')),
        "$" => return Ok(Token::Character('$')),
        _ => {},
    }
    if name.is_empty() {
        return Err(TokenError::Variable(name.to_owned()));
    }
    Ok(Token::Variable(Arc::from(name)))
}

/// Whether `narrow` equals `wide`, or results from it by replacing one star.
pub(super) fn is_narrowing(wide: &[Token], narrow: &[Token]) -> bool {
    let is_equal = |(left, right): &(&Token, &Token)| left == right;
    let prefix = wide.iter().zip(narrow).take_while(is_equal).count();
    let suffix = wide
        .iter()
        .rev()
        .zip(narrow.iter().rev())
        .take_while(is_equal)
        .count();
    let mut candidates = wide
        .iter()
        .take(prefix + 1)
        .skip(wide.len().saturating_sub(suffix + 1));
    wide == narrow || wide.len() <= narrow.len() + 1 && candidates.any(|token| *token == Token::Any)
}

/// Returns the residual patterns after `prefix`. One of them matches a name exactly if the whole
/// pattern matches `prefix` followed by that name. A variable never matches inside the prefix.
pub(super) fn residuals_after<'t>(tokens: &'t [Token], prefix: &str) -> Vec<&'t [Token]> {
    let mut positions = BTreeSet::from([0]);
    for character in prefix.chars() {
        let mut next_positions = BTreeSet::new();
        for mut position in positions {
            if tokens.get(position) == Some(&Token::Any) {
                next_positions.insert(position);
                // The star may also end here. The next token is never a star.
                position += 1;
            }

            let is_match = match tokens.get(position) {
                Some(Token::Character(expected)) => *expected == character,
                Some(Token::One) => true,
                Some(Token::Any | Token::Variable(_)) | None => false,
            };
            if is_match {
                next_positions.insert(position + 1);
            }
        }
        positions = next_positions;
    }

    positions
        .into_iter()
        .filter_map(|position| tokens.get(position..))
        .collect()
}

impl Pattern {
    /// `slot_of` returns the index of a variable in the policy.
    pub(super) fn new(tokens: &[Token], mut slot_of: impl FnMut(&Arc<str>) -> u16) -> Self {
        let mut parts = Vec::new();
        let mut literal = String::new();

        for token in tokens {
            let part = match token {
                Token::Character(character) => {
                    literal.push(*character);
                    continue;
                },
                Token::Any => Part::Any,
                Token::One => Part::One,
                Token::Variable(name) if **name == *LEVEL => Part::Level,
                Token::Variable(name) if **name == *NOT_RESERVED => Part::NotReserved,
                Token::Variable(name) => Part::Variable(slot_of(name)),
            };
            if !literal.is_empty() {
                parts.push(Part::Literal(std::mem::take(&mut literal).into_boxed_str()));
            }
            parts.push(part);
        }

        if !literal.is_empty() {
            parts.push(Part::Literal(literal.into_boxed_str()));
        }
        Self {
            parts: parts.into_boxed_slice(),
        }
    }

    /// Puts a variable before the pattern.
    pub(super) fn with_guard(self, guard_slot: Option<u16>) -> Self {
        Self {
            parts: guard_slot
                .map(Part::Variable)
                .into_iter()
                .chain(self.parts)
                .collect(),
        }
    }

    /// Matches the whole text without allocating.
    ///
    /// Stars match lazily. Only the most recent star backtracks, because it can absorb anything
    /// that an earlier one could. After the last star, the match is anchored at the end of the
    /// text. Even a hostile pattern costs at most O(text × pattern).
    pub(super) fn matches(&self, text: &str, values: &impl Values) -> bool {
        let mut parts = &*self.parts;
        let mut rest = text;
        let mut last_star: Option<(&[Part], &str)> = None;

        loop {
            let advanced = match parts.split_first() {
                None if rest.is_empty() => return true,
                None => None,
                Some((part, [])) if part.is_any(values) => return true,
                Some((part, tail)) if part.is_any(values) => {
                    last_star = Some((tail, rest));
                    parts = tail;
                    continue;
                },
                Some((part, tail)) => part.strip(rest, values).map(|rest| (tail, rest)),
            };
            if let Some(next) = advanced {
                (parts, rest) = next;
                continue;
            }

            let Some((tail, star_text)) = last_star else {
                return false;
            };
            let Some(next_text) = next_star_position(tail, star_text, values) else {
                return false;
            };
            last_star = Some((tail, next_text));
            parts = tail;
            rest = next_text;
        }
    }
}

impl FromIterator<Pattern> for Patterns {
    /// Shares no prefixes, so the result suits any [`Values`].
    fn from_iter<I: IntoIterator<Item = Pattern>>(patterns: I) -> Self {
        let mut set = Self::default();
        for pattern in patterns {
            set.push_unshared(pattern);
        }
        set
    }
}

impl Patterns {
    pub(super) const fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Adds a pattern without prefix sharing, because its variables may match any text.
    pub(super) fn push_unshared(&mut self, pattern: Pattern) {
        self.groups.push(PrefixGroup {
            head: Box::default(),
            tails: vec![pattern],
        });
    }

    pub(super) fn push(&mut self, pattern: Pattern) {
        let parts = pattern.parts.into_vec();
        let has_shared_head = matches!(parts.as_slice(), [Part::Literal(_), Part::Variable(_), ..]);
        let mut head = parts;
        let parts = head
            .split_off(if has_shared_head { 2 } else { 0 })
            .into_boxed_slice();
        let tail = Pattern { parts };

        match self.groups.iter_mut().find(|group| *group.head == *head) {
            Some(group) => group.tails.push(tail),
            None => self.groups.push(PrefixGroup {
                head: head.into(),
                tails: vec![tail],
            }),
        }
    }

    /// Returns equivalent patterns without variables.
    pub(super) fn substitute(&self, values: &impl Values) -> Vec<Pattern> {
        let substitute = |part: &Part| {
            let Part::Variable(variable) = part else {
                return Some(part.clone());
            };
            let literal = values
                .value(*variable)
                .map(|text| Part::Literal(text.into()));
            literal.or_else(|| values.is_any_without_value().then_some(Part::Any))
        };

        let mut patterns = Vec::new();
        for group in &self.groups {
            for tail in &group.tails {
                let parts: Option<_> = group
                    .head
                    .iter()
                    .chain(&tail.parts)
                    .map(substitute)
                    .collect();
                patterns.extend(parts.map(|parts| Pattern { parts }));
            }
        }
        patterns
    }

    /// Matches the whole text of a shared subscription. Only patterns that start with `$share` take part, because
    /// the client chooses its group: `*/lamp/*` must not allow `$share/lamp/#`.
    pub(super) fn match_shared(&self, text: &str, values: &impl Values) -> bool {
        self.groups.iter().any(|group| {
            let rest = group
                .head
                .iter()
                .try_fold(text, |rest, part| part.strip(rest, values));
            group.tails.iter().any(|tail| {
                let mut parts = group.head.iter().chain(&tail.parts);
                // A condition precedes its pattern as a variable.
                let first_non_variable = parts.find(|part| !matches!(part, Part::Variable(_)));
                matches!(first_non_variable, Some(Part::Literal(start)) if start.starts_with("$share"))
                    && rest.is_some_and(|rest| tail.matches(rest, values))
            })
        })
    }

    pub(super) fn match_any(&self, text: &str, values: &impl Values) -> bool {
        self.groups.iter().any(|group| {
            let rest = group
                .head
                .iter()
                .try_fold(text, |rest, part| part.strip(rest, values));
            rest.is_some_and(|rest| group.tails.iter().any(|tail| tail.matches(rest, values)))
        })
    }
}

impl Part {
    /// Whether any text matches.
    #[inline]
    fn is_any(&self, values: &impl Values) -> bool {
        match self {
            Self::Any => true,
            Self::Variable(variable) => {
                values.is_any_without_value() && values.value(*variable).is_none()
            },
            Self::Literal(_) | Self::One | Self::Level | Self::NotReserved => false,
        }
    }

    /// Matches this part at the start of `text` and returns the rest.
    #[inline]
    fn strip<'t>(&self, text: &'t str, values: &impl Values) -> Option<&'t str> {
        match self {
            Self::Literal(literal) => text.strip_prefix(&**literal),
            Self::Variable(variable) => text.strip_prefix(values.value(*variable)?),
            Self::One => skip_one(text),
            Self::Level => text.get(text.find('/').unwrap_or(text.len())..),
            Self::Any => Some(text),
            Self::NotReserved => (!text.starts_with('$')).then_some(text),
        }
    }

    /// Returns the length in bytes, if it is fixed.
    fn len(&self, values: &impl Values) -> Option<usize> {
        match self {
            Self::Literal(literal) => Some(literal.len()),
            Self::Variable(variable) => values.value(*variable).map(str::len),
            Self::One | Self::Level | Self::NotReserved | Self::Any => None,
        }
    }
}

/// Returns the next position at which the parts after a star could match.
fn next_star_position<'t>(tail: &[Part], text: &'t str, values: &impl Values) -> Option<&'t str> {
    let next = skip_one(text)?;
    let fixed_len = tail
        .iter()
        .try_fold(0, |sum: usize, part| Some(sum + part.len(values)?));
    if let Some(len) = fixed_len {
        // The rest has a fixed length, so only one position is possible.
        return next.get(next.len().checked_sub(len)?..);
    }

    match tail.first() {
        Some(Part::Literal(literal)) => next.find(&**literal).and_then(|offset| next.get(offset..)),
        _ => Some(next),
    }
}

fn skip_one(text: &str) -> Option<&str> {
    let mut characters = text.chars();
    characters.next()?;
    Some(characters.as_str())
}
