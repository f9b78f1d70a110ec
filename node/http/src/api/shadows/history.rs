//! The history of `desired`, and restoring a version of it.

use std::sync::Arc;

use axum::{
    Extension, Json,
    extract::State,
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use umbel_core::{
    changes::history::{History, Progress, Revision, field_changes},
    changes::{Author, AuthorKind},
    configurations::VERSION,
    json::{self, JsonObject, difference},
    profiles::Profile,
    shadow::{Origin, Request, ShadowKind, Verb},
};
use umbel_services::{access::Scope, time::Moment};
use utoipa::ToSchema;

use super::{
    WriteReply,
    model::{ShadowViolation, raw},
    read,
    reply::decode_reply,
    sections,
    update::update_payload,
};
use crate::{
    api::{
        Context, body,
        changes::model::ChangeAuthor,
        input::{IfMatchHeader, PathParams, ShadowPath},
        openapi::problems::{DeviceErrors, WriteErrors},
    },
    audit::Change,
    auth::{AuthContext, Viewer},
    etag::{self, Preconditions},
    problem::{Kind, Problem},
};

/// The recent desired states of a shadow.
#[derive(Serialize, ToSchema)]
pub(super) struct ShadowVersions {
    /// The states, newest first. The state before the oldest change comes last, without a time and an author, unless it is hidden or the initial empty state.
    items: Vec<ShadowVersion>,
    /// The number of older changes that are no longer stored, or are outside the caller's scope.
    dropped: u64,
}

/// A desired state, and the change that led to it.
#[derive(Serialize, ToSchema)]
struct ShadowVersion {
    /// The shadow version.
    version: u64,
    /// The time of the change.
    #[serde(skip_serializing_if = "Option::is_none")]
    at: Option<Moment>,
    /// The author of the change.
    #[serde(skip_serializing_if = "Option::is_none")]
    author: Option<ChangeAuthor>,
    /// The whole desired state.
    #[schema(value_type = Object)]
    desired: Box<RawValue>,
    /// Whether the change deleted the shadow.
    deleted: bool,
    /// The differences from the previous state.
    changes: Vec<ShadowFieldChange>,
    /// Whether the previous state is hidden, because it may belong to another customer or device. `changes` then has only the new values.
    #[serde(skip_serializing_if = "Option::is_none")]
    before_hidden: Option<bool>,
    /// The device's reaction: `followed`, `pending`, `superseded`, or `none` if the change set no value.
    status: &'static str,
    /// The time at which `reported` first had all values that the change set.
    #[serde(skip_serializing_if = "Option::is_none")]
    followed_at: Option<Moment>,
    /// The version that this change restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    restored_from: Option<u64>,
    /// The first changed field that violates the schema.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<ShadowViolation>,
}

/// A changed field.
#[derive(Serialize, ToSchema)]
struct ShadowFieldChange {
    /// A JSON pointer inside `desired`.
    pointer: String,
    /// The old value. Omitted for a new field.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Value, required = false)]
    before: Option<Box<RawValue>>,
    /// The new value. Omitted for a removed field.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Value, required = false)]
    after: Option<Box<RawValue>>,
}

/// The desired state to restore.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ShadowRevert {
    /// A version in the shadow's history, or 0 for an empty state.
    version: u64,
}

/// The result of a revert.
#[derive(Serialize, ToSchema)]
struct ShadowReverted {
    /// The device ID.
    device: String,
    /// The shadow's name.
    name: String,
    /// The new shadow version.
    version: u64,
    /// JSON pointers of the removed fields. A removal sends no delta, so the device keeps these values.
    removed: Vec<String>,
    /// The first changed field that violates the schema.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<ShadowViolation>,
}

