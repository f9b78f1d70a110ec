//! Repairs what firmware commonly gets wrong in JSON, so that one bad value does not cost the others.

use std::borrow::Cow;

use super::DecodeError;
use crate::text::NotText;

/// UTF-8, or UTF-16 from a file that Windows saved. In JSON, bytes that are not UTF-8 are read as Latin-1.
pub(crate) fn text(payload: &[u8]) -> Result<Cow<'_, str>, DecodeError> {
    let cause = match str::from_utf8(payload) {
        Ok(text) => return Ok(Cow::Borrowed(text)),
        Err(cause) => cause,
    };
    let is_json = matches!(payload.trim_ascii_start().first(), Some(b'{' | b'['));
    match crate::text::decode(payload) {
        Err(NotText::Encoding { .. }) if is_json => {
            let chunks = payload.utf8_chunks().flat_map(|chunk| {
                let latin_1 = chunk.invalid().iter().copied().map(char::from);
                chunk.valid().chars().chain(latin_1)
            });
            Ok(Cow::Owned(chunks.collect()))
        },
        read => read.map_err(|_not_text| DecodeError::malformed("text", cause)),
    }
}

/// Whether a word is how Python, JavaScript, `printf` or Arduino write a number that is not finite.
pub(super) fn is_not_finite(word: &str) -> bool {
    let word = word.strip_prefix(['-', '+']).unwrap_or(word);
    let mut known = ["nan", "nan(ind)", "inf", "infinity", "ovf"].into_iter();
    known.any(|known| word.eq_ignore_ascii_case(known))
}

/// The JSON with each bare `NaN` or `inf` replaced by the string `"NaN"`; `None` if it has none.
pub(crate) fn quote_not_finite(json: &str) -> Option<String> {
    let (mut repaired, mut copied, mut start) = (String::new(), 0, 0);
    let (mut in_string, mut is_escaped) = (false, false);
    for (at, byte) in json.bytes().enumerate() {
        if in_string {
            in_string = is_escaped || byte != b'"';
            is_escaped = !is_escaped && byte == b'\\';
        } else if b",:[]{}\"".contains(&byte) {
            if byte != b':' && is_not_finite(json.get(start..at)?.trim()) {
                repaired.push_str(json.get(copied..start)?);
                repaired.push_str("\"NaN\"");
                copied = at;
            }
            in_string = byte == b'"';
        } else {
            continue;
        }
        start = at + 1;
    }
    (copied > 0).then(|| repaired + json.get(copied..).unwrap_or_default())
}
