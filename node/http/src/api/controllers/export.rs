//! `GET /api/v1/controller-metadata`: streams the tables in the import format.

use std::io;

use axum::{
    body::Body,
    http::header,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use serde_json::Value;
use umbel_actors::{GroupScan, Refused};
use umbel_core::controllers::{Table, csv_header, csv_line};

use super::{MetadataRow, Tables, parse_table};
use crate::{
    api::{input::Parameters, openapi::problems::CommonErrors},
    problem::Problem,
};

/// Size at which a response chunk is sent.
const CHUNK_BYTES: usize = 64 << 10;

#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct ExportParams {
    /// Export only this table, as CSV.
    #[param(pattern = "^(devicetypes|devicetemplates|datapoints|devices|connectors|pins)$")]
    csv: Option<String>,
}

/// Export controller metadata.
///
/// Returns all tables as JSON, or one table as CSV. If the export cannot be completed, the server aborts the response. Claiming
/// codes are included only if the caller has permission to change them.
#[umbel_macros::route(
    get,
    path = "/api/v1/controller-metadata",
    permission = Scoped(Devices, Read),
    operation_id = "exportControllerMetadata",
    tag = "controllers",
    params(ExportParams),
    responses(
        (status = 200, description = "The rows", content(
            (BTreeMap<String, Vec<MetadataRow>> = "application/json"),
            (String = "text/csv")
        )),
        CommonErrors
    )
)]
pub(super) async fn export(tables: Tables, parameters: Parameters) -> Result<Response, Problem> {
    parameters.reject_repeats()?;
    let query: ExportParams = parameters.parse()?;
    let csv_table = query
        .csv
        .as_deref()
        .map(|name| parse_table("query:csv", name))
        .transpose()?;

    let mut export = Export {
        tables,
        is_csv: csv_table.is_some(),
        remaining_tables: csv_table.map_or_else(
            || Table::ALL.into_iter().rev().collect(),
            |table| vec![table],
        ),
        scan: None,
        has_rows: false,
    };
    // Read the first chunk while an error status can still be returned.
    let first_chunk = export.next_chunk().await?;
    let later_chunks = stream::try_unfold(export, async |mut export| {
        if export.remaining_tables.is_empty() {
            return Ok(None);
        }
        let chunk = export.next_chunk().await.map_err(io::Error::other)?;
        Ok::<_, io::Error>(Some((chunk, export)))
    });

    let (content_type, file_name) = csv_table.map_or_else(
        || ("application/json", "controller-metadata.json".to_owned()),
        |table| ("text/csv; charset=utf-8", format!("{table}.csv")),
    );
    let headers = [
        (header::CONTENT_TYPE, content_type.to_owned()),
        (
            header::CONTENT_DISPOSITION,
            format!("attachment; filename=\"{file_name}\""),
        ),
    ];
    let body = Body::from_stream(stream::iter([Ok(first_chunk)]).chain(later_chunks));
    Ok((headers, body).into_response())
}

struct Export {
    tables: Tables,
    is_csv: bool,
    /// Remaining tables. The last is in progress.
    remaining_tables: Vec<Table>,
    scan: Option<GroupScan>,
    /// Set once the current table has produced a row.
    has_rows: bool,
}

impl Export {
    /// Returns the next chunk. JSON has one row per line, for readable diffs.
    async fn next_chunk(&mut self) -> Result<Bytes, Refused> {
        let mut out = String::new();
        while let Some(table) = self
            .remaining_tables
            .last()
            .copied()
            .filter(|_| out.len() < CHUNK_BYTES)
        {
            let Some(scan) = &mut self.scan else {
                let delimiter = if self.remaining_tables.len() == Table::ALL.len() {
                    '{'
                } else {
                    ','
                };
                let header = if self.is_csv {
                    csv_header(table)
                } else {
                    format!("{delimiter}\n\"{table}\": [")
                };
                out += &header;
                self.scan = Some(self.tables.store.scan(table, None));
                self.has_rows = false;
                continue;
            };

            let Some(group) = scan.advance().await? else {
                self.scan = None;
                self.remaining_tables.pop();
                if !self.is_csv {
                    out += if self.remaining_tables.is_empty() {
                        "\n]\n}\n"
                    } else {
                        "\n]"
                    };
                }
                continue;
            };

            for row in group.rows(table).map(|row| self.tables.redact(row)) {
                if self.is_csv {
                    out += &csv_line(&row);
                } else {
                    out += if self.has_rows { ",\n  " } else { "\n  " };
                    out += &Value::Object(row.to_json_object()).to_string();
                }
                self.has_rows = true;
            }
        }
        Ok(out.into())
    }
}