impl From<Revision> for ShadowVersion {
    fn from(revision: Revision) -> Self {
        let entry = revision.entry.as_ref();
        let edit = entry.map(|entry| &entry.edit);
        let (status, followed_at) = match entry.map(|entry| &entry.progress) {
            None | Some(Progress::NotExpected) => ("none", None),
            Some(Progress::Pending(_)) => ("pending", None),
            Some(Progress::Followed(at)) => ("followed", Some(Moment(*at))),
            Some(Progress::Superseded) => ("superseded", None),
        };
        let changes = revision
            .changes
            .into_iter()
            .map(|change| ShadowFieldChange {
                pointer: change.pointer,
                before: change.before.as_ref().map(raw),
                after: change.after.as_ref().map(raw),
            });

        Self {
            version: revision.version,
            at: edit.map(|edit| edit.at.into()),
            author: edit.map(|edit| edit.author.clone().into()),
            desired: raw(&json::Json::Object(revision.desired)),
            deleted: entry.is_some_and(|entry| entry.is_deletion),
            changes: changes.collect(),
            before_hidden: revision.hides_before.then_some(true),
            status,
            followed_at,
            restored_from: edit.and_then(|edit| edit.restored_from),
            warning: edit.and_then(|edit| edit.warning.clone()).map(Into::into),
        }
    }
}

/// List the recent changes of a shadow's desired state.
///
/// Returns the changes with their authors. A caller with a device scope gets those since the device entered the scope. The list is empty for an unknown shadow.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/shadows/{name}/versions",
    permission = Device(Shadows, Read),
    end_user,
    operation_id = "listShadowVersions",
    tag = "shadows",
    params(ShadowPath),
    responses((status = 200, description = "The history", body = ShadowVersions), DeviceErrors)
)]
pub(super) async fn versions(
    State(context): State<Context>,
    Extension(auth): Extension<AuthContext>,
    PathParams(path): PathParams<ShadowPath>,
    scope: Scope,
    viewer: Viewer,
) -> Result<Json<ShadowVersions>, Problem> {
    reject_device(&auth)?;
    let history = load_history(&context, &path, &scope, &viewer).await?;
    let dropped = history.dropped_count;

    let mut revisions = history.into_revisions();
    if let Some(view) = &viewer.0 {
        for entry in revisions
            .iter_mut()
            .filter_map(|revision| revision.entry.as_mut())
        {
            let author = &mut entry.edit.author;
            let is_known = author.kind == AuthorKind::Device
                || author.kind == AuthorKind::Customer && view.knows(&author.name);
            if !is_known {
                *author = Author::new(author.kind, "");
            }
        }
    }
    let items = revisions.into_iter().map(Into::into).collect();
    Ok(Json(ShadowVersions { items, dropped }))
}

/// Delete the history of a shadow's desired state.
///
/// Keeps the shadow. To erase a value, remove it from `desired` first.
#[umbel_macros::route(
    delete,
    path = "/api/v1/devices/{id}/shadows/{name}/versions",
    permission = Device(Shadows, Delete),
    audit = ("shadow", "clear-history"),
    operation_id = "deleteShadowVersions",
    tag = "shadows",
    params(ShadowPath),
    responses((status = 204, description = "Deleted"), WriteErrors)
)]
pub(super) async fn delete(
    State(context): State<Context>,
    Extension(auth): Extension<AuthContext>,
    PathParams(path): PathParams<ShadowPath>,
    scope: Scope,
) -> Result<StatusCode, Problem> {
    reject_device(&auth)?;
    let devices = &context.services.devices;
    let had_history = devices
        .delete_shadow_history(&scope, &path.id, path.shadow())
        .await?;

    if !had_history && read(&context, &path).await?.is_none() {
        return Err(Problem::new(Kind::NotFound).with_detail(format!(
            "the device `{}` has no shadow `{}` and no history of it: `umbel ctl shadow list` lists its shadows",
            path.id.as_str(),
            path.name.as_str()
        )));
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Restore an earlier desired state.
///
/// Replaces `desired` in a new version, and keeps `reported`. Creates the shadow again if it was deleted.
/// A device with a profile gets the commands whose state changes, and a removed parameter takes its default.
#[umbel_macros::route(
    post,
    path = "/api/v1/devices/{id}/shadows/{name}/revert",
    permission = Device(Shadows, Write),
    audit = ("shadow", "change"),
    operation_id = "revertShadow",
    tag = "shadows",
    params(ShadowPath, IfMatchHeader),
    request_body = ShadowRevert,
    responses(
        (status = 200, description = "The state was restored", body = ShadowReverted,
            headers(("ETag" = String, description = "The new version"))),
        WriteErrors
    )
)]
pub(super) async fn revert(
    State(context): State<Context>,
    Extension(auth): Extension<AuthContext>,
    PathParams(path): PathParams<ShadowPath>,
    scope: Scope,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    reject_device(&auth)?;
    let conditions = Preconditions::read(&headers)?;
    let ShadowRevert { version } = body::parse_body(&headers, &body)?;
    let target_state = desired_at_version(
        load_history(&context, &path, &scope, &Viewer(None)).await?,
        version,
    )?;
    let restore = Restore::prepare(&context, &path, &conditions).await?;
    let target_state = restore.with_defaults(target_state);

    let removed = field_changes(&restore.desired, &target_state)
        .into_iter()
        .filter(|change| change.after.is_none())
        .map(|change| change.pointer)
        .collect();
    let origin = Origin::Revert { version };
    let respond = |reply: WriteReply| ShadowReverted {
        device: path.id.to_string(),
        name: path.name.as_str().to_owned(),
        version: reply.version,
        removed,
        warning: reply.warning,
    };
    Box::pin(restore.commit(target_state, origin, respond)).await
}

