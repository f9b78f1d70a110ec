//! Backup downloads, and the state of the scheduled backups.

use axum::{
    Extension, Json,
    body::Body,
    extract::State,
    http::{HeaderValue, header},
    response::{IntoResponse, Response},
};
use serde::Deserialize;
use umbel_services::{
    access::Scope,
    backup::{BackupStatus, Tolerance, format::Extras},
    users::Secret,
};
use utoipa::ToSchema;

use crate::{
    api::{
        Context,
        body::JsonBody,
        input::Parameters,
        openapi::problems::{ChangeErrors, CommonErrors},
    },
    audit::StreamOutcome,
    problem::Problem,
};

/// Get the state of the scheduled backups.
#[umbel_macros::route(
    get,
    path = "/api/v1/cluster/backup-status",
    permission = Scoped(Cluster, Read),
    operation_id = "getBackupStatus",
    tag = "cluster",
    responses((status = 200, description = "The schedule and its last result", body = BackupStatus), CommonErrors)
)]
pub(super) async fn status(
    State(context): State<Context>,
    scope: Scope,
) -> Result<Json<BackupStatus>, Problem> {
    Ok(Json(context.services.cluster.backup_status(&scope).await?))
}

/// The data to back up besides the replicated data.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(clippy::struct_excessive_bools, reason = "independent options")]
struct BackupParams {
    /// Also back up the telemetry history and the timelines.
    #[param(required = false, default = false)]
    history: bool,
    /// Also back up the media files on the disks of the nodes.
    #[param(required = false, default = false)]
    media: bool,
    /// Also back up the files of firmware artifacts.
    #[param(required = false, default = false)]
    firmware: bool,
    /// Leave out unavailable shards and unreadable files, instead of failing.
    #[param(required = false, default = false)]
    partial: bool,
}

/// Download a backup of the cluster.
///
/// `umbel restore` reads this format. If the backup cannot be completed, the server aborts the connection.
#[umbel_macros::route(
    get,
    path = "/api/v1/cluster/backup",
    // Audited although it is a read: a backup contains all data.
    permission = Secrets,
    audit = ("cluster", "backup"),
    operation_id = "backup",
    tag = "cluster",
    params(BackupParams),
    responses(
        (status = 200, description = "The backup", body = String, content_type = "application/octet-stream"),
        CommonErrors
    )
)]
pub(super) async fn backup(
    State(context): State<Context>,
    parameters: Parameters,
) -> Result<Response, Problem> {
    backup_response(&context, &parameters, None).await
}

/// The passphrase that protects the secrets in a backup.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Passphrase {
    /// The passphrase. You need it to restore the backup.
    #[schema(min_length = 12)]
    passphrase: String,
}

/// Download a backup that can restore CA keys.
///
/// The backup also contains the key that decrypts the CA keys, protected by a passphrase.
#[umbel_macros::route(
    post,
    path = "/api/v1/cluster/backup",
    permission = Secrets,
    audit = ("cluster", "backup"),
    operation_id = "backupWithKeys",
    tag = "cluster",
    params(BackupParams),
    request_body = Passphrase,
    responses(
        (status = 200, description = "The backup", body = String, content_type = "application/octet-stream"),
        ChangeErrors
    )
)]
pub(super) async fn backup_with_keys(
    State(context): State<Context>,
    parameters: Parameters,
    JsonBody(Passphrase { passphrase }): JsonBody<Passphrase>,
) -> Result<Response, Problem> {
    backup_response(&context, &parameters, Some(Secret::new(passphrase))).await
}

async fn backup_response(
    context: &Context,
    parameters: &Parameters,
    passphrase: Option<Secret>,
) -> Result<Response, Problem> {
    parameters.reject_repeats()?;
    let BackupParams {
        history,
        media,
        firmware,
        partial,
    } = parameters.parse()?;
    let extras = Extras {
        history,
        media,
        firmware,
    };
    let tolerance = if partial {
        Tolerance::Partial
    } else {
        Tolerance::DamagedHistory
    };

    if partial {
        context.services.history.erasures.preserve().await;
    }
    let chunks = context
        .services
        .cluster
        .backup(passphrase, extras, tolerance)
        .await?;

    let content_type = HeaderValue::from_static("application/octet-stream");
    let (outcome, chunks) = StreamOutcome::watch(chunks);
    let body = Body::from_stream(chunks);
    Ok((
        Extension(outcome),
        [(header::CONTENT_TYPE, content_type)],
        body,
    )
        .into_response())
}
