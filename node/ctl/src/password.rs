//! Reads passwords from a terminal or from standard input.

use std::io::{self, BufRead, BufReader, IsTerminal as _, Read as _};

use anyhow::{Context as _, Result, ensure};
use umbel_core::text;

/// Input limit, far above the length of any password.
const BYTES_MAX: u64 = 64 << 10;

/// Reads a password and hashes it, for `umbel user hash`.
pub fn read_and_hash() -> Result<String> {
    umbel_pki::password::hash(read()?.as_bytes()).map_err(|error| anyhow::anyhow!("{error}"))
}

/// Reads a password from the terminal without echo, or from the first line of standard input.
pub(crate) fn read() -> Result<String> {
    if io::stdin().is_terminal() {
        let password = rpassword::prompt_password("password: ").context("standard input")?;
        ensure!(!password.is_empty(), "no password was typed");
        return Ok(password);
    }

    let input = io::stdin().lock().take(BYTES_MAX);
    let line = first_line(&mut BufReader::new(input)).context("standard input")?;
    // A file saved on Windows may start with a byte-order mark, which is not part of the password.
    let line = text::decode(&line).context("standard input")?;
    let password = line.trim_end_matches(['\r', '\n']);
    ensure!(!password.is_empty(), "no password on standard input");
    Ok(password.to_owned())
}

/// Reads the first line, including its terminator. In UTF-16, the byte `0x0A` is half of a line
/// feed or of another character.
fn first_line(input: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    while input.read_until(b'\n', &mut line)? > 0 {
        let is_line_end = match line.as_slice() {
            [0xFF, 0xFE, ..] | [1..=0x7F, 0, ..] => {
                if line.len() % 2 == 1 {
                    input.by_ref().take(1).read_to_end(&mut line)?;
                }
                line.ends_with(b"\n\0")
            },
            [0xFE, 0xFF, ..] | [0, 1..=0x7F, ..] => line.len() % 2 == 0 && line.ends_with(b"\0\n"),
            _ => true,
        };
        if is_line_end {
            break;
        }
    }
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_line_is_read_in_every_encoding() {
        // The last case has two characters whose UTF-16 encoding contains `0x0A`.
        for first in ["s3cret", "s3cret\r\n", "s3cret\n", "aĊ਼b\n"] {
            let rest = if first.ends_with('\n') { "more\n" } else { "" };
            let wide = |to_bytes: fn(u16) -> [u8; 2], mark: &[u8], text: &str| {
                let bytes = text.encode_utf16().flat_map(to_bytes);
                mark.iter().copied().chain(bytes).collect::<Vec<u8>>()
            };
            let text = format!("{first}{rest}");
            for saved in [
                text.clone().into_bytes(),
                wide(u16::to_le_bytes, b"\xFF\xFE", &text),
                wide(u16::to_be_bytes, b"\xFE\xFF", &text),
                wide(u16::to_le_bytes, b"", &text),
                wide(u16::to_be_bytes, b"", &text),
            ] {
                let line = first_line(&mut saved.as_slice()).unwrap();
                assert_eq!(text::decode(&line).as_deref(), Ok(first), "{saved:x?}");
            }
        }
    }
}
