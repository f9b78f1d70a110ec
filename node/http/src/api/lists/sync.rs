//! `GET /api/v1/enrollments/sync`: returns the changes since a device's version of a list.

use std::io;

use axum::{
    Extension,
    body::Body,
    extract::State,
    http::{HeaderMap, header},
    response::{IntoResponse, Response},
};
use futures_util::{StreamExt as _, stream};
use serde::Serialize;
use umbel_actors::{DeviceView, Lists, caller};
use umbel_core::{
    access::{AccessScope, Area, Verb},
    ids::DeviceId,
    lists::{FACES, ListId, Source, matches_model},
};
use umbel_services::{access::Scope, time::Moment};
use utoipa::ToSchema;

use super::{ListNameParams, entry::Enrollment, list_name, status};
use crate::{
    api::{
        Context, body,
        input::{Parameters, TextFilter},
        openapi::problems::ChangeErrors,
    },
    auth::AuthContext,
    problem::{Kind, Problem},
};

/// Closes the JSON response after the additions.
const END: &[u8] = b"]}";

#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct SyncParams {
    /// The device ID. Default: the ID in the `X-Device-ID` header or the certificate.
    #[param(pattern = "^[a-zA-Z0-9:_-]{1,128}$")]
    #[expect(
        dead_code,
        reason = "authorization reads it before the query is validated"
    )]
    device_id: Option<String>,
    /// The device's current `sync_version`, or 0 if it has no entries.
    #[param(value_type = u64, required = false, default = 0)]
    since_version: Option<String>,
    /// Whether to force a full sync.
    #[param(value_type = bool, required = false, default = false)]
    force_full: Option<String>,
    /// Only entries of this model.
    #[param(value_type = String, required = false, min_length = 1, max_length = 128)]
    model: TextFilter,
}

/// The changes that a device must apply.
#[derive(Serialize, ToSchema)]
struct EnrollmentSync {
    /// The version to send with the next request.
    sync_version: u64,
    /// Whether the device must first delete all its entries.
    full_sync_required: bool,
    /// Number of entries that the device has after the sync.
    total_enrolled: u64,
    /// The checksum of the device's entries after the sync.
    checksum: String,
    synced_at: Moment,
    /// The IDs of the entries to remove.
    removals: Vec<String>,
    /// Entries to add or replace.
    // Must be the last field, because the additions are streamed into it.
    additions: Vec<Enrollment>,
}

