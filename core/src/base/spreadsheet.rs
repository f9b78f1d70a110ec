//! CSV as spreadsheets and databases write it, and text that a spreadsheet must not run as a formula.

mod rows;

use std::borrow::Cow;

pub use rows::{Cursor, Row};

/// The most columns in a row. Excel has the same limit, and can pad its rows up to it.
pub const COLUMNS_MAX: usize = 16_384;

/// Maximum number of leading lines skipped to detect the delimiter.
const TITLE_LINES_MAX: usize = 10;

/// Characters at which a spreadsheet with another list separator starts a new cell, even inside a
/// quoted field.
const CELL_BREAKS: [char; 4] = [';', '\t', '\r', '\n'];

/// A CSV file. The delimiter is the most frequent of `,`, `;`, tab and `|` in the first line that has any.
#[derive(Debug)]
pub struct Sheet {
    text: String,
    delimiter: u8,
}

/// A row that has content.
#[derive(Debug)]
pub struct Record {
    /// The line on which the row starts, from 1.
    pub line: usize,
    fields: csv::StringRecord,
}

impl Record {
    /// The fields, without their quotes.
    pub fn fields(&self) -> Vec<&str> {
        self.fields.iter().collect()
    }
}

impl Sheet {
    /// Finds the delimiter, and rejects a file with too many columns before any row is parsed.
    pub fn new(text: &str) -> Result<Self, String> {
        // The CSV reader would count a line that ends in CR LF with the line before it.
        let text = text.replace("\r\n", "\n").replace('\r', "\n");

        let lines = text.lines().filter(|line| !line.trim().is_empty());
        let header = lines
            .take(TITLE_LINES_MAX + 1)
            .find(|line| line.contains(['|', '\t', ';', ',']));
        let count_in_header = |delimiter: &u8| {
            header
                .unwrap_or_default()
                .matches(char::from(*delimiter))
                .count()
        };
        let delimiter = b"|\t;,"
            .iter()
            .copied()
            .max_by_key(count_in_header)
            .unwrap_or(b',');

        check_columns(&text, delimiter)?;
        Ok(Self { text, delimiter })
    }

    /// The character between fields.
    pub fn delimiter(&self) -> char {
        self.delimiter.into()
    }

    /// The rows, without empty rows and without Excel's `sep=` line.
    pub fn records(&self) -> impl Iterator<Item = Result<Record, String>> {
        let mut builder = csv::ReaderBuilder::new();
        builder
            .has_headers(false)
            .flexible(true)
            .delimiter(self.delimiter);
        let records = builder.from_reader(self.text.as_bytes()).into_records();
        let records = records.map(|fields| {
            let fields = fields.map_err(|error| error.to_string())?;
            let line = fields
                .position()
                .map_or(0, |position| self.line_of(position));
            Ok(Record { line, fields })
        });

        let satisfies = |record: &Result<Record, String>, predicate: fn(&str) -> bool| {
            record
                .as_ref()
                .is_ok_and(|record| predicate(record.fields.as_slice()))
        };
        records
            .filter(move |record| !satisfies(record, |text| text.trim().is_empty()))
            .skip_while(move |record| satisfies(record, |text| text.starts_with("sep=")))
    }

    /// The reader reports the position before the empty lines that it skipped.
    fn line_of(&self, position: &csv::Position) -> usize {
        let offset = usize::try_from(position.byte()).unwrap_or_default();
        let leading_newlines = self
            .text
            .bytes()
            .skip(offset)
            .take_while(|byte| *byte == b'\n');
        usize::try_from(position.line()).unwrap_or_default() + leading_newlines.count()
    }
}

/// Follows the quoting rule of the CSV reader: a quote opens a field only at its start, or continues it directly after a quote.
fn check_columns(text: &str, delimiter: u8) -> Result<(), String> {
    let mut line = 1_usize;
    let mut column_count = 1;
    let mut is_quoted = false;
    let mut may_quote = true;

    for byte in text.bytes() {
        line += usize::from(byte == b'\n');
        if is_quoted {
            is_quoted = byte != b'"';
        } else if byte == b'\n' || byte == delimiter {
            column_count = if byte == delimiter {
                column_count + 1
            } else {
                1
            };
            may_quote = true;
        } else {
            is_quoted = may_quote && byte == b'"';
            may_quote = is_quoted;
        }

        if column_count > COLUMNS_MAX {
            return Err(format!(
                "line {line} has more than {COLUMNS_MAX} columns: remove the unused columns"
            ));
        }
    }
    Ok(())
}

