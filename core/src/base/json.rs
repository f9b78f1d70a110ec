//! Bounded parsing of untrusted JSON, and compact serialization.
//!
//! [`parse`] first scans the text and counts bytes, nesting, nodes, key lengths and digits. It
//! builds a value only if the text is within its [`JsonLimits`]. Numbers keep all their digits.
//! Unlike other parsers, it rejects duplicate keys, because two readers could see two different
//! documents. For input from devices, which nothing parses again, the last value wins, as in AWS.

mod build;
mod measure;
mod merge_patch;
mod number;
mod pointer;
mod write;

use serde::de::DeserializeSeed as _;
use serde_json::Value;
use thiserror::Error;

use build::JsonSeed;
use measure::Prescan;

pub use build::{Json, JsonObject};
pub use merge_patch::{apply_merge_patch, difference};
pub use number::Number;
pub use write::{write_number, write_string, write_value};

pub use pointer::escape_token;
pub(crate) use pointer::unescape_token;
pub(crate) use write::{write_display, write_fields, write_list, write_u64};

/// Deepest nesting any caller can allow: the builder recurses once per level.
pub const DEPTH_MAX: usize = 120;

/// Limits on a JSON text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JsonLimits {
    /// Maximum size of the text.
    pub bytes: usize,
    /// Maximum nesting, including the outermost value. Capped at [`DEPTH_MAX`].
    pub depth: usize,
    /// Maximum number of values, including the outermost.
    pub nodes: usize,
    /// Maximum size of a key before unescaping.
    pub key_bytes: usize,
    /// Allows integers beyond 64 bits, and other numbers beyond the range of `f64`.
    pub wide_numbers: bool,
    /// Allows duplicate keys in an object. The last value wins.
    pub repeated_keys: bool,
}

impl Default for JsonLimits {
    /// 128 KiB (the largest MQTT payload of AWS), 64 levels, 16,384 values, keys of 8 KiB (the largest document); no wide
    /// numbers, no repeated keys.
    fn default() -> Self {
        Self {
            bytes: 128 * 1024,
            depth: 64,
            nodes: 16 * 1024,
            key_bytes: 8 * 1024,
            wide_numbers: false,
            repeated_keys: false,
        }
    }
}

/// The input is invalid JSON or exceeds a limit.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum JsonError {
    #[error("not UTF-8")]
    Utf8,
    #[error("longer than {max} bytes")]
    TooLarge { max: usize },
    #[error("more than {max} levels of nesting")]
    TooDeep { max: usize },
    #[error("more than {max} values")]
    TooManyNodes { max: usize },
    #[error("a key is longer than {max} bytes")]
    KeyTooLong { max: usize },
    /// An integer does not fit 64 bits, or a number is beyond the range of doubles.
    #[error("the number {0} is out of range")]
    Number(String),
    /// A key occurs twice in one object.
    #[error("the key `{0}` occurs twice in one object")]
    DuplicateKey(String),
    #[error("{0}")]
    Syntax(String),
}

/// Parses JSON into a `serde_json` value, enforcing the limits.
pub fn parse(bytes: &[u8], limits: &JsonLimits) -> Result<Value, JsonError> {
    read(bytes, limits).map(Value::from)
}

/// Parses JSON, enforcing the limits. Skips a leading byte order mark.
pub fn read(bytes: &[u8], limits: &JsonLimits) -> Result<Json, JsonError> {
    if bytes.len() > limits.bytes {
        return Err(JsonError::TooLarge { max: limits.bytes });
    }
    let text = str::from_utf8(bytes).map_err(|_utf8| JsonError::Utf8)?;
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);

    let Prescan { state, sanitized } = Prescan::scan(text, limits)?;
    let text = sanitized.as_deref().unwrap_or(text);

    let mut deserializer = serde_json::Deserializer::from_str(text);
    JsonSeed(&state)
        .deserialize(&mut deserializer)
        .and_then(|value| deserializer.end().map(|()| value))
        .map_err(|error| match state.duplicate_key.take() {
            Some(key) => JsonError::DuplicateKey(truncate_for_display(&key)),
            None => JsonError::Syntax(describe_syntax_error(text, &error)),
        })
}

