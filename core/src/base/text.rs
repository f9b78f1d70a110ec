//! Decoding of text files: byte order marks, UTF-16 and undeclared code pages.

use std::borrow::Cow;

use thiserror::Error;

/// The bytes cannot be decoded without guessing their encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum TextEncodingError {
    /// A code page, or not text at all.
    #[error("line {line} is not UTF-8: save the file as UTF-8")]
    Encoding {
        /// The first line with an invalid byte, starting at 1.
        line: usize,
    },
    /// The file starts like UTF-16 but is invalid.
    #[error("the file begins as UTF-16 but is not valid UTF-16: save it as UTF-8")]
    InvalidUtf16,
}

/// Decodes UTF-8 or UTF-16 and strips the byte order mark.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, TextEncodingError> {
    let decode_utf16 = |bytes: &[u8], to_u16: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes.as_chunks::<2>();
        let units = pairs.iter().copied().map(to_u16);
        let text: Result<String, _> = char::decode_utf16(units).collect();
        // Reject NUL characters, because UTF-32 looks like UTF-16 with many of them.
        let text = text
            .ok()
            .filter(|text| rest.is_empty() && !text.contains('\0'));
        text.map(Cow::Owned).ok_or(TextEncodingError::InvalidUtf16)
    };

    match bytes {
        [0xFF, 0xFE, rest @ ..] => decode_utf16(rest, u16::from_le_bytes),
        [0xFE, 0xFF, rest @ ..] => decode_utf16(rest, u16::from_be_bytes),
        // No byte order mark. All supported file formats start with an ASCII character.
        [1..=0x7F, 0, ..] => decode_utf16(bytes, u16::from_le_bytes),
        [0, 1..=0x7F, ..] => decode_utf16(bytes, u16::from_be_bytes),
        _ => {
            let bytes = bytes.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(bytes);
            str::from_utf8(bytes).map(Cow::Borrowed).map_err(|error| {
                let valid_prefix = bytes.get(..error.valid_up_to()).unwrap_or_default();
                let line = valid_prefix.split(|byte| *byte == b'\n').count();
                TextEncodingError::Encoding { line }
            })
        },
    }
}

/// Decodes Windows-1252, which Excel uses in western locales. This is a guess, so the caller must
/// warn the user. Returns `None` for binary data and for files with a UTF-8 byte order mark.
pub fn decode_windows_1252(bytes: &[u8]) -> Option<String> {
    /// The characters from 0x80 on. All other bytes match Latin-1.
    const HIGH_CHARS: &str = "€\u{81}‚ƒ„…†‡ˆ‰Š‹Œ\u{8d}Ž\u{8f}\u{90}‘’“”•–—˜™š›œ\u{9d}žŸ";
    let decode_byte = |byte: u8| {
        let high_char = byte
            .checked_sub(0x80)
            .and_then(|index| HIGH_CHARS.chars().nth(index.into()));
        high_char.unwrap_or_else(|| char::from(byte))
    };
    let is_other_encoding = bytes.contains(&0) || bytes.starts_with(b"\xEF\xBB\xBF");
    (!is_other_encoding).then(|| bytes.iter().copied().map(decode_byte).collect())
}

/// Parses a number with a unit and multiplies it by the unit's factor.
pub fn parse_quantity(text: &str, units: &[(&str, u64)]) -> Option<u64> {
    let text = text.trim();
    let digit_count = text
        .find(|c: char| !c.is_ascii_digit())
        .unwrap_or(text.len());
    let (number, unit) = text.split_at_checked(digit_count)?;
    let factor = units.iter().find(|(name, _)| *name == unit.trim())?.1;
    number.parse::<u64>().ok()?.checked_mul(factor)
}

/// Formats a value in the largest unit that divides it. The inverse of [`parse_quantity`].
pub fn format_quantity(value: u64, units: &[(&str, u64)]) -> String {
    let largest_unit = units
        .iter()
        .filter(|(_, factor)| value >= *factor && value.is_multiple_of(*factor))
        .max_by_key(|(_, factor)| *factor);
    let (unit, factor) = largest_unit
        .or_else(|| units.first())
        .copied()
        .unwrap_or(("", 1));
    format!("{}{unit}", value / factor)
}

/// Returns false for control, bidirectional, line separator and invisible characters. Joiners are
/// allowed, because some scripts need them.
pub fn is_terminal_safe(character: char) -> bool {
    !character.is_control()
        && !matches!(
            character,
            '\u{ad}'
                | '\u{61c}'
                | '\u{180e}'
                | '\u{200b}'
                | '\u{200e}'..='\u{200f}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2060}'..='\u{206f}'
                | '\u{feff}'
                | '\u{fff9}'..='\u{fffb}'
                | '\u{e0000}'..='\u{e007f}'
        )
}

/// Escapes the characters that are unsafe on a terminal, as in `\u{202e}`.
pub fn escape_text(text: &str) -> Cow<'_, str> {
    if text.chars().all(is_terminal_safe) {
        return Cow::Borrowed(text);
    }

    let mut out = String::with_capacity(text.len() + 16);
    for character in text.chars() {
        if is_terminal_safe(character) {
            out.push(character);
        } else {
            out.extend(character.escape_default());
        }
    }
    Cow::Owned(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "[node]\r\n# für Köln 🦀\n";

    fn utf16(to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        TEXT.encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn text_reads_the_same_however_it_was_saved() {
        let (little, big) = (utf16(u16::to_le_bytes), utf16(u16::to_be_bytes));
        for saved in [
            TEXT.as_bytes().to_vec(),
            [b"\xEF\xBB\xBF", TEXT.as_bytes()].concat(),
            [b"\xFF\xFE", little.as_slice()].concat(),
            [b"\xFE\xFF", big.as_slice()].concat(),
            little,
            big,
        ] {
            assert_eq!(decode(&saved).as_deref(), Ok(TEXT), "{saved:x?}");
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn windows_1252_extends_latin_1() {
        assert_eq!(
            decode_windows_1252(b"a\x80\x96\x9F\xB0").as_deref(),
            Some("a€–Ÿ°")
        );
        assert_eq!(decode_windows_1252(b"PK\x03\x04\0\xB0"), None);
    }

    #[test]
    fn unknown_encodings_are_rejected_with_the_line_number() {
        let latin_1 = decode(b"[node]\n# f\xFCr\n");
        assert_eq!(latin_1, Err(TextEncodingError::Encoding { line: 2 }));
        assert_eq!(
            decode(b"\xFF\xFEa"),
            Err(TextEncodingError::InvalidUtf16),
            "incomplete code unit"
        );
        let utf_32 = decode(b"\xFF\xFE\0\0a\0\0\0");
        assert_eq!(utf_32, Err(TextEncodingError::InvalidUtf16));
        assert!(decode(b"\x30\x82\x01\x0a\xFF").is_err(), "DER");
    }
}
