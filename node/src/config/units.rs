//! Human-readable quantities: `30s`, `1500ms`, `8KiB`.

use std::{fmt, net::SocketAddr, time::Duration};

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{Error, Unexpected, Visitor},
};
use umbel_core::{
    text::{format_quantity, parse_quantity},
    time::{parse_span, span_text},
};

/// A span of time: `250ms`, `30s`, `10m`, `1h`, `7d`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span(pub(super) Duration);

/// A size: plain bytes, `8KiB`, `64MiB`, `1GiB`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Size(pub(super) u64);

/// A string or a list of strings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, expecting = "expected a string or a list of strings")]
pub(super) enum StringOrList {
    One(String),
    Many(Vec<String>),
}

impl StringOrList {
    pub(super) fn all(&self) -> &[String] {
        match self {
            Self::One(item) => std::slice::from_ref(item),
            Self::Many(items) => items,
        }
    }
}

const OFF: &str = "off";

const SIZES: [(&str, u64); 5] = [
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("", 1),
    ("B", 1),
];

/// A bind address, or `off`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Bind(pub(super) Option<SocketAddr>);

impl Span {
    pub(super) fn parse(text: &str) -> Option<Self> {
        parse_span(text).map(Self)
    }
}

impl Size {
    fn parse(text: &str) -> Option<Self> {
        parse_quantity(text, &SIZES).map(Self)
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&span_text(self.0))
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format_quantity(self.0, &SIZES))
    }
}

impl Serialize for Span {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl Serialize for Size {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Span {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(SpanVisitor)
    }
}

impl Serialize for Bind {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Some(address) => serializer.collect_str(&address),
            None => serializer.serialize_str(OFF),
        }
    }
}

impl<'de> Deserialize<'de> for Bind {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        if text == OFF {
            return Ok(Self(None));
        }
        let address = text.parse().map_err(|_no_address| {
            D::Error::custom(format!(
                "`{text}` is not an address; write 127.0.0.1:8080 or off"
            ))
        })?;
        Ok(Self(Some(address)))
    }
}

struct SpanVisitor;

impl Visitor<'_> for SpanVisitor {
    type Value = Span;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a time with its unit, such as \"30s\"")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Span, E> {
        Span::parse(text).ok_or_else(|| {
            E::custom(format!(
                "`{text}` is not a duration; write 250ms, 30s, 10m, 1h or 7d"
            ))
        })
    }
}

impl<'de> Deserialize<'de> for Size {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(SizeVisitor)
    }
}

struct SizeVisitor;

impl Visitor<'_> for SizeVisitor {
    type Value = Size;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a number of bytes, or a size such as \"8KiB\"")
    }

    fn visit_i64<E: Error>(self, bytes: i64) -> Result<Size, E> {
        u64::try_from(bytes)
            .map(Size)
            .map_err(|_negative| E::invalid_value(Unexpected::Signed(bytes), &self))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Size, E> {
        Size::parse(text).ok_or_else(|| {
            E::custom(format!(
                "`{text}` is not a size; write 4096, 8KiB, 64MiB or 1GiB"
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_are_read_as_written_and_shown_in_their_largest_unit() {
        for (text, millis, formatted) in [
            ("250ms", 250, "250ms"),
            ("30s", 30_000, "30s"),
            ("90s", 90_000, "90s"),
            ("120s", 120_000, "2m"),
            ("0s", 0, "0ms"),
        ] {
            let span = Span::parse(text).unwrap();
            assert_eq!(span.0.as_millis(), millis);
            assert_eq!(span.to_string(), formatted);
        }
        assert_eq!(Size::parse("8KiB").unwrap().0, 8192);
        assert_eq!(Size(8192).to_string(), "8KiB");
        assert_eq!(Size(1000).to_string(), "1000B");
        for bad in [
            "",
            "s",
            "3 weeks",
            "-1s",
            "99999999999999999999s",
            "18446744073709551615d",
        ] {
            assert!(Span::parse(bad).is_none(), "{bad}");
        }
    }
    #[test]
    fn an_invalid_quantity_is_rejected_with_an_example() {
        #[derive(Debug, Deserialize)]
        #[expect(dead_code, reason = "only deserialized")]
        struct Keys {
            drain: Option<Span>,
            cache: Option<Size>,
        }

        for (text, expected) in [
            (
                "drain = 30",
                "integer `30`, expected a time with its unit, such as \"30s\"",
            ),
            ("drain = \"half an hour\"", "write 250ms, 30s"),
            ("cache = -1", "integer `-1`, expected a number of bytes"),
            (
                "cache = 1.5",
                "floating point `1.5`, expected a number of bytes",
            ),
            ("cache = \"64MB\"", "write 4096, 8KiB"),
        ] {
            let error = toml::from_str::<Keys>(text).expect_err(text).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
