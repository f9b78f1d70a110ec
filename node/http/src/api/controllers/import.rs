//! `POST /api/v1/controller-metadata`: tables as JSON, as CSV, or as several files at once.

use std::{collections::BTreeMap, convert::Infallible};

use axum::{
    Extension, Json,
    body::Body,
    extract::State,
    http::{HeaderMap, header},
};
use bytes::Bytes;
use futures_util::stream;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use serde::Serialize;
use tokio::{sync::Semaphore, task::spawn_blocking};
use umbel_core::controllers::{Counts, Import};
use utoipa::ToSchema;

use super::{MetadataRow, Tables, invalid, parse_table};
use crate::{
    api::{Context, body, input::Parameters, openapi::problems::ChangeErrors},
    audit::Change,
    problem::{Kind, Problem},
};
use umbel_services::access::{Grantor, Principal};

/// Accepted content types. The text encoding is detected from each file.
const TYPES: [&str; 5] = [
    "application/json",
    "text/csv",
    "text/tab-separated-values",
    "application/octet-stream",
    "multipart/form-data",
];

const BYTES_MAX: usize = 8 << 20;

/// Limits concurrent imports, because parsed rows take many times the memory of their text.
static IMPORT_PERMITS: Semaphore = Semaphore::const_new(2);

#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct ImportParams {
    /// Validate and count the rows without changing anything.
    #[param(required = false)]
    dry_run: bool,
    /// The table of a CSV file, if its columns do not identify it.
    #[param(pattern = "^(devicetypes|devicetemplates|datapoints|devices|connectors|pins)$")]
    table: Option<String>,
}

/// The result of an import or its dry run.
#[derive(Serialize, ToSchema)]
pub(super) struct MetadataImported {
    /// Whether this was a dry run.
    dry_run: bool,
    /// The row counts by table.
    tables: BTreeMap<String, RowCounts>,
    /// Warnings about ignored or suspicious data.
    warnings: Vec<String>,
}

/// The import counts of one table.
#[derive(Serialize, ToSchema)]
struct RowCounts {
    /// Number of new rows.
    created: u64,
    /// Number of changed rows.
    updated: u64,
    /// Number of unchanged rows.
    unchanged: u64,
}

/// Import controller metadata.
///
/// Adds rows and replaces rows with the same ID. Other rows are kept. If any row is invalid, nothing changes, and `errors` names
/// the table, row and column. The import is idempotent, so repeat it to complete an interrupted one. The limits are 20,000 rows
/// and 8 MiB.
#[umbel_macros::route(
    post,
    path = "/api/v1/controller-metadata",
    permission = Scoped(Devices, Write),
    audit = ("controller-metadata", "import"),
    streamed_body,
    operation_id = "importControllerMetadata",
    tag = "controllers",
    params(ImportParams),
    request_body(
        description = "JSON with a list of rows per table, one table as `text/csv`, or files as `multipart/form-data`",
        content = BTreeMap<String, Vec<MetadataRow>>,
        example = json!({"devices": [{"deviceid": 1, "macaddress": "02005e1000a1"}]})
    ),
    responses((status = 200, description = "The result of the import", body = MetadataImported), ChangeErrors)
)]
pub(super) async fn import(
    tables: Tables,
    State(context): State<Context>,
    Extension(caller): Extension<Principal>,
    parameters: Parameters,
    headers: HeaderMap,
    body: Body,
) -> Result<(Extension<Change>, Json<MetadataImported>), Problem> {
    Grantor::new(&context.services, &caller.permissions).check_controller_records()?;
    parameters.reject_repeats()?;
    let query: ImportParams = parameters.parse()?;
    let dry_run = query.dry_run;
    let named_table = query
        .table
        .as_deref()
        .map(|default_file_name| parse_table("query:table", default_file_name));
    let default_file_name = named_table
        .transpose()?
        .map_or("the body", |table| table.name());

    let _permit = IMPORT_PERMITS.acquire().await;
    let files = files(&headers, default_file_name, read_body(body).await?).await?;
    let parse_result = spawn_blocking(move || read(&files)).await;
    let import = parse_result.map_err(|_panic| Problem::new(Kind::Internal))??;

    let mut warnings: Vec<String> = import.warnings.iter().cloned().collect();
    let plan = Box::pin(tables.store.import(import, dry_run)).await?;
    let plan = plan.map_err(|errors| invalid(&errors))?;
    warnings.extend(plan.warnings);

    let counts = plan.counts;
    let has_changes = !dry_run
        && counts
            .values()
            .any(|table_counts| table_counts.created + table_counts.updated > 0);
    let to_row_counts = |Counts {
                             created,
                             updated,
                             unchanged,
                         }| RowCounts {
        created,
        updated,
        unchanged,
    };
    let tables: BTreeMap<_, _> = counts
        .into_iter()
        .map(|(table, counts)| (table.to_string(), to_row_counts(counts)))
        .collect();

    let change = if has_changes {
        Change::created(&body::to_fields(&tables))
    } else {
        Change::Nothing
    };
    Ok((
        Extension(change),
        Json(MetadataImported {
            dry_run,
            tables,
            warnings,
        }),
    ))
}

async fn read_body(body: Body) -> Result<Bytes, Problem> {
    match Limited::new(body, BYTES_MAX).collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => Err(too_large()),
        Err(_error) => Err(Problem::invalid(
            "#",
            "incomplete",
            "the request body is incomplete",
        )),
    }
}

fn too_large() -> Problem {
    let detail = format!(
        "a request can have at most {} rows and {} MiB: use `umbel ctl controllers import` for more",
        Import::ROWS_MAX,
        BYTES_MAX >> 20
    );
    Problem::new(Kind::TooLarge).with_detail(detail)
}

fn read(files: &[(String, Bytes)]) -> Result<Import, Problem> {
    let import = Import::from_files(
        files
            .iter()
            .map(|(name, bytes)| (name.as_str(), bytes.as_ref())),
    );
    if !import.errors.is_empty() {
        return Err(invalid(&import.errors));
    }
    if import.len() > Import::ROWS_MAX {
        return Err(too_large());
    }
    Ok(import)
}

/// Splits the body into named files.
async fn files(
    headers: &HeaderMap,
    name: &str,
    body: Bytes,
) -> Result<Vec<(String, Bytes)>, Problem> {
    let content_type = headers
        .get(header::CONTENT_TYPE)
        .and_then(|value| value.to_str().ok());
    let content_type = content_type.unwrap_or_default();
    let mime_type = content_type.split(';').next().unwrap_or_default().trim();
    if !TYPES
        .iter()
        .any(|media_type| mime_type.eq_ignore_ascii_case(media_type))
    {
        let detail = "send application/json, text/csv or multipart/form-data";
        return Err(Problem::new(Kind::UnsupportedMediaType).with_detail(detail));
    }

    let Ok(boundary) = multer::parse_boundary(content_type) else {
        return Ok(vec![(name.to_owned(), body)]);
    };
    let to_problem = |error: multer::Error| Problem::invalid("#", "malformed", error.to_string());
    let mut form = multer::Multipart::new(stream::iter([Ok::<_, Infallible>(body)]), boundary);
    let mut files = Vec::new();
    while let Some(field) = form.next_field().await.map_err(to_problem)? {
        let name = field
            .file_name()
            .or_else(|| field.name())
            .unwrap_or(name)
            .to_owned();
        files.push((name, field.bytes().await.map_err(to_problem)?));
    }

    if files.is_empty() {
        return Err(Problem::invalid("#", "missing", "the form has no file"));
    }
    Ok(files)
}
