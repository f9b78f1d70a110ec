//! The query tokenizer.

use super::QueryError;

/// Longer ones first, so that `<=` is not read as `<`.
const SYMBOLS: [&str; 11] = ["<=", ">=", "<", ">", "(", ")", "[", "]", "{", "}", ":"];

/// Quotes from shells and word processors. Inside a value they would match no device, or every
/// device after `NOT`.
const OTHER_QUOTES: &str = "'`‘’‚“”„«»";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Token<'a> {
    /// `(`, `)`, `[`, `]`, `{`, `}`, `:`, `-`, `<`, `>`, `<=` or `>=`.
    Symbol(&'static str),
    /// A word with backslash escapes, or one of `AND`, `OR`, `NOT` and `TO`.
    Word(&'a str),
    /// A quoted string.
    Phrase(&'a str),
}

/// The tokens and their columns.
pub(super) fn tokens(text: &str) -> Result<Vec<(usize, Token<'_>)>, QueryError> {
    let mut tokens = Vec::new();
    let mut rest = text;
    let mut column = 1;
    while let Some(first) = rest.chars().next() {
        let (token, length) = if first.is_whitespace() {
            (None, first.len_utf8())
        } else if let Some(sign) = SYMBOLS.into_iter().find(|sign| rest.starts_with(sign)) {
            (Some(Token::Symbol(sign)), sign.len())
        } else if first == '-' && !is_value_next(&tokens) {
            (Some(Token::Symbol("-")), 1)
        } else if first == '"' {
            let inner = rest.get(1..).unwrap_or_default();
            let end = find_delimiter(inner, |c| c == '"');
            if end == inner.len() {
                let cause = "this quote is never closed".to_owned();
                return Err(QueryError { column, cause });
            }
            let phrase = inner.get(..end).unwrap_or_default();
            (Some(Token::Phrase(phrase)), end + 2)
        } else if OTHER_QUOTES.contains(first) {
            let cause = format!("use \" for quotes, not {first}");
            return Err(QueryError { column, cause });
        } else {
            let is_delimiter = |c: char| c.is_whitespace() || "()[]{}:\"<>".contains(c);
            let end = find_delimiter(rest, is_delimiter);
            let word = rest.get(..end).unwrap_or_default();
            (Some(Token::Word(word)), end)
        };

        tokens.extend(token.map(|token| (column, token)));
        let (consumed, remaining) = rest.split_at(length);
        column += consumed.chars().count();
        rest = remaining;
    }

    Ok(tokens)
}

/// `-` begins a value after a colon, a comparison or a range, and means "not" everywhere else.
fn is_value_next(tokens: &[(usize, Token<'_>)]) -> bool {
    match tokens.last() {
        Some((_, Token::Symbol(sign))) => !["(", ")", "]", "}", "-"].contains(sign),
        Some((_, Token::Word(word))) => *word == "TO",
        Some((_, Token::Phrase(_))) | None => false,
    }
}

/// Returns the byte offset of the first unescaped terminator.
fn find_delimiter(text: &str, is_delimiter: impl Fn(char) -> bool) -> usize {
    let mut is_escaped = false;
    let end = text.char_indices().find(|(_, c)| {
        let is_end = !is_escaped && is_delimiter(*c);
        is_escaped = !is_escaped && *c == '\\';
        is_end
    });
    end.map_or(text.len(), |(index, _)| index)
}

/// The characters of a word or phrase, and whether each was escaped.
pub(super) fn characters(text: &str) -> impl Iterator<Item = (char, bool)> {
    let mut rest = text.chars();
    std::iter::from_fn(move || match rest.next()? {
        // A trailing backslash is literal.
        '\\' => Some(rest.next().map_or(('\\', true), |c| (c, true))),
        c => Some((c, false)),
    })
}

/// Doubles a trailing backslash, which would otherwise escape a parenthesis that follows the query.
pub(super) fn escape_trailing_backslash(text: &str) -> String {
    let backslashes = text.len() - text.trim_end_matches('\\').len();
    format!("{text}{}", "\\".repeat(backslashes % 2))
}

/// Removes backslash escapes.
pub(super) fn unescape(text: &str) -> String {
    characters(text).map(|(c, _)| c).collect()
}
