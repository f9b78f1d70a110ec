//! The desired configuration of a device, for devices that poll over HTTP and for users who want to
//! see its origin. The configuration shadow is the source of truth: it is reconciled first, and
//! then returned.

use axum::{
    Extension, Json,
    extract::State,
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use umbel_actors::{DeviceView, Refused, caller::with_author};
use umbel_core::{
    access::{Area, Verb},
    changes::Author,
    configurations::{
        ConfigAction, ConfigPlan, ConfigShadow, EffectiveConfig, Origin, VERSION,
        plan_shadow_update,
    },
    device::Evidence,
    ids::DeviceId,
    json::{Json as Value, JsonObject},
    shadow::{self, Reply, Request, ShadowKind},
};
use umbel_services::{
    Services,
    access::Scope,
    configurations::{Reporter, record_reported_version},
    time::Moment,
};
use utoipa::ToSchema;

use super::{
    Context, body,
    devices::model::{Following, StuckDevice},
    faces::errors::NO_CONFIGURATION,
    input::{DevicePath, Parameters, PathParams},
    openapi::problems::{CommonErrors, DeviceErrors},
    routes::{Route, routes},
};
use crate::{
    auth::AuthContext,
    problem::{Kind, Problem},
};

/// Maximum attempts under concurrent modification.
const ATTEMPTS: usize = 4;

pub(super) fn routes() -> Vec<Route> {
    routes![get, progress]
}

/// The desired configuration of a device: its own fields, plus the fields below.
#[derive(ToSchema)]
#[expect(
    dead_code,
    reason = "describes a response that is built field by field"
)]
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
pub(super) struct ConfigurationParams {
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
    params(DevicePath, ConfigurationParams),
    responses(
        (status = 200, description = "The desired configuration", body = DeviceConfiguration),
        (status = 304, description = "The device already has this version"),
        (status = 409, description = "The configuration cannot be applied. The response gives the reason"),
        DeviceErrors
    )
)]
pub(super) async fn get(
    State(context): State<Context>,
    Extension(auth): Extension<AuthContext>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
    parameters: Parameters,
) -> Result<Response, Problem> {
    parameters.reject_repeats()?;
    let query: ConfigurationParams = parameters.parse()?;
    let with_origins = query.origin;

    let device = context.services.devices.get(&id).await?;
    let device = device.ok_or_else(|| Problem::not_found("device", id.as_str()))?;
    let (shadow, effective) = reconcile_shadow(&context.services, &id, &device).await?;

    let desired_version = shadow.desired.get(VERSION).and_then(Value::as_str);
    if let Some(device_version) = query
        .version
        .as_deref()
        .filter(|device_version| !device_version.is_empty())
    {
        // An unescaped `+` in the version is decoded as a space.
        let device_version = &device_version.replace(' ', "+");
        let reporter = auth
            .device()
            .map_or(Reporter::User(&auth.principal), Reporter::Device);
        record_reported_version(&context.services, reporter, &id, &shadow, device_version).await;
        if desired_version == Some(device_version.as_str()) && !with_origins {
            return Ok(StatusCode::NOT_MODIFIED.into_response());
        }
    }

    let mut response = configuration_body(&shadow);
    if with_origins {
        let origins = effective.map_or_default(|effective| effective.origins);
        let to_text = |origin: Origin| Value::Text(origin.to_string().into());
        let origins = origins.into_iter();
        let origins = origins.map(|(pointer, origin)| (pointer.into(), to_text(origin)));
        response.insert("origin", Value::Object(origins.collect()));
        response.insert("reported", Value::Object(shadow.reported));
    }

    let content_type = [(header::CONTENT_TYPE, "application/json")];
    Ok((content_type, body::text(response)).into_response())
}

/// Returns the desired configuration with the version for the next poll.
fn configuration_body(shadow: &ConfigShadow) -> JsonObject {
    let mut body = shadow.body();
    if let Some(version) = shadow.desired.get(VERSION).and_then(Value::as_str) {
        body.insert("config_version", Value::Text(version.into()));
    }
    if let Some(at) = shadow.desired_at {
        body.insert("updated_at", Value::Text(at.rfc3339().into()));
    }
    body
}

