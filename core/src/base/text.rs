//! Text files as editors save them: with a byte order mark, in UTF-16, or in a code page that names itself nowhere.

use std::borrow::Cow;

use thiserror::Error;

/// Why bytes are not text that can be read without guessing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum NotText {
    /// A code page, or not text at all.
    #[error("line {line} is not UTF-8: save the file as UTF-8")]
    Encoding {
        /// The first line with such a byte, from 1.
        line: usize,
    },
    /// It says that it is UTF-16 and is not.
    #[error("the file begins as UTF-16 but is not valid UTF-16: save it as UTF-8")]
    Broken,
}

/// The text of a file: UTF-8, or UTF-16 as Windows saves it; without its byte order mark.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let wide = |bytes: &[u8], number: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes.as_chunks::<2>();
        let units = pairs.iter().copied().map(number);
        let text: Result<String, _> = char::decode_utf16(units).collect();
        // A NUL is in no text: UTF-32 looks like UTF-16 full of them.
        let text = text
            .ok()
            .filter(|text| rest.is_empty() && !text.contains('\0'));
        text.map(Cow::Owned).ok_or(NotText::Broken)
    };
    match bytes {
        [0xFF, 0xFE, rest @ ..] => wide(rest, u16::from_le_bytes),
        [0xFE, 0xFF, rest @ ..] => wide(rest, u16::from_be_bytes),
        // Whatever is read here begins with a character of ASCII.
        [1..=0x7F, 0, ..] => wide(bytes, u16::from_le_bytes),
        [0, 1..=0x7F, ..] => wide(bytes, u16::from_be_bytes),
        _ => {
            let bytes = bytes.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(bytes);
            str::from_utf8(bytes).map(Cow::Borrowed).map_err(|error| {
                let before = bytes.get(..error.valid_up_to()).unwrap_or_default();
                let line = before.split(|byte| *byte == b'\n').count();
                NotText::Encoding { line }
            })
        },
    }
}

/// The text of a file as Excel saves it in western countries. That is a guess, of which people have to be told. `None` for what
/// is no text, or says that it is UTF-8.
pub fn windows_1252(bytes: &[u8]) -> Option<String> {
    /// From 0x80. All other bytes are those of Latin-1.
    const OWN: &str = "€\u{81}‚ƒ„…†‡ˆ‰Š‹Œ\u{8d}Ž\u{8f}\u{90}‘’“”•–—˜™š›œ\u{9d}žŸ";
    let character = |byte: u8| {
        let own = byte
            .checked_sub(0x80)
            .and_then(|at| OWN.chars().nth(at.into()));
        own.unwrap_or_else(|| char::from(byte))
    };
    let is_other = bytes.contains(&0) || bytes.starts_with(b"\xEF\xBB\xBF");
    (!is_other).then(|| bytes.iter().copied().map(character).collect())
}

/// Splits a text into its number and the factor of its unit, and multiplies.
pub fn quantity(text: &str, units: &[(&str, u64)]) -> Option<u64> {
    let text = text.trim();
    let digits = text
        .find(|c: char| !c.is_ascii_digit())
        .unwrap_or(text.len());
    let (number, unit) = text.split_at_checked(digits)?;
    let factor = units.iter().find(|(name, _)| *name == unit.trim())?.1;
    number.parse::<u64>().ok()?.checked_mul(factor)
}

/// Formats a value in the largest unit that divides it. The inverse of [`quantity`].
pub fn quantity_text(value: u64, units: &[(&str, u64)]) -> String {
    let best = units
        .iter()
        .filter(|(_, factor)| value >= *factor && value.is_multiple_of(*factor))
        .max_by_key(|(_, factor)| *factor);
    let (unit, factor) = best.or_else(|| units.first()).copied().unwrap_or(("", 1));
    format!("{}{unit}", value / factor)
}

/// Whether a terminal shows a character in its place and does nothing else: no control character, none that turns the
/// direction of the line, ends it or is not seen. The joiners that scripts of people need stay.
pub fn is_plain(character: char) -> bool {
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

/// A text with escapes, such as `\\u{202e}`, for what does more than be seen.
pub fn plain(text: &str) -> Cow<'_, str> {
    if text.chars().all(is_plain) {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len() + 16);
    for character in text.chars() {
        if is_plain(character) {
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
    fn the_code_page_of_excel_is_latin_1_with_more() {
        assert_eq!(windows_1252(b"a\x80\x96\x9F\xB0").as_deref(), Some("a€–Ÿ°"));
        assert_eq!(windows_1252(b"PK\x03\x04\0\xB0"), None);
    }

    #[test]
    fn what_would_have_to_be_guessed_is_refused_by_line() {
        let latin_1 = decode(b"[node]\n# f\xFCr\n");
        assert_eq!(latin_1, Err(NotText::Encoding { line: 2 }));
        assert_eq!(decode(b"\xFF\xFEa"), Err(NotText::Broken), "half a unit");
        let utf_32 = decode(b"\xFF\xFE\0\0a\0\0\0");
        assert_eq!(utf_32, Err(NotText::Broken));
        assert!(decode(b"\x30\x82\x01\x0a\xFF").is_err(), "DER");
    }
}