/// Sync an enrollment list to a device.
///
/// Returns the changes to its site's list that the device does not have. Umbel records every request as the device's last sync,
/// regardless of the caller.
#[umbel_macros::route(
    get,
    path = "/api/v1/enrollments/sync",
    // The query names the device.
    permission = InHandler,
    operation_id = "syncEnrollments",
    tag = "enrollments",
    params(SyncParams, ListNameParams),
    responses(
        (status = 200, description = "The changes to apply", body = EnrollmentSync),
        ChangeErrors,
    )
)]
pub(super) async fn sync(
    State(context): State<Context>,
    Extension(auth): Extension<AuthContext>,
    parameters: Parameters,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let (id, device) = resolve_device(&context, &auth, &parameters, &headers).await?;
    let lists = context.services.fleet.lists();
    let name = list_name(&parameters)?;
    let query: SyncParams = parameters.parse()?;
    let since_version = query.since_version.as_deref().unwrap_or("0");
    let since_version: u64 = since_version.parse().map_err(|_no_number| {
        Problem::invalid(
            "query:since_version",
            "type",
            "`since_version` must be a non-negative integer",
        )
    })?;

    let source = status::source(&device, query.model.text)?;
    let list = ListId {
        site: source.site.clone(),
        name,
    };
    let old_status = status::read(&context, &id, &list.name).await?;
    let old_status = old_status.issued_by(lists.issuer().await.ok());

    let is_forced = match query.force_full.as_deref() {
        // Python's spelling of booleans.
        Some("True") => true,
        Some("False") => false,
        _ => parameters.flag("force_full")?,
    };
    let is_incremental = !is_forced && old_status.can_resume_from(&source, since_version);
    let (diff, summary) = lists
        .diff(
            &list,
            is_incremental.then_some(since_version),
            source.model.clone(),
        )
        .await?;

    let now = context.services.clock.wall();
    let mut new_status = old_status.after_sync(source.clone(), since_version, &diff, now);
    new_status.checksum = Some(summary.checksum.clone());

    let envelope = body::bytes(&EnrollmentSync {
        sync_version: diff.version,
        full_sync_required: diff.is_full,
        total_enrolled: summary.total,
        checksum: summary.checksum,
        synced_at: now.into(),
        removals: diff.removals,
        additions: Vec::new(),
    });
    let mut additions = Additions {
        lists,
        list,
        source,
        ids: diff.additions.into_iter(),
        needs_comma: false,
    };
    let first_chunk = [
        envelope.strip_suffix(END).unwrap_or_default(),
        &additions.next_chunk().await?,
    ]
    .concat();

    // Requests for nonexistent lists must not create shadows.
    let list_exists =
        additions.list.name == FACES || summary.total > 0 || !old_status.sync_history.is_empty();
    let write_result = if list_exists {
        let write = Box::pin(status::write(
            &context,
            &id,
            &additions.list.name,
            &new_status,
        ));
        // A sync needs only read permission, which must not pass `reported_by: device`.
        let shadows = Scope(auth.principal.permissions.scope(Area::Shadows, Verb::Write));
        if shadows.contains(&device) {
            caller::as_reporter(write).await
        } else {
            write.await
        }
    } else {
        Ok(())
    };
    // Deliver removals even if the write fails, unless the next sync depends on the recorded
    // status.
    if new_status.source != old_status.source || new_status.reset {
        write_result?;
    }

    let headers = [
        (header::CONTENT_TYPE, "application/json"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    Ok((headers, additions.into_body(first_chunk)).into_response())
}

/// Resolves the device to sync and authorizes the caller.
async fn resolve_device(
    context: &Context,
    auth: &AuthContext,
    parameters: &Parameters,
    headers: &HeaderMap,
) -> Result<(DeviceId, DeviceView), Problem> {
    let own_id = auth.device();
    let scope = if own_id.is_some() {
        AccessScope::Everything
    } else {
        auth.require_scope(Area::Enrollments, Verb::Read)?
    };

    let requested_id = parameters
        .first_value("device_id")
        .or_else(|| headers.get("x-device-id")?.to_str().ok());
    let requested_id = requested_id.or_else(|| own_id.map(DeviceId::as_str));
    let requested_id = requested_id.ok_or_else(|| {
        Problem::invalid("query:device_id", "required", "`device_id` is required")
    })?;
    let id = DeviceId::parse(requested_id)
        .map_err(|error| Problem::invalid("query:device_id", "invalid", error.to_string()))?;
    if own_id.is_some_and(|own_id| *own_id != id) {
        return Err(Problem::new(Kind::Forbidden)
            .with_detail("`device_id` does not match the device of the certificate"));
    }
    let device = context.services.devices.find(&Scope(scope), &id).await?;
    let device = device.ok_or_else(|| Problem::not_found("device", requested_id))?;
    if own_id.is_none() {
        context.services.check_not_blocked(&id)?;
    }
    Ok((id, device))
}

/// Streams the additions in chunks, because a full list has tens of megabytes and all devices of a
/// site sync at the same time. An entry that changes meanwhile is sent in its new state, and again
/// in the next sync.
struct Additions {
    lists: Lists,
    list: ListId,
    source: Source,
    ids: std::vec::IntoIter<String>,
    needs_comma: bool,
}

impl Additions {
    async fn next_chunk(&mut self) -> Result<Vec<u8>, Problem> {
        let ids = self.ids.by_ref().take(Lists::READ_MAX).collect();
        let mut chunk = Vec::new();
        for stored in self.lists.read(&self.list, ids).await? {
            let mut entry = Enrollment::from_stored(&stored)?;
            if !matches_model(entry.model.as_deref(), self.source.model.as_deref()) {
                continue;
            }
            entry.display_name = entry.display_name.filter(|_| self.source.dev_mode);
            if std::mem::replace(&mut self.needs_comma, true) {
                chunk.push(b',');
            }
            chunk.extend_from_slice(&body::bytes(&entry));
        }

        if self.ids.len() == 0 {
            chunk.extend_from_slice(END);
        }
        Ok(chunk)
    }

    /// Builds the response body. If a later chunk fails, the connection aborts and the JSON is
    /// incomplete.
    fn into_body(self, first_chunk: Vec<u8>) -> Body {
        if self.ids.len() == 0 {
            return first_chunk.into();
        }
        let later_chunks = stream::try_unfold(self, |mut additions| async move {
            if additions.ids.len() == 0 {
                return Ok(None);
            }
            match additions.next_chunk().await {
                Ok(chunk) => Ok(Some((chunk, additions))),
                Err(problem) => Err(io::Error::other(problem.kind.title())),
            }
        });
        Body::from_stream(stream::iter([Ok(first_chunk)]).chain(later_chunks))
    }
}