/// Returns a new device's configuration, or an empty one if none is available. The device polls
/// again soon.
pub(super) async fn initial_configuration(services: &Services, id: &DeviceId) -> JsonObject {
    let Ok(Some(device)) = services.devices.get(id).await else {
        return JsonObject::default();
    };
    match reconcile_shadow(services, id, &device).await {
        Ok((shadow, _)) => configuration_body(&shadow),
        Err(_error) => JsonObject::default(),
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
        CommonErrors
    )
)]
pub(super) async fn progress(
    State(context): State<Context>,
    Extension(auth): Extension<AuthContext>,
    cluster_scope: Scope,
) -> Result<Json<Following>, Problem> {
    let services = &context.services;
    let progress = services
        .devices
        .configuration_progress(&cluster_scope)
        .await?;
    let scope = Scope(auth.principal.permissions.scope(Area::Devices, Verb::Read));

    let mut response = Following::from(&progress);
    for id in progress.stuck {
        if let Some(device) = services.devices.find(&scope, &id).await? {
            let config_error = services
                .devices
                .configurations()
                .resolve(&device.record.attributes)
                .err();
            let last_error = device
                .record
                .last_error
                .as_ref()
                .map(|last_error| last_error.message.clone());
            let reason = config_error
                .map(|config_error| config_error.to_string())
                .or(last_error);
            response.stuck.push(StuckDevice {
                id: id.to_string(),
                reason,
            });
        }
    }
    Ok(Json(response))
}

/// Reconciles the configuration shadow with the catalog, and returns it with the desired
/// configuration.
async fn reconcile_shadow(
    services: &Services,
    id: &DeviceId,
    device: &DeviceView,
) -> Result<(ConfigShadow, Option<EffectiveConfig>), Problem> {
    let plan = services.devices.configurations();
    for _ in 0..ATTEMPTS {
        let current_shadow = read_configuration_shadow(services, &plan, id).await?;
        if device.record.evidence == Evidence::Site && !current_shadow.desired.is_empty() {
            // The device's edge site manages the shadow.
            return Ok((current_shadow, None));
        }

        let effective = match plan.resolve(&device.record.attributes) {
            Ok(effective) => effective,
            // The device keeps its current configuration.
            Err(_) if !current_shadow.desired.is_empty() => return Ok((current_shadow, None)),
            Err(error) => {
                return Err(Problem::new(Kind::Conflict).with_detail(error.to_string()));
            },
        };
        let Some(effective) = effective else {
            if current_shadow.desired.is_empty() {
                let detail = format!("{NO_CONFIGURATION} the device `{id}`");
                return Err(Problem::new(Kind::NotFound).with_detail(detail));
            }
            return Ok((current_shadow, None));
        };

        let payload = match plan_shadow_update(&current_shadow, &effective) {
            ConfigAction::UpToDate => return Ok((current_shadow, Some(effective))),
            ConfigAction::Unmanaged => return Ok((current_shadow, None)),
            ConfigAction::Update(_, payload) => payload,
        };
        let Some(request) = shadow_request(&plan, shadow::Verb::Update, payload) else {
            break;
        };

        let author = Author::configuration(effective.is_restored(&current_shadow));
        match with_author(author, services.devices.shadow(id, request)).await? {
            Reply::Accepted(_) => {},
            Reply::Rejected(rejection) if rejection.error.code == 409 => {},
            // The device keeps its current configuration.
            Reply::Rejected(rejection)
                if rejection.error.code == 400 && !current_shadow.desired.is_empty() =>
            {
                return Ok((current_shadow, None));
            },
            Reply::Rejected(rejection) => {
                return Err(Problem::new(Kind::Conflict).with_detail(rejection.error.message));
            },
        }
    }

    let detail = "concurrent requests keep changing the configuration of this device: retry";
    Err(Problem::new(Kind::Conflict).with_detail(detail))
}

fn shadow_request(plan: &ConfigPlan, verb: shadow::Verb, payload: Bytes) -> Option<Request> {
    let name = plan.delivery().shadow.clone()?;
    Some(Request {
        shadow: ShadowKind::Named(name),
        verb,
        payload,
        origin: shadow::Origin::Http,
    })
}

async fn read_configuration_shadow(
    services: &Services,
    plan: &ConfigPlan,
    id: &DeviceId,
) -> Result<ConfigShadow, Refused> {
    match shadow_request(plan, shadow::Verb::Get, Bytes::new()) {
        Some(request) => Ok(read(&services.devices.shadow(id, request).await?)),
        None => Ok(ConfigShadow::default()),
    }
}

/// A missing shadow counts as empty.
fn read(reply: &Reply) -> ConfigShadow {
    let Reply::Accepted(response) = reply else {
        return ConfigShadow::default();
    };
    let text = str::from_utf8(response).unwrap_or_default();
    ConfigShadow::from_response(text).unwrap_or_default()
}
