//! A resumable row reader in which an unclosed quote affects only its own line.

use super::{COLUMNS_MAX, Sheet, unescape_console_formulas};

/// Limits a row with line breaks, which keeps reading linear. A CSR fits several times.
const MULTILINE_BYTES_MAX: usize = 8 << 10;

/// A position between two rows.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cursor {
    offset: usize,
    lines_read: usize,
}

/// A row that has content.
#[derive(Debug)]
pub struct Row {
    /// The line on which the row starts, from 1.
    pub line: usize,
    pub last_line: usize,
    /// The trimmed cells. `None` if a quote is not closed, or if it may enclose other rows.
    pub cells: Option<Vec<String>>,
}

struct Split {
    cells: Vec<String>,
    /// The length of the row, without its final line break.
    byte_len: usize,
}

impl Sheet {
    /// Reads the row after `cursor`. `column_count` is the width of the header.
    pub fn next_row(&self, cursor: &mut Cursor, column_count: usize) -> Option<Row> {
        loop {
            let rest = self.text.get(cursor.offset..)?;
            let first_line = rest.lines().next()?;
            let row = split_row(first_line, self.delimiter())
                .or_else(|| self.split_multiline(rest, first_line));
            let row_bytes = row.as_ref().map_or(first_line.len(), |row| row.byte_len);

            let line = cursor.lines_read + 1;
            let text = rest.get(..row_bytes)?;
            cursor.lines_read += text.split('\n').count();
            cursor.offset += row_bytes + 1;

            let cells = row
                .filter(|_| !self.may_enclose_rows(text, column_count))
                .map(|row| row.cells);
            let is_empty = cells
                .as_ref()
                .is_some_and(|cells| cells.iter().all(String::is_empty));
            let is_directive = line == 1 && first_line.starts_with("sep=");
            if !is_empty && !is_directive {
                return Some(Row {
                    line,
                    last_line: cursor.lines_read,
                    cells,
                });
            }
        }
    }

    /// Reads a row with line breaks in its cells.
    fn split_multiline(&self, text: &str, first_line: &str) -> Option<Split> {
        // Only a line with an open quote starts a search, and the next such line ends it.
        split_row(&format!("{first_line}\""), self.delimiter())?;
        let cell_end = first_line.len() + closing_quote(text.get(first_line.len()..)?)?;

        let window = text.get(..text.floor_char_boundary(cell_end + MULTILINE_BYTES_MAX))?;
        let row = split_row(window, self.delimiter())?;
        let is_truncated = row.byte_len == window.len() && window.len() < text.len();
        (!is_truncated).then_some(row)
    }

    /// Whether two stray quotes could have joined several rows into `text`.
    fn may_enclose_rows(&self, text: &str, columns: usize) -> bool {
        let line_count = text.lines().count();
        if line_count < 2 {
            return false;
        }

        let is_full = |line: &&str| line.split(self.delimiter()).count() >= columns;
        // With two columns, the second line of an address would pass for a row.
        let swallows_rows = text.lines().filter(is_full).count() * 2 > line_count
            && (columns != 2 || line_count > 2);
        swallows_rows || text.len() > MULTILINE_BYTES_MAX
    }
}

/// Splits the first row of `text`. Returns `None` if a quote does not close at the end of its cell.
fn split_row(text: &str, delimiter: char) -> Option<Split> {
    let mut cells = Vec::new();
    let mut rest = text;
    while cells.len() < COLUMNS_MAX {
        let cell = if let Some(quoted) = rest.trim_start_matches(' ').strip_prefix('"') {
            let (content, after) = quoted.split_at(closing_quote(quoted)?);
            rest = after.strip_prefix('"')?.trim_start_matches(' ');
            content.replace("\"\"", "\"")
        } else {
            let (cell, after) = rest.split_at(rest.find([delimiter, '\n']).unwrap_or(rest.len()));
            rest = after;
            cell.to_owned()
        };
        cells.push(unescape_console_formulas(cell.trim()));

        if rest.is_empty() || rest.starts_with('\n') {
            let bytes = text.len() - rest.len();
            return Some(Split {
                cells,
                byte_len: bytes,
            });
        }
        rest = rest.strip_prefix(delimiter)?;
    }
    None
}

fn closing_quote(text: &str) -> Option<usize> {
    let mut quotes = text.match_indices('"').map(|(offset, _)| offset).peekable();
    loop {
        let offset = quotes.next()?;
        if quotes.next_if_eq(&(offset + 1)).is_none() {
            return Some(offset);
        }
    }
}
