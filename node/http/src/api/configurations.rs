//! What a device should run, for devices that ask over HTTP and for people who want to know why. The shadow that carries it is
//! the one truth: it is brought up to date first, and then told.

use axum::{
    Extension, Json,
    extract::State,
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use umbel_actors::{DeviceView, Refused};
use umbel_core::{
    access::{Area, Reach, Verb},
    configurations::{Held, Origin, Plan, Step, VERSION, Wanted, step},
    device::Evidence,
    ids::DeviceId,
    json::{Json as Value, Members},
    shadow::{self, Reply, Request, ShadowKind},
};
use umbel_services::{Services, access::Scope, time::Moment};
use utoipa::ToSchema;

use super::{
    Context, body,
    devices::model::{Following, StuckDevice},
    faces::errors::NO_CONFIGURATION,
    input::{DevicePath, Parameters, Segments},
    openapi::problems::{Always, OnDevice},
    routes::{Route, routes},
};
use crate::{
    auth::Asker,
    problem::{Kind, Problem},
};

/// How often a device is looked at again after somebody else was faster.
const ATTEMPTS: usize = 4;
/// Longest version that is taken down.
const VERSION_BYTES_MAX: usize = 64;

pub(super) fn routes() -> Vec<Route> {
    routes![get, progress]
}

/// The desired configuration of a device: its own fields, plus the fields below.
#[derive(ToSchema)]
#[expect(dead_code, reason = "describes what is written member by member")]
pub(crate) struct DeviceConfiguration {
    /// The version to send with the next request. An MQTT device reports it as `version`.
    #[schema(required = false, example = "v2.3")]
    config_version: String,
    /// When this became the desired configuration.
    #[schema(required = false)]
    updated_at: Moment,
    /// With `?origin=true`: the configuration and version that set each value, by JSON pointer. `device` means the device's own
    /// attribute.
    #[schema(required = false, value_type = Object, example = json!({"/interval": "cameras v2.3"}))]
    origin: serde_json::Value,
    /// With `?origin=true`: the configuration that the device reports.
    #[schema(required = false, value_type = Object)]
    reported: serde_json::Value,
}

/// Parameters of a configuration request.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Having {
    /// The device's current `config_version`. Sending it reports that the device runs this version.
    #[param(example = "v2.3")]
    version: Option<String>,
    /// Whether to include the origin of each value and the reported configuration.
    #[param(required = false, default = false)]
    origin: bool,
}

/// Get the desired configuration of a device.
///
/// Returns 304 if the device already has it.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/config",
    permission = Device(Devices, Read),
    operation_id = "getDeviceConfiguration",
    tag = "devices",
    params(DevicePath, Having),
    responses(
        (status = 200, description = "The desired configuration", body = DeviceConfiguration),
        (status = 304, description = "The device already has this version"),
        (status = 409, description = "The configuration cannot be applied. The response gives the reason"),
        OnDevice
    )
)]
pub(super) async fn get(
    State(context): State<Context>,
    Extension(asker): Extension<Asker>,
    Segments(DevicePath { id }): Segments<DevicePath>,
    parameters: Parameters,
) -> Result<Response, Problem> {
    parameters.reject_repeats()?;
    let query: Having = parameters.parse()?;
    let is_explained = query.origin;
    let device = context.services.devices.get(&id).await?;
    let device = device.ok_or_else(|| Problem::not_found("device", id.as_str()))?;
    let (held, wanted) = settled(&context.services, &id, &device).await?;
    let told = held.desired.get(VERSION).and_then(Value::text);
    if let Some(has) = query.version.as_deref().filter(|has| !has.is_empty()) {
        // The `+` of a mark that was sent back as it is.
        let has = &has.replace(' ', "+");
        if may_report(&asker) {
            note(&context.services, &id, &held, has).await;
        }
        if told == Some(has.as_str()) && !is_explained {
            return Ok(StatusCode::NOT_MODIFIED.into_response());
        }
    }
    let mut answer = shown(&held);
    if is_explained {
        let origins = wanted.map(|wanted| wanted.origins).unwrap_or_default();
        let word = |origin: Origin| Value::Text(origin.to_string().into());
        let origins = origins.into_iter();
        let origins = origins.map(|(place, origin)| (place.into(), word(origin)));
        answer.insert("origin", Value::Object(origins.collect()));
        answer.insert("reported", Value::Object(held.reported));
    }
    let json = [(header::CONTENT_TYPE, "application/json")];
    Ok((json, body::text(answer)).into_response())
}

/// What a device should run, with the version to ask with next time.
fn shown(held: &Held) -> Members {
    let mut shown = held.body();
    if let Some(told) = held.desired.get(VERSION).and_then(Value::text) {
        shown.insert("config_version", Value::Text(told.into()));
    }
    if let Some(at) = held.told_at {
        shown.insert("updated_at", Value::Text(at.rfc3339().into()));
    }
    shown
}

/// What a device begins with; nothing, if nothing is for it. It asks again soon.
pub(super) async fn first(services: &Services, id: &DeviceId) -> Members {
    let Ok(Some(device)) = services.devices.get(id).await else {
        return Members::default();
    };
    match settled(services, id, &device).await {
        Ok((held, _)) => shown(&held),
        Err(_nothing) => Members::default(),
    }
}