/// Formats a syntax error, with a hint for common mistakes such as comments and curly quotes.
fn describe_syntax_error(text: &str, error: &serde_json::Error) -> String {
    let line = text.lines().nth(error.line().saturating_sub(1));
    let rest = line.and_then(|line| line.get(error.column().saturating_sub(1)..));
    let hint = match rest.and_then(|rest| rest.chars().next()) {
        Some('/' | '#') => "; JSON has no comments",
        Some('\'' | '\u{2018}'..='\u{201f}') => "; strings need \"straight double quotes\"",
        Some('\u{a0}' | '\u{2000}'..='\u{200f}' | '\u{feff}') => {
            "; there is an invisible character that is not a space"
        },
        _ => "",
    };
    format!("{error}{hint}")
}

/// Truncates a string for use in an error message.
pub fn truncate_for_display(text: &str) -> String {
    const CHARACTERS_MAX: usize = 64;
    match text.char_indices().nth(CHARACTERS_MAX) {
        Some((end, _)) => format!("{}…", text.get(..end).unwrap_or_default()),
        None => text.to_owned(),
    }
}

/// Parses a spec. The code that stores the spec must limit its size.
pub fn members(spec: &str) -> Result<JsonObject, JsonError> {
    let limits = JsonLimits {
        bytes: usize::MAX,
        nodes: usize::MAX,
        key_bytes: usize::MAX,
        depth: DEPTH_MAX,
        wide_numbers: true,
        repeated_keys: false,
    };

    match read(spec.as_bytes(), &limits)? {
        Json::Object(fields) => Ok(fields),
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::Text(_) | Json::Array(_) => {
            Err(JsonError::Syntax("must be an object".to_owned()))
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: JsonLimits = JsonLimits {
        bytes: 100,
        depth: 3,
        nodes: 6,
        key_bytes: 4,
        wide_numbers: false,
        repeated_keys: false,
    };

    fn parse_error(text: &str) -> JsonError {
        parse(text.as_bytes(), &LIMITS).expect_err(text)
    }

    #[test]
    fn limits_hold_before_anything_is_built() {
        assert_eq!(
            parse_error(&" ".repeat(101)),
            JsonError::TooLarge { max: 100 }
        );
        assert_eq!(parse_error("[[[[1]]]]"), JsonError::TooDeep { max: 3 });
        assert_eq!(parse_error(&"[".repeat(90)), JsonError::TooDeep { max: 3 });
        assert_eq!(
            parse_error("[1,2,3,4,5,6]"),
            JsonError::TooManyNodes { max: 6 }
        );
        assert_eq!(
            parse_error(r#"{"abcde":1}"#),
            JsonError::KeyTooLong { max: 4 }
        );
        for good in [
            "[[[1]]]",
            "[1,2,3,4,5]",
            r#"{"abcd":"abcdef"}"#,
            r#"{"[{\"":"[[[["}"#,
        ] {
            assert!(parse(good.as_bytes(), &LIMITS).is_ok(), "{good}");
        }
    }

    #[test]
    fn no_limit_lets_the_builder_recurse_without_bound() {
        let deepest = JsonLimits {
            depth: usize::MAX,
            ..JsonLimits::default()
        };
        let text = format!("{}{}", "[".repeat(DEPTH_MAX), "]".repeat(DEPTH_MAX));
        assert!(parse(text.as_bytes(), &deepest).is_ok());
        let error = parse(format!("[{text}]").as_bytes(), &deepest);
        assert_eq!(error, Err(JsonError::TooDeep { max: DEPTH_MAX }));
    }

    #[test]
    fn a_key_that_occurs_twice_is_refused() {
        let twice = JsonError::DuplicateKey("a".to_owned());
        assert_eq!(parse_error(r#"{"a":1,"a":1}"#), twice);
        let escaped = parse(br#"{"a":1,"\u0061":1}"#, &JsonLimits::default());
        assert_eq!(escaped, Err(twice));
        assert!(parse(br#"{"a":{"b":1},"b":1}"#, &LIMITS).is_ok());
    }

    /// Parses a text with the limits for devices and serializes it again.
    fn round_trip(text: &str) -> String {
        let limits = JsonLimits {
            wide_numbers: true,
            repeated_keys: true,
            ..JsonLimits::default()
        };
        let mut out = String::new();
        write_value(&mut out, &read(text.as_bytes(), &limits).expect(text));
        out
    }

    #[test]
    fn the_last_value_of_a_repeated_key_counts_where_that_is_allowed() {
        assert_eq!(
            round_trip(r#"{"b":1,"a":1,"b":2,"a":2,"b":3,"c":0}"#),
            r#"{"a":2,"b":3,"c":0}"#
        );
    }

    #[test]
    fn numbers_keep_every_digit_and_their_place() {
        for same in [
            r#"{"a":-1,"iccid":89010303310033979663,"rssi":-71}"#,
            "[1,1E400,2,-123456789012345678901234567890,3,0.1,1734537600.123456789]",
            r#"[{"1":"99999999999999999999"},99999999999999999999]"#,
        ] {
            assert_eq!(round_trip(same), same);
        }
        let wide = JsonLimits {
            wide_numbers: true,
            ..JsonLimits::default()
        };
        let error = read(b"[99999999999999999999, x]", &wide).expect_err("not JSON");
        assert!(error.to_string().contains("column 24"), "{error}");
    }

    #[test]
    fn editor_artifacts_are_skipped_or_explained() {
        assert_eq!(round_trip("\u{feff}{\"a\":1}\r\n"), r#"{"a":1}"#);
        for (text, cause) in [
            ("{\r\n  // the lamp\r\n  \"a\":1}", "no comments"),
            ("{\"a\":1, # the lamp\n}", "no comments"),
            ("{\u{201c}a\u{201d}:1}", "double quotes"),
            ("{'a':1}", "double quotes"),
            ("{\u{a0}\"a\":1}", "invisible"),
            ("[1,2,]", "trailing comma at line 1 column 6"),
        ] {
            let error = read(text.as_bytes(), &JsonLimits::default()).expect_err(text);
            assert!(error.to_string().contains(cause), "{text}: {error}");
        }
    }

    #[test]
    fn integers_keep_all_their_digits_or_are_refused() {
        for good in [
            "18446744073709551615",
            "-9223372036854775808",
            "1e20",
            "-0",
            "1.5e-7",
        ] {
            assert!(parse(good.as_bytes(), &LIMITS).is_ok(), "{good}");
        }
        for bad in [
            "18446744073709551616",
            "-9223372036854775809",
            "1e999",
            "-1e999",
        ] {
            assert_eq!(parse_error(bad), JsonError::Number(bad.to_owned()), "{bad}");
        }
    }

    #[test]
    fn invalid_json_is_a_syntax_error() {
        for text in [
            "",
            "{",
            "tru",
            "1 2",
            "[1,]",
            "{\"a\" 1}",
            "\"\\ud800\"",
            "\"\n\"",
            "'a'",
            "01",
        ] {
            assert!(matches!(parse_error(text), JsonError::Syntax(_)), "{text}");
        }
        assert_eq!(parse(b"\"\xc3\x28\"", &LIMITS), Err(JsonError::Utf8));
    }

    #[test]
    fn strings_are_escaped() {
        let mut out = String::new();
        write_string(&mut out, "a\"\\\n\r\t\u{1}\u{1f}/ü\u{2028}");
        assert_eq!(out, "\"a\\\"\\\\\\n\\r\\t\\u0001\\u001f/ü\u{2028}\"");
        assert_eq!(
            serde_json::from_str::<String>(&out).unwrap(),
            "a\"\\\n\r\t\u{1}\u{1f}/ü\u{2028}"
        );
    }
}
