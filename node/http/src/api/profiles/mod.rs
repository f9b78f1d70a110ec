//! Tests a profile against a message, and lists the commands of a device's profile. Profiles are
//! catalog resources, and their counters are those of their streams.

pub(super) mod model;

use std::collections::BTreeMap;

use axum::{Extension, Json, extract::State, http::HeaderMap};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use umbel_core::{
    controllers::SensorTopic,
    ids::{ClientId, Name},
    message::{Message, Qos},
    profiles::{CommandRule, DryRun, Profile},
    streams::F2_SENSORS,
};
use umbel_services::access::Principal;
use utoipa::ToSchema;

use super::{
    Context, body,
    catalog::read,
    input::{DevicePath, PathParams},
    openapi::problems::{ChangeErrors, DeviceErrors},
    routes::{Route, routes},
    streams::{decode_frame, trial_payload},
};
use crate::{audit::Change, problem::Problem};

pub(super) fn routes() -> Vec<Route> {
    routes![attempt, of_device]
}

/// The path of a profile.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
struct ProfilePath {
    /// The name.
    #[param(value_type = String, pattern = "^[a-zA-Z0-9_][a-zA-Z0-9_.:@+=,-]{0,127}$", example = "f2")]
    name: Name,
}

/// A test message.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ProfileTrial {
    /// The topic.
    #[schema(example = "stat/f2-02005e1000a1/access-control-mode/J2/strike-1")]
    topic: String,
    /// The payload as text.
    #[schema(example = "{\"status\": true}")]
    payload: Option<String>,
    /// The payload in Base64, instead of `payload`.
    payload_base64: Option<String>,
    /// The client ID of the publisher. Policies are not checked.
    client: Option<String>,
}

/// The result of a profile test.
#[derive(ToSchema)]
#[expect(dead_code, reason = "describes a result of the core crate")]
struct ProfileTried {
    /// The device that the message belongs to.
    device: Option<String>,
    /// The metric values by name.
    metrics: BTreeMap<String, f64>,
    /// The decoded event: `id`, `kind`, `at` or `ended_at`, `confidence` and `data`.
    event: Option<Value>,
    /// `online` or `offline`.
    presence: Option<String>,
    /// The state to merge into the classic shadow.
    shadow: Option<Value>,
    /// The data for the registry.
    registration: Option<Value>,
    /// The message answers a command that waits for one of these values.
    answers: Vec<String>,
    /// The commands whose desired state is sent again.
    restore: Vec<String>,
    /// The first error. The rest of the message might still have been decoded.
    error: Option<String>,
}

/// Test a profile with a message.
///
/// You can test a built-in profile without applying it. Nothing is published or stored.
#[umbel_macros::route(
    post,
    path = "/api/v1/profiles/{name}/test",
    permission = Scoped(Catalog(Kind::Profile), Read),
    audit = ("profile", "test"),
    operation_id = "testProfile",
    tag = "catalog",
    params(ProfilePath),
    request_body = ProfileTrial,
    responses((status = 200, description = "The result", body = ProfileTried), ChangeErrors)
)]
async fn attempt(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    PathParams(ProfilePath { name }): PathParams<ProfilePath>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<(Extension<Change>, Json<DryRun>), Problem> {
    let request: ProfileTrial = body::parse_body(&headers, &body)?;
    let profile = read(&context, |catalog| catalog.profile(&name));
    let profile = profile.or_else(|| Profile::shipped(name.as_str()));
    let profile = profile.ok_or_else(|| Problem::not_found("profile", name.as_str()))?;

    let dry_run = trial_payload(request.payload, request.payload_base64).and_then(|payload| {
        let client_id = request.client.as_deref().map(ClientId::parse).transpose();
        let client_id = client_id.map_err(|error| error.to_string())?;
        let payload = Bytes::from(payload);
        let now = context.services.clock.wall();
        let dry_run = profile.dry_run(&request.topic, payload.clone(), client_id, now);
        Ok((
            dry_run,
            Message::from_cluster(request.topic, payload, Qos::AtMostOnce, now),
        ))
    });

    let dry_run = match dry_run {
        Ok((dry_run, message)) => {
            add_sensor_readings(&context, &principal, dry_run, &message).await?
        },
        Err(reason) => DryRun::failed(reason),
    };
    Ok((Extension(Change::Nothing), Json(dry_run)))
}

/// Decodes a controller's sensor frame with the metadata, and attributes the values to the sensor.
async fn add_sensor_readings(
    context: &Context,
    principal: &Principal,
    mut dry_run: DryRun,
    message: &Message,
) -> Result<DryRun, Problem> {
    let is_sensor_frame = dry_run.error.is_none() && SensorTopic::parse(&message.topic).is_some();
    let name = Name::parse(F2_SENSORS).ok().filter(|_| is_sensor_frame);
    let Some(stream) = name.and_then(|name| read(context, |catalog| catalog.stream(&name))) else {
        return Ok(dry_run);
    };

    let decoded = decode_frame(context, principal, &stream, message)
        .await?
        .unwrap_or_default();
    let readings = decoded
        .reports
        .iter()
        .flat_map(|report| report.readings.iter());
    dry_run
        .metrics
        .extend(readings.map(|(name, value)| (name.to_owned(), value)));
    dry_run.device = decoded.device.or(dry_run.device);
    dry_run.error = decoded.error.map(|error| error.to_string());
    Ok(dry_run)
}

/// The profile of a device.
#[derive(Serialize, ToSchema)]
struct DeviceProfile {
    /// The profile name. Null if the device has no profile.
    name: Option<String>,
    /// The commands that the device supports. Send their parameters as the `payload` of a command.
    commands: Vec<ProfileCommand>,
}

/// A command of a profile.
#[derive(Serialize, ToSchema)]
struct ProfileCommand {
    /// The command name.
    name: String,
    /// Description of the command.
    description: Option<String>,
    /// Sorted by name.
    parameters: Vec<CommandParameter>,
}

/// A parameter of a command.
#[derive(Serialize, ToSchema)]
struct CommandParameter {
    /// The command name.
    name: String,
    /// A description of the valid values.
    #[schema(example = "a whole number from 1 to 255")]
    expected: String,
    /// The value to use if the parameter is omitted and was never set before.
    default: Option<Value>,
}

impl ProfileCommand {
    fn new((name, rule): (&Name, &CommandRule)) -> Self {
        let parameters = rule
            .parameters()
            .map(|(name, expected, default)| CommandParameter {
                name: name.to_owned(),
                expected,
                default: default.cloned().map(Value::from),
            });
        Self {
            name: name.to_string(),
            description: rule.description.clone(),
            parameters: parameters.collect(),
        }
    }
}

/// Get the profile of a device and its commands.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/profile",
    permission = Device(Devices, Read),
    operation_id = "getDeviceProfile",
    tag = "devices",
    params(DevicePath),
    responses((status = 200, description = "The profile, if the device has one", body = DeviceProfile), DeviceErrors)
)]
async fn of_device(
    State(context): State<Context>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
) -> Result<Json<DeviceProfile>, Problem> {
    let device = context.services.devices.get(&id).await?;
    let device = device.ok_or_else(|| Problem::not_found("device", id.as_str()))?;

    let profiles = read(&context, umbel_core::catalog::Catalog::profiles);
    let profile = profiles.for_device(&device.record.attributes);
    let commands = profile.iter().flat_map(|profile| profile.commands());
    Ok(Json(DeviceProfile {
        name: profile.map(|profile| profile.name.to_string()),
        commands: commands.map(ProfileCommand::new).collect(),
    }))
}
