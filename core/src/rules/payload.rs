//! Parses a JSON payload in one pass.
//!
//! `serde_json` returns the digits of a number only as a raw value, and then reads nested values
//! once per level. Even for a flat object, that takes several times as long.

use std::borrow::Cow;

use super::{
    number::Number,
    value::{Field, Value},
    wanted::WantedFields,
};

/// A payload that is nested deeper counts as binary.
const DEPTH_MAX: usize = 32;

/// A parsed item, and the position after it. A position that is passed by value stays in a register.
type ReadResult<T> = Option<(T, usize)>;

impl<'a> Value<'a> {
    /// The result may omit top-level fields that are not in `wanted_fields`.
    pub(super) fn parse(bytes: &'a [u8], wanted_fields: WantedFields) -> Option<Self> {
        let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
        let reader = Reader(str::from_utf8(bytes).ok()?);
        let (value, end) = reader.value(0, 0, wanted_fields)?;
        reader.token(end).is_none().then_some(value)
    }
}

#[derive(Clone, Copy)]
struct Reader<'a>(&'a str);

#[expect(
    clippy::inline_always,
    reason = "a call costs as much as reading a scalar"
)]
impl<'a> Reader<'a> {
    fn byte(self, offset: usize) -> Option<u8> {
        self.0.as_bytes().get(offset).copied()
    }

    /// Skips whitespace, and returns the next byte with its own position.
    #[inline(always)]
    fn token(self, mut offset: usize) -> ReadResult<u8> {
        loop {
            let byte = self.byte(offset)?;
            // The first comparison decides for compact JSON.
            if byte > b' ' || !matches!(byte, b' ' | b'\t' | b'\n' | b'\r') {
                return Some((byte, offset));
            }
            offset += 1;
        }
    }

    #[inline(always)]
    fn after(self, expected: u8, offset: usize) -> Option<usize> {
        let (byte, offset) = self.token(offset)?;
        (byte == expected).then_some(offset + 1)
    }

    fn value(
        self,
        offset: usize,
        depth: usize,
        wanted_fields: WantedFields,
    ) -> ReadResult<Value<'a>> {
        let (_, offset) = self.token(offset)?;

        Some(match self.0.as_bytes().get(offset..)? {
            [b'{', ..] => {
                let mut fields = Vec::new();
                let end = self.list(offset, b'}', depth, |offset| {
                    self.field(offset, depth + 1, wanted_fields, &mut fields)
                })?;
                (Value::Object(fields.into()), end)
            },
            [b'[', ..] => {
                let mut items = Vec::new();
                let end = self.list(offset, b']', depth, |offset| {
                    let (item, end) = self.value(offset, depth + 1, WantedFields::ALL)?;
                    items.push(item);
                    Some(end)
                })?;
                (Value::Array(items.into()), end)
            },
            [b'"', ..] => {
                let (text, end) = self.string(offset + 1)?;
                (Value::Text(text), end)
            },
            [b'n', b'u', b'l', b'l', ..] => (Value::Null, offset + 4),
            [b't', b'r', b'u', b'e', ..] => (Value::Bool(true), offset + 4),
            [b'f', b'a', b'l', b's', b'e', ..] => (Value::Bool(false), offset + 5),
            _ => {
                let end = self.number(offset)?;
                (Value::Number(Number(self.0.get(offset..end)?.into())), end)
            },
        })
    }

    /// Reads the items between the bracket at `offset` and the bracket `closing_byte`.
    #[inline(always)]
    fn list(
        self,
        mut offset: usize,
        closing_byte: u8,
        depth: usize,
        mut read_item: impl FnMut(usize) -> Option<usize>,
    ) -> Option<usize> {
        if let Some(offset) = self.after(closing_byte, offset + 1) {
            return Some(offset);
        }
        if depth >= DEPTH_MAX {
            return None;
        }

        loop {
            let separator;
            (separator, offset) = self.token(read_item(offset + 1)?)?;
            if separator != b',' {
                return (separator == closing_byte).then_some(offset + 1);
            }
        }
    }

    #[inline(always)]
    fn field(
        self,
        offset: usize,
        depth: usize,
        wanted_fields: WantedFields,
        fields: &mut Vec<Field<'a>>,
    ) -> Option<usize> {
        let start = self.after(b'"', offset)?;
        if let Some(name) = self.plain_string(start)
            && !wanted_fields.contains(name)
        {
            return self.skip(self.after(b':', start + name.len() + 1)?, depth);
        }

        let (name, offset) = self.string(start)?;
        let (value, end) = self.value(self.after(b':', offset)?, depth, WantedFields::ALL)?;
        fields.push((name, value));
        Some(end)
    }

    /// Validates a value without keeping it.
    #[inline(always)]
    fn skip(self, offset: usize, depth: usize) -> Option<usize> {
        match self.token(offset)? {
            (b'"', offset) if let Some(text) = self.plain_string(offset + 1) => {
                Some(offset + text.len() + 2)
            },
            (b'-' | b'0'..=b'9', offset) => self.number(offset),
            _ => Some(self.value(offset, depth, WantedFields::NONE)?.1),
        }
    }

    /// `start` follows the opening quote.
    fn string(self, start: usize) -> ReadResult<Cow<'a, str>> {
        if let Some(text) = self.plain_string(start) {
            let end = start + text.len();
            return Some((self.0.get(start..end)?.into(), end + 1));
        }
        let (text, end) = self.escaped_string(start - 1)?;
        Some((text.into(), end))
    }

    /// Returns the content of a string that has no escapes.
    #[inline(always)]
    fn plain_string(self, start: usize) -> Option<&'a [u8]> {
        let rest = self.0.as_bytes().get(start..)?;
        let (text, rest) = rest.split_at_checked(plain_bytes(rest))?;
        (rest.first() == Some(&b'"')).then_some(text)
    }

    #[cold]
    fn escaped_string(self, quote_offset: usize) -> ReadResult<String> {
        let mut strings =
            serde_json::Deserializer::from_str(self.0.get(quote_offset..)?).into_iter();
        Some((strings.next()?.ok()?, quote_offset + strings.byte_offset()))
    }

    #[inline(always)]
    fn number(self, mut offset: usize) -> Option<usize> {
        offset += usize::from(self.byte(offset)? == b'-');
        offset = if self.byte(offset)? == b'0' {
            offset + 1
        } else {
            self.digits(offset)?
        };

        if self.byte(offset) == Some(b'.') {
            offset = self.digits(offset + 1)?;
        }
        if matches!(self.byte(offset), Some(b'e' | b'E')) {
            offset += usize::from(matches!(self.byte(offset + 1)?, b'+' | b'-'));
            offset = self.digits(offset + 1)?;
        }
        Some(offset)
    }

    #[inline(always)]
    fn digits(self, start: usize) -> Option<usize> {
        let mut offset = start;
        while self.byte(offset).is_some_and(|byte| byte.is_ascii_digit()) {
            offset += 1;
        }
        (offset > start).then_some(offset)
    }
}

