//! `GET /api/v1/controller-metadata`: the tables as an import takes them, streamed.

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

use super::{MetadataRow, Tables, table};
use crate::{
    api::{input::Parameters, openapi::problems::Always},
    problem::Problem,
};

/// A part of the answer is sent when it has so many.
const PART_BYTES: usize = 64 << 10;

#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct Which {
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
    params(Which),
    responses(
        (status = 200, description = "The rows", content(
            (BTreeMap<String, Vec<MetadataRow>> = "application/json"),
            (String = "text/csv")
        )),
        Always
    )
)]
pub(super) async fn export(tables: Tables, parameters: Parameters) -> Result<Response, Problem> {
    parameters.reject_repeats()?;
    let query: Which = parameters.parse()?;
    let only = query
        .csv
        .as_deref()
        .map(|name| table("query:csv", name))
        .transpose()?;
    let mut export = Export {
        tables,
        is_csv: only.is_some(),
        left: only.map_or_else(
            || Table::ALL.into_iter().rev().collect(),
            |table| vec![table],
        ),
        scan: None,
        has_rows: false,
    };
    // While a refusal can still be told.
    let first = export.part().await?;
    let rest = stream::try_unfold(export, async |mut export| {
        if export.left.is_empty() {
            return Ok(None);
        }
        let part = export.part().await.map_err(io::Error::other)?;
        Ok::<_, io::Error>(Some((part, export)))
    });
    let (kind, file) = only.map_or_else(
        || ("application/json", "controller-metadata.json".to_owned()),
        |table| ("text/csv; charset=utf-8", format!("{table}.csv")),
    );
    let headers = [
        (header::CONTENT_TYPE, kind.to_owned()),
        (
            header::CONTENT_DISPOSITION,
            format!("attachment; filename=\"{file}\""),
        ),
    ];
    let body = Body::from_stream(stream::iter([Ok(first)]).chain(rest));
    Ok((headers, body).into_response())
}

struct Export {
    tables: Tables,
    is_csv: bool,
    /// The one under way is the last.
    left: Vec<Table>,
    scan: Option<GroupScan>,
    /// Whether that one has had any.
    has_rows: bool,
}

impl Export {
    /// JSON has a row on each line, for those who keep it in git.
    async fn part(&mut self) -> Result<Bytes, Refused> {
        let mut out = String::new();
        while let Some(table) = self.left.last().copied().filter(|_| out.len() < PART_BYTES) {
            let Some(scan) = &mut self.scan else {
                let opening = if self.left.len() == Table::ALL.len() {
                    '{'
                } else {
                    ','
                };
                let head = if self.is_csv {
                    csv_header(table)
                } else {
                    format!("{opening}\n\"{table}\": [")
                };
                out += &head;
                (self.scan, self.has_rows) = (Some(self.tables.store.scan(table, None)), false);
                continue;
            };
            let Some(group) = scan.advance().await? else {
                self.scan = None;
                self.left.pop();
                if !self.is_csv {
                    out += if self.left.is_empty() {
                        "\n]\n}\n"
                    } else {
                        "\n]"
                    };
                }
                continue;
            };
            for row in group.rows(table).map(|row| self.tables.shown(row)) {
                if self.is_csv {
                    out += &csv_line(&row);
                } else {
                    out += if self.has_rows { ",\n  " } else { "\n  " };
                    out += &Value::Object(row.members()).to_string();
                }
                self.has_rows = true;
            }
        }
        Ok(out.into())
    }
}
