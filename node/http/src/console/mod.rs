//! The files of the web console (`node/console`), which lie inside the program.
//!
//! They are the same for everybody and hold no data, so they need no login: the console asks the API for everything.

mod files;

use axum::{
    Router,
    extract::Request,
    http::{HeaderMap, HeaderValue, Method, StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};

use crate::{
    problem::{Kind, Problem},
    server::{Origin, Role, layers::is_local},
};

/// How the paths of pages begin, as in `node/console/src/shell/routes.ts`. Any other path stays "not found", so that a
/// program with a wrong address is not answered with a page.
const PAGES: &[&str] = &[
    "account",
    "admin",
    "alerts",
    "broker",
    "cameras",
    "catalog",
    "cluster",
    "configurations",
    "controllers",
    "devices",
    "events",
    "login",
    "map",
    "provisioning",
    "reference",
    "rollouts",
    "sites",
    "telemetry",
    "tools",
];
const INDEX: &str = "index.html";
/// Nothing from anywhere else, and nothing inline.
const POLICY: &str = "default-src 'self'; img-src 'self' data: blob:; media-src 'self' blob:; object-src 'none'; \
                      base-uri 'none'; form-action 'self'; frame-ancestors 'none'";
/// The name of an asset has the hash of its content in it.
const FOR_EVER: &str = "public, max-age=31536000, immutable";

/// The console's routes, for a listener of our API.
pub(crate) fn routes<S: Clone + Send + Sync + 'static>(role: Role) -> Router<S> {
    let page = get(async move |request: Request| answer(role, &request, INDEX));
    let file = get(async move |request: Request| {
        answer(role, &request, request.uri().path().trim_start_matches('/'))
    });
    let router = Router::new()
        .route("/", page.clone())
        .route("/assets/{name}", file.clone())
        .route("/favicon.svg", file.clone())
        .route("/licenses.txt", file);
    PAGES.iter().fold(router, |router, first| {
        router
            .route(&format!("/{first}"), page.clone())
            .route(&format!("/{first}/"), page.clone())
            .route(&format!("/{first}/{{*rest}}"), page.clone())
    })
}

/// Returns the console with status 404 if a browser navigates to an unknown path outside the API.
///
/// `Accept` cannot identify a browser, because some HTTP libraries ask for HTML by default.
pub(crate) fn not_found_page(role: Role, request: &Request) -> Option<Response> {
    let is_page = matches!(role, Role::Api | Role::SecureApi)
        && request.method() == Method::GET
        && request.headers().get("sec-fetch-dest")? == "document"
        && !request.uri().path().starts_with("/api/");
    if !is_page {
        return None;
    }
    let page = answer(role, request, INDEX).ok()?;
    Some((StatusCode::NOT_FOUND, page).into_response())
}

fn answer(role: Role, request: &Request, name: &str) -> Result<Response, Problem> {
    let absent = |detail| Problem::new(Kind::NotFound).with_detail(detail);
    if role != Role::SecureApi && !is_from_here(request) {
        return Err(absent(
            "this listener has no TLS and serves the console only to the node's own machine; from other machines use HTTPS: see [api]",
        ));
    }
    let file = files::find(name).ok_or_else(|| absent("there is no such path"))?;
    let is_packed = takes_gzip(request.headers());
    let body = if is_packed {
        file.gzip
    } else {
        file.plain().map_err(|_odd| Problem::new(Kind::Internal))?
    };
    let is_asset = name.starts_with("assets/");
    let headers = [
        (header::CONTENT_TYPE, media_type(name)),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::VARY, "accept-encoding"),
        (
            header::CACHE_CONTROL,
            if is_asset { FOR_EVER } else { "no-cache" },
        ),
    ];
    let mut response = (headers, body).into_response();
    if is_packed {
        let gzip = HeaderValue::from_static("gzip");
        response
            .headers_mut()
            .insert(header::CONTENT_ENCODING, gzip);
    }
    Ok(response)
}

/// Nobody is to type a password into a page that crossed a network in the clear.
fn is_from_here(request: &Request) -> bool {
    let origin = request.extensions().get::<Origin>();
    origin.is_some_and(|Origin(ip)| ip.to_canonical().is_loopback())
        && is_local(request.uri(), request.headers())
}

/// RFC 9110, 12.5.3: a weight of 0 says no.
fn takes_gzip(headers: &HeaderMap) -> bool {
    let lines = headers.get_all(header::ACCEPT_ENCODING).into_iter();
    let lines = lines.filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).any(|coding| {
        let (name, weight) = coding.split_once(';').unwrap_or((coding, "1"));
        let is_wanted = weight.contains(|sign| ('1'..='9').contains(&sign));
        name.trim().eq_ignore_ascii_case("gzip") && is_wanted
    })
}

fn media_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js" | "mjs") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("txt") => "text/plain; charset=utf-8",
        Some("json" | "geojson") => "application/json",
        Some("svg") => "image/svg+xml",
        Some("woff2") => "font/woff2",
        _ => "application/octet-stream",
    }
}
