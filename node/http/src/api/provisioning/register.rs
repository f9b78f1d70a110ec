//! `POST /api/v1/devices/register`: a device registers and receives its certificate, configuration
//! and endpoints.

use axum::{
    Json,
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use umbel_actors::caller;
use umbel_core::{
    certificates::CertificateOrigin,
    changes::{Author, AuthorKind},
    device::REGISTRATION,
    ids::{DeviceId, ShadowName},
    json::{Json as ExactJson, JsonObject},
    provisioning::EnrollmentAttributes,
};
use umbel_pki::{SigningRequest, pem};
use umbel_services::{
    access::Scope,
    provisioning::enrolment::{CertificateSource, Enrolled, EnrolmentRequest, enrol},
    time::Moment,
};
use utoipa::ToSchema;

use super::{attempt::EnrolmentContext, csr_from_handshake, invalid_csr, validity};
use crate::{
    api::{
        Context, body, configurations,
        devices::{self, model::Registration},
        input::Parameters,
        openapi::problems::ChangeErrors,
        shadows,
    },
    problem::Problem,
    server::layers::without_port,
};

/// A device's request for a certificate. Other fields are stored as reported state in its shadow `registration`.
#[derive(Debug, Deserialize, ToSchema)]
pub(crate) struct RegistrationRequest {
    /// The device ID to register.
    #[schema(pattern = "^[a-zA-Z0-9:_-]{1,128}$", example = "edge-jetson-001")]
    device_id: String,
    /// A CSR (PKCS #10, PEM). Without a CSR, Umbel issues the certificate for the key of the client certificate.
    #[schema(required = false)]
    csr: Option<String>,
    /// The device type.
    #[schema(required = false, example = "jetson_nano")]
    device_type: Option<String>,
    /// The location of the device.
    #[serde(default)]
    #[schema(required = false)]
    location: Place,
}

#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct RegisterParams {
    /// The validity of the certificate, such as `90d` or `10y`. Default: `provisioning.certificate_validity`, which only a user or
    /// a token can exceed.
    valid_for: Option<String>,
}

/// The location that a device reports.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[schema(as = RegisteredLocation)]
pub(crate) struct Place {
    /// The site.
    #[schema(required = false, example = "site-hq-001")]
    site_id: Option<String>,
    /// The zone within the site.
    #[schema(required = false, example = "entrance_main")]
    zone: Option<String>,
}

/// A provisioned device and its certificate.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Provisioned {
    /// The device ID.
    device_id: String,
    /// Always `provisioned`.
    status: &'static str,
    /// The certificates that the device connects with.
    certificate: DeviceCertificateBundle,
    /// The desired configuration, as `GET /api/v1/devices/{id}/config` returns it.
    #[schema(value_type = Object)]
    config: Box<RawValue>,
    /// The endpoints that the device uses next.
    broker_endpoints: Endpoints,
}

/// The certificates for a device.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct DeviceCertificateBundle {
    /// The device certificate, as Base64-encoded PEM.
    device_cert: String,
    /// The CA certificates to trust, as Base64-encoded PEM.
    ca_chain: String,
    /// When the device certificate expires. To renew it, the device registers again with it after two thirds of its lifetime.
    #[schema(value_type = String, format = DateTime)]
    expires_at: Moment,
    /// Present if the certificate expires earlier than requested, because its CA does.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

/// Endpoint addresses. They use the host name that the device connected to.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Endpoints {
    /// The MQTT endpoint for the new certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false, example = "mqtts://broker.site-hq.local:8883")]
    mqtt: Option<String>,
    /// The heartbeat endpoint, for devices without MQTT.
    heartbeat: String,
    /// The endpoint of the device's configuration.
    config: String,
    /// The endpoint of the device's record.
    device: String,
}

/// Issue a certificate to a device.
///
/// A new device authenticates with a bootstrap certificate or a token, and can repeat its request with the same key. A device that
/// presents its own certificate can renew it any number of times.
#[umbel_macros::route(
    post,
    path = "/api/v1/devices/register",
    permission = Provisioning,
    audit = AuditRule::Provisioning(EnrolmentMethod::Register),
    operation_id = "registerDevice",
    tag = "devices",
    params(RegisterParams),
    request_body = RegistrationRequest,
    responses(
        (status = 200, description = "Renewed. The old certificate is valid until the new one is first used", body = Provisioned),
        (status = 201, description = "The certificate was issued", body = Provisioned,
            headers(("Location" = String, description = "The URL path"))),
        ChangeErrors
    )
)]
pub(crate) async fn register(
    mut enrolment: EnrolmentContext,
    scope: Scope,
    parameters: Parameters,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let body = crate::api::faces::wire::strip_envelope(body);
    let outcome = provision(&mut enrolment, scope, &parameters, headers, body).await;
    enrolment.finish(outcome)
}