/// Counts the bytes before the first quote, backslash or control character, eight at a time.
#[expect(clippy::inline_always, reason = "most strings are short")]
#[inline(always)]
fn plain_bytes(bytes: &[u8]) -> usize {
    let splat = |byte| u64::from_le_bytes([byte; 8]);
    // Sets the high bit of the first byte that is below `limit`.
    let mask_bytes_below =
        |chunk: u64, limit| chunk.wrapping_sub(splat(limit)) & !chunk & splat(0x80);

    let mut rest = bytes;
    while let Some((chunk, next)) = rest.split_first_chunk() {
        let chunk = u64::from_le_bytes(*chunk);
        // Flipping one bit puts the quote directly after the control characters.
        let mask =
            mask_bytes_below(chunk ^ splat(2), b'!') | mask_bytes_below(chunk ^ splat(b'\\'), 1);
        if mask != 0 {
            return bytes.len() - rest.len() + mask.trailing_zeros() as usize / 8;
        }
        rest = next;
    }

    bytes.len() - rest.len()
        + rest
            .iter()
            .take_while(|byte| !matches!(byte, b'"' | b'\\' | ..b' '))
            .count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::{budget::Budget, tests::Fixed};

    #[test]
    fn a_damaged_payload_is_read_as_serde_json_reads_it() {
        let valid =
            r#" {"a":[10,-0.5E+1,{},[]], "b\n":"\ud83d\ude00x","":[true,false ,null],"c":"d"} "#;
        // Rules write 1.0 as 1.
        let normalize = |text: &str| {
            Some(
                serde_json::from_str::<serde_json::Value>(text)
                    .ok()?
                    .to_string()
                    .replace(".0", ""),
            )
        };
        for range in (0..valid.len()).flat_map(|at| [at..at, at..at + 1]) {
            for insert in "[]{}\",:\\ \t.eE+0é-".split("") {
                let mut text = valid.to_owned();
                text.replace_range(range.clone(), insert);
                let parse = |fields| Value::parse(text.as_bytes(), fields);
                let actual = parse(WantedFields::ALL).map(|value| {
                    normalize(&value.to_json(&Budget::new(&Fixed, usize::MAX)).unwrap()).unwrap()
                });
                assert_eq!(actual, normalize(&text), "{text}");
                assert_eq!(
                    parse(WantedFields::NONE).is_some(),
                    actual.is_some(),
                    "{text}"
                );
            }
        }
    }

    #[test]
    fn the_depth_limit_applies_also_to_unwanted_fields() {
        for fields in [WantedFields::ALL, WantedFields::NONE] {
            let nested = |depth| r#"{"a":"#.repeat(depth) + "1" + &"}".repeat(depth);
            assert!(Value::parse(nested(DEPTH_MAX).as_bytes(), fields).is_some());
            assert!(Value::parse(nested(DEPTH_MAX + 1).as_bytes(), fields).is_none());
        }
    }
}
