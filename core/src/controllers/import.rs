//! Reading the tables from files, as databases and spreadsheets export them.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde_json::{Map, Value};

use super::{
    Id, Row, Table,
    export::unescape_field,
    schema::{Cell, normalize_identifier},
    wiring::encoding,
};
use crate::{json::truncate_for_display, spelling::edit_distance, spreadsheet::Sheet, text};

/// More errors than this indicate a wrong column, so a longer list would not help.
pub(super) const ERRORS_MAX: usize = 50;
/// The field of a batch row that holds its position in the source file.
pub(super) const ROW_NUMBER: &str = "_row";

/// An error and its location.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportError {
    pub table: Option<Table>,
    /// The CSV line or JSON list item, starting at 1.
    pub row: Option<usize>,
    pub column: Option<&'static str>,
    pub detail: String,
}

impl ImportError {
    pub(super) fn at(table: Table, row: usize, column: &'static str, detail: String) -> Self {
        Self {
            table: Some(table),
            row: Some(row),
            column: Some(column),
            detail,
        }
    }
}

impl fmt::Display for ImportError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let location = [
            self.table.map(|table| format!("table {table}")),
            self.row.map(|row| format!("row {row}")),
            self.column.map(|column| format!("column {column}")),
        ];
        let location: Vec<_> = location.into_iter().flatten().collect();
        let colon = if location.is_empty() { "" } else { ": " };
        write!(f, "{}{colon}{}", location.join(", "), self.detail)
    }
}

/// The rows parsed from a set of files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Import {
    /// Each row with its position in its file.
    pub(super) rows: BTreeMap<(Table, Id), (usize, Row)>,
    /// The first errors. If there are any, the rows must not be used.
    pub errors: Vec<ImportError>,
    /// Ignored or suspicious input.
    pub warnings: BTreeSet<String>,
    /// Whether the file that is being read holds none of the tables.
    is_unrelated_file: bool,
}

/// Maps each input field to a column index.
type Positions = Vec<Option<usize>>;

impl Import {
    /// Reads several files. A CSV file of an unknown table is ignored with a warning, unless no file has a known table.
    pub fn from_files<'a>(files: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> Self {
        let mut import = Self::default();
        let mut unrelated_errors = Vec::new();
        for (name, bytes) in files {
            let errors_before = import.errors.len();
            import.add_file(name, bytes);
            if std::mem::take(&mut import.is_unrelated_file) {
                unrelated_errors.extend(import.errors.split_off(errors_before));
            }
        }