async fn provision(
    enrolment: &mut EnrolmentContext,
    scope: Scope,
    parameters: &Parameters,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let credential = enrolment.authenticate(&scope)?;
    let context = &enrolment.context;
    parameters.reject_repeats()?;
    let query: RegisterParams = parameters.parse()?;
    let registration: RegistrationRequest = body::parse_body(&headers, &body)?;
    let device = DeviceId::parse(&registration.device_id)
        .map_err(|error| Problem::invalid("#/device_id", "invalid", error.to_string()))?;
    enrolment.device = Some(device.clone());

    let signing_request = match &registration.csr {
        Some(csr) => SigningRequest::read(csr.as_bytes()).map_err(|error| invalid_csr(&error))?,
        None => csr_from_handshake(&credential)?,
    };
    let request = EnrolmentRequest {
        device: device.clone(),
        source: CertificateSource::New {
            request: signing_request,
            ca: None,
            validity: validity("query:valid_for", query.valid_for.as_deref())?,
        },
        attributes: requested_attributes(&registration)?,
        method: CertificateOrigin::Register,
    };
    // Validate first, because the enrollment uses up the device ID.
    let facts = reported_facts(&body)?;
    shadows::validate_report(context, &device, shadow(REGISTRATION), facts.clone())?;

    let Enrolled {
        certificate,
        is_renewal,
    } = enrol(&context.services, &credential, request).await?;
    report(context, &device, facts).await?;

    let config = configurations::initial_configuration(&context.services, &device).await;
    let issuer = &context.services.issuer;
    let ca_chain: String = issuer.ca_certificates().iter().map(pem).collect();
    let path = format!("/api/v1/devices/{device}");
    let host = headers
        .get(header::HOST)
        .and_then(|host| host.to_str().ok());
    let host = host.unwrap_or("localhost");
    let hostname = without_port(host);
    let mqtt_port = issuer.mqtt_port();

    let response = Provisioned {
        device_id: device.as_str().to_owned(),
        status: "provisioned",
        certificate: DeviceCertificateBundle {
            device_cert: BASE64.encode(&certificate.pem),
            ca_chain: BASE64.encode(ca_chain),
            expires_at: certificate.expires_at.into(),
            warning: certificate.warning,
        },
        config: RawValue::from_string(body::text(config))
            .unwrap_or_else(|_never| RawValue::NULL.to_owned()),
        broker_endpoints: Endpoints {
            mqtt: mqtt_port.map(|port| format!("mqtts://{hostname}:{port}")),
            heartbeat: format!("https://{host}{path}/heartbeat"),
            config: format!("https://{host}{path}/config"),
            device: format!("https://{host}{path}"),
        },
    };

    let status = if is_renewal {
        StatusCode::OK
    } else {
        StatusCode::CREATED
    };
    Ok((status, [(header::LOCATION, path)], Json(response)).into_response())
}

/// Converts a device's self-description to registry attributes.
fn requested_attributes(request: &RegistrationRequest) -> Result<EnrollmentAttributes, Problem> {
    let zone = request.location.zone.clone();
    let zone = zone.map(|zone| ("zone".to_owned(), zone));
    let registration = Registration {
        r#type: request.device_type.clone(),
        site: request.location.site_id.clone(),
        attributes: zone.into_iter().collect(),
        ..Registration::default()
    };
    devices::validate_fields(&body::to_fields(&registration))?;

    Ok(EnrollmentAttributes {
        r#type: registration.r#type,
        site: registration.site,
        attributes: registration.attributes,
        ..EnrollmentAttributes::default()
    })
}

/// Returns the fields that Umbel does not interpret, with full numeric precision.
fn reported_facts(body: &[u8]) -> Result<JsonObject, Problem> {
    let ExactJson::Object(mut fields) = body::read(body)? else {
        return Ok(JsonObject::default());
    };
    for field in ["device_id", "csr"] {
        drop(fields.remove(field));
    }
    Ok(fields)
}

/// Stores the fields in the registration shadow.
async fn report(context: &Context, device: &DeviceId, fields: JsonObject) -> Result<(), Problem> {
    if fields.is_empty() {
        return Ok(());
    }

    // The caller gets the device's certificate, so `reported_by: device` must accept this write.
    let token = caller::author().filter(|author| author.kind == AuthorKind::App);
    let author = token.unwrap_or_else(|| Author::new(AuthorKind::Device, device.as_str()));
    let write = Box::pin(shadows::report(
        context,
        device,
        shadow(REGISTRATION),
        fields,
    ));
    caller::with_author(author.into_reporter(), write).await
}

fn shadow(name: &str) -> ShadowName {
    ShadowName::parse(name).expect("built-in shadow names are valid")
}
