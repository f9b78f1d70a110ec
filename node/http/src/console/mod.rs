//! Serves the web console (`node/console`), which is embedded in the binary.
//!
//! The files are static and contain no data, so they need no login. The console gets all data from
//! the API.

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
    server::{ClientAddress, ListenerRole, layers::is_local_host},
};

/// First path segments of pages, as in `node/console/src/shell/routes.ts`. Other paths return 404,
/// so that an API client with a wrong URL does not get HTML.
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
    "firmware",
    "groups",
    "login",
    "map",
    "provisioning",
    "reference",
    "rollouts",
    "rules",
    "sinks",
    "sites",
    "telemetry",
    "tools",
];
const INDEX: &str = "index.html";
/// Allows only same-origin resources and no inline code.
const POLICY: &str = "default-src 'self'; img-src 'self' data: blob:; media-src 'self' blob:; object-src 'none'; \
                      base-uri 'none'; form-action 'self'; frame-ancestors 'none'";
/// Asset names contain a content hash, so assets never change.
const IMMUTABLE_CACHE_CONTROL: &str = "public, max-age=31536000, immutable";

/// The console's routes, for a listener of our API.
pub(crate) fn routes<S: Clone + Send + Sync + 'static>(role: ListenerRole) -> Router<S> {
    let index_handler = get(async move |request: Request| serve_file(role, &request, INDEX));
    let file_handler = get(async move |request: Request| {
        serve_file(role, &request, request.uri().path().trim_start_matches('/'))
    });

    let router = Router::new()
        .route("/", index_handler.clone())
        .route("/assets/{name}", file_handler.clone())
        .route("/favicon.svg", file_handler.clone())
        .route("/licenses.txt", file_handler);
    PAGES.iter().fold(router, |router, segment| {
        router
            .route(&format!("/{segment}"), index_handler.clone())
            .route(&format!("/{segment}/"), index_handler.clone())
            .route(&format!("/{segment}/{{*rest}}"), index_handler.clone())
    })
}

/// Returns the console with status 404 if a browser navigates to an unknown path outside the API.
///
/// `Accept` cannot identify a browser, because some HTTP libraries ask for HTML by default.
pub(crate) fn not_found_page(role: ListenerRole, request: &Request) -> Option<Response> {
    let is_page = matches!(role, ListenerRole::Api | ListenerRole::SecureApi)
        && request.method() == Method::GET
        && request.headers().get("sec-fetch-dest")? == "document"
        && !request.uri().path().starts_with("/api/");
    if !is_page {
        return None;
    }
    let page = serve_file(role, request, INDEX).ok()?;
    Some((StatusCode::NOT_FOUND, page).into_response())
}

fn serve_file(role: ListenerRole, request: &Request, name: &str) -> Result<Response, Problem> {
    let not_found = |detail| Problem::new(Kind::NotFound).with_detail(detail);
    if role != ListenerRole::SecureApi && !is_local_request(request) {
        return Err(not_found(
            "this listener has no TLS and serves the console only to the node's own machine; from other machines use HTTPS: see [api]",
        ));
    }

    let file = files::find(name).ok_or_else(|| not_found("there is no such path"))?;
    let use_gzip = accepts_gzip(request.headers());
    let body = if use_gzip {
        file.gzip
    } else {
        file.decompress()
            .map_err(|_error| Problem::new(Kind::Internal))?
    };

    let is_asset = name.starts_with("assets/");
    let headers = [
        (header::CONTENT_TYPE, media_type(name)),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::VARY, "accept-encoding"),
        (
            header::CACHE_CONTROL,
            if is_asset {
                IMMUTABLE_CACHE_CONTROL
            } else {
                "no-cache"
            },
        ),
    ];

    let mut response = (headers, body).into_response();
    if use_gzip {
        let gzip = HeaderValue::from_static("gzip");
        response
            .headers_mut()
            .insert(header::CONTENT_ENCODING, gzip);
    }
    Ok(response)
}

/// Without TLS, only local requests get the console, so that no password is typed into a page that
/// crossed a network unencrypted.
fn is_local_request(request: &Request) -> bool {
    let address = request.extensions().get::<ClientAddress>();
    address.is_some_and(|ClientAddress(ip)| ip.to_canonical().is_loopback())
        && is_local_host(request.uri(), request.headers())
}

/// RFC 9110, 12.5.3: a weight of 0 rejects the coding.
fn accepts_gzip(headers: &HeaderMap) -> bool {
    let lines = headers.get_all(header::ACCEPT_ENCODING).into_iter();
    let lines = lines.filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).any(|coding| {
        let (name, weight) = coding.split_once(';').unwrap_or((coding, "1"));
        let is_accepted = weight.contains(|c| ('1'..='9').contains(&c));
        name.trim().eq_ignore_ascii_case("gzip") && is_accepted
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