        for error in unrelated_errors {
            if import.is_empty() {
                import.add_error(error);
            } else {
                import.warn(format!("{error}; the file is ignored"));
            }
        }
        import
    }

    /// Adds a file: JSON with a list for each table, or one table as CSV or as a JSON list. Which table that is follows from
    /// the name, or else from the columns.
    pub fn add_file(&mut self, file_name: &str, bytes: &[u8]) {
        let result = self.decode_text(file_name, bytes);
        let result = result.and_then(|text| match text.trim_start().chars().next() {
            None => Err("it is empty".to_owned()),
            Some('{' | '[') => self.add_json(file_name, &text),
            Some(_) => self.add_csv(file_name, &text),
        });

        if let Err(reason) = result {
            let detail = format!("{}: {reason}", truncate_for_display(file_name));
            self.add_error(ImportError {
                detail,
                ..ImportError::default()
            });
        }
    }

    /// Adds one row with this ID. The row may omit its key.
    pub fn add_row(&mut self, table: Table, id: Id, mut fields: Map<String, Value>) {
        let is_key = |name: &String| table.position(&normalize_identifier(name)) == Some(0);
        if !fields.keys().any(is_key) {
            fields.insert(table.key_column().to_owned(), id.into());
        }
        self.add_object(table, 1, &fields);

        // Unlike a database export, a single row has no reason to contain unknown columns.
        if let Some(unknown) = fields.keys().find(|name| table.column(name).is_none()) {
            let detail = format!("{table} has no column `{}`", truncate_for_display(unknown));
            self.add_error(ImportError {
                detail,
                ..ImportError::default()
            });
        }
        if self.errors.is_empty() && self.row(table, id).is_none() {
            let detail = format!("must be {id}, or be omitted");
            self.add_error(ImportError::at(table, 1, table.key_column(), detail));
        }
    }

    pub fn row(&self, table: Table, id: Id) -> Option<&Row> {
        self.rows.get(&(table, id)).map(|(_, row)| row)
    }

    pub fn len(&self) -> usize {
        self.rows.len()
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    fn decode_text<'a>(
        &mut self,
        file_name: &str,
        bytes: &'a [u8],
    ) -> Result<Cow<'a, str>, String> {
        let error = match text::decode(bytes) {
            Ok(decoded) => return Ok(decoded),
            Err(error) => error,
        };

        // JSON has no code pages.
        let fallback_text = text::decode_windows_1252(bytes)
            .filter(|decoded| {
                error != text::TextEncodingError::InvalidUtf16
                    && !decoded.trim_start().starts_with(['{', '['])
            })
            .ok_or_else(|| error.to_string())?;
        self.warn(format!(
            "{}: it is not UTF-8, and is read as Windows-1252",
            truncate_for_display(file_name)
        ));
        Ok(Cow::Owned(fallback_text))
    }

    fn add_json(&mut self, name: &str, text: &str) -> Result<(), String> {
        let document =
            serde_json::from_str(text).map_err(|error| format!("invalid JSON: {error}"))?;
        let tables = match document {
            Value::Object(tables) => tables,
            list @ (Value::Array(_)
            | Value::Null
            | Value::Bool(_)
            | Value::Number(_)
            | Value::String(_)) => {
                let first_row = list.get(0).and_then(Value::as_object);
                let columns: Vec<_> = first_row
                    .into_iter()
                    .flat_map(Map::keys)
                    .map(String::as_str)
                    .collect();
                Map::from_iter([(detect_table(name, &columns)?.name().to_owned(), list)])
            },
        };

        if !tables.keys().any(|name| Table::parse(name).is_some()) {
            return Err(format!("it has none of the tables {}", all_tables()));
        }

        for (name, rows) in &tables {
            match (Table::parse(name), rows) {
                (None, _) => self.warn(format!(
                    "the table `{}` is ignored",
                    truncate_for_display(name)
                )),
                // Postgres aggregates an empty table to null.
                (Some(_), Value::Null) => {},
                (Some(table), Value::Array(rows)) => {
                    for (row_number, row) in (1..).zip(rows) {
                        let not_an_object =
                            || format!("row {row_number} of {table} is not an object");
                        self.add_object(
                            table,
                            row_number,
                            row.as_object().ok_or_else(not_an_object)?,
                        );
                    }
                },
                (Some(table), _) => return Err(format!("{table} is not a list of rows")),
            }
        }
        Ok(())
    }

    fn add_object(&mut self, table: Table, row_number: usize, fields: &Map<String, Value>) {
        let declared_number = fields.get(ROW_NUMBER).and_then(Value::as_u64);
        let row_number = declared_number
            .and_then(|declared_number| declared_number.try_into().ok())
            .unwrap_or(row_number);
        let names: Vec<_> = fields.keys().map(String::as_str).collect();
        let Some(positions) = self.column_positions(table, row_number, &names) else {
            return;
        };

        let to_text = |value: &Value| match value {
            Value::Null => Ok(String::new()),
            Value::String(text) => Ok(text.clone()),
            Value::Bool(_) | Value::Number(_) => Ok(value.to_string()),
            Value::Array(_) | Value::Object(_) => Err("must be a string or a number".to_owned()),
        };
        self.add_cells(table, row_number, &positions, fields.values().map(to_text));
    }

    fn add_csv(&mut self, file_name: &str, text: &str) -> Result<(), String> {
        let sheet = Sheet::new(text)?;
        let mut header: Option<(Table, Positions)> = None;
        for record in sheet.records() {
            let record = record?;
            let row_number = record.line;
            let fields = record.fields();
            let Some((table, positions)) = &header else {
                header = self.parse_header(file_name, row_number, &fields, sheet.delimiter())?;
                if header.is_none() {
                    return Ok(());
                }
                continue;
            };

            if fields.len() != positions.len() {
                let actual = fields.len();
                let expected = positions.len();
                return Err(format!(
                    "row {row_number} of {table} has {actual} fields, but the header has {expected}"
                ));
            }
            let fields = fields.iter().map(|field| Ok(unescape_field(field)));
            self.add_cells(*table, row_number, positions, fields);
        }
        Ok(())
    }

    /// Parses the header. Errors quote it, because it may be a title or the first data row.
    fn parse_header(
        &mut self,
        file_name: &str,
        row_number: usize,
        fields: &[&str],
        delimiter: char,
    ) -> Result<Option<(Table, Positions)>, String> {
        let separator = delimiter.to_string();
        let header_hint = format!(
            " (the header is `{}`)",
            truncate_for_display(&fields.join(separator.as_str()))
        );

        let table = detect_table(file_name, fields);
        self.is_unrelated_file = table.is_err();
        let table = table.map_err(|reason| format!("{reason}{header_hint}"))?;

        let errors_before = self.errors.len();
        let positions = self.column_positions(table, row_number, fields);
        if let Some(error) = self.errors.get_mut(errors_before) {
            error.detail.push_str(&header_hint);
        }
        Ok(positions.map(|positions| (table, positions)))
    }

    /// Returns `None` and records an error if the column names are invalid.
    fn column_positions(
        &mut self,
        table: Table,
        row_number: usize,
        names: &[&str],
    ) -> Option<Positions> {
        let positions: Positions = names
            .iter()
            .map(|name| table.position(&normalize_identifier(name)))
            .collect();
        let occurrences = |index: usize| {
            positions
                .iter()
                .filter(|position| **position == Some(index))
                .count()
        };
        let unknown_names = names
            .iter()
            .zip(&positions)
            .filter(|(name, index)| index.is_none() && **name != ROW_NUMBER);
        let unknown_names: Vec<_> = unknown_names.map(|(name, _)| *name).collect();

        for (index, column) in table.columns().iter().enumerate() {
            let is_typo = |name: &&&str| {
                column.name.len() > 4
                    && edit_distance(&normalize_identifier(name), column.name) == 1
            };
            let detail = match (occurrences(index), unknown_names.iter().find(is_typo)) {
                (0, Some(typo)) => {
                    format!("is missing; is `{}` misspelt?", truncate_for_display(typo))
                },
                (0, None) if column.is_required => "is missing".to_owned(),
                (0 | 1, _) => continue,
                _ => "appears twice".to_owned(),
            };
            self.add_error(ImportError::at(table, row_number, column.name, detail));
            return None;
        }

        for name in unknown_names
            .into_iter()
            .filter(|name| !name.trim().is_empty())
        {
            self.warn(format!(
                "table {table}: the column `{}` is ignored",
                truncate_for_display(name)
            ));
        }
        Some(positions)
    }

    fn add_cells(
        &mut self,
        table: Table,
        row_number: usize,
        positions: &Positions,
        fields: impl Iterator<Item = Result<String, String>>,
    ) {
        let mut cells: Vec<Option<Cell>> = vec![None; table.columns().len()];
        let mut is_valid = true;
        for (index, field) in positions.iter().zip(fields) {
            let target =
                index.and_then(|index| table.columns().get(index).zip(cells.get_mut(index)));
            let Some((column, cell)) = target else {
                continue;
            };

            let parsed = field.and_then(|text| match column.parse_cell(&text)? {
                None if column.is_required => Err("must not be empty".to_owned()),
                parsed => Ok(parsed),
            });
            match parsed {
                Ok(parsed) => *cell = parsed,
                Err(detail) => {
                    is_valid = false;
                    self.add_error(ImportError::at(table, row_number, column.name, detail));
                },
            }
        }

        if is_valid {
            self.insert_row(row_number, Row { table, cells });
        }
    }

    fn insert_row(&mut self, row_number: usize, row: Row) {
        let table = row.table;
        let id = row.id();
        if let Some(name) = row
            .text("dataencoding")
            .filter(|name| encoding(name).is_none())
        {
            self.warn(format!(
                "table {table}: the encoding `{name}` is read as an unsigned integer"
            ));
        }

        match self.rows.get(&(table, id)) {
            Some((earlier_row, other)) if *other != row => {
                let detail = format!("row {earlier_row} already has the id {id}");
                self.add_error(ImportError::at(
                    table,
                    row_number,
                    table.key_column(),
                    detail,
                ));
            },
            Some(_) => {},
            None => drop(self.rows.insert((table, id), (row_number, row))),
        }
    }

    fn add_error(&mut self, error: ImportError) {
        if self.errors.len() < ERRORS_MAX {
            self.errors.push(error);
        }
    }

    fn warn(&mut self, warning: String) {
        if self.warnings.len() < ERRORS_MAX {
            self.warnings.insert(warning);
        }
    }
}

/// Identifies the table from a file name such as `export/Device_20261205.csv`. Otherwise picks the
/// last table whose primary key is a column, because the earlier keys are foreign keys.
fn detect_table(file_name: &str, columns: &[&str]) -> Result<Table, String> {
    let file = file_name.rsplit(['/', '\\']).next().unwrap_or_default();
    let stem = file.rsplit_once('.').map_or(file, |(stem, _)| stem);
    let table_by_name = Table::parse(stem.trim_end_matches(|c: char| !c.is_alphabetic()));

    let has_key = |table: &Table| {
        columns
            .iter()
            .any(|column| normalize_identifier(column) == table.key_column())
    };
    let detected_table = table_by_name.or_else(|| Table::ALL.into_iter().rfind(has_key));
    detected_table.ok_or_else(|| {
        format!(
            "neither the file name nor the columns identify it as one of {}",
            all_tables()
        )
    })
}

fn all_tables() -> String {
    Table::ALL.map(Table::name).join(", ")
}
