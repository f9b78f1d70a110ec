//! The rules that a device type declares for a shadow.

use axum::{Json, extract::State};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, value::RawValue};
use umbel_core::{
    contracts::{Contract, Violation},
    json::JsonObject,
};
use utoipa::ToSchema;

use super::{
    model::{ShadowViolation, raw},
    read, sections,
};
use crate::{
    api::{
        Context,
        input::{PathParams, ShadowPath},
        openapi::problems::DeviceErrors,
    },
    problem::Problem,
};

/// The rules for one shadow of the devices of a type.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct ShadowContractSpec {
    /// A JSON Schema for `desired`, with the same keywords as the schema of a configuration.
    #[schema(required = false, value_type = Object)]
    desired: Map<String, Value>,
    /// A JSON Schema that describes `reported`, and is not enforced.
    #[schema(required = false, value_type = Object)]
    reported: Map<String, Value>,
    /// `enforce` rejects an update that violates the schema. `warn` accepts it with a warning.
    #[schema(required = false, default = "enforce")]
    validation: String,
    /// The clients that may change `reported`: `any` or `device`.
    #[schema(required = false, default = "any")]
    reported_by: String,
    /// Whether MQTT messages include `metadata`.
    #[schema(required = false, default = true)]
    metadata: bool,
}

/// The rules that apply to a shadow.
#[derive(Serialize, ToSchema)]
pub(super) struct ShadowContract {
    /// The type of the device.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    device_type: Option<String>,
    /// The JSON Schema of `desired`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    desired: Option<Box<RawValue>>,
    /// `enforce` or `warn`.
    validation: &'static str,
    /// The clients that may change `reported`: `any` or `device`.
    reported_by: &'static str,
    /// Whether MQTT messages include `metadata`.
    metadata: bool,
    /// The first field of the current `desired` that violates the schema. The value may be older than the schema or the device.
    #[serde(skip_serializing_if = "Option::is_none")]
    violation: Option<ShadowViolation>,
}

/// Get the schema and the other rules of a shadow.
///
/// The device's type declares them. Returns the defaults if it declares nothing. The shadow does not have to exist.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/shadows/{name}/contract",
    permission = Device(Shadows, Read),
    end_user,
    operation_id = "getShadowContract",
    tag = "shadows",
    params(ShadowPath),
    responses((status = 200, description = "The rules", body = ShadowContract), DeviceErrors)
)]
pub(super) async fn get(
    State(context): State<Context>,
    PathParams(path): PathParams<ShadowPath>,
) -> Result<Json<ShadowContract>, Problem> {
    let devices = &context.services.devices;
    let device = devices.get(&path.id).await?;
    let contract = device
        .as_ref()
        .and_then(|device| devices.contract(device, &path.shadow()))
        .unwrap_or_default();
    let violation = current_violation(&context, &path, &contract).await?;

    Ok(Json(ShadowContract {
        device_type: device
            .as_ref()
            .and_then(|device| device.record.attributes.device_type.clone()),
        desired: contract.schema.as_ref().map(raw),
        validation: if contract.only_warns {
            "warn"
        } else {
            "enforce"
        },
        reported_by: if contract.reserves_reported {
            "device"
        } else {
            "any"
        },
        metadata: !contract.omits_metadata,
        violation: violation.map(Into::into),
    }))
}

async fn current_violation(
    context: &Context,
    path: &ShadowPath,
    contract: &Contract,
) -> Result<Option<Violation>, Problem> {
    if contract.schema.is_none() {
        return Ok(None);
    }
    let state = read(context, path).await?.map(sections).transpose()?;
    let desired = state
        .as_ref()
        .and_then(|state| state.get("desired")?.as_object());

    let configurations = context.services.fleet.local().configurations();
    let is_configuration = configurations.delivery().is_config_shadow(&path.shadow());
    Ok(desired.and_then(|desired| {
        contract.validate(JsonObject::default(), desired.clone(), is_configuration)
    }))
}
