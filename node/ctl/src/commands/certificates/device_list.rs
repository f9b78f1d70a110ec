//! Reads a list of devices: CSV with or without a header, or one JSON object per line.

use anyhow::{Result, anyhow, bail};
use serde::Deserialize;
use umbel_core::{
    device_import::{
        self, CERTAIN_ID_HEADERS, CSR_HEADERS, HARDWARE_ID_HEADERS, ID_HEADERS, find_header,
        is_summary_label,
    },
    spreadsheet::{Record, Sheet, unescape_console_formulas},
    text,
};

use crate::output::print_error;

/// Maximum number of rows above the header.
const TITLE_ROWS_MAX: usize = 10;

/// One row of a device list.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Row {
    /// Default: the common name in the CSR.
    #[serde(default, alias = "device_id")]
    pub(super) id: Option<String>,
    /// PKCS #10, as PEM or as base64 in one line.
    #[serde(default)]
    pub(super) csr: Option<String>,
    /// The other columns as a merge patch of the device, or the reason why they are invalid.
    #[serde(skip)]
    pub(super) patch: Option<Result<String, String>>,
}

/// The rows of a list with their line numbers.
pub(super) fn read(bytes: &[u8]) -> Result<Vec<(usize, Result<Row>)>> {
    let text = text::decode(bytes).or_else(|error| {
        let guess = text::decode_windows_1252(bytes)
            .map(Into::into)
            .ok_or(error);
        guess.inspect(|_| print_error("the list is not UTF-8, so it is read as Windows-1252"))
    })?;
    if text.trim_start().starts_with('[') {
        bail!("the list is a JSON array: write one JSON object per line, or CSV");
    }

    let mut rows = Vec::new();
    let mut table = String::new();
    for (line_number, line) in (1..).zip(text.lines()) {
        if line.trim_start().starts_with('{') {
            rows.push((line_number, serde_json::from_str(line).map_err(Into::into)));
        } else {
            table.push_str(line);
        }
        table.push('\n');
    }

    let mut table = parse_csv(&table)?;
    if let [_, .., (_, last_row)] = table.as_mut_slice()
        && let Some(label) = last_row.as_ref().ok().and_then(total_label)
    {
        *last_row = Err(anyhow!(
            "`{label}` looks like a summary row: delete it, or write the device as {{\"id\":\"{label}\"}}"
        ));
    }

    rows.extend(table);
    rows.sort_by_key(|(line, _)| *line);
    if rows.is_empty() {
        bail!("the list has no devices");
    }
    Ok(rows)
}

/// The ID of a row, if it is the label of a summary row.
fn total_label(row: &Row) -> Option<String> {
    row.id.clone().filter(|id| is_summary_label(id))
}

/// The positions of the columns that matter.
#[derive(Clone, Copy)]
struct Columns {
    id: Option<usize>,
    csr: Option<usize>,
}

impl Columns {
    /// The columns that a row names, if it is a header.
    fn from_header(record: &Record, is_first: bool) -> Option<Self> {
        let names = record.fields();
        let find_column = |headers: &[&str]| find_header(&names, headers);
        let csr = find_column(&CSR_HEADERS);
        // The name in a CSR takes precedence over a hardware address.
        let id = find_column(&ID_HEADERS)
            .filter(|index| csr.is_none() || find_column(&HARDWARE_ID_HEADERS) != Some(*index));
        let is_certain_header = find_column(&CERTAIN_ID_HEADERS).is_some() || id.and(csr).is_some();
        (is_certain_header || is_first && id.or(csr).is_some()).then_some(Self { id, csr })
    }

    fn row(self, record: &Record) -> Row {
        let fields = record.fields();
        let text = |index: Option<usize>| {
            let text = fields.get(index?)?.trim().trim_matches('"');
            (!text.is_empty()).then(|| text.to_owned())
        };
        Row {
            id: text(self.id),
            csr: text(self.csr),
            patch: None,
        }
    }
}

