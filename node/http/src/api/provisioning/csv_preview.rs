//! `POST /api/v1/csv-preview`: splits a CSV file into rows.

use axum::{Extension, Json};
use bytes::Bytes;
use serde::Serialize;
use tokio::task::spawn_blocking;
use umbel_core::{
    spreadsheet::{Record, Sheet, unescape_console_formulas},
    text,
};
use utoipa::ToSchema;

use crate::{
    api::openapi::problems::CommonErrors,
    audit::Change,
    problem::{Kind, Problem},
};

/// The content of a CSV file.
#[derive(Serialize, ToSchema)]
pub(crate) struct CsvPreview {
    /// The rows that are not empty, including the header.
    rows: Vec<CsvRow>,
}

/// A row of a CSV file.
#[derive(Serialize, ToSchema)]
struct CsvRow {
    /// The line on which the row starts, from 1.
    line: usize,
    /// The fields, without quotes and surrounding spaces.
    fields: Vec<String>,
}

/// Split a CSV file into rows.
///
/// Detects the delimiter and the encoding: UTF-8, UTF-16 or Windows-1252. The limit is 256 KiB. Nothing is stored.
#[umbel_macros::route(
    post,
    path = "/api/v1/csv-preview",
    permission = Scoped(Devices, Write),
    audit = ("csv-preview", "create"),
    operation_id = "previewCsv",
    tag = "devices",
    request_body(description = "The file. Its content type is ignored", content = String, content_type = "text/plain", example = "id,site\ndoor-7,hq"),
    responses((status = 200, description = "The rows", body = CsvPreview), CommonErrors)
)]
pub(crate) async fn preview(body: Bytes) -> Result<(Extension<Change>, Json<CsvPreview>), Problem> {
    let rows = spawn_blocking(move || parse_rows(&body)).await;
    let rows = rows.map_err(|_panic| Problem::new(Kind::Internal))?;
    let rows = rows.map_err(|reason| Problem::invalid("#", "syntax", reason))?;
    Ok((Extension(Change::Nothing), Json(CsvPreview { rows })))
}

fn parse_rows(file: &[u8]) -> Result<Vec<CsvRow>, String> {
    let text = text::decode(file)
        .or_else(|error| text::decode_windows_1252(file).map(Into::into).ok_or(error));
    let sheet = Sheet::new(&text.map_err(|error| error.to_string())?)?;

    let to_row = |record: Record| CsvRow {
        line: record.line,
        fields: record
            .fields()
            .into_iter()
            .map(str::trim)
            .map(unescape_console_formulas)
            .collect(),
    };
    sheet.records().map(|record| record.map(to_row)).collect()
}