/// Whether a cell starts like a formula, behind any apostrophes that [`unescape_formulas`] would otherwise remove.
fn is_formula(cell: &str) -> bool {
    let is_skipped = |c: char| c.is_whitespace() || matches!(c, '"' | '\'');
    cell.trim_start_matches(is_skipped)
        .starts_with(['=', '+', '-', '@'])
}

/// Puts an apostrophe before everything in a field that a spreadsheet could run as a formula.
pub fn escape_formulas(field: &str) -> Cow<'_, str> {
    let cells = || field.split_inclusive(CELL_BREAKS);
    if !cells().any(is_formula) {
        return field.into();
    }
    let parts = cells().flat_map(|cell| [if is_formula(cell) { "'" } else { "" }, cell]);
    Cow::Owned(parts.collect())
}

/// Writes untrusted text as one CSV field that is never a formula.
pub fn csv_field(text: &str) -> Cow<'_, str> {
    let escaped = escape_formulas(text);
    if escaped == text && !text.contains([',', ';', '"', '\t', '\r', '\n']) {
        return escaped;
    }
    format!("\"{}\"", escaped.replace('"', "\"\"")).into()
}

/// Reverses [`escape_formulas`].
pub fn unescape_formulas(field: &str) -> String {
    unescape_cells(field.split_inclusive(CELL_BREAKS))
}

/// Reverses the escaping of the console, which also applies after a comma and a pipe.
pub fn unescape_console_formulas(field: &str) -> String {
    unescape_cells(
        field.split_inclusive(|c: char| CELL_BREAKS.contains(&c) || matches!(c, ',' | '|')),
    )
}

fn unescape_cells<'a>(cells: impl Iterator<Item = &'a str>) -> String {
    cells
        .map(|cell| {
            cell.strip_prefix('\'')
                .filter(|rest| is_formula(rest))
                .unwrap_or(cell)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_formula_is_guarded_in_every_cell_that_a_spreadsheet_may_see() {
        for (text, written) in [
            ("Hall 3", "Hall 3"),
            ("'tis", "'tis"),
            ("=1+1", "'=1+1"),
            ("'=1", "''=1"),
            ("a;=SUM(1); \"@x", "a;'=SUM(1);' \"@x"),
            ("a\t-1\r\n+2", "a\t'-1\r\n'+2"),
        ] {
            assert_eq!(escape_formulas(text), written);
            assert_eq!(unescape_formulas(written), text);
        }
    }

    #[test]
    fn a_row_with_too_many_columns_is_rejected_wherever_it_is() {
        let commas = ",".repeat(COLUMNS_MAX);
        for wide in [
            format!("a{commas}"),
            format!("a,b\n5\" pipe{commas}"),
            format!("a,b\n\"x\"\"\ny\"{commas}"),
        ] {
            let error = Sheet::new(&wide).unwrap_err();
            assert!(error.contains("more than 16384 columns"), "{error}");
        }
        let sheet = Sheet::new(&format!("a,b\n1,\"{commas}\"")).unwrap();
        assert_eq!(sheet.records().last().unwrap().unwrap().fields().len(), 2);
    }

    #[test]
    fn a_name_stays_one_field_and_is_never_a_formula() {
        for (name, written) in [
            ("room.temp-1 °C", "room.temp-1 °C"),
            ("a,b", r#""a,b""#),
            (r#"5" pipe"#, r#""5"" pipe""#),
            ("=1+1", r#""'=1+1""#),
            (" @SUM(A1)", r#""' @SUM(A1)""#),
            ("-7", r#""'-7""#),
            ("a;=1+1", r#""a;'=1+1""#),
        ] {
            assert_eq!(csv_field(name), written);
        }
    }
}
