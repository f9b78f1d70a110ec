//! `RegisterCACertificate`: imports an external CA whose devices must be registered.

use axum::{
    http::{HeaderValue, header},
    response::Response,
};
use bytes::Bytes;
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use serde::Deserialize;
use serde_json::{Value, json};
use umbel_core::{catalog::Verb, ids::Name};
use umbel_pki::{
    CertificateIdentity, certificate_id, has_signed, subject, validate_ca_certificate,
};
use umbel_services::json::merge_objects;

use super::cas::{CaAccess, RegistrationConfig, is_registered_ca, registration_code};
use crate::aws::{
    call::Call,
    catalog::AUTHORITIES,
    error::{AwsError, Exception},
    input::Parameters,
    routes::{Route, routes},
    tags::{Tag, store},
    wire::{json_response, parse_body},
};

pub(in crate::aws) fn routes() -> Vec<Route> {
    routes! {
        POST "/cacertificate" => register,
            Scoped(Catalog(Kind::Authority), Write), ("authority", "create");
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RegisterCaCertificateRequest {
    ca_certificate: String,
    verification_certificate: Option<String>,
    registration_config: Option<RegistrationConfig>,
    certificate_mode: Option<String>,
    tags: Vec<Tag>,
}

/// `RegisterCACertificate`. The certificate ID becomes the catalog name.
async fn register(
    call: Call,
    parameters: Parameters,
    _access: CaAccess,
    body: Bytes,
) -> Result<Response, AwsError> {
    let request: RegisterCaCertificateRequest = parse_body(&body)?;
    let tags = store::validate_tags(&request.tags)?;
    let pem = request.ca_certificate;

    let invalid = |reason: String| {
        let reason = format!("caCertificate: {reason}");
        AwsError::new(Exception::CertificateValidation, reason)
    };
    let now = call.services.clock.wall();
    validate_ca_certificate(&pem, now).map_err(|reason| invalid(reason.to_string()))?;
    let certificate = CertificateDer::from_pem_slice(pem.as_bytes());
    let certificate = certificate.map_err(|_error| invalid("it cannot be read".to_owned()))?;

    let id = certificate_id(&certificate);
    let name = id.to_string();
    let arn = call.arn("cacert", &id.to_string());
    let is_trusted = call
        .services
        .issuer
        .ca_certificates()
        .contains(&certificate);
    if is_trusted || is_registered_ca(&call, id) {
        let reason = "The CA certificate is already registered";
        return Err(AwsError::exists(reason, name, arn));
    }

    let is_sni_only = is_sni_only(request.certificate_mode.as_deref())?;
    let verification_pem = request.verification_certificate;
    check_ca_ownership(
        &call,
        &certificate,
        verification_pem.as_deref(),
        is_sni_only,
    )
    .await?;

    let auto_register = parameters.flag("allowAutoRegistration")?;
    let registration = request.registration_config.unwrap_or_default();
    let fields = json!({
        "certificate": pem,
        "newcomers": if auto_register { "register" } else { "refuse" },
        "inactive": !parameters.flag("setAsActive")?,
        "sni_only": is_sni_only,
        "description": Some(subject(&certificate)).filter(|name| !name.trim().is_empty()),
    });
    let spec = merge_objects(Value::Object(registration.into_spec(&call)?), fields).to_string();

    let ca_name = Name::parse(&name).map_err(|error| AwsError::invalid(error.to_string()))?;
    AUTHORITIES
        .change(&call, &ca_name, Verb::Create(spec), None)
        .await?;
    store::set(&call, AUTHORITIES, &ca_name, tags).await?;

    let mut response = json_response(json!({ "certificateArn": arn, "certificateId": name }));
    // The audit log takes the new resource's name from this header.
    if let Ok(location) = HeaderValue::try_from(format!("/cacertificate/{name}")) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    Ok(response)
}

fn is_sni_only(mode: Option<&str>) -> Result<bool, AwsError> {
    match mode {
        None | Some("DEFAULT") => Ok(false),
        Some("SNI_ONLY") => Ok(true),
        Some(_) => {
            let message = "certificateMode must be DEFAULT or SNI_ONLY";
            Err(AwsError::invalid(message))
        },
    }
}

/// Checks the proof of key possession, which the mode `SNI_ONLY` does not require.
async fn check_ca_ownership(
    call: &Call,
    ca: &CertificateDer<'_>,
    verification_pem: Option<&str>,
    is_sni_only: bool,
) -> Result<(), AwsError> {
    let message = match (verification_pem, is_sni_only) {
        (Some(verification_pem), false) => {
            return verify_ownership_certificate(call, ca, verification_pem).await;
        },
        (None, true) => return Ok(()),
        (Some(_), true) => "verificationCertificate is not allowed in the mode SNI_ONLY",
        (None, false) => {
            "verificationCertificate is missing: send a certificate that the CA signed, with the registration code as its common name"
        },
    };
    Err(AwsError::invalid(message))
}

/// Verifies that the CA signed the registration code.
async fn verify_ownership_certificate(
    call: &Call,
    ca: &CertificateDer<'_>,
    verification_certificate: &str,
) -> Result<(), AwsError> {
    let invalid = |reason: &str| {
        let reason = format!("verificationCertificate: {reason}");
        AwsError::new(Exception::RegistrationCodeValidation, reason)
    };

    let verification_certificate =
        CertificateDer::from_pem_slice(verification_certificate.as_bytes());
    let verification_certificate = verification_certificate
        .map_err(|_error| invalid("it is not a certificate in PEM format"))?;
    let identity = CertificateIdentity::from_certificate(&verification_certificate)
        .map_err(|error| invalid(&error.to_string()))?;

    if !has_signed(ca, &verification_certificate) {
        return Err(invalid("the CA did not sign it"));
    }
    if identity.common_name != registration_code(call).await? {
        let reason = "its common name is not the registration code: get the code with `aws iot get-registration-code`";
        return Err(invalid(reason));
    }
    Ok(())
}
