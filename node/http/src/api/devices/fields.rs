//! The fields that a device's type describes.

use axum::{Json, extract::State};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use umbel_core::{catalog::Kind, contracts::TypeField, ids::Name, json::members};
use utoipa::ToSchema;

use super::device_not_found;
use crate::{
    api::{
        Context,
        input::{DevicePath, PathParams},
        openapi::problems::DeviceErrors,
    },
    problem::Problem,
};

/// The chart with which the console opens a device or a group of this type.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TypeView {
    /// The metrics to draw as lines.
    #[serde(default)]
    #[schema(max_items = 16, example = json!(["flow", "return"]))]
    metrics: Vec<String>,
    /// The states to draw as bands.
    #[serde(default)]
    #[schema(max_items = 16, example = json!(["fault"]))]
    states: Vec<String>,
    /// The desired fields of the classic shadow to draw.
    #[serde(default)]
    #[schema(max_items = 16, example = json!(["setpoint"]))]
    desired: Vec<String>,
    /// The events to mark: `connects`, `alerts` and `updates`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 3, nullable = false, example = json!(["alerts"]))]
    marks: Option<Vec<String>>,
    /// The time range.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, example = "24h")]
    range: Option<String>,
}

/// The description of a device's data.
#[derive(Serialize, ToSchema)]
pub(super) struct DeviceFields {
    /// The type of the device.
    #[serde(rename = "type")]
    device_type: Option<String>,
    /// The fields in the type's schemas.
    items: Vec<DeviceField>,
    /// The chart that the type has saved.
    view: Option<TypeView>,
}

/// A field of telemetry or of a shadow.
#[derive(Serialize, ToSchema)]
struct DeviceField {
    /// The path of the field, joined with dots.
    name: String,
    /// `telemetry`, `desired` or `reported`.
    source: &'static str,
    /// The name of the shadow. Omitted for telemetry.
    #[serde(skip_serializing_if = "Option::is_none")]
    shadow: Option<String>,
    /// `number`, `integer`, `boolean`, `text` or `other`.
    kind: &'static str,
    /// The schema's `title`.
    #[serde(skip_serializing_if = "Option::is_none")]
    label: Option<String>,
    /// The schema's `unit`.
    #[serde(skip_serializing_if = "Option::is_none")]
    unit: Option<String>,
    /// The lowest valid value.
    #[serde(skip_serializing_if = "Option::is_none")]
    minimum: Option<f64>,
    /// The highest valid value.
    #[serde(skip_serializing_if = "Option::is_none")]
    maximum: Option<f64>,
    /// The schema's `enum`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    choices: Vec<Value>,
    /// Whether the field is in `desired`, and is not `readOnly`.
    settable: bool,
}

impl From<TypeField> for DeviceField {
    fn from(field: TypeField) -> Self {
        Self {
            name: field.name,
            source: field.source.as_str(),
            shadow: field.source.shadow().map(str::to_owned),
            kind: field.kind.as_str(),
            label: field.label,
            unit: field.unit,
            minimum: field.minimum,
            maximum: field.maximum,
            choices: field.choices.into_iter().map(Value::from).collect(),
            settable: field.is_settable,
        }
    }
}

/// List the fields of a device with their labels, units and ranges.
///
/// The list is a view of the JSON Schemas in the device's type. It is empty if the type has none.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/fields",
    permission = Device(Devices, Read),
    end_user,
    operation_id = "listDeviceFields",
    tag = "devices",
    params(DevicePath),
    responses((status = 200, description = "The fields", body = DeviceFields), DeviceErrors)
)]
pub(super) async fn list(
    State(context): State<Context>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
) -> Result<Json<DeviceFields>, Problem> {
    let device = context.services.devices.get(&id).await?;
    let device = device.ok_or_else(|| device_not_found(&id))?;
    let device_type = device.record.attributes.device_type.clone();

    let name = device_type
        .as_deref()
        .and_then(|name| Name::parse(name).ok());
    let spec = context
        .services
        .catalog
        .read(|catalog| members(&catalog.get(Kind::Type, name.as_ref()?)?.spec).ok());
    let spec = spec.unwrap_or_default();
    let view = spec
        .get("view")
        .and_then(|view| serde_json::from_str(&view.to_text()).ok());
    Ok(Json(DeviceFields {
        device_type,
        items: TypeField::list(&spec).into_iter().map(Into::into).collect(),
        view,
    }))
}