/// A write that returns `desired` to earlier values.
pub(super) struct Restore<'a> {
    context: &'a Context,
    path: &'a ShadowPath,
    /// `None` if the shadow does not exist.
    pub(super) version: Option<u64>,
    is_conditional: bool,
    sections: Option<JsonObject>,
    pub(super) desired: JsonObject,
    profile: Option<Arc<Profile>>,
}

impl<'a> Restore<'a> {
    /// Reads the shadow. Fails if another writer would overwrite the result.
    pub(super) async fn prepare(
        context: &'a Context,
        path: &'a ShadowPath,
        conditions: &Preconditions,
    ) -> Result<Self, Problem> {
        let current = read(context, path).await?;
        let version = current.as_ref().map(|current| current.version);
        conditions.check(version)?;

        let sections = current.map(sections).transpose()?;
        let desired = sections
            .as_ref()
            .and_then(|sections| sections.get("desired")?.as_object());
        let desired = desired.cloned().unwrap_or_default();
        reject_configuration(context, path, &desired).await?;

        let profile = if path.shadow() == ShadowKind::Classic {
            context.services.fleet.profile_with_state(&path.id).await?
        } else {
            None
        };
        if profile.is_some() {
            Box::pin(reject_pending_command(context, path)).await?;
        }
        Ok(Self {
            context,
            path,
            version,
            is_conditional: !conditions.is_empty(),
            sections,
            desired,
            profile,
        })
    }

    /// Gives each removed parameter of a profile its default.
    pub(super) fn with_defaults(&self, target_state: JsonObject) -> JsonObject {
        match &self.profile {
            Some(profile) => profile.reset_removed(&self.desired, target_state),
            None => target_state,
        }
    }

    pub(super) async fn commit<T: Serialize>(
        self,
        target_state: JsonObject,
        origin: Origin,
        respond: impl FnOnce(WriteReply) -> T,
    ) -> Result<Response, Problem> {
        let Self { context, path, .. } = self;
        let patch = as_state(difference(&self.desired, &target_state));
        let audit_change = Change::patched(self.sections.as_ref(), &patch);

        // For a revert, the shard owner computes the patch.
        let state = match origin.restored_version() {
            Some(_) => as_state(target_state),
            None => patch,
        };
        let request = Request {
            shadow: path.shadow(),
            verb: Verb::Update,
            payload: update_payload(state, self.version.filter(|_| self.is_conditional)),
            origin,
        };
        let reply = context.services.devices.shadow(&path.id, request).await?;
        let reply: WriteReply = decode_reply(reply, path)?;
        if self.profile.is_some()
            && let Err(problem) =
                Box::pin(send_commands(context, path, &self.desired, "$revert")).await
        {
            return Ok((Extension(audit_change), problem).into_response());
        }

        let etag_header = [(header::ETAG, etag::for_version(reply.version))];
        Ok((Extension(audit_change), etag_header, Json(respond(reply))).into_response())
    }
}

