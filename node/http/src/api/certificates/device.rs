//! Certificates of one device, and its readmission.

use axum::{extract::State, http::StatusCode, response::Response};
use umbel_core::{
    certificates::{Filter, UNKNOWN_EXPIRY},
    json::Json as Value,
    time::Timestamp,
};
use umbel_services::{access::Scope, time::Moment};

use super::{
    model::{Certificates, CertificatesChanged, DeviceRevocation, without_pem},
    status_change_response,
};
use crate::{
    api::{
        Context,
        body::JsonBody,
        cluster::Plain,
        input::{DevicePath, Paging, Parameters, PathParams},
        openapi::problems::{ChangeErrors, ResourceErrors},
    },
    problem::Problem,
};

/// List the registered certificates of a device.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/certificates",
    permission = Device(Certificates, Read),
    operation_id = "listDeviceCertificates",
    tag = "certificates",
    params(DevicePath, Paging),
    responses(
        (status = 200, description = "A page of certificates", body = Certificates,
            headers(("Link" = String, description = "The next page, `rel=\"next\"`"))),
        ResourceErrors
    )
)]
pub(crate) async fn list(
    State(context): State<Context>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
    parameters: Parameters,
) -> Result<Response, Problem> {
    parameters.reject_repeats()?;
    let filter = Filter {
        device: Some(id),
        ..Filter::default()
    };
    let after = parameters.parse_cursor(|key| key.parse().ok())?;
    let certificates = &context.services.certificates;
    let page = certificates
        .list(&Scope::UNRESTRICTED, filter, after, parameters.limit()?)
        .await?;

    let next = page.next.map(|next| next.to_string());
    let items = page.certificates.into_iter();
    Ok(parameters.page(next.as_deref(), |next| Certificates {
        items: items
            .map(|certificate| without_pem(certificate.into()))
            .collect(),
        next,
    }))
}

/// Revoke all certificates of a device.
///
/// Revokes its registered certificates and the certificate of its current connection. With `until`, Umbel also rejects all other
/// certificates issued for the device before now. Use this for a stolen device whose certificate you do not have.
#[umbel_macros::route(
    post,
    path = "/api/v1/devices/{id}/certificates/revoke",
    permission = Device(Certificates, Write),
    audit = ("device", "revoke"),
    operation_id = "revokeDevice",
    tag = "certificates",
    params(DevicePath),
    request_body = DeviceRevocation,
    responses((status = 200, description = "The result of the change", body = CertificatesChanged), ChangeErrors)
)]
pub(crate) async fn revoke(
    State(context): State<Context>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
    JsonBody(DeviceRevocation { until, block }): JsonBody<DeviceRevocation>,
) -> Result<Response, Problem> {
    let until = until.as_deref().map(time).transpose()?;
    // The expiry of an unregistered certificate is unknown.
    let until = until.or_else(|| block.then_some(UNKNOWN_EXPIRY));
    if until.is_some_and(|until| until <= context.services.clock.wall()) {
        return Err(Problem::invalid(
            "#/until",
            "out-of-range",
            "`until` is in the past",
        ));
    }

    let certificates = &context.services.certificates;
    let status_change = certificates.revoke_device(id, until).await?;
    let until = until.map(|until| ("until".into(), Value::Text(until.rfc3339().into())));
    Ok(status_change_response(
        status_change,
        until.into_iter().collect(),
    ))
}

/// Readmit a device.
///
/// The device can connect again with any certificate that is not itself revoked.
#[umbel_macros::route(
    post,
    path = "/api/v1/devices/{id}/certificates/readmit",
    permission = Device(Certificates, Write),
    audit = ("device", "readmit"),
    operation_id = "readmitDevice",
    tag = "certificates",
    params(DevicePath),
    request_body = Plain,
    responses((status = 204, description = "The device was readmitted"), ChangeErrors)
)]
pub(crate) async fn readmit(
    State(context): State<Context>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
    JsonBody(Plain {}): JsonBody<Plain>,
) -> Result<StatusCode, Problem> {
    context.services.certificates.readmit_device(id).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn time(text: &str) -> Result<Timestamp, Problem> {
    let time = Moment::parse(text).map(|Moment(at)| at);
    time.ok_or_else(|| {
        let detail = "must be a time like 2026-11-20T17:14:33Z";
        Problem::invalid("#/until", "malformed", detail)
    })
}
