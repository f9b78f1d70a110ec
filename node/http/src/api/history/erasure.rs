//! Erasure of a device's history.

use axum::{
    Extension, Json,
    extract::State,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use serde::Serialize;
use umbel_core::{ids::DeviceId, json::JsonObject};
use umbel_services::{
    history::{ErasureAccess, ErasureStatus},
    time::Moment,
};
use utoipa::ToSchema;

use super::targets::Subject;
use crate::{
    api::{
        Context,
        input::{DevicePath, PathParams},
        openapi::problems::{DeviceErrors, WriteErrors},
    },
    audit::Change,
    auth::AuthContext,
    problem::{Kind, Problem},
};

/// The erasure of a device's history.
#[derive(Serialize, ToSchema)]
pub(super) struct HistoryErasure {
    /// The device ID.
    device: String,
    /// The data that arrived before this time is unreadable in this cluster.
    erased_before: Moment,
    /// Whether the data is also removed from the history files of all nodes, from their archives and from ClickHouse.
    purged: bool,
    /// Whether the latest values and the shadow history are also removed from the Raft logs, snapshots and state files.
    scrubbed: bool,
    /// Whether the data is also unreadable at all linked sites. Each site has its own purge and scrub.
    confirmed_by_sites: bool,
    /// The linked sites that have not confirmed the erasure. Empty for a device, and for a caller with a device scope.
    pending_sites: Vec<String>,
}

impl HistoryErasure {
    fn new(id: DeviceId, status: ErasureStatus) -> Self {
        Self {
            device: id.into(),
            erased_before: status.cutoff.into(),
            purged: status.is_purged,
            scrubbed: status.is_scrubbed,
            confirmed_by_sites: status.pending_sites.is_empty(),
            pending_sites: status.pending_sites,
        }
    }
}

/// Erase the history of a device.
///
/// Erases its samples, timeline, latest values and shadow history. They are unreadable at once, and Umbel purges the samples and
/// the timeline from storage within 48 hours. The ID can be unregistered or deleted. The caller needs permission to delete
/// all devices and all shadows. The audit log keeps its entries without the shadow values. Sinks and backups keep their copies.
/// Each linked site erases its data in its next exchange.
/// Returns 409 for another spelling of a registered ID, such as a MAC address with colons. That device keeps its history.
#[umbel_macros::route(
    delete,
    path = "/api/v1/devices/{id}/history",
    permission = Device(Devices, Delete),
    audit = ("device", "erase-history"),
    operation_id = "eraseDeviceHistory",
    tag = "history",
    params(DevicePath),
    responses((status = 202, description = "The data is unreadable in this cluster, and its purge is pending", body = HistoryErasure), WriteErrors)
)]
pub(super) async fn erase(
    State(context): State<Context>,
    Extension(auth): Extension<AuthContext>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
) -> Result<Response, Problem> {
    let access = authorize(&auth)?;

    let status = Box::pin(context.services.history.erasures.erase(access, &id)).await?;
    // Checked after the erasure, because a deleted device can have history under this exact ID.
    if let Some(device) = Box::pin(context.services.fleet.device_spelled_as(&id)).await? {
        let problem = Problem::new(Kind::Conflict).with_detail(format!(
            "Umbel erased only the history under the unregistered ID `{id}`. The device is registered as `{device}`: repeat the erasure with that ID"
        ));
        let audit = Extension(Change::created(&JsonObject::default()));
        return Ok((audit, problem).into_response());
    }
    Ok((StatusCode::ACCEPTED, Json(HistoryErasure::new(id, status))).into_response())
}

/// Get the state of the latest erasure of a device's history.
///
/// Umbel forgets a purged erasure after 30 days, once all linked sites have confirmed it.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/history/erasure",
    permission = Device(Devices, Read),
    operation_id = "getDeviceHistoryErasure",
    tag = "history",
    params(DevicePath),
    responses((status = 200, description = "The erasure", body = HistoryErasure), DeviceErrors)
)]
pub(super) async fn status(
    State(context): State<Context>,
    subject: Subject,
) -> Result<Json<HistoryErasure>, Problem> {
    let status = context
        .services
        .history
        .erasures
        .status(&subject.id)
        .await?;
    let status = status
        .filter(|status| status.cutoff >= subject.target.since)
        .ok_or_else(|| {
            let id = subject.id.as_str();
            Problem::new(Kind::NotFound).with_detail(format!(
                "the history of `{id}` was not erased in the last 30 days"
            ))
        })?;

    let mut erasure = HistoryErasure::new(subject.id, status);
    let is_restricted = subject.target.since.millis() > 0;
    if is_restricted {
        erasure.pending_sites.clear();
    }
    Ok(Json(erasure))
}

/// Rejects a caller with a device scope, because the ID can have history from outside that scope.
pub(in crate::api) fn authorize(auth: &AuthContext) -> Result<ErasureAccess, Problem> {
    let forbidden = |detail: &str| Err(Problem::new(Kind::Forbidden).with_detail(detail));
    // Unlike an erasure, a deletion is open to other machines on a listener without TLS.
    if auth.is_remote {
        return forbidden(
            "this listener has no TLS: to erase history from another machine, use HTTPS",
        );
    }

    Ok(ErasureAccess::new(&auth.principal)?)
}
