//! Text of strangers on a terminal: ids, topics, reasons and documents come from whoever connects, and a terminal obeys
//! more characters than it shows.

use std::{
    borrow::Cow,
    fmt::{self, Write as _},
    io,
};

use tracing::field::Field;
use tracing_subscriber::fmt::format::Writer;

/// Whether a terminal shows a character in its place and does nothing else: no control character, none that turns the
/// direction of the line, ends it or is not seen. The joiners that scripts of people need stay.
fn is_plain(character: char) -> bool {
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

/// The same of several lines.
pub fn plain_lines(text: &str) -> String {
    let lines: Vec<_> = text.split('\n').map(plain).collect();
    lines.join("\n")
}

/// JSON of the same meaning. Outside of its texts there are spaces and line ends only.
pub fn plain_json(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for character in json.chars() {
        if is_plain(character) || character == '\n' {
            out.push(character);
            continue;
        }
        for unit in character.encode_utf16(&mut [0; 2]) {
            write!(out, "\\u{unit:04x}").expect("a String takes every write");
        }
    }
    out
}

/// Writes a field of a log line for people.
pub fn write_field(writer: &mut Writer<'_>, field: &Field, value: &dyn fmt::Debug) -> fmt::Result {
    let text = format!("{value:?}");
    let text = plain(&text);
    match field.name() {
        "message" => write!(writer, "{text}"),
        // Of records that came from the `log` crate; the line has them already.
        name if name.starts_with("log.") => Ok(()),
        name if writer.has_ansi_escapes() => {
            write!(writer, "\x1b[3m{name}\x1b[0m\x1b[2m=\x1b[0m{text}")
        },
        name => write!(writer, "{name}={text}"),
    }
}

/// Standard error for log lines in JSON.
#[derive(Debug)]
pub struct JsonLines;

impl io::Write for JsonLines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = plain_json(&String::from_utf8_lossy(line));
        io::stderr().write_all(text.as_bytes())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STRANGE: &str = "pump\u{202e}1\x1b[2J\u{9b}1m\r\u{2028}\u{e0041}";

    #[test]
    fn what_a_terminal_would_obey_is_escaped() {
        let shown = plain(STRANGE);
        assert_eq!(shown, r"pump\u{202e}1\u{1b}[2J\u{9b}1m\r\u{2028}\u{e0041}");
        for same in ["pump-1", "Büro 3 · 温度", "\u{646}\u{200c}\u{645}"] {
            assert!(matches!(plain(same), Cow::Borrowed(text) if text == same));
        }
    }

    #[test]
    fn json_keeps_its_meaning() {
        let value = serde_json::json!({ STRANGE: [STRANGE, 1] });
        let shown = plain_json(&format!("{value:#}"));
        assert!(shown.chars().all(|c| c == '\n' || is_plain(c)), "{shown}");
        assert_eq!(
            serde_json::from_str::<serde_json::Value>(&shown).unwrap(),
            value
        );
    }
}
