//! Parses a JSON payload in one pass.
//!
//! `serde_json` returns the digits of a number only as a raw value, and then reads nested values
//! once per level.

use std::borrow::Cow;

use super::{number::Number, value::Value};

/// A payload that is nested deeper counts as binary.
const DEPTH_MAX: usize = 32;

impl<'a> Value<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let text = str::from_utf8(bytes).ok()?.trim_start_matches('\u{feff}');
        let mut reader = Reader { text, at: 0 };
        reader.value(0).filter(|_| reader.token().is_none())
    }
}

struct Reader<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> Reader<'a> {
    fn rest(&self) -> &'a [u8] {
        self.text.as_bytes().get(self.at..).unwrap_or_default()
    }

    /// Returns the number of skipped bytes.
    fn skip(&mut self, accepts: impl Fn(u8) -> bool) -> usize {
        let rest = self.rest();
        let count = rest
            .iter()
            .position(|byte| !accepts(*byte))
            .unwrap_or(rest.len());
        self.at += count;
        count
    }

    fn take<const N: usize>(&mut self, expected: [u8; N]) -> bool {
        let is_next = self.rest().first_chunk() == Some(&expected);
        self.at += if is_next { N } else { 0 };
        is_next
    }

    /// Skips whitespace, and returns the next byte without consuming it.
    fn token(&mut self) -> Option<u8> {
        match *self.rest().first()? {
            ..=b' ' => {},
            byte => return Some(byte),
        }
        self.skip(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r'));
        self.rest().first().copied()
    }

    fn take_token(&mut self, expected: u8) -> Option<()> {
        (self.token()? == expected).then(|| self.at += 1)
    }

    #[expect(
        clippy::inline_always,
        reason = "the call costs as much as reading a scalar"
    )]
    #[inline(always)]
    fn value(&mut self, depth: usize) -> Option<Value<'a>> {
        Some(match self.token()? {
            _ if depth > DEPTH_MAX => return None,
            b'{' => Value::Object(
                self.list(b'}', depth, |reader| {
                    let name = reader.string()?;
                    reader.take_token(b':')?;
                    Some((name, reader.value(depth + 1)?))
                })?
                .into(),
            ),
            b'[' => Value::Array(
                self.list(b']', depth, |reader| reader.value(depth + 1))?
                    .into(),
            ),
            b'"' => Value::Text(self.string()?),
            b'n' if self.take(*b"null") => Value::Null,
            b't' if self.take(*b"true") => Value::Bool(true),
            b'f' if self.take(*b"false") => Value::Bool(false),
            _ => Value::Number(Number(self.number()?.into())),
        })
    }

    #[inline(never)]
    fn list<T>(
        &mut self,
        end: u8,
        depth: usize,
        item: impl Fn(&mut Self) -> Option<T>,
    ) -> Option<Vec<T>> {
        self.at += 1;
        let mut items = Vec::with_capacity(if depth == 0 { 32 } else { 0 });
        while self.take_token(end).is_none() {
            if !items.is_empty() {
                self.take_token(b',')?;
            }
            items.push(item(self)?);
        }
        Some(items)
    }

    #[expect(
        clippy::inline_always,
        reason = "the call costs as much as reading a short string"
    )]
    #[inline(always)]
    fn string(&mut self) -> Option<Cow<'a, str>> {
        self.take_token(b'"')?;
        let start = self.at;
        self.at += plain_bytes(self.rest());
        if self.take(*b"\"") {
            return self.text.get(start..self.at - 1).map(Cow::from);
        }
        self.escaped_string(start - 1).map(Cow::from)
    }

    #[cold]
    fn escaped_string(&mut self, quote: usize) -> Option<String> {
        let mut strings = serde_json::Deserializer::from_str(self.text.get(quote..)?).into_iter();
        let text = strings.next()?.ok();
        self.at = quote + strings.byte_offset();
        text
    }

    fn number(&mut self) -> Option<&'a str> {
        let start = self.at;
        let digits =
            |reader: &mut Self| (reader.skip(|byte| byte.is_ascii_digit()) > 0).then_some(());
        self.take(*b"-");
        if !self.take(*b"0") {
            digits(self)?;
        }
        if self.take(*b".") {
            digits(self)?;
        }
        if self.take(*b"e") || self.take(*b"E") {
            let _is_signed = self.take(*b"+") || self.take(*b"-");
            digits(self)?;
        }
        self.text.get(start..self.at)
    }
}

/// Counts the bytes before the first quote, backslash or control character, eight at a time.
#[inline]
fn plain_bytes(bytes: &[u8]) -> usize {
    let all = |byte| u64::from_le_bytes([byte; 8]);
    // Sets the high bit of the first byte that is below `limit`.
    let below = |word: u64, limit| word.wrapping_sub(all(limit)) & !word & all(0x80);
    let (words, tail) = bytes.as_chunks::<8>();
    for (index, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        let found = below(word ^ all(b'"'), 1) | below(word ^ all(b'\\'), 1) | below(word, b' ');
        if found != 0 {
            return index * 8 + found.trailing_zeros() as usize / 8;
        }
    }
    words.len() * 8
        + tail
            .iter()
            .take_while(|byte| !matches!(byte, b'"' | b'\\' | ..b' '))
            .count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_payload_is_read_as_serde_json_reads_it() {
        let valid =
            r#" {"a":[10,-0.5E+1,{},[]], "b\n":"\ud83d\ude00x","":[true,false ,null],"c":"d"} "#;
        // Rules write 1.0 as 1.
        let read = |text: &str| {
            Some(
                serde_json::from_str::<serde_json::Value>(text)
                    .ok()?
                    .to_string()
                    .replace(".0", ""),
            )
        };
        for cut in (0..valid.len()).flat_map(|at| [at..at, at..at + 1]) {
            for insert in "[]{}\",:\\ \t.eE+0é-".split("") {
                let mut text = valid.to_owned();
                text.replace_range(cut.clone(), insert);
                let ours =
                    Value::parse(text.as_bytes()).map(|value| read(&value.to_json()).unwrap());
                assert_eq!(ours, read(&text), "{text}");
            }
        }
    }
}
