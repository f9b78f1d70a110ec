//! Temporary claim certificates for manual provisioning, valid for a few minutes and for one
//! template.

use axum::{Extension, response::Response};
use serde_json::json;
use umbel_services::access::Scope;

use super::{find_template, map_signing_error, parse_template_name};
use crate::aws::{
    call::Call,
    error::AwsError,
    input::Segment,
    routes::{Route, routes},
    wire::json_response,
};

pub(in crate::aws) fn routes() -> Vec<Route> {
    routes! {
        POST "/provisioning-templates/{name}/provisioning-claim" => create,
            Scoped(Devices, Write), ("claim", "create");
    }
}

/// `CreateProvisioningClaim`. The private key is returned once and never stored. The certificate is
/// not registered.
async fn create(
    call: Call,
    Extension(scope): Extension<Scope>,
    Segment(name): Segment,
) -> Result<Response, AwsError> {
    let message = "a claim can provision any new device: use credentials without a device scope";
    let scope = scope.require_fleet(message)?;

    let name = parse_template_name(&name)?;
    find_template(&call, &name)?;
    let access = call.grantor().authorize_claim(scope, &name)?;

    let issuer = &call.services.issuer;
    let claim = issuer
        .issue_claim_certificate(access)
        .map_err(map_signing_error)?;
    Ok(json_response(json!({
        "certificateId": claim.id.to_string(),
        "certificatePem": claim.pem,
        "keyPair": { "PublicKey": claim.keys.public, "PrivateKey": claim.keys.private },
        "expiration": claim.expires_at.seconds(),
    })))
}
