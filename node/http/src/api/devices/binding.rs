//! The holder of a device ID, and its replacement.

use axum::{Extension, Json, extract::State};
use serde::Serialize;
use umbel_core::{device::BindingState, ids::DeviceId};
use umbel_services::{access::Principal, devices::DeviceWrite, time::Moment};
use utoipa::ToSchema;

use crate::{
    api::{
        Context,
        body::JsonBody,
        cluster::Plain,
        input::{DevicePath, PathParams},
        openapi::problems::{ChangeErrors, ResourceErrors},
    },
    problem::Problem,
};

/// The owner of a device ID.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct DeviceBinding {
    /// `free`: any device can enroll. `held`: only the holder can. `open`: the next enrollment replaces the holder. `blocked`: no
    /// device can enroll. `moved`: the device has left this edge site.
    #[schema(value_type = String, pattern = "^(free|held|open|blocked|moved)$", example = "held")]
    state: &'static str,
    /// When the holder got the ID. Omitted if that is not known.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    since: Option<Moment>,
    /// The ID of the holder's newest certificate. Omitted if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    certificate_id: Option<String>,
    /// The holder's public keys: the first 16 bytes of the SHA-256 of each SubjectPublicKeyInfo, in hex.
    keys: Vec<String>,
    /// Whether certificates of a former holder still wait for their deactivation.
    retiring: bool,
    /// Certificates that an operator has issued for new hardware. The first use of one deactivates those of the old hardware.
    successors: Vec<String>,
    /// In the state `moved`: the site to which the cloud has moved the device. Omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    moved_to: Option<String>,
}

/// Get the holder of a device ID.
///
/// The ID of a deleted device keeps its state.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/binding",
    permission = Device(Devices, Read),
    operation_id = "getDeviceBinding",
    tag = "devices",
    params(DevicePath),
    responses((status = 200, description = "The owner of the ID", body = DeviceBinding), ResourceErrors)
)]
pub(crate) async fn get(
    State(context): State<Context>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
) -> Result<Json<DeviceBinding>, Problem> {
    read(&context, &id).await
}

/// Replace the hardware of a device.
///
/// Allows one more enrollment of the ID, also during a block. That enrollment deactivates the certificates of the old hardware.
/// Equivalent to the attribute `enrolment=allowed`.
#[umbel_macros::route(
    post,
    path = "/api/v1/devices/{id}/binding/replace",
    permission = Device(Devices, Write),
    audit = ("device", "replace"),
    operation_id = "replaceDeviceHardware",
    tag = "devices",
    params(DevicePath),
    request_body = Plain,
    responses((status = 200, description = "The ID is open", body = DeviceBinding), ChangeErrors)
)]
pub(crate) async fn replace(
    State(context): State<Context>,
    Extension(caller): Extension<Principal>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
    JsonBody(Plain {}): JsonBody<Plain>,
) -> Result<Json<DeviceBinding>, Problem> {
    Box::pin(DeviceWrite::allow_enrollment(
        &context.services,
        &caller,
        &id,
    ))
    .await?;
    read(&context, &id).await
}

async fn read(context: &Context, id: &DeviceId) -> Result<Json<DeviceBinding>, Problem> {
    let ownership = Box::pin(context.services.certificates.ownership(id)).await?;
    let binding = ownership.binding();
    let holder = binding.holder.unwrap_or_default();

    Ok(Json(DeviceBinding {
        state: if ownership.is_blocked() {
            "blocked"
        } else {
            binding.state.as_str()
        },
        since: holder.since.map(Into::into),
        certificate_id: holder.certificate.map(|id| id.to_string()),
        keys: holder.keys,
        retiring: !binding.to_retire.is_empty(),
        successors: binding.successors.iter().map(ToString::to_string).collect(),
        moved_to: binding
            .moved_to
            .filter(|_| binding.state == BindingState::Moved),
    }))
}
