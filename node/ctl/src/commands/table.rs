//! Text tables.

use crate::terminal::escape_text;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Color {
    #[default]
    None,
    Good,
    Warning,
    Bad,
    Faint,
}

impl Color {
    const fn code(self) -> &'static str {
        match self {
            Self::None => "",
            Self::Good => "\x1b[32m",
            Self::Warning => "\x1b[33m",
            Self::Bad => "\x1b[31m",
            Self::Faint => "\x1b[2m",
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Cell {
    text: String,
    color: Color,
}

impl Cell {
    /// Creates a cell and escapes the text, which is untrusted.
    pub(super) fn new(text: &str) -> Self {
        Self {
            text: escape_text(text).into_owned(),
            color: Color::None,
        }
    }

    pub(super) const fn colored(mut self, color: Color) -> Self {
        self.color = color;
        self
    }

    fn width(&self) -> usize {
        self.text.chars().count()
    }
}

/// Formats a header and rows, left-aligned, with two spaces between columns.
pub(super) fn columns(headers: &[&str], rows: Vec<Vec<Cell>>, is_colored: bool) -> String {
    let headers = headers
        .iter()
        .map(|name| Cell::new(name).colored(Color::Faint))
        .collect();
    let rows: Vec<Vec<Cell>> = std::iter::once(headers).chain(rows).collect();
    lines(&rows, is_colored)
}

/// Formats name-value pairs as two columns.
pub(super) fn pairs(rows: Vec<(&str, Cell)>, is_colored: bool) -> String {
    let rows: Vec<_> = rows
        .into_iter()
        .map(|(name, cell)| vec![Cell::new(name).colored(Color::Faint), cell])
        .collect();
    lines(&rows, is_colored)
}

fn lines(rows: &[Vec<Cell>], is_colored: bool) -> String {
    let mut widths: Vec<usize> = Vec::new();
    for row in rows {
        widths.resize(widths.len().max(row.len()), 0);
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.width());
        }
    }

    let mut out = String::new();
    for row in rows {
        let last_column = row.len().saturating_sub(1);
        for (index, (cell, width)) in row.iter().zip(&widths).enumerate() {
            let has_color = is_colored && cell.color != Color::None;
            if has_color {
                out.push_str(cell.color.code());
            }
            out.push_str(&cell.text);
            if has_color {
                out.push_str("\x1b[0m");
            }
            if index < last_column {
                out.extend(std::iter::repeat_n(' ', width - cell.width() + 2));
            }
        }
        out.push('\n');
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows = vec![
            vec![
                Cell::new("camera-1"),
                Cell::new("online").colored(Color::Good),
            ],
            vec![Cell::new("ü"), Cell::new("x")],
        ];
        let plain = columns(&["ID", "STATE"], rows.clone(), false);
        assert_eq!(plain, "ID        STATE\ncamera-1  online\nü         x\n");
        let colored = columns(&["ID", "STATE"], rows, true);
        assert!(colored.contains("\x1b[32monline\x1b[0m\n"));
    }

    #[test]
    fn cells_escape_control_characters() {
        let cell = Cell::new("a\x1b[2Jb\u{202e}\r\n");
        assert_eq!(cell.text, r"a\u{1b}[2Jb\u{202e}\r\n");
    }
}
