//! `POST /api/v1/devices/register`: a device says who it is and gets its certificate, its configuration, and where to go.

use axum::{
    Json,
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use umbel_core::{
    device::REGISTRATION,
    ids::{DeviceId, ShadowName},
    json::Json as Exact,
    provisioning::Said,
};
use umbel_pki::{SigningRequest, pem};
use utoipa::ToSchema;

use super::{Enrolled, Paper, Wish, enrol, key_of, signers, visit::Visit, wrong_request};
use crate::{
    api::{Context, body, configurations, devices, docs::OnChange, shadows},
    edge::without_port,
    guard::Scope,
    model::Registration,
    problem::Problem,
    time::Moment,
};

/// A device that wants its certificate. Whatever else it says is kept in its shadow `registration`, as what it reports.
#[derive(Debug, Deserialize, ToSchema)]
pub(crate) struct Newcomer {
    /// Its name from now on.
    #[schema(pattern = "^[a-zA-Z0-9:_-]{1,128}$", example = "edge-jetson-001")]
    device_id: String,
    /// A request for its key (PKCS #10, PEM). Without one, the key of the client certificate is signed.
    #[schema(required = false)]
    csr: Option<String>,
    /// The resource kind.
    #[schema(required = false, example = "jetson_nano")]
    device_type: Option<String>,
    /// The site of the device.
    #[serde(default)]
    #[schema(required = false)]
    location: Place,
}

/// Where a device says that it is.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[schema(as = RegisteredLocation)]
pub(crate) struct Place {
    /// The site.
    #[schema(required = false, example = "site-hq-001")]
    site_id: Option<String>,
    /// Where in the site.
    #[schema(required = false, example = "entrance_main")]
    zone: Option<String>,
}

/// A device with its certificate.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Provisioned {
    /// The name.
    device_id: String,
    /// `provisioned`.
    status: &'static str,
    /// What it connects with.
    certificate: Papers,
    /// What it is to run, as `GET /api/v1/devices/{id}/config` answers it.
    #[schema(value_type = Object)]
    config: Box<RawValue>,
    /// Where it goes from here.
    broker_endpoints: Endpoints,
}

/// Certificates.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Papers {
    /// Its own: PEM, in base64.
    device_cert: String,
    /// Whom it is to trust: PEM, in base64.
    ca_chain: String,
    /// When its own ends. It registers again with it before: after two thirds of its life.
    #[schema(value_type = String, format = DateTime)]
    expires_at: Moment,
}

/// Addresses, with the name by which the device came here.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Endpoints {
    /// MQTT with the new certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false, example = "mqtts://broker.site-hq.local:8883")]
    mqtt: Option<String>,
    /// Where it says that it is there, if it does not speak MQTT.
    heartbeat: String,
    /// Its configuration.
    config: String,
    /// Its record.
    device: String,
}

/// Gives a device a certificate: a new one that shows a certificate for bootstrap, or a token, once; one that shows its own,
/// again and again.
#[utoipa::path(
    post,
    path = "/api/v1/devices/register",
    operation_id = "registerDevice",
    tag = "devices",
    request_body = Newcomer,
    responses(
        (status = 200, description = "It has another certificate. The one before is over once it came with the new one", body = Provisioned),
        (status = 201, description = "It has a certificate", body = Provisioned,
            headers(("Location" = String, description = "The path of the new resource"))),
        OnChange
    )
)]
pub(in crate::api) async fn register(
    mut visit: Visit,
    scope: Scope,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let body = crate::api::faces::wire::unwrapped(body);
    let outcome = provision(&mut visit, scope, headers, body).await;
    visit.end(outcome)
}

async fn provision(
    visit: &mut Visit,
    scope: Scope,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let proof = visit.proof(&scope)?;
    let context = &visit.context;
    let newcomer: Newcomer = body::shape(&headers, &body)?;
    let device = DeviceId::parse(&newcomer.device_id)
        .map_err(|error| Problem::invalid("#/device_id", "invalid", error.to_string()))?;
    visit.device = Some(device.clone());
    let request = match &newcomer.csr {
        Some(csr) => SigningRequest::read(csr.as_bytes()).map_err(|error| wrong_request(&error))?,
        None => key_of(&proof)?,
    };
    let wish = Wish {
        device: device.clone(),
        paper: Paper::New {
            request,
            authority: None,
        },
        said: said(&newcomer)?,
        door: "register",
    };
    let Enrolled {
        certificate,
        is_renewal,
    } = enrol(&context.backend, &proof, wish).await?;
    report(context, &device, &body).await?;
    let config = configurations::first(context.backend.as_ref(), &device).await;
    let signers = signers(context.backend.as_ref())?;
    let trusted: String = signers.authorities().iter().map(pem).collect();
    let path = format!("/api/v1/devices/{device}");
    let host = headers
        .get(header::HOST)
        .and_then(|host| host.to_str().ok());
    let host = host.unwrap_or("localhost");
    let name = without_port(host);
    let mqtt = signers.mqtt_port();
    let answer = Provisioned {
        device_id: device.as_str().to_owned(),
        status: "provisioned",
        certificate: Papers {
            device_cert: BASE64.encode(&certificate.pem),
            ca_chain: BASE64.encode(trusted),
            expires_at: certificate.ends_at.into(),
        },
        config: RawValue::from_string(body::text(config))
            .unwrap_or_else(|_never| RawValue::NULL.to_owned()),
        broker_endpoints: Endpoints {
            mqtt: mqtt.map(|port| format!("mqtts://{name}:{port}")),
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
    Ok((status, [(header::LOCATION, path)], Json(answer)).into_response())
}

/// What a device says of itself, as people would.
fn said(newcomer: &Newcomer) -> Result<Said, Problem> {
    let zone = newcomer.location.zone.clone();
    let zone = zone.map(|zone| ("zone".to_owned(), zone));
    let said = Registration {
        r#type: newcomer.device_type.clone(),
        site: newcomer.location.site_id.clone(),
        attributes: zone.into_iter().collect(),
        ..Registration::default()
    };
    devices::described(&body::members(&said))?;
    Ok(Said {
        r#type: said.r#type,
        site: said.site,
        attributes: said.attributes,
        ..Said::default()
    })
}

/// Keeps everything that a device said, with every digit.
async fn report(context: &Context, device: &DeviceId, body: &[u8]) -> Result<(), Problem> {
    let Exact::Object(mut facts) = body::read(body)? else {
        return Ok(());
    };
    for known in ["device_id", "csr"] {
        drop(facts.remove(known));
    }
    if facts.is_empty() {
        return Ok(());
    }
    shadows::report(context, device, shadow(REGISTRATION), facts).await
}

fn shadow(name: &str) -> ShadowName {
    ShadowName::parse(name).expect("our own name is one")
}
