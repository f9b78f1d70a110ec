//! Repairs common firmware mistakes in JSON, so that one bad value does not discard the others.

use std::borrow::Cow;

use serde_json::Value;

use super::{DecodeError, json::check, trim_payload};
use crate::text::TextEncodingError;

/// UTF-8, or UTF-16 from a file that Windows saved. In JSON, bytes that are not UTF-8 are read as Latin-1.
pub(crate) fn text(payload: &[u8]) -> Result<Cow<'_, str>, DecodeError> {
    let utf8_error = match str::from_utf8(payload) {
        Ok(text) => return Ok(Cow::Borrowed(text)),
        Err(utf8_error) => utf8_error,
    };

    let is_json = matches!(payload.trim_ascii_start().first(), Some(b'{' | b'['));
    match crate::text::decode(payload) {
        Err(TextEncodingError::Encoding { .. }) if is_json => {
            let chunks = payload.utf8_chunks().flat_map(|chunk| {
                let latin_1 = chunk.invalid().iter().copied().map(char::from);
                chunk.valid().chars().chain(latin_1)
            });
            Ok(Cow::Owned(chunks.collect()))
        },
        decoded => decoded.map_err(|_not_text| DecodeError::malformed("text", utf8_error)),
    }
}

/// Whether a word is how Python, JavaScript, `printf` or Arduino write a number that is not finite.
pub(super) fn is_not_finite(token: &str) -> bool {
    let token = token.strip_prefix(['-', '+']).unwrap_or(token);
    let mut spelling = ["nan", "nan(ind)", "inf", "infinity", "ovf"].into_iter();
    // Older C libraries of Microsoft write `1.#INF` and `1.#QNAN`.
    token.starts_with("1.#") || spelling.any(|spelling| token.eq_ignore_ascii_case(spelling))
}

/// A malformed JSON payload as text, with its encoding and its invalid values repaired. `None` if it is not text.
pub fn repair_payload(payload: &[u8]) -> Option<String> {
    let text = text(payload).ok()?;
    let text = trim_payload(&text);
    Some(repair_json(text).unwrap_or_else(|| text.to_owned()))
}

/// Rewrites invalid values and removes trailing commas. `None` if there is nothing to repair. The structure is never guessed.
pub(crate) fn repair_json(json: &str) -> Option<String> {
    // A text such as `[INFO]` was never meant as JSON.
    let has_strings = json.contains('"');
    let mut out = String::with_capacity(json.len());
    let mut rest = json;
    let mut previous_delimiter = ' ';

    while let Some((segment, delimiter, after)) =
        split_at_delimiter(rest, |c| ",:[]{}\"".contains(c))
    {
        let token = segment.trim();
        let is_value =
            matches!(previous_delimiter, ':' | ',' | '[') && matches!(delimiter, ',' | ']' | '}');
        if is_value && is_not_finite(token) {
            out.push_str("\"NaN\"");
        } else if !is_value || !has_strings {
            out.push_str(segment);
        } else if token.is_empty() && previous_delimiter == ',' && delimiter != ',' {
            out.pop();
        } else if token.is_empty() && previous_delimiter != ':' || check(token).is_ok() {
            out.push_str(segment);
        } else {
            out.push_str(&parse_unquoted_value(token).to_string());
        }

        out.push(delimiter);
        previous_delimiter = delimiter;
        rest = if delimiter == '"' {
            copy_string(after, &mut out)
        } else {
            after
        };
    }

    out.push_str(rest);
    (out != json).then_some(out)
}

/// Splits at the first delimiter into the text before it, the delimiter and the text after it.
fn split_at_delimiter(text: &str, is_delimiter: fn(char) -> bool) -> Option<(&str, char, &str)> {
    let (before, rest) = text.split_at_checked(text.find(is_delimiter)?)?;
    let mut rest = rest.chars();
    Some((before, rest.next()?, rest.as_str()))
}

/// The meaning of an unquoted word that JSON does not allow, such as `None`, `+5` or `ERR`.
fn parse_unquoted_value(token: &str) -> Value {
    match token.to_ascii_lowercase().as_str() {
        "" | "null" | "none" | "nil" | "undefined" => Value::Null,
        "true" => Value::Bool(true),
        "false" => Value::Bool(false),
        _ => token
            .parse::<f64>()
            .ok()
            .map_or_else(|| Value::from(token), Value::from),
    }
}

/// Copies a string up to its closing quote, and escapes its control characters. Returns the text after the string.
fn copy_string<'a>(mut rest: &'a str, out: &mut String) -> &'a str {
    while let Some((literal_text, delimiter, after)) =
        split_at_delimiter(rest, |c| c == '"' || c == '\\' || c < ' ')
    {
        out.push_str(literal_text);
        rest = after;
        match delimiter {
            '"' => {
                out.push(delimiter);
                break;
            },
            '\\' => rest = copy_escape(after, out),
            _ => out.push_str(
                Value::from(delimiter.to_string())
                    .to_string()
                    .trim_matches('"'),
            ),
        }
    }
    rest
}

/// Copies the escape sequence after a backslash. A backslash that starts none, as in `C:\dir` or half an emoji, becomes text.
fn copy_escape<'a>(rest: &'a str, out: &mut String) -> &'a str {
    let lengths = ["n".len(), "u00e9".len(), r"ud83d\ude00".len()];
    let mut escapes = lengths
        .into_iter()
        .filter_map(|length| rest.split_at_checked(length));
    let is_valid = |escape: &str| serde_json::from_str::<Value>(&format!("\"\\{escape}\"")).is_ok();
    let (escape, after) = escapes
        .find(|(escape, _)| is_valid(escape))
        .unwrap_or(("\\", rest));
    out.push('\\');
    out.push_str(escape);
    after
}
