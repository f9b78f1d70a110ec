//! Text of strangers on a terminal: ids, topics, reasons and documents come from whoever connects, and a terminal obeys
//! more characters than it shows.

use std::{
    fmt::{self, Write as _},
    io,
};

use tracing::field::Field;
use tracing_subscriber::fmt::format::Writer;
pub(crate) use umbel_core::text::{is_plain, plain};

/// The escape sequences that tables use.
const COLORS: [&str; 5] = ["\x1b[0m", "\x1b[2m", "\x1b[31m", "\x1b[32m", "\x1b[33m"];

/// The same of several lines.
pub fn plain_lines(text: &str) -> String {
    let lines: Vec<_> = text.split('\n').map(plain).collect();
    lines.join("\n")
}

/// JSON of the same meaning. Outside of its texts there are spaces and line ends only.
pub fn plain_json(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for character in json.chars() {
        push_escaped(&mut out, character, character == '\n');
    }
    out
}

fn push_escaped(out: &mut String, character: char, is_kept: bool) {
    if is_kept || is_plain(character) {
        return out.push(character);
    }
    for unit in character.encode_utf16(&mut [0; 2]) {
        write!(out, "\\u{unit:04x}").expect("a String takes every write");
    }
}

/// Escapes any output of a command. Keeps line ends, tabs and, with `keeps_colors`, the color codes of tables. The escapes are
/// those of JSON, so JSON output keeps its meaning.
pub fn plain_output(text: &str, keeps_colors: bool) -> String {
    let mut out = String::with_capacity(text.len());
    for (at, character) in text.char_indices() {
        let rest = text.get(at..).unwrap_or_default();
        let is_layout = rest.starts_with(['\n', '\t']) || rest.starts_with("\r\n");
        let is_color = keeps_colors && COLORS.iter().any(|code| rest.starts_with(code));
        push_escaped(&mut out, character, is_layout || is_color);
    }
    out
}

/// Escapes a download that arrives in pieces, which can end inside a character.
#[derive(Debug, Default)]
pub struct Escaper {
    pending: Vec<u8>,
}

impl Escaper {
    /// The escaped text that this piece completes.
    pub fn push(&mut self, piece: &[u8]) -> String {
        self.pending.extend_from_slice(piece);
        let last = self.pending.utf8_chunks().last();
        let cut = last.map_or(0, |chunk| chunk.invalid().len());
        let held = cut.max(self.pending.ends_with(b"\r").into());
        let rest = self.pending.split_off(self.pending.len() - held);
        let text = self.finish();
        self.pending = rest;
        text
    }

    /// The escaped text that is still pending.
    pub fn finish(&mut self) -> String {
        plain_output(
            &String::from_utf8_lossy(&std::mem::take(&mut self.pending)),
            false,
        )
    }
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
    use std::borrow::Cow;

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
    fn output_keeps_only_its_layout_and_its_colors() {
        let text = "\x1b[32mok\x1b[0m\t\x1b[2J\u{9b}\r\u{202e}\r\n";
        let rest = "\t\\u001b[2J\\u009b\\u000d\\u202e\r\n";
        assert_eq!(plain_output(text, true), format!("\x1b[32mok\x1b[0m{rest}"));
        let mut escaper = Escaper::default();
        let pieces: String = text.bytes().map(|byte| escaper.push(&[byte])).collect();
        assert_eq!(
            pieces + &escaper.finish(),
            format!("\\u001b[32mok\\u001b[0m{rest}")
        );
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
