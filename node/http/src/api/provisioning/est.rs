//! Enrolment over Secure Transport (RFC 7030, 8951): certificates for devices that know nothing of us.
//!
//! A label in the path names the authority that is to sign. Clients are old and strict: answers have a length, the exact
//! content type, and base64 in lines.

use axum::{
    extract::{Path, State},
    http::{HeaderMap, HeaderValue, Method, StatusCode, header},
    response::{IntoResponse, Response},
};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use rustls::pki_types::CertificateDer;
use umbel_core::{
    access::{Area, Reach, Verb},
    ids::{DeviceId, Name},
    provisioning::Said,
};
use umbel_pki::{SigningRequest, certificates_only};
use umbel_services::{
    access::{Proof, Scope},
    certificates::Door,
    provisioning::enrolment::{Declined, Paper, Wish, enrol},
};

use super::attempt::Visit;
use crate::{
    api::{Context, routes::Route},
    problem::{Kind, Problem},
    server::policy::{AuditRule, Permission, RoutePolicy},
};

/// Characters of a line: `openssl base64 -d` reads nothing from a longer one.
const LINE: usize = 64;

/// The routes, for a listener with TLS.
pub(crate) fn routes() -> Vec<Route> {
    // The handlers validate credentials themselves.
    let read = RoutePolicy::new(Permission::Public);
    let write = read.audit(AuditRule::Provisioning(Door::Est));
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

/// Whom devices are to trust.
async fn authorities(
    State(context): State<Context>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let authorities = context.services.issuer.authorities();
    Ok(bundle(&headers, &authorities, "application/pkcs7-mime"))
}

/// A certificate for the device that the request names, by whoever may have it.
async fn sign(
    mut visit: Visit,
    label: Option<Path<String>>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let outcome = signed(&mut visit, label, &headers, body).await;
    visit.end(outcome)
}

async fn signed(
    visit: &mut Visit,
    label: Option<Path<String>>,
    headers: &HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    if let Some(token) = password(headers) {
        visit.principal = visit.context.gatekeeper.token(&token)?;
    }
    // A browser adds the cookie of a session by itself, also for another site's page.
    let reach = if matches!(visit.principal.by, Proof::Token(_)) {
        visit.principal.rights.reach(Area::Devices, Verb::Write)
    } else {
        Reach::Nothing
    };
    let proof = visit.proof(&Scope(reach))?;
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
    // A bootstrap certificate asks for another name than its own, and may only name an authority that signs devices.
    let wish = Wish {
        device,
        paper: Paper::New { request, authority },
        said: Said::default(),
        door: "est",
    };
    let enrolled = enrol(&visit.context.services, &proof, wish).await?;
    let certificate = [enrolled.certificate.der];
    let kind = "application/pkcs7-mime; smime-type=certs-only";
    Ok(bundle(headers, &certificate, kind))
}

/// The password of HTTP's own login, which is a token; the name counts for nothing.
fn password(headers: &HeaderMap) -> Option<String> {
    let given = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (_, digits) = given
        .split_once(' ')
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let text = String::from_utf8(BASE64.decode(digits.trim()).ok()?).ok()?;
    text.split_once(':').map(|(_, token)| token.to_owned())
}

/// Certificates as EST clients read them.
fn bundle(asked: &HeaderMap, certificates: &[CertificateDer<'_>], kind: &'static str) -> Response {
    let digits = BASE64.encode(certificates_only(certificates));
    // Clients built on OpenSSL need lines. strongSwan, which names no agent, takes a line break for a digit.
    let body = if asked.contains_key(header::USER_AGENT) {
        let lines = digits.as_bytes().chunks(LINE);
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

/// Puts a refusal into the words of EST: a status and a line of text.
pub(crate) async fn in_plain_text(mut response: Response) -> Response {
    let Some(problem) = response.extensions_mut().remove::<Problem>() else {
        return response;
    };
    let (mut head, _) = response.into_parts();
    head.headers.remove(header::CONTENT_LENGTH);
    if problem.kind == Kind::Unauthorized {
        let how = HeaderValue::from_static(r#"Basic realm="est""#);
        head.headers.insert(header::WWW_AUTHENTICATE, how);
    }
    (head, format!("{}\n", Declined::from(problem).why)).into_response()
}
