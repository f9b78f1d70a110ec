//! Sync status of devices, stored in each device's shadow `enrollment-<list>`.

use axum::{Json, extract::State, response::Response};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::Serialize;
use serde_json::{Value, json};
use umbel_actors::{DeviceView, Filter, Lists};
use umbel_core::{
    ids::{DeviceId, ShadowName},
    lists::{Delivery, ListId, Source, Status},
    shadow::{Origin, Reply, Request, ShadowKind, Verb},
};
use umbel_services::access::Scope;
use utoipa::ToSchema;

use super::{ListNameParams, SiteList, list_name};
use crate::{
    api::{
        Context, body,
        input::{DevicePath, Paging, Parameters, PathParams, SitePath},
        openapi::problems::ChangeErrors,
    },
    problem::{Kind, Problem},
};

/// The attribute that lets a device receive personal names.
const DEV_MODE: &str = "dev-mode";
/// Concurrent shadow requests.
pub(super) const SHADOW_CONCURRENCY: usize = 32;

/// The sync status of a device.
#[derive(Serialize, ToSchema)]
pub(super) struct SyncState {
    device_id: String,
    /// `never` before the first sync, `synced` if the last sync returned the current version, otherwise `pending`.
    status: &'static str,
    /// The version that the last sync returned.
    sync_version: u64,
    /// The version that the device reported in its last sync request.
    since_version: u64,
    last_sync_at: Option<String>,
}

/// The sync status of a device and its pending changes.
#[derive(Serialize, ToSchema)]
pub(super) struct DeviceSyncState {
    #[serde(flatten)]
    state: SyncState,
    /// Number of entries that the device should have.
    enrolled_count: u64,
    /// The checksum of those entries.
    checksum: String,
    /// Whether the device needs a full sync.
    full_sync_required: bool,
    pending_additions: Vec<String>,
    pending_removals: Vec<String>,
    /// The last 10 syncs that delivered changes, newest first: `version`, `synced_at`, `additions`, `removals`, `full`.
    #[schema(value_type = Vec<Object>)]
    sync_history: Vec<Delivery>,
}

/// A page of the devices of a site.
#[derive(Serialize, ToSchema)]
struct SyncStates {
    items: Vec<SyncState>,
    /// The cursor of the next page. Omitted on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

impl SyncState {
    fn new(id: &DeviceId, reported: &Status, is_current: bool) -> Self {
        let has_synced = !reported.sync_history.is_empty();
        let status = match (has_synced, is_current) {
            (false, _) => "never",
            (true, true) => "synced",
            (true, false) => "pending",
        };
        Self {
            device_id: id.to_string(),
            status,
            sync_version: reported.sync_version,
            since_version: reported.since_version,
            last_sync_at: has_synced.then(|| reported.last_sync_at.clone()),
        }
    }
}

/// The device's version in this cluster's numbers. If it syncs with the other end of a site link, only the content can be
/// compared: it has the current version, or an unknown one.
async fn local_sync_version(
    lists: &Lists,
    list: &ListId,
    reported: &Status,
    issuer: &str,
) -> Result<Option<u64>, Problem> {
    if !reported.is_foreign(Some(issuer)) {
        return Ok(Some(reported.sync_version));
    }
    let version = lists.page(list, String::new(), 0).await?.1.version;
    let (diff, summary) = lists
        .diff(list, Some(version), reported.source.model.clone())
        .await?;
    Ok((reported.checksum == Some(summary.checksum)).then_some(diff.version))
}

/// Get the enrollment sync status of a device.
///
/// Includes the changes to its site's list that the device has not received.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/enrollment-status",
    permission = DeviceOrSelf(Enrollments, Read),
    operation_id = "getDeviceEnrollmentStatus",
    tag = "enrollments",
    params(DevicePath, ListNameParams),
    responses(
        (status = 200, description = "The sync status", body = DeviceSyncState),
        ChangeErrors,
    )
)]
pub(super) async fn of_device(
    State(context): State<Context>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
    parameters: Parameters,
) -> Result<Json<DeviceSyncState>, Problem> {
    let name = list_name(&parameters)?;
    let device = context.services.devices.get(&id).await?;
    let device = device.ok_or_else(|| Problem::not_found("device", id.as_str()))?;

    let reported = read(&context, &id, &name).await?;
    let source = source(&device, reported.source.model.clone())?;
    let list = ListId {
        site: source.site.clone(),
        name,
    };

    let lists = context.services.fleet.lists();
    let synced_version =
        local_sync_version(&lists, &list, &reported, &lists.issuer().await?).await?;
    let since_version = synced_version.filter(|version| reported.source == source || *version == 0);
    let (diff, summary) = lists
        .diff(&list, since_version, source.model.clone())
        .await?;

    Ok(Json(DeviceSyncState {
        state: SyncState::new(
            &id,
            &reported,
            reported.source == source && synced_version == Some(diff.version),
        ),
        enrolled_count: summary.total,
        checksum: summary.checksum,
        full_sync_required: diff.is_full,
        pending_additions: diff.additions,
        pending_removals: diff.removals,
        sync_history: reported.sync_history,
    }))
}

