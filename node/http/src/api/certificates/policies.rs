//! Policies of certificates.

use axum::{
    Extension, Json,
    extract::State,
    response::{IntoResponse, Response},
};
use serde::Deserialize;
use serde_json::Value;
use umbel_core::ids::Name;
use umbel_services::{
    access::{Principal, Scope},
    certificates::policies::PolicyUpdate,
};

use super::{CertificatePath, find_in_scope, model::Certificate as CertificateView};
use crate::{
    api::{Context, body::JsonBody, input::PathParams, openapi::problems::WriteErrors},
    audit::{AuditedDevice, policy_change},
    problem::Problem,
};

/// The path of a policy attachment.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
pub(crate) struct AttachmentPath {
    /// The certificate ID: the SHA-256 hash of its DER encoding.
    #[param(pattern = "^[0-9a-fA-F]{64}$")]
    id: String,
    /// The name of the policy.
    #[param(value_type = String, pattern = "^[a-zA-Z0-9_][a-zA-Z0-9_.:@+=,-]{0,127}$")]
    policy: Name,
}

/// Attach a policy to a certificate.
///
/// The device has only the combined permissions of the attached policies. They also apply to open connections.
#[umbel_macros::route(
    put,
    path = "/api/v1/certificates/{id}/policies/{policy}",
    permission = Scoped(Certificates, Write),
    audit = ("attachment", "create"),
    operation_id = "attachPolicy",
    tag = "certificates",
    params(AttachmentPath),
    responses((status = 200, description = "The certificate", body = CertificateView), WriteErrors)
)]
pub(crate) async fn attach(
    State(context): State<Context>,
    Extension(caller): Extension<Principal>,
    scope: Scope,
    PathParams(AttachmentPath { id, policy }): PathParams<AttachmentPath>,
) -> Result<Response, Problem> {
    let certificate = find_in_scope(&context, &scope, &CertificatePath { id }).await?;
    let update = certificate.attach_policy(&context.services, &caller, &policy);
    Ok(policy_change_response(update.await?))
}

/// Attach or replace an inline policy.
///
/// The body is the policy document. Umbel stores it with the certificate instead of in the catalog, so every device can have its
/// own. It also applies to open connections. Detaching the policy deletes it. The caller also needs the permission to write policies.
#[umbel_macros::route(
    put,
    path = "/api/v1/certificates/{id}/inline-policies/{policy}",
    permission = Scoped(Certificates, Write),
    audit = ("attachment", "create"),
    operation_id = "putInlinePolicy",
    tag = "certificates",
    params(AttachmentPath),
    request_body(content = Object, example = json!({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "iot:Connect", "Resource": "client/door-7"}]})),
    responses((status = 200, description = "The certificate", body = CertificateView), WriteErrors)
)]
pub(crate) async fn put_inline(
    State(context): State<Context>,
    Extension(caller): Extension<Principal>,
    scope: Scope,
    PathParams(AttachmentPath { id, policy }): PathParams<AttachmentPath>,
    JsonBody(document): JsonBody<Value>,
) -> Result<Response, Problem> {
    let document = document.to_string();
    let certificate = find_in_scope(&context, &scope, &CertificatePath { id }).await?;

    let update = certificate.put_inline_policy(&context.services, &caller, &policy, &document);
    Ok(policy_change_response(update.await??))
}

/// Detach a policy from a certificate.
///
/// A certificate that loses its last `Allow` gets `aws:no-permissions`, which allows nothing. Detach that to give the device
/// the default permissions.
#[umbel_macros::route(
    delete,
    path = "/api/v1/certificates/{id}/policies/{policy}",
    permission = Scoped(Certificates, Write),
    audit = ("attachment", "delete"),
    operation_id = "detachPolicy",
    tag = "certificates",
    params(AttachmentPath),
    responses((status = 200, description = "The certificate", body = CertificateView), WriteErrors)
)]
pub(crate) async fn detach(
    State(context): State<Context>,
    Extension(caller): Extension<Principal>,
    scope: Scope,
    PathParams(AttachmentPath { id, policy }): PathParams<AttachmentPath>,
) -> Result<Response, Problem> {
    let certificate = find_in_scope(&context, &scope, &CertificatePath { id }).await?;
    let update = certificate.detach_policy(&context.services, &caller, &policy);
    Ok(policy_change_response(update.await?))
}

fn policy_change_response(update: PolicyUpdate) -> Response {
    let change = policy_change(&update);
    let (_, certificate) = update;
    let audited_device = certificate.device.clone().map(AuditedDevice);
    let mut response =
        (Extension(change), Json(CertificateView::from(certificate))).into_response();
    if let Some(audited_device) = audited_device {
        response.extensions_mut().insert(audited_device);
    }
    response
}
