//! Escapes untrusted text for terminals. IDs, topics, reasons and documents come from clients and
//! may contain control characters.

use std::{
    fmt::{self, Write as _},
    io,
};

use tracing::field::Field;
use tracing_subscriber::fmt::format::Writer;
pub(crate) use umbel_core::text::{escape_text, is_terminal_safe};

/// The escape sequences that tables use.
const COLORS: [&str; 5] = ["\x1b[0m", "\x1b[2m", "\x1b[31m", "\x1b[32m", "\x1b[33m"];

/// Escapes multi-line text and keeps its line feeds.
pub fn escape_lines(text: &str) -> String {
    let lines: Vec<_> = text.split('\n').map(escape_text).collect();
    lines.join("\n")
}

/// Escapes JSON without changing its meaning. Whitespace outside strings must be only spaces and
/// line feeds.
pub fn escape_json(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for character in json.chars() {
        push_escaped(&mut out, character, character == '\n');
    }
    out
}

fn push_escaped(out: &mut String, character: char, is_allowed: bool) {
    if is_allowed || is_terminal_safe(character) {
        return out.push(character);
    }
    for unit in character.encode_utf16(&mut [0; 2]) {
        write!(out, "\\u{unit:04x}").expect("writing to a String cannot fail");
    }
}

/// Escapes any output of a command. Keeps line ends, tabs and, with `keeps_colors`, the color codes of tables. The escapes are
/// those of JSON, so JSON output keeps its meaning.
pub fn escape_output(text: &str, keeps_colors: bool) -> String {
    let mut out = String::with_capacity(text.len());
    for (offset, character) in text.char_indices() {
        let rest = text.get(offset..).unwrap_or_default();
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
    pub fn push(&mut self, bytes: &[u8]) -> String {
        self.pending.extend_from_slice(bytes);
        let last = self.pending.utf8_chunks().last();
        let incomplete_len = last.map_or(0, |chunk| chunk.invalid().len());
        let pending_len = incomplete_len.max(self.pending.ends_with(b"\r").into());
        let rest = self.pending.split_off(self.pending.len() - pending_len);
        let text = self.finish();
        self.pending = rest;
        text
    }

    /// The escaped text that is still pending.
    pub fn finish(&mut self) -> String {
        escape_output(
            &String::from_utf8_lossy(&std::mem::take(&mut self.pending)),
            false,
        )
    }
}

/// Writes an escaped field of a text log line.
pub fn write_field(writer: &mut Writer<'_>, field: &Field, value: &dyn fmt::Debug) -> fmt::Result {
    let text = format!("{value:?}");
    let text = escape_text(&text);
    match field.name() {
        "message" => write!(writer, "{text}"),
        // Metadata of records from the `log` crate. The line already includes it.
        name if name.starts_with("log.") => Ok(()),
        name if writer.has_ansi_escapes() => {
            write!(writer, "\x1b[3m{name}\x1b[0m\x1b[2m=\x1b[0m{text}")
        },
        name => write!(writer, "{name}={text}"),
    }
}

/// Writes escaped JSON log lines to standard error.
#[derive(Debug)]
pub struct JsonLines;

impl io::Write for JsonLines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = escape_json(&String::from_utf8_lossy(line));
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

    const UNSAFE_TEXT: &str = "pump\u{202e}1\x1b[2J\u{9b}1m\r\u{2028}\u{e0041}";

    #[test]
    fn control_characters_are_escaped() {
        let escaped = escape_text(UNSAFE_TEXT);
        assert_eq!(
            escaped,
            r"pump\u{202e}1\u{1b}[2J\u{9b}1m\r\u{2028}\u{e0041}"
        );
        for safe_text in ["pump-1", "Büro 3 · 温度", "\u{646}\u{200c}\u{645}"] {
            assert!(matches!(escape_text(safe_text), Cow::Borrowed(text) if text == safe_text));
        }
    }

    #[test]
    fn output_keeps_only_its_layout_and_its_colors() {
        let text = "\x1b[32mok\x1b[0m\t\x1b[2J\u{9b}\r\u{202e}\r\n";
        let rest = "\t\\u001b[2J\\u009b\\u000d\\u202e\r\n";
        assert_eq!(
            escape_output(text, true),
            format!("\x1b[32mok\x1b[0m{rest}")
        );
        let mut escaper = Escaper::default();
        let pieces: String = text.bytes().map(|byte| escaper.push(&[byte])).collect();
        assert_eq!(
            pieces + &escaper.finish(),
            format!("\\u001b[32mok\\u001b[0m{rest}")
        );
    }

    #[test]
    fn json_keeps_its_meaning() {
        let value = serde_json::json!({ UNSAFE_TEXT: [UNSAFE_TEXT, 1] });
        let escaped = escape_json(&format!("{value:#}"));
        assert!(
            escaped.chars().all(|c| c == '\n' || is_terminal_safe(c)),
            "{escaped}"
        );
        assert_eq!(
            serde_json::from_str::<serde_json::Value>(&escaped).unwrap(),
            value
        );
    }
}
