//! The destination of `umbel import aws`.

use axum::{Extension, Json, extract::State};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use umbel_core::{
    import::{Action, Item, Report, Run},
    json,
};
use umbel_services::{
    access::{Grantor, Principal},
    import::{self, Importer},
};
use utoipa::ToSchema;

use super::{
    Context,
    body::{JsonBody, deserialize_json},
    openapi::problems::ChangeErrors,
    routes::{Route, routes},
};
use crate::{audit::Change, problem::Problem};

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
    /// Set by `umbel import aws`: `source`, `dry_run` and `overwrite`. Each item then has a `key` and an `action`, and is merged
    /// with its earlier copy. Catalog resources also need the permissions of their kind.
    #[schema(value_type = Option<Value>)]
    run: Option<Run>,
}

/// The result of a batch.
#[derive(Serialize, ToSchema)]
struct ImportResult {
    /// For each item, `null` if it is stored, or the reason why it is not.
    errors: Vec<Option<String>>,
    /// For each item of a request with `run`: its problems, warnings and merged fields.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<Value>>)]
    reports: Option<Vec<Report>>,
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
) -> Result<(Option<Extension<Change>>, Json<ImportResult>), Problem> {
    let services = &context.services;
    // Checked early, so that 403 takes precedence over invalid items.
    Grantor::new(services, &caller.permissions).check_registration_without_ca()?;
    let Some(run) = &batch.run else {
        let errors = import::store(services, batch.items, &caller).await?;
        return Ok((
            None,
            Json(ImportResult {
                errors,
                reports: None,
            }),
        ));
    };

    let items: Vec<Item> = deserialize_json(Value::Array(batch.items))?;
    let labels: Vec<_> = items.iter().map(audit_label).collect();
    let importer = Importer {
        services,
        caller: &caller,
        run,
    };
    let reports = importer.execute(items).await?;

    let change = if run.dry_run {
        Change::field("dry_run", json::Json::Bool(true))
    } else {
        let changed = labels
            .into_iter()
            .zip(&reports)
            .filter(|(_, report)| report.has_changed);
        let labels = changed.map(|(label, _)| json::Json::Text(label.into()));
        Change::field("changed", json::Json::Array(labels.collect()))
    };
    let errors = reports
        .iter()
        .map(|report| Some(report.failure.as_ref()?.detail().to_owned()))
        .collect();
    let result = ImportResult {
        errors,
        reports: Some(reports),
    };
    Ok((Some(Extension(change)), Json(result)))
}

fn audit_label(item: &Item) -> String {
    if matches!(item.action, Action::Delete) {
        return format!("deletion of {}", item.key);
    }
    item.key.to_string()
}
