//! CSV export that round-trips through an import.

use super::{Row, Table, schema::Cell};
use crate::spreadsheet;

/// Returns the header line. The byte order mark makes spreadsheets display `°C` correctly.
pub fn csv_header(table: Table) -> String {
    let names = table.columns().iter().map(|column| column.name.to_owned());
    format!("\u{feff}{}", line(names))
}

pub fn csv_line(row: &Row) -> String {
    // Spreadsheets take 020050100001 for a number, and 02005e100001 too.
    let mac_column = row.table.position("macaddress");
    let text = |(index, cell): (usize, &Option<Cell>)| match cell {
        Some(Cell::Text(text)) if Some(index) == mac_column => {
            let pairs = text.as_bytes().chunks(2).map(String::from_utf8_lossy);
            pairs.collect::<Vec<_>>().join(":")
        },
        Some(Cell::Text(text)) if looks_null(text) => format!("'{text}"),
        Some(Cell::Text(text)) => spreadsheet::escape_formulas(text).into_owned(),
        cell => cell.as_ref().map_or_default(Cell::to_string),
    };

    line(row.cells.iter().enumerate().map(text))
}

/// Unescapes a CSV field. A database null becomes the empty string.
pub(super) fn unescape_field(field: &str) -> String {
    match field.strip_prefix('\'') {
        Some(text) if looks_null(text) => text.to_owned(),
        _ if is_null(field) => String::new(),
        _ => spreadsheet::unescape_formulas(field),
    }
}

/// Returns whether an import would read the text as a null or an escaped null.
fn looks_null(text: &str) -> bool {
    is_null(text.trim_start_matches('\''))
}

fn is_null(text: &str) -> bool {
    matches!(text, "NULL" | "null" | "\\N")
}

fn line(fields: impl Iterator<Item = String>) -> String {
    let quote_if_needed = |field: String| {
        if field.contains(['"', ',', ';', '\t', '\r', '\n']) || field.trim() != field {
            format!("\"{}\"", field.replace('"', "\"\""))
        } else {
            field
        }
    };
    fields.map(quote_if_needed).collect::<Vec<_>>().join(",") + "\r\n"
}
