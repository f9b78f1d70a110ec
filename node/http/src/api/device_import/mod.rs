//! Imports of devices from CSV files. Each caller sees only its own imports, through any node.

mod upload;

use axum::{Extension, Json, extract::State, http::StatusCode, response::Response};
use serde::{Deserialize, Serialize};
use umbel_pki::pem;
use umbel_services::{
    access::Principal,
    device_import::{
        DeviceImport, DeviceImportCertificate, DeviceImportRow, ImportStore, retain_permitted,
    },
};
use utoipa::ToSchema;

pub(super) use self::upload::ImportSlots;
use super::{
    Context,
    body::JsonBody,
    cluster::Plain,
    input::{Parameters, PathParams},
    openapi::problems::{ChangeErrors, ResourceErrors},
    routes::{Route, routes},
};
use crate::problem::Problem;

pub(super) fn routes() -> Vec<Route> {
    routes![
        upload::preview,
        upload::start,
        list,
        get,
        failures,
        certificates,
        cancel,
        delete
    ]
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
struct ImportPath {
    /// The import ID.
    #[param(min_length = 1, example = "5f0c2a9e7b1d4c38")]
    import_id: String,
}

#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "describes what `Parameters::parse_cursor` reads")]
struct CursorParam {
    /// The `next` value of the previous page, unchanged.
    cursor: Option<String>,
}

#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct DownloadParams {
    /// Set this if you save only some of the keys. Umbel then does not count the page as downloaded.
    #[param(required = false, default = false)]
    partial: bool,
}

/// The caller's imports of the last seven days.
#[derive(Serialize, ToSchema)]
struct DeviceImports {
    /// At most ten imports, newest first.
    items: Vec<DeviceImport>,
}

/// A page of failed rows.
#[derive(Serialize, ToSchema)]
struct DeviceImportFailures {
    /// The rows, in file order.
    items: Vec<DeviceImportRow>,
    /// The cursor of the next page. Omitted on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

/// A page of certificates with their private keys.
#[derive(Serialize, ToSchema)]
struct DeviceImportCertificates {
    /// The certificates, in file order.
    items: Vec<DeviceImportCertificate>,
    /// The CA certificates that the devices should trust, as PEM.
    ca: String,
    /// Number of certificates left out of this page, because the caller may no longer change their devices.
    withheld: usize,
    /// The cursor of the next page. Omitted on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

fn position(parameters: &Parameters) -> Result<usize, Problem> {
    parameters.reject_repeats()?;
    Ok(parameters
        .parse_cursor(|key| key.parse::<usize>().ok())?
        .unwrap_or_default())
}

/// List your device imports.
#[umbel_macros::route(
    get,
    path = "/api/v1/device-imports",
    permission = Scoped(Devices, Write),
    operation_id = "listDeviceImports",
    tag = "devices",
    responses((status = 200, description = "The imports", body = DeviceImports), ResourceErrors)
)]
async fn list(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
) -> Result<Json<DeviceImports>, Problem> {
    let store = ImportStore::new(&context.services, principal.owner_name());
    let items = store.list().await?;
    Ok(Json(DeviceImports { items }))
}

/// Get the progress of a device import.
#[umbel_macros::route(
    get,
    path = "/api/v1/device-imports/{import_id}",
    permission = Scoped(Devices, Write),
    operation_id = "getDeviceImport",
    tag = "devices",
    params(ImportPath),
    responses((status = 200, description = "The import", body = DeviceImport), ResourceErrors)
)]
async fn get(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    PathParams(ImportPath { import_id }): PathParams<ImportPath>,
) -> Result<Json<DeviceImport>, Problem> {
    let store = ImportStore::new(&context.services, principal.owner_name());
    Ok(Json(store.get(&import_id).await?))
}

