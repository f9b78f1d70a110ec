//! JSON from strangers: bounded before it is built, and written back without whitespace.
//!
//! [`parse`] first runs over the text once and counts (bytes, nesting, nodes, key lengths, digits); only a text
//! within its [`JsonLimits`] is built. Numbers keep all their digits, whatever their size. What is refused that other
//! parsers accept: keys that occur twice in one object, because two readers would see two documents. From a device, whose
//! text nobody reads after us, the last one counts, as it does for AWS.

mod build;
mod measure;
mod merge_patch;
mod number;
mod pointer;
mod write;

use serde::de::DeserializeSeed as _;
use serde_json::Value;
use thiserror::Error;

use build::Build;
use measure::Measured;

pub use build::{Json, Members};
pub use merge_patch::{difference, merged};
pub use number::Number;
pub use write::{write_number, write_string, write_value};

pub use pointer::escape_token;
pub(crate) use pointer::unescape_token;
pub(crate) use write::{write_display, write_list, write_members, write_u64};

/// Deepest nesting any caller can allow: the builder recurses once per level.
pub const DEPTH_MAX: usize = 120;

/// What a text may cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JsonLimits {
    /// Most bytes of text.
    pub bytes: usize,
    /// Most nested objects and arrays, the outermost included; never more than [`DEPTH_MAX`].
    pub depth: usize,
    /// Most values, the outermost included.
    pub nodes: usize,
    /// Most bytes of a key, as written.
    pub key_bytes: usize,
    /// Whether integers may have more than 64 bits, and other numbers be beyond the range of doubles.
    pub wide_numbers: bool,
    /// Whether a key may occur twice in one object: the last value counts.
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

/// Why a text is not acceptable JSON. Nothing was built.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum JsonError {
    /// The bytes are not UTF-8.
    #[error("not UTF-8")]
    Utf8,
    /// The text has too many bytes.
    #[error("longer than {max} bytes")]
    TooLarge {
        /// Most bytes allowed.
        max: usize,
    },
    /// Objects and arrays are nested too deep.
    #[error("more than {max} levels of nesting")]
    TooDeep {
        /// Most levels allowed.
        max: usize,
    },
    /// The text holds too many values.
    #[error("more than {max} values")]
    TooManyNodes {
        /// Most values allowed.
        max: usize,
    },
    /// A key is too long.
    #[error("a key is longer than {max} bytes")]
    KeyTooLong {
        /// Most bytes allowed.
        max: usize,
    },
    /// An integer does not fit 64 bits, or a number is beyond the range of doubles.
    #[error("the number {0} is out of range")]
    Number(String),
    /// A key occurs twice in one object.
    #[error("the key `{0}` occurs twice in one object")]
    DuplicateKey(String),
    /// The text is not JSON.
    #[error("{0}")]
    Syntax(String),
}

/// Builds a value of `serde_json`'s from bytes, if they are JSON within the limits.
pub fn parse(bytes: &[u8], limits: &JsonLimits) -> Result<Value, JsonError> {
    read(bytes, limits).map(Value::from)
}

/// Builds a value from bytes, if they are JSON within the limits. A byte-order mark before it is skipped.
pub fn read(bytes: &[u8], limits: &JsonLimits) -> Result<Json, JsonError> {
    if bytes.len() > limits.bytes {
        return Err(JsonError::TooLarge { max: limits.bytes });
    }
    let text = str::from_utf8(bytes).map_err(|_utf8| JsonError::Utf8)?;
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let Measured { notes, readable } = Measured::of(text, limits)?;
    let text = readable.as_deref().unwrap_or(text);
    let mut deserializer = serde_json::Deserializer::from_str(text);
    Build(&notes)
        .deserialize(&mut deserializer)
        .and_then(|value| deserializer.end().map(|()| value))
        .map_err(|error| match notes.twice.take() {
            Some(key) => JsonError::DuplicateKey(shown(&key)),
            None => JsonError::Syntax(describe(text, &error)),
        })
}

/// What the parser says, and the cause where people are known to stumble: JSON as editors and other languages write it.
fn describe(text: &str, error: &serde_json::Error) -> String {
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

/// The beginning of a text that may be long.
pub fn shown(text: &str) -> String {
    const CHARACTERS_MAX: usize = 64;
    match text.char_indices().nth(CHARACTERS_MAX) {
        Some((end, _)) => format!("{}…", text.get(..end).unwrap_or_default()),
        None => text.to_owned(),
    }
}

/// The members of a spec. Its length is for whoever stores it to bound.
pub fn members(spec: &str) -> Result<Members, JsonError> {
    let limits = JsonLimits {
        bytes: usize::MAX,
        nodes: usize::MAX,
        key_bytes: usize::MAX,
        depth: DEPTH_MAX,
        wide_numbers: true,
        repeated_keys: false,
    };
    match read(spec.as_bytes(), &limits)? {
        Json::Object(members) => Ok(members),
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

    fn refused(text: &str) -> JsonError {
        parse(text.as_bytes(), &LIMITS).expect_err(text)
    }

    #[test]
    fn limits_hold_before_anything_is_built() {
        assert_eq!(refused(&" ".repeat(101)), JsonError::TooLarge { max: 100 });
        assert_eq!(refused("[[[[1]]]]"), JsonError::TooDeep { max: 3 });
        assert_eq!(refused(&"[".repeat(90)), JsonError::TooDeep { max: 3 });
        assert_eq!(refused("[1,2,3,4,5,6]"), JsonError::TooManyNodes { max: 6 });
        assert_eq!(refused(r#"{"abcde":1}"#), JsonError::KeyTooLong { max: 4 });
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
        assert_eq!(refused(r#"{"a":1,"a":1}"#), twice);
        let escaped = parse(br#"{"a":1,"\u0061":1}"#, &JsonLimits::default());
        assert_eq!(escaped, Err(twice));
        assert!(parse(br#"{"a":{"b":1},"b":1}"#, &LIMITS).is_ok());
    }

    /// What is written again of a text that a device may send.
    fn rewritten(text: &str) -> String {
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
            rewritten(r#"{"b":1,"a":1,"b":2,"a":2,"b":3,"c":0}"#),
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
            assert_eq!(rewritten(same), same);
        }
        let wide = JsonLimits {
            wide_numbers: true,
            ..JsonLimits::default()
        };
        let error = read(b"[99999999999999999999, x]", &wide).expect_err("not JSON");
        assert!(error.to_string().contains("column 24"), "{error}");
    }

    #[test]
    fn what_editors_add_is_skipped_or_named() {
        assert_eq!(rewritten("\u{feff}{\"a\":1}\r\n"), r#"{"a":1}"#);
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
            assert_eq!(refused(bad), JsonError::Number(bad.to_owned()), "{bad}");
        }
    }

    #[test]
    fn what_is_not_json_is_a_syntax_error() {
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
            assert!(matches!(refused(text), JsonError::Syntax(_)), "{text}");
        }
        assert_eq!(parse(b"\"\xc3\x28\"", &LIMITS), Err(JsonError::Utf8));
    }

    #[test]
    fn strings_are_escaped_as_json_wants() {
        let mut out = String::new();
        write_string(&mut out, "a\"\\\n\r\t\u{1}\u{1f}/ü\u{2028}");
        assert_eq!(out, "\"a\\\"\\\\\\n\\r\\t\\u0001\\u001f/ü\u{2028}\"");
        assert_eq!(
            serde_json::from_str::<String>(&out).unwrap(),
            "a\"\\\n\r\t\u{1}\u{1f}/ü\u{2028}"
        );
    }
}
