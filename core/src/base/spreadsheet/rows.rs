//! A resumable row reader in which an unclosed quote affects only its own line.

use super::{COLUMNS_MAX, Sheet, unescape_formulas};

/// Limits the search for a closing quote, which keeps reading linear. A CSR fits several times.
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
    /// The trimmed cells. `None` if a quote is not closed.
    pub cells: Option<Vec<String>>,
}

struct Split {
    cells: Vec<String>,
    /// The length of the row, without its final line break.
    bytes: usize,
}

impl Sheet {
    /// Reads the row after `cursor`. `columns` is the width of the header.
    pub fn next_row(&self, cursor: &mut Cursor, columns: usize) -> Option<Row> {
        loop {
            let rest = self.text.get(cursor.offset..)?;
            let first_line = rest.lines().next()?;
            let row = split_row(first_line, self.delimiter())
                .or_else(|| self.split_multiline(rest, columns));
            let bytes = row.as_ref().map_or(first_line.len(), |row| row.bytes);

            let line = cursor.lines_read + 1;
            cursor.lines_read += rest.get(..bytes)?.split('\n').count();
            cursor.offset += bytes + 1;

            let cells = row.map(|row| row.cells);
            let is_empty = cells
                .as_ref()
                .is_some_and(|cells| cells.iter().all(String::is_empty));
            let is_directive = line == 1 && first_line.starts_with("sep=");
            if !is_empty && !is_directive {
                return Some(Row { line, cells });
            }
        }
    }

    /// Reads a row with line breaks in its cells, unless its lines look like rows of their own.
    fn split_multiline(&self, text: &str, columns: usize) -> Option<Split> {
        let window = text.get(..text.floor_char_boundary(MULTILINE_BYTES_MAX))?;
        let row = split_row(window, self.delimiter())?;
        let is_truncated = row.bytes == window.len() && window.len() < text.len();

        let lines = window.get(..row.bytes)?.lines();
        let line_count = lines.clone().count();
        let is_full = |line: &&str| line.split(self.delimiter()).count() >= columns;
        // With two columns, the second line of an address would pass for a row.
        let swallows_rows =
            lines.filter(is_full).count() * 2 > line_count && (columns != 2 || line_count > 2);
        (!is_truncated && !swallows_rows).then_some(row)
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
        cells.push(unescape_formulas(cell.trim()));

        if rest.is_empty() || rest.starts_with('\n') {
            let bytes = text.len() - rest.len();
            return Some(Split { cells, bytes });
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