fn parse_csv(text: &str) -> Result<Vec<(usize, Result<Row>)>> {
    let sheet = Sheet::new(text).map_err(|error| anyhow!(error))?;
    let records: Vec<_> = sheet
        .records()
        .collect::<Result<_, _>>()
        .map_err(|error| anyhow!(error))?;

    let is_truncated = |field: &&str| field.contains("-----BEGIN") && !field.contains("-----END");
    if let Some(truncated) = records
        .iter()
        .find(|record| record.fields().iter().any(is_truncated))
    {
        bail!(
            "line {}: a CSR that spans several lines must be in double quotes",
            truncated.line
        );
    }

    let mut first_records = records.iter().take(TITLE_ROWS_MAX + 1).enumerate();
    let header = first_records
        .find_map(|(index, record)| Some((index, Columns::from_header(record, index == 0)?)));
    if let Some((index, columns)) = header {
        let title_lines = records
            .iter()
            .take(index)
            .map(|title| title.line.to_string());
        let title_lines: Vec<_> = title_lines.collect();
        if !title_lines.is_empty() {
            print_error(format!(
                "ignoring the lines above the header: {}",
                title_lines.join(", ")
            ));
        }
        return Ok(read_table(records.iter().skip(index), columns));
    }

    let rows = records.iter().map(|record| {
        Columns {
            id: Some(0),
            csr: Some(1),
        }
        .row(record)
    });
    let rows: Vec<_> = rows.collect();
    if let [first, others @ ..] = rows.as_slice()
        && let Some(first_id) = first.id.as_ref().filter(|id| is_like_header(id, others))
    {
        bail!(
            "`{first_id}` looks like a header: name the column of the device IDs `id`, or add that header above it"
        );
    }

    Ok(records
        .iter()
        .map(|record| record.line)
        .zip(rows.into_iter().map(Ok))
        .collect())
}

/// Reads the rows below a header, which is the first record.
fn read_table<'a>(
    mut records: impl Iterator<Item = &'a Record>,
    columns: Columns,
) -> Vec<(usize, Result<Row>)> {
    let header = records.next().map_or_default(Record::fields);
    let import_columns = device_import::Columns::new(&header);
    let ignored = import_columns.ignored_headers().join(", ");
    if !ignored.is_empty() {
        print_error(format!(
            "ignoring the columns {ignored}: `umbel ctl device import` keeps every column"
        ));
    }

    let mut has_warned = false;
    let rows = records.map(|record| {
        let cells: Vec<_> = record
            .fields()
            .into_iter()
            .map(str::trim)
            .map(unescape_console_formulas)
            .collect();
        if !has_warned && let Some(warning) = import_columns.group_warning(record.line, &cells) {
            print_error(warning);
            has_warned = true;
        }

        let patch = Some(import_columns.patch(&cells))
            .filter(|patch| !matches!(patch.as_deref(), Ok("{}")));
        (
            record.line,
            Ok(Row {
                patch,
                ..columns.row(record)
            }),
        )
    });
    rows.collect()
}

/// Whether the first ID is a capitalized word, while all other IDs are numbered.
fn is_like_header(first_id: &str, others: &[Row]) -> bool {
    let has_digit = |id: &str| id.contains(|c: char| c.is_ascii_digit());
    first_id.starts_with(char::is_uppercase)
        && !has_digit(first_id)
        && !others.is_empty()
        && others
            .iter()
            .all(|row| row.id.as_deref().is_some_and(has_digit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_read_however_a_spreadsheet_saved_it() {
        for list in [
            b"cam-1".as_slice(),
            b"ID\r\ncam-1\r\n",
            b"\xef\xbb\xbf\"Device ID\"\n\"cam-1\"\n",
            b"id,\ncam-1,\n,\n",
            b"sep=;\nremarks;thingName;csr\nT\xfcr;cam-1;\n",
            b"name\tdevice_id\nGate\tcam-1\n",
            b"Cameras,\n\nid,remark\ncam-1,new\n",
        ] {
            let rows = read(list).unwrap().into_iter().map(|(_, row)| row.unwrap());
            let expected = Row {
                id: Some("cam-1".to_owned()),
                ..Row::default()
            };
            assert_eq!(
                rows.collect::<Vec<_>>(),
                [expected],
                "{}",
                list.escape_ascii()
            );
        }
        let pem = read(b"csr,id\n\"-----BEGIN X\nMIIB\n-----END X\",cam-1\n").unwrap();
        assert_eq!(pem.len(), 1);
    }

    #[test]
    fn a_summary_row_gets_no_certificate() {
        let rows = read(b"id,price\ncam-1,5\nTotal,5\n").unwrap();
        assert!(
            matches!(rows.as_slice(), [(2, Ok(_)), (3, Err(_))]),
            "{rows:?}"
        );
        let rows = read(b"cam-1\n{\"id\":\"total\"}\n").unwrap();
        assert!(
            matches!(rows.as_slice(), [(1, Ok(_)), (2, Ok(_))]),
            "{rows:?}"
        );
    }

    #[test]
    fn a_list_that_could_issue_wrong_certificates_is_rejected() {
        for (list, expected) in [
            ("", "no devices"),
            ("id\n", "no devices"),
            ("Kamera\ncam-1\ncam-2\n", "looks like a header"),
            ("cam-1,-----BEGIN X\nMIIB\n-----END X\n", "double quotes"),
        ] {
            let error = read(list.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(expected), "{list}: {error}");
        }
    }
}