/// List the enrollment sync status of the devices of a site.
#[umbel_macros::route(
    get,
    path = "/api/v1/sites/{name}/enrollment-status",
    permission = Scoped(Enrollments, Read),
    operation_id = "listEnrollmentStatus",
    tag = "enrollments",
    params(SitePath, ListNameParams, Paging),
    responses(
        (status = 200, description = "A page of devices", body = SyncStates),
        ChangeErrors,
    )
)]
pub(super) async fn of_site(
    State(context): State<Context>,
    list: SiteList,
    parameters: Parameters,
) -> Result<Response, Problem> {
    let after = parameters.parse_cursor(|key| DeviceId::parse(key).ok())?;
    let page = context
        .services
        .devices
        .list(
            &Scope::UNRESTRICTED,
            site_filter(&list.id),
            after,
            parameters.limit()?,
        )
        .await?;
    let version = list.lists.page(&list.id, String::new(), 0).await?.1.version;
    let issuer = list.lists.issuer().await?;

    let context = &context;
    let list = &list;
    let issuer = issuer.as_str();
    let mut states = Vec::new();
    for device in page.devices {
        let Some(id) = device.id.as_device() else {
            continue;
        };
        states.push(async move {
            let reported = read(context, &id, &list.id.name).await?;
            let synced_version =
                local_sync_version(&list.lists, &list.id, &reported, issuer).await?;
            source(&device, reported.source.model.clone()).map(|source| {
                SyncState::new(
                    &id,
                    &reported,
                    reported.source == source && synced_version == Some(version),
                )
            })
        });
    }

    let items = stream::iter(states)
        .buffered(SHADOW_CONCURRENCY)
        .try_collect()
        .await?;
    Ok(
        parameters.page(page.next.as_ref().map(DeviceId::as_str), |next| {
            SyncStates { items, next }
        }),
    )
}

/// The devices that a list is for.
pub(super) fn site_filter(list: &ListId) -> Filter {
    Filter {
        site: Some(list.site.clone()),
        ..Filter::default()
    }
}

/// Identifies the list contents that a device should hold.
pub(super) fn source(device: &DeviceView, model: Option<String>) -> Result<Source, Problem> {
    let attributes = &device.record.attributes;
    let site = attributes.site.clone().ok_or_else(|| {
        Problem::new(Kind::Conflict).with_detail(format!(
            "lists belong to sites, and the device `{}` has no `site`",
            device.id
        ))
    })?;
    Ok(Source {
        site,
        model,
        dev_mode: is_in_dev_mode(device),
    })
}

/// Returns `true` if personal names may be sent to the device and stored from its events.
pub(crate) fn is_in_dev_mode(device: &DeviceView) -> bool {
    let mode = device.record.attributes.free_form.get(DEV_MODE);
    mode.is_some_and(|mode| mode.eq_ignore_ascii_case("true"))
}

/// Reads the status of the last sync, or the default if the shadow has none.
pub(super) async fn read(context: &Context, id: &DeviceId, list: &str) -> Result<Status, Problem> {
    let Reply::Accepted(document) = context
        .services
        .devices
        .shadow(id, request(list, Verb::Get, Bytes::new()))
        .await?
    else {
        return Ok(Status::default());
    };
    let mut document: Value = serde_json::from_slice(&document).unwrap_or_default();
    let reported = document
        .pointer_mut("/state/reported")
        .map_or_default(Value::take);
    Ok(serde_json::from_value(reported).unwrap_or_default())
}

/// Records a sync, and clears any pending sync request in `desired`.
pub(super) async fn write(
    context: &Context,
    id: &DeviceId,
    list: &str,
    status: &Status,
) -> Result<(), Problem> {
    let state = json!({ "desired": null, "reported": status });
    update(context, id, list, state).await
}

/// Prompts a device to sync. An MQTT device receives a delta. Returns `false` if the device has
/// never fetched this list.
pub(super) async fn request_sync(
    context: &Context,
    id: DeviceId,
    list: &str,
    version: u64,
) -> Result<bool, Problem> {
    let has_synced = !read(context, &id, list).await?.sync_history.is_empty();
    if has_synced {
        update(
            context,
            &id,
            list,
            json!({ "desired": { "sync_version": version } }),
        )
        .await?;
    }
    Ok(has_synced)
}

async fn update(context: &Context, id: &DeviceId, list: &str, state: Value) -> Result<(), Problem> {
    let request = request(list, Verb::Update, body::bytes(&json!({ "state": state })));
    match context.services.devices.shadow(id, request).await? {
        Reply::Accepted(_) => Ok(()),
        Reply::Rejected(rejection) => Err(Problem::new(Kind::Conflict).with_detail(format!(
            "the shadow `enrollment-{list}` of {id}: {}",
            rejection.error
        ))),
    }
}

fn request(list: &str, verb: Verb, payload: Bytes) -> Request {
    let name = ShadowName::parse(&format!("enrollment-{list}"))
        .expect("the name of a list fits that of a shadow");
    Request {
        shadow: ShadowKind::Named(name),
        verb,
        payload,
        origin: Origin::Http,
    }
}
