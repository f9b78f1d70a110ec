//! Undo of one change of `desired`.

use axum::{
    Extension, Json,
    extract::State,
    http::HeaderMap,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use umbel_core::{
    changes::undo::{Undo, UndoError},
    json::apply_merge_patch,
    shadow::Origin,
};
use umbel_services::access::Scope;
use utoipa::ToSchema;

use super::{
    WriteReply,
    history::{Restore, load_history, reject_device},
    model::{ShadowViolation, raw},
};
use crate::{
    api::{
        Context, body,
        input::{IfMatchHeader, Parameters, PathParams, ShadowPath},
        openapi::problems::WriteErrors,
    },
    audit::Change,
    auth::{AuthContext, Viewer},
    etag::Preconditions,
    problem::{Kind, Problem},
};

/// The change to undo.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ShadowUndo {
    /// The version that the change created. Default: the latest change, unless the device only cleared values in it.
    version: Option<u64>,
}

#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct UndoParams {
    /// Return the result without changing the shadow.
    #[param(required = false, default = false)]
    dry_run: bool,
}

/// The result of an undo. Fields are named by JSON pointers inside `desired`.
#[derive(Serialize, ToSchema)]
struct ShadowUndone {
    /// The device ID.
    device: String,
    /// The shadow's name.
    name: String,
    /// The new shadow version. A dry run returns the current one.
    version: u64,
    /// The version of the change that was undone.
    undone: u64,
    /// The fields that return to their earlier values.
    restored: Vec<ShadowRestoredField>,
    /// The fields without a known earlier value. They leave `desired`, but a device that has applied them keeps their values.
    removed: Vec<String>,
    /// The fields that stay as they are, because a later change replaced them.
    skipped: Vec<String>,
    /// The first changed field that violates the schema.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<ShadowViolation>,
}

/// A field that an undo sets.
#[derive(Serialize, ToSchema)]
struct ShadowRestoredField {
    /// A JSON pointer inside `desired`.
    pointer: String,
    /// The earlier value.
    #[schema(value_type = Value)]
    value: Box<RawValue>,
}

/// Undo a change of a shadow's desired state.
///
/// Each field of the change returns to its earlier desired value, or else to the value that the device had reported. Other fields
/// stay as they are. A device with a profile gets the commands whose state changes.
#[umbel_macros::route(
    post,
    path = "/api/v1/devices/{id}/shadows/{name}/undo",
    permission = Device(Shadows, Write),
    end_user,
    audit = ("shadow", "change"),
    operation_id = "undoShadowChange",
    tag = "shadows",
    params(ShadowPath, UndoParams, IfMatchHeader),
    request_body = ShadowUndo,
    responses(
        (status = 200, description = "The change was undone", body = ShadowUndone,
            headers(("ETag" = String, description = "The new version"))),
        WriteErrors
    )
)]
pub(super) async fn undo(
    State(context): State<Context>,
    Extension(auth): Extension<AuthContext>,
    PathParams(path): PathParams<ShadowPath>,
    (scope, viewer): (Scope, Viewer),
    parameters: Parameters,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    reject_device(&auth)?;
    parameters.reject_repeats()?;
    let UndoParams { dry_run } = parameters.parse()?;
    let conditions = Preconditions::read(&headers)?;
    let ShadowUndo { version } = body::parse_body(&headers, &body)?;

    let restore = Box::pin(Restore::prepare(&context, &path, &conditions)).await?;
    let revisions = load_history(&context, &path, &scope, &viewer)
        .await?
        .into_revisions();
    let plan = Undo::plan(&revisions, version)?;
    let target_state = restore.with_defaults(apply_merge_patch(&restore.desired, &plan.patch));

    let restored = plan
        .restored
        .into_iter()
        .map(|(pointer, value)| ShadowRestoredField {
            pointer,
            value: raw(&value),
        });
    let undone = ShadowUndone {
        device: path.id.to_string(),
        name: path.name.as_str().to_owned(),
        version: restore.version.unwrap_or_default(),
        undone: plan.version,
        restored: restored.collect(),
        removed: plan.removed,
        skipped: plan.skipped,
        warning: None,
    };
    if dry_run {
        return Ok((Extension(Change::Nothing), Json(undone)).into_response());
    }

    let respond = |WriteReply { version, warning }| ShadowUndone {
        version,
        warning,
        ..undone
    };
    let origin = if context.services.fleet.is_upgraded() {
        Origin::Undo
    } else {
        Origin::Http
    };
    Box::pin(restore.commit(target_state, origin, respond)).await
}

impl From<UndoError> for Problem {
    fn from(error: UndoError) -> Self {
        let kind = match error {
            UndoError::NoChange | UndoError::UnknownVersion(_) => Kind::NotFound,
            UndoError::Hidden(_) | UndoError::Replaced(_) => Kind::Conflict,
        };
        Self::new(kind).with_detail(error.to_string())
    }
}
