//! Endpoints that list a table's rows and access single rows.

use axum::{Extension, Json, extract::State, http::StatusCode, response::Response};
use serde::{Deserialize, Serialize};
use umbel_core::{
    controllers::{Id, Import, Row, Table},
    json::JsonObject,
};
use umbel_services::access::{Grantor, Principal};
use utoipa::ToSchema;

use super::{MetadataRow, SECRET_COLUMN, Tables, invalid, parse_table};
use crate::{
    api::{
        Context,
        body::{self, JsonBody},
        input::{Paging, Parameters, PathParams},
        openapi::problems::{ChangeErrors, CommonErrors, ResourceErrors},
    },
    audit::Change,
    problem::{Kind, Problem},
};

/// Maximum groups scanned per page. Connectors may be sparse among sensors.
const SCANNED_MAX: usize = 20_000;

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct TablePath {
    /// The table.
    #[param(
        pattern = "^(devicetypes|devicetemplates|datapoints|devices|connectors|pins)$",
        example = "pins"
    )]
    table: String,
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct RowPath {
    /// The table.
    #[param(
        pattern = "^(devicetypes|devicetemplates|datapoints|devices|connectors|pins)$",
        example = "pins"
    )]
    table: String,
    /// The row ID.
    #[param(value_type = i32, minimum = 0, maximum = 2_147_483_647, example = 1)]
    row: u32,
}

impl RowPath {
    fn parse(&self) -> Result<(Table, Id), Problem> {
        let too_large = |_| {
            Problem::invalid(
                "path:row",
                "out-of-range",
                "an ID must be at most 2147483647",
            )
        };
        Ok((
            parse_table("path:table", &self.table)?,
            self.row.try_into().map_err(too_large)?,
        ))
    }
}

/// A page of a table.
#[derive(Serialize, ToSchema)]
struct MetadataPage {
    /// The column names, starting with the ID column.
    columns: Vec<&'static str>,
    /// The rows, sorted by ID. Data points are sorted by template, and connectors and pins by controller.
    items: Vec<MetadataRow>,
    /// The cursor of the next page. Omitted on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

/// List the rows of a metadata table.
///
/// The rows of one controller or template stay on one page, so a page can have more than `limit` rows.
#[umbel_macros::route(
    get,
    path = "/api/v1/controller-metadata/{table}",
    permission = Scoped(Devices, Read),
    operation_id = "listMetadataRows",
    tag = "controllers",
    params(TablePath, Paging),
    responses(
        (status = 200, description = "A page of rows", body = MetadataPage,
            headers(("Link" = String, description = "The next page, `rel=\"next\"`"))),
        CommonErrors
    )
)]
pub(super) async fn list(
    tables: Tables,
    PathParams(path): PathParams<TablePath>,
    parameters: Parameters,
) -> Result<Response, Problem> {
    parameters.reject_repeats()?;
    let table = parse_table("path:table", &path.table)?;
    let limit = parameters.limit()?;
    let after = parameters.parse_cursor(|id| id.parse().ok().filter(|id| *id >= 0))?;

    let mut scan = tables.store.scan(table, after);
    let mut items = Vec::new();
    let mut scanned_groups = 0;
    let mut last_id = after;
    let mut next = None;
    while let Some(group) = scan.advance().await? {
        let is_full = items.len() >= limit && group.rows(table).next().is_some();
        if is_full || scanned_groups >= SCANNED_MAX {
            next = last_id.map(|id| id.to_string());
            break;
        }
        items.extend(
            group
                .rows(table)
                .map(|row| MetadataRow(tables.redact(row).to_json_object())),
        );
        scanned_groups += 1;
        last_id = Some(group.id);
    }

    let columns = table.columns().iter().map(|column| column.name).collect();
    Ok(parameters.page(next.as_deref(), |next| MetadataPage {
        columns,
        items,
        next,
    }))
}

/// Get a metadata row.
#[umbel_macros::route(
    get,
    path = "/api/v1/controller-metadata/{table}/{row}",
    permission = Scoped(Devices, Read),
    operation_id = "getMetadataRow",
    tag = "controllers",
    params(RowPath),
    responses((status = 200, description = "The row", body = MetadataRow), ResourceErrors)
)]
pub(super) async fn get(
    tables: Tables,
    PathParams(path): PathParams<RowPath>,
) -> Result<Json<MetadataRow>, Problem> {
    let (table, id) = path.parse()?;
    let row = find_row(&tables, table, id)
        .await?
        .ok_or_else(|| row_not_found(table, id))?;
    Ok(Json(MetadataRow(tables.redact(&row).to_json_object())))
}

