//! Enrollment over Secure Transport (EST; RFC 7030, 8951), for devices without Umbel-specific code.
//!
//! A label in the path selects the signing CA. EST clients are old and strict: responses need a
//! length, the exact content type, and line-wrapped base64.

use axum::{
    extract::{Path, State},
    http::{HeaderMap, HeaderValue, Method, StatusCode, header},
    response::{IntoResponse, Response},
};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use rustls::pki_types::CertificateDer;
use umbel_core::{
    access::{AccessScope, Area, Verb},
    ids::{DeviceId, Name},
    provisioning::EnrollmentAttributes,
};
use umbel_pki::{SigningRequest, certificates_only};
use umbel_services::{
    access::{AuthMethod, Scope},
    certificates::EnrolmentMethod,
    provisioning::enrolment::{CertificateSource, EnrolmentError, EnrolmentRequest, enrol},
};

use super::attempt::EnrolmentContext;
use crate::{
    api::{Context, routes::Route},
    problem::{Kind, Problem},
    server::policy::{AuditRule, Permission, RoutePolicy},
};

/// `openssl base64 -d` cannot read longer lines.
const BASE64_LINE_LENGTH: usize = 64;

/// The routes, for a listener with TLS.
pub(crate) fn routes() -> Vec<Route> {
    // The handlers validate credentials themselves.
    let read = RoutePolicy::new(Permission::Public);
    let write = read.audit(AuditRule::Provisioning(EnrolmentMethod::Est));
    let routes = |prefix| {
        let path = |operation| format!("{prefix}/{operation}");
        let no_attributes = async || StatusCode::NO_CONTENT;
        [
            Route::undocumented(Method::GET, &path("cacerts"), authorities, read),
            Route::undocumented(Method::GET, &path("csrattrs"), no_attributes, read),
            Route::undocumented(Method::POST, &path("simpleenroll"), sign, write),
            Route::undocumented(Method::POST, &path("simplereenroll"), sign, write),
        ]
    };
    let prefixes = ["/.well-known/est", "/.well-known/est/{label}"];
    prefixes.into_iter().flat_map(routes).collect()
}

/// Returns the CAs that devices should trust.
async fn authorities(
    State(context): State<Context>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let authorities = context.services.issuer.authorities();
    Ok(bundle(&headers, &authorities, "application/pkcs7-mime"))
}

/// Issues a certificate for the device that the CSR names.
async fn sign(
    mut visit: EnrolmentContext,
    label: Option<Path<String>>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let outcome = try_sign(&mut visit, label, &headers, body).await;
    visit.finish(outcome)
}

async fn try_sign(
    visit: &mut EnrolmentContext,
    label: Option<Path<String>>,
    headers: &HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    if let Some(token) = password(headers) {
        visit.principal = visit.context.gatekeeper.token(&token)?;
    }
    // Accept only tokens. A browser sends a session cookie automatically, even for another site's
    // page.
    let reach = if matches!(visit.principal.by, AuthMethod::Token(_)) {
        visit.principal.rights.scope(Area::Devices, Verb::Write)
    } else {
        AccessScope::Nothing
    };
    let proof = visit.authenticate(&Scope(reach))?;
    let request = SigningRequest::read(&body).map_err(|error| bad(error.to_string()))?;
    let device = request.common_name().unwrap_or_default();
    let device = DeviceId::parse(device).map_err(|error| {
        bad(format!(
            "the common name of the CSR must be the device ID: {error}"
        ))
    })?;
    visit.device = Some(device.clone());
    let authority = label.map(|Path(label)| Name::parse(&label));
    let authority = authority
        .transpose()
        .map_err(|error| bad(error.to_string()))?;
    // A bootstrap client requests an ID other than its own, and may select only a device CA.
    let wish = EnrolmentRequest {
        device,
        paper: CertificateSource::New {
            request,
            authority,
            validity: None,
        },
        said: EnrollmentAttributes::default(),
        door: "est",
    };
    let enrolled = enrol(&visit.context.services, &proof, wish).await?;
    let certificate = [enrolled.certificate.der];
    let kind = "application/pkcs7-mime; smime-type=certs-only";
    Ok(bundle(headers, &certificate, kind))
}

/// Returns the HTTP Basic password, which is an API token. The user name is ignored.
fn password(headers: &HeaderMap) -> Option<String> {
    let given = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (_, digits) = given
        .split_once(' ')
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let text = String::from_utf8(BASE64.decode(digits.trim()).ok()?).ok()?;
    text.split_once(':').map(|(_, token)| token.to_owned())
}

/// Encodes certificates as an EST response.
fn bundle(asked: &HeaderMap, certificates: &[CertificateDer<'_>], kind: &'static str) -> Response {
    let digits = BASE64.encode(certificates_only(certificates));
    // OpenSSL-based clients need line breaks. strongSwan, which sends no user agent, misreads them
    // as data.
    let body = if asked.contains_key(header::USER_AGENT) {
        let lines = digits.as_bytes().chunks(BASE64_LINE_LENGTH);
        lines.fold(String::new(), |body, line| {
            body + &String::from_utf8_lossy(line) + "\n"
        })
    } else {
        digits
    };
    let headers = [
        (header::CONTENT_TYPE, HeaderValue::from_static(kind)),
        (
            header::HeaderName::from_static("content-transfer-encoding"),
            HeaderValue::from_static("base64"),
        ),
    ];
    (headers, body).into_response()
}

fn bad(detail: String) -> Problem {
    Problem::new(Kind::InvalidRequest).with_detail(detail)
}

/// Renders an error for EST, as a status and one line of text.
pub(crate) async fn render_plain_error(mut response: Response) -> Response {
    let Some(problem) = response.extensions_mut().remove::<Problem>() else {
        return response;
    };
    let (mut head, _) = response.into_parts();
    head.headers.remove(header::CONTENT_LENGTH);
    if problem.kind == Kind::Unauthorized {
        let how = HeaderValue::from_static(r#"Basic realm="est""#);
        head.headers.insert(header::WWW_AUTHENTICATE, how);
    }
    (head, format!("{}\n", EnrolmentError::from(problem).why)).into_response()
}
