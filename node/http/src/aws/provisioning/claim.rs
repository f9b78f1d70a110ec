//! A certificate with which somebody brings new devices in by hand: good for minutes, and for one template.

use axum::{Extension, response::Response};
use serde_json::json;
use umbel_core::{escalation::Grant, provisioning::TemplateSpec as Template};
use umbel_services::access::Scope;

use super::{found, named, unsigned};
use crate::aws::{
    call::Call,
    catalog::TEMPLATES,
    error::{AwsError, Exception},
    input::Segment,
    routes::{Route, routes},
    wire::answer,
};

pub(in crate::aws) fn routes() -> Vec<Route> {
    routes! {
        POST "/provisioning-templates/{name}/provisioning-claim" => create,
            Scoped(Devices, Write), ("claim", "create");
    }
}

/// `CreateProvisioningClaim`. The private key is told once and kept nowhere, and no list has the certificate.
async fn create(
    call: Call,
    Extension(scope): Extension<Scope>,
    Segment(name): Segment,
) -> Result<Response, AwsError> {
    if !scope.is_whole() {
        let why = "a claim can provision any new device: use credentials without a device scope";
        return Err(AwsError::new(Exception::Forbidden, why));
    }
    let name = named(&name)?;
    found(&call, &name)?;
    if let Some(template) = TEMPLATES
        .find(&call, &name)
        .and_then(|one| Template::of(&one))
    {
        call.grantor().check(Grant::Claim(&template))?;
    }
    let signers = &call.services.issuer;
    let claim = signers.claim(&name).map_err(unsigned)?;
    Ok(answer(json!({
        "certificateId": claim.id.to_string(),
        "certificatePem": claim.pem,
        "keyPair": { "PublicKey": claim.keys.public, "PrivateKey": claim.keys.private },
        "expiration": claim.ends_at.seconds(),
    })))
}