/// List the failed rows of a device import.
#[umbel_macros::route(
    get,
    path = "/api/v1/device-imports/{import_id}/failures",
    permission = Scoped(Devices, Write),
    operation_id = "listDeviceImportFailures",
    tag = "devices",
    params(ImportPath, CursorParam),
    responses((status = 200, description = "A page of rows", body = DeviceImportFailures), ChangeErrors)
)]
async fn failures(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    PathParams(ImportPath { import_id }): PathParams<ImportPath>,
    parameters: Parameters,
) -> Result<Response, Problem> {
    let store = ImportStore::new(&context.services, principal.owner_name());
    let page = store.failures(&import_id, position(&parameters)?).await?;
    let next = page.next.map(|next| next.to_string());
    Ok(
        parameters.page(next.as_deref(), |next| DeviceImportFailures {
            items: page.items,
            next,
        }),
    )
}

/// Download the certificates and private keys of a device import.
///
/// Umbel stores the keys encrypted. Delete the import after you have saved them.
#[umbel_macros::route(
    get,
    path = "/api/v1/device-imports/{import_id}/certificates",
    permission = Scoped(Devices, Write),
    audit = ("device-import", "download"),
    operation_id = "listDeviceImportCertificates",
    tag = "devices",
    params(ImportPath, CursorParam, DownloadParams),
    responses((status = 200, description = "A page of certificates", body = DeviceImportCertificates), ChangeErrors)
)]
async fn certificates(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    PathParams(ImportPath { import_id }): PathParams<ImportPath>,
    parameters: Parameters,
) -> Result<Response, Problem> {
    let store = ImportStore::new(&context.services, principal.owner_name());
    let query: DownloadParams = parameters.parse()?;
    let mut page = store
        .certificates(&import_id, position(&parameters)?)
        .await?;
    let issued_count = page.items.len();
    retain_permitted(&context.services, &principal.permissions, &mut page.items).await?;
    if page.items.len() == issued_count && !query.partial {
        store.record_download(&import_id, page.pages.clone()).await;
    }

    let next = page.next.map(|next| next.to_string());
    Ok(
        parameters.page(next.as_deref(), |next| DeviceImportCertificates {
            withheld: issued_count - page.items.len(),
            items: page.items,
            ca: context
                .services
                .issuer
                .ca_certificates()
                .iter()
                .map(pem)
                .collect(),
            next,
        }),
    )
}

/// Cancel a device import.
///
/// The import stops after its current batch. Imported devices are kept.
#[umbel_macros::route(
    post,
    path = "/api/v1/device-imports/{import_id}/cancel",
    permission = Scoped(Devices, Write),
    audit = ("device-import", "cancel"),
    operation_id = "cancelDeviceImport",
    tag = "devices",
    params(ImportPath),
    request_body = Plain,
    responses((status = 200, description = "The import", body = DeviceImport), ChangeErrors)
)]
async fn cancel(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    PathParams(ImportPath { import_id }): PathParams<ImportPath>,
    JsonBody(Plain {}): JsonBody<Plain>,
) -> Result<Json<DeviceImport>, Problem> {
    let store = ImportStore::new(&context.services, principal.owner_name());
    Ok(Json(store.cancel(&import_id).await?))
}

/// Delete the report and the private keys of a device import.
///
/// Its devices are kept, and its certificates stay valid.
#[umbel_macros::route(
    delete,
    path = "/api/v1/device-imports/{import_id}",
    permission = Scoped(Devices, Write),
    audit = ("device-import", "delete"),
    operation_id = "deleteDeviceImport",
    tag = "devices",
    params(ImportPath),
    responses((status = 204, description = "The import was deleted"), ChangeErrors)
)]
async fn delete(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    PathParams(ImportPath { import_id }): PathParams<ImportPath>,
) -> Result<StatusCode, Problem> {
    let store = ImportStore::new(&context.services, principal.owner_name());
    store.delete(&import_id).await?;
    Ok(StatusCode::NO_CONTENT)
}