/// Create or replace a metadata row.
///
/// Omitted columns become null. All nodes use the row from the next frame on.
#[umbel_macros::route(
    put,
    path = "/api/v1/controller-metadata/{table}/{row}",
    permission = Scoped(Devices, Write),
    audit = ("controller-metadata", "change"),
    operation_id = "putMetadataRow",
    tag = "controllers",
    params(RowPath),
    request_body = MetadataRow,
    responses(
        (status = 200, description = "The updated row", body = MetadataRow),
        (status = 201, description = "The new row", body = MetadataRow),
        ChangeErrors
    )
)]
pub(super) async fn put(
    State(context): State<Context>,
    Extension(caller): Extension<Principal>,
    tables: Tables,
    PathParams(path): PathParams<RowPath>,
    JsonBody(MetadataRow(fields)): JsonBody<MetadataRow>,
) -> Result<(StatusCode, Extension<Change>, Json<MetadataRow>), Problem> {
    let (table, id) = path.parse()?;
    if table == Table::Devices {
        Grantor::new(&context.services, &caller.permissions).check_controller_records()?;
    }

    let mut import = Import::default();
    import.add_row(table, id, fields);
    let row = import
        .row(table, id)
        .cloned()
        .filter(|_| import.errors.is_empty());
    let row = row.ok_or_else(|| invalid(&import.errors))?;

    let old_row = find_row(&tables, table, id).await?;
    let plan = Box::pin(tables.store.import(import, false)).await?;
    plan.map_err(|errors| invalid(&errors))?;

    let status = if old_row.is_some() {
        StatusCode::OK
    } else {
        StatusCode::CREATED
    };
    let change = Change::replaced(
        old_row.map(|row| audit_fields(&row)).as_ref(),
        &audit_fields(&row),
    );
    Ok((
        status,
        Extension(change),
        Json(MetadataRow(row.to_json_object())),
    ))
}

/// Delete a metadata row and its dependent rows.
///
/// Also deletes the data points of a template, the connectors of a controller or the pins of a connector. Deleting a sensor
/// clears its pins and removes it from the registry.
#[umbel_macros::route(
    delete,
    path = "/api/v1/controller-metadata/{table}/{row}",
    permission = Scoped(Devices, Delete),
    audit = ("controller-metadata", "delete"),
    operation_id = "deleteMetadataRow",
    tag = "controllers",
    params(RowPath),
    responses((status = 204, description = "Deleted"), ResourceErrors)
)]
pub(super) async fn delete(
    State(context): State<Context>,
    Extension(caller): Extension<Principal>,
    tables: Tables,
    PathParams(path): PathParams<RowPath>,
) -> Result<(StatusCode, Extension<Change>), Problem> {
    let (table, id) = path.parse()?;
    if table == Table::Devices {
        Grantor::new(&context.services, &caller.permissions).check_controller_records()?;
    }

    let before = find_row(&tables, table, id).await?;
    if !Box::pin(tables.store.delete(table, id)).await? {
        return Err(row_not_found(table, id));
    }
    let before = before.map_or_default(|row| audit_fields(&row));
    Ok((StatusCode::NO_CONTENT, Extension(Change::deleted(&before))))
}

async fn find_row(tables: &Tables, table: Table, id: Id) -> Result<Option<Row>, Problem> {
    let lookup = tables
        .store
        .read_with(|snapshot| Ok(snapshot.row(table, id).map_err(|key| vec![key])?.cloned()));
    Ok(lookup.await?)
}

fn audit_fields(row: &Row) -> JsonObject {
    let mut fields = row.to_json_object();
    if let Some(secret) = fields.get_mut(SECRET_COLUMN) {
        *secret = umbel_core::catalog::REDACTED_SECRET.into();
    }
    body::to_fields(&fields)
}

fn row_not_found(table: Table, id: Id) -> Problem {
    Problem::new(Kind::NotFound).with_detail(format!("{table} has no row with the id {id}"))
}