/// The command is not in the history yet, and would overwrite the restored state.
async fn reject_pending_command(context: &Context, path: &ShadowPath) -> Result<(), Problem> {
    let executions = context.services.fleet.executions();
    let Some(command) = executions.pending_state_command(&path.id).await? else {
        return Ok(());
    };
    Err(Problem::new(Kind::Conflict).with_detail(format!(
        "cannot revert the shadow, because the command `{}` waits for the site `{}` and would overwrite it: cancel the command, or retry after the next sync",
        command.name,
        command.site().unwrap_or_default()
    )))
}

/// A device with a profile reads no deltas.
pub(super) async fn send_commands(
    context: &Context,
    path: &ShadowPath,
    before: &JsonObject,
    sender: &str,
) -> Result<(), Problem> {
    let fleet = &context.services.fleet;
    let reason = match fleet.send_changed_commands(&path.id, before, sender).await {
        Ok(None) => return Ok(()),
        Ok(Some(rejection)) => rejection.message,
        Err(error) => error.to_string(),
    };
    Err(Problem::new(Kind::Conflict).with_detail(format!(
        "the desired state is stored, but Umbel cannot send it to the device: {reason}. Send it with `umbel ctl command send`"
    )))
}

/// A device has no scope, so its current holder would see the values of a previous customer.
pub(super) fn reject_device(auth: &AuthContext) -> Result<(), Problem> {
    if auth.device.is_some() {
        return Err(Problem::new(Kind::Forbidden).with_detail(
            "a device certificate cannot access the shadow history: use an API token",
        ));
    }
    Ok(())
}

/// The delivery of configurations would overwrite the restored state at once.
async fn reject_configuration(
    context: &Context,
    path: &ShadowPath,
    desired: &JsonObject,
) -> Result<(), Problem> {
    let devices = &context.services.devices;
    let configurations = devices.configurations();
    if configurations.delivery().is_config_shadow(&path.shadow())
        && (desired.is_empty() || desired.get(VERSION).is_some())
        && let Some(device) = devices.get(&path.id).await?
        && matches!(
            configurations.resolve(&device.record.attributes),
            Ok(Some(_))
        )
    {
        return Err(Problem::new(Kind::Conflict).with_detail(format!(
            "cannot revert the shadow `{}`, because a configuration would overwrite it: activate an earlier version of the configuration, or pin the device to one",
            path.name.as_str()
        )));
    }
    Ok(())
}

pub(super) async fn load_history(
    context: &Context,
    path: &ShadowPath,
    scope: &Scope,
    viewer: &Viewer,
) -> Result<History, Problem> {
    let devices = &context.services.devices;
    let history = devices.shadow_history(scope, &path.id, path.shadow());
    let mut history = history.await?;
    history.hide_before(viewer.since(), umbel_actors::caller::author().as_ref());
    Ok(history)
}

fn desired_at_version(history: History, version: u64) -> Result<JsonObject, Problem> {
    let revisions = history.into_revisions();
    if version == 0 && !revisions.is_empty() {
        return Ok(JsonObject::default());
    }

    let matching_revision = revisions
        .into_iter()
        .find(|revision| revision.version == version);
    matching_revision.map(|revision| revision.desired).ok_or_else(|| {
        Problem::new(Kind::NotFound).with_detail(format!(
            "version {version} is not in the history of this shadow: `umbel ctl shadow history` lists the versions that you can restore"
        ))
    })
}

fn as_state(desired: JsonObject) -> JsonObject {
    JsonObject::from_iter([("desired".into(), json::Json::Object(desired))])
}