/// Get the progress of configuration delivery.
#[umbel_macros::route(
    get,
    path = "/api/v1/cluster/configurations",
    permission = Scoped(Cluster, Read),
    operation_id = "getConfigurationProgress",
    tag = "cluster",
    responses(
        (status = 200, description = "The numbers of devices that do and do not run their configuration", body = Following),
        Always
    )
)]
pub(super) async fn progress(
    State(context): State<Context>,
    Extension(asker): Extension<Asker>,
    cluster: Scope,
) -> Result<Json<Following>, Problem> {
    cluster.require_whole("these counts")?;
    let services = &context.services;
    let progress = services.fleet.configured().await?;
    let scope = Scope(asker.principal.rights.reach(Area::Devices, Verb::Read));
    let mut following = Following::from(&progress);
    for id in progress.stuck {
        if let Some(device) = services
            .devices
            .get(&id)
            .await?
            .filter(|device| scope.has(device))
        {
            let misfit = services
                .devices
                .configurations()
                .wanted(&device.record.attributes)
                .err();
            let last = device
                .record
                .last_error
                .as_ref()
                .map(|last| last.message.clone());
            let reason = misfit.map(|misfit| misfit.to_string()).or(last);
            following.stuck.push(StuckDevice {
                id: id.to_string(),
                reason,
            });
        }
    }
    Ok(Json(following))
}

/// Whether somebody may say what a device runs: it itself, and who may write its shadows.
fn may_report(asker: &Asker) -> bool {
    let rights = &asker.principal.rights;
    asker.is_device() || rights.reach(Area::Shadows, Verb::Write) != Reach::Nothing
}

/// Takes down what a device says that it runs. It gets its answer all the same: it asks again soon.
async fn note(services: &Services, id: &DeviceId, held: &Held, has: &str) {
    let before = held.reported.get(VERSION).and_then(Value::text);
    if before == Some(has) || has.len() > VERSION_BYTES_MAX {
        return;
    }
    let version = Members::from_iter([(VERSION.into(), Value::Text(has.into()))]);
    let reported = Members::from_iter([("reported".into(), Value::Object(version))]);
    let payload = Bytes::from(format!(r#"{{"state":{}}}"#, body::text(reported)));
    let plan = services.devices.configurations();
    if let Some(request) = request(&plan, shadow::Verb::Update, payload)
        && let Err(error) = services.devices.shadow(id, request).await
    {
        tracing::debug!(device = %id, %error, "cannot record the reported version");
    }
}

/// The shadow of a device once it says what people defined, and what that is.
async fn settled(
    services: &Services,
    id: &DeviceId,
    device: &DeviceView,
) -> Result<(Held, Option<Wanted>), Problem> {
    let plan = services.devices.configurations();
    for _ in 0..ATTEMPTS {
        let held = held(services, &plan, id).await?;
        if device.record.evidence == Evidence::Site && !held.desired.is_empty() {
            // Its site brings it.
            return Ok((held, None));
        }
        let wanted = match plan.wanted(&device.record.attributes) {
            Ok(wanted) => wanted,
            // It keeps what it has.
            Err(_) if !held.desired.is_empty() => return Ok((held, None)),
            Err(misfit) => {
                return Err(Problem::new(Kind::Conflict).with_detail(misfit.to_string()));
            },
        };
        let Some(wanted) = wanted else {
            if held.desired.is_empty() {
                let detail = format!("{NO_CONFIGURATION} the device `{id}`");
                return Err(Problem::new(Kind::NotFound).with_detail(detail));
            }
            return Ok((held, None));
        };
        let payload = match step(&held, &wanted) {
            Step::Nothing => return Ok((held, Some(wanted))),
            Step::LeaveAlone => return Ok((held, None)),
            Step::Tell(_, payload) => payload,
        };
        let Some(request) = request(&plan, shadow::Verb::Update, payload) else {
            break;
        };
        match services.devices.shadow(id, request).await? {
            Reply::Accepted(_) => {},
            Reply::Rejected(why) if why.error.code == 409 => {},
            Reply::Rejected(why) => {
                return Err(Problem::new(Kind::Conflict).with_detail(why.error.message));
            },
        }
    }
    let detail = "concurrent requests keep changing the configuration of this device: retry";
    Err(Problem::new(Kind::Conflict).with_detail(detail))
}

fn request(plan: &Plan, verb: shadow::Verb, payload: Bytes) -> Option<Request> {
    let name = plan.terms().shadow.clone()?;
    Some(Request {
        shadow: ShadowKind::Named(name),
        verb,
        payload,
        origin: shadow::Origin::Http,
    })
}

async fn held(services: &Services, plan: &Plan, id: &DeviceId) -> Result<Held, Refused> {
    match request(plan, shadow::Verb::Get, Bytes::new()) {
        Some(request) => Ok(read(&services.devices.shadow(id, request).await?)),
        None => Ok(Held::default()),
    }
}

/// A device without such a shadow was told nothing.
fn read(reply: &Reply) -> Held {
    let Reply::Accepted(answer) = reply else {
        return Held::default();
    };
    let text = str::from_utf8(answer).unwrap_or_default();
    Held::read(text).unwrap_or_default()
}
