//! The destination of `umbel import aws`.

use axum::{Extension, Json, extract::State};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use umbel_services::{
    access::{Grantor, Principal},
    import,
};
use utoipa::ToSchema;

use super::{
    Context,
    body::JsonBody,
    openapi::problems::ChangeErrors,
    routes::{Route, routes},
};
use crate::problem::Problem;

pub(super) fn routes() -> Vec<Route> {
    routes![store]
}

/// Things, shadows and certificates from AWS.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ImportBatch {
    /// Each item has one field: `thing` (with `name`, `type`, `attributes`, `groups`), `shadow` (with `thing`, `name`, `document`)
    /// or `certificate` (with `pem`, `status`, `thing`, `policies`).
    items: Vec<Value>,
}

/// The result of a batch.
#[derive(Serialize, ToSchema)]
struct ImportResult {
    /// For each item, `null` if it is stored, or the reason why it is not.
    errors: Vec<Option<String>>,
}

/// Import a batch from AWS.
///
/// Needs all permissions on devices, shadows and clients. Items are stored concurrently. Idempotent.
#[umbel_macros::route(
    post,
    path = "/api/v1/imports/aws",
    permission = Scoped(Certificates, Write),
    audit = ("device", "import"),
    operation_id = "importFromAws",
    tag = "devices",
    request_body = ImportBatch,
    responses((status = 200, description = "The result of each item", body = ImportResult), ChangeErrors)
)]
async fn store(
    State(context): State<Context>,
    Extension(caller): Extension<Principal>,
    JsonBody(batch): JsonBody<ImportBatch>,
) -> Result<Json<ImportResult>, Problem> {
    Grantor::new(&context.services, &caller.rights).check_registration_without_ca()?;
    Ok(Json(ImportResult {
        errors: import::store(&context.services, batch.items, &caller.name).await?,
    }))
}
