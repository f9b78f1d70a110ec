//! Rows as CSV, which an import reads back as they were.

use super::{Row, Table, schema::Cell};
use crate::spreadsheet;

/// The first line of a table's file. With the byte-order mark, spreadsheets show `°C` as it is.
pub fn csv_header(table: Table) -> String {
    let names = table.columns().iter().map(|column| column.name.to_owned());
    format!("\u{feff}{}", line(names))
}

/// The line of a row.
pub fn csv_line(row: &Row) -> String {
    // Spreadsheets take 020050100001 for a number, and 02005e100001 too.
    let mac = row.table.position("macaddress");
    let text = |(at, cell): (usize, &Option<Cell>)| match cell {
        Some(Cell::Text(text)) if Some(at) == mac => {
            let pairs = text.as_bytes().chunks(2).map(String::from_utf8_lossy);
            pairs.collect::<Vec<_>>().join(":")
        },
        Some(Cell::Text(text)) if looks_null(text) => format!("'{text}"),
        Some(Cell::Text(text)) => spreadsheet::guarded(text).into_owned(),
        cell => cell.as_ref().map(Cell::to_string).unwrap_or_default(),
    };
    line(row.cells.iter().enumerate().map(text))
}

/// What a field of a CSV file says: nothing if it is a database's null.
pub(super) fn unguarded(field: &str) -> String {
    match field.strip_prefix('\'') {
        Some(text) if looks_null(text) => text.to_owned(),
        _ if is_null(field) => String::new(),
        _ => spreadsheet::unguarded(field),
    }
}

/// Whether an import would take a text for a null, or for a guarded one.
fn looks_null(text: &str) -> bool {
    is_null(text.trim_start_matches('\''))
}

fn is_null(text: &str) -> bool {
    matches!(text, "NULL" | "null" | "\\N")
}

fn line(fields: impl Iterator<Item = String>) -> String {
    let quoted = |field: String| {
        if field.contains(['"', ',', ';', '\t', '\r', '\n']) || field.trim() != field {
            format!("\"{}\"", field.replace('"', "\"\""))
        } else {
            field
        }
    };
    fields.map(quoted).collect::<Vec<_>>().join(",") + "\r\n"
}
