//! Middleware for all APIs: request IDs, limits, timeouts, panic isolation, API-specific error
//! formats and metrics.
//!
//! It buffers the size-limited body before the handler runs, so 413 and 408 come from one place and
//! handlers never wait for a client. Only events and their attachments are streamed to handlers
//! ([`streamed_body`]).

use std::{
    hash::{BuildHasher, RandomState},
    panic::AssertUnwindSafe,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use axum::{
    Router,
    body::Body,
    extract::{DefaultBodyLimit, MatchedPath, Request, State},
    http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header, request::Parts},
    middleware::{self, Next},
    response::{IntoResponse, Response},
};
use futures_util::FutureExt;
use tokio::time::{Instant, timeout};
use tracing::{Instrument as _, debug, debug_span};
use umbel_actors::caller::{LOG_TARGET, RequestContext};
use umbel_core::{overload::Cause, quota::Quota};
use umbel_services::access::{Pool, Requester, Share, Shares};

use super::{
    ConnectionHandle, ListenerRole,
    body::{drain_body, read_body},
    overload,
    policy::{PolicyTable, RoutePolicy},
    streamed_body,
};
use crate::{
    api::Dialect,
    aws::{AwsError, unknown_operation},
    downloads::Download,
    limits::{Limits, REQUEST_ID_BYTES_MAX},
    metrics as names,
    problem::{self, Kind, Problem},
    server::requester,
};

const REQUEST_ID: &str = "x-request-id";
const AMZN_REQUEST_ID: &str = "x-amzn-requestid";
/// Responses are data: a browser must not run scripts, load resources or frame them.
const DENY_ALL_CSP: &str = "default-src 'none'; frame-ancestors 'none'";
const PROBES: [&str; 3] = ["/livez", "/readyz", "/metrics"];

/// The id of the request being answered, for handlers that log.
#[derive(Clone, Debug)]
pub(crate) struct RequestId(pub(crate) Arc<str>);

/// Limits and counters shared by all requests of one router.
#[derive(Debug)]
struct MiddlewareState {
    role: ListenerRole,
    policies: PolicyTable,
    limits: Limits,
    /// For handlers, which never wait for their client.
    slots: Arc<Pool>,
    /// For the memory of large and streamed bodies while they arrive.
    upload_slots: Pool,
    id_hasher: RandomState,
    request_count: AtomicU64,
}

/// Wraps a router in the common middleware.
pub(crate) fn with_middleware(
    router: Router,
    policies: PolicyTable,
    role: ListenerRole,
    limits: &Limits,
) -> Router {
    let new_pool = |exhausted_message| {
        Pool::new(
            Shares::new(Quota::Requests, limits.quotas.requests)
                .with_trusted(&limits.trusted_callers, limits.requests_max),
            limits.requests_max,
            limits.quotas.reserved_requests,
            exhausted_message,
        )
    };

    let state = Arc::new(MiddlewareState {
        role,
        policies,
        limits: limits.clone(),
        slots: Arc::new(new_pool("too many requests at once")),
        upload_slots: new_pool("too many uploads at once"),
        id_hasher: RandomState::new(),
        request_count: AtomicU64::new(0),
    });

    router
        .fallback(async move |request: Request| {
            if let Some(page) = crate::console::not_found_page(role, &request) {
                return page;
            }
            match unknown_operation(&request).filter(|_| role == ListenerRole::Aws) {
                Some(error) => error.into_response(),
                None => Problem::new(Kind::NotFound)
                    .with_detail("there is no such path")
                    .into_response(),
            }
        })
        .method_not_allowed_fallback(async || Problem::new(Kind::MethodNotAllowed))
        // The body is bounded before any extractor sees it.
        .layer(DefaultBodyLimit::disable())
        .layer(middleware::from_fn_with_state(state, handle_request))
}

async fn handle_request(
    State(state): State<Arc<MiddlewareState>>,
    mut request: Request,
    next: Next,
) -> Response {
    let started_at = Instant::now();
    let request_id = state.request_id(request.headers());
    let method = request.method().clone();
    let dialect = request.extensions().get::<Dialect>().copied();
    request
        .extensions_mut()
        .insert(RequestId(Arc::clone(&request_id)));
    state.policies.attach(&mut request);

    // The path can contain a person ID or a signature, so the span has only the route.
    let route = request.extensions().get().map(MatchedPath::as_str);
    let span =
        debug_span!(target: LOG_TARGET, "http", request = &*request_id, method = %method, route);
    let context = RequestContext {
        id: (!span.is_disabled()).then(|| Arc::clone(&request_id)),
        ..RequestContext::default()
    };
    let future = context.scope(Box::pin(state.respond(request, next, &request_id)));
    let raw_response = match future.instrument(span.clone()).await {
        Ok(response) => response,
        Err(problem) => problem.into_response(),
    };
    // No Strict-Transport-Security: it would apply to every port of the host, including listeners
    // without TLS.
    let response = state.finish(
        problem::add_retry_hint(raw_response, &method),
        &request_id,
        dialect,
    );

    let status = response.status();
    span.in_scope(|| debug!(target: LOG_TARGET, status = status.as_u16(), "request completed"));
    count_request(state.role, &method, status);
    metrics::histogram!(names::REQUEST_SECONDS, "listener" => state.role.label())
        .record(started_at.elapsed().as_secs_f64());
    response
}

/// Counts a request that was answered.
pub(crate) fn count_request(role: ListenerRole, method: &Method, status: StatusCode) {
    let method = method_label(method);
    let status = status_label(status);
    metrics::counter!(names::REQUESTS, "listener" => role.label(), "method" => method, "status" => status)
        .increment(1);
}

impl MiddlewareState {
    /// Returns the client's request ID if it is safe to log, or generates one.
    fn request_id(&self, headers: &HeaderMap) -> Arc<str> {
        let provided_id = headers
            .get(REQUEST_ID)
            .and_then(|value| value.to_str().ok())
            .filter(|text| {
                (1..=REQUEST_ID_BYTES_MAX).contains(&text.len())
                    && text.bytes().all(|byte| byte.is_ascii_graphic())
            });
        if let Some(text) = provided_id {
            return Arc::from(text);
        }

        // The ID only needs to be unique. The keyed hash avoids collisions between nodes.
        let count = self.request_count.fetch_add(1, Ordering::Relaxed);
        Arc::from(format!("{:016x}", self.id_hasher.hash_one(count)))
    }

    async fn respond(&self, request: Request, next: Next, id: &str) -> Result<Response, Problem> {
        let (mut parts, body) = request.into_parts();
        if header_bytes(&parts) > self.limits.header_bytes_max {
            return Err(Problem::new(Kind::HeadersTooLarge));
        }
        let is_probe = PROBES.contains(&parts.uri.path());
        if self.limits.local_names_only && !is_probe && !is_local_host(&parts.uri, &parts.headers) {
            return Err(Problem::new(Kind::Forbidden).with_detail(
                "the Host header must be an IP address or localhost; see `open_to_network` in [http]",
            ));
        }

        let is_tls = matches!(self.role, ListenerRole::SecureApi | ListenerRole::Aws);
        let caller = parts.extensions.remove::<Requester>();
        let caller = caller.unwrap_or_else(|| requester::identify_by_connection(&parts, is_tls));
        let share = self.acquire_share(&mut parts, &caller).await?;
        let take_slot = |pool: &Pool| {
            let slot = pool
                .take_with(share.clone(), &caller, 1)
                .map_err(Problem::from);
            slot.inspect_err(|_| self.limits.shedder.record(Cause::HttpLimit, 1))
        };

        let load = overload::classify_load(&parts, &caller, self.role).filter(|_| !is_probe);
        if load.is_some_and(|load| self.limits.shedder.rejects(load)) {
            return Err(overload::reject(&parts, body).await);
        }
        let policy = parts.extensions.get::<RoutePolicy>();
        if policy.is_some_and(|policy| policy.streamed_body) {
            let _slot = take_slot(&self.upload_slots)?;
            return self
                .run_streamed(Request::from_parts(parts, body), next, id)
                .await;
        }

        let body = read_body(&parts.headers, body, &self.limits, || {
            take_slot(&self.upload_slots)
        })
        .await?;
        // Probes are exempt, so that a busy node does not appear dead. Downloads have their own slots.
        let needs_slot = !is_probe && parts.extensions.get::<Download>().is_none();
        let _slot = needs_slot.then(|| take_slot(&self.slots)).transpose()?;
        let request = Request::from_parts(parts, Body::from(body));
        Self::run(request, next, id, self.limits.handler_timeout).await
    }

    /// Runs a handler that streams the request body.
    async fn run_streamed(
        &self,
        request: Request,
        next: Next,
        id: &str,
    ) -> Result<Response, Problem> {
        // A client that waits for `100 Continue` may not have sent the body.
        let expects_continue = request.headers().contains_key(header::EXPECT);
        let (parts, body) = request.into_parts();
        let policy = parts.extensions.get::<RoutePolicy>();
        let pause_max = policy
            .and_then(|policy| policy.body_pause_max)
            .unwrap_or(self.limits.body_timeout);
        let (shared_body, body) = streamed_body::SharedBody::new(body, pause_max);
        let request = Request::from_parts(parts, body);
        let response = Self::run(request, next, id, streamed_body::STREAMED_BODY_TIMEOUT).await;

        let is_stalled = |response: &Response| response.status() == StatusCode::REQUEST_TIMEOUT;
        if !expects_continue && !response.as_ref().is_ok_and(is_stalled) {
            let drain = async { drain_body(shared_body.take_remaining().await).await };
            drop(timeout(self.limits.body_timeout, drain).await);
        }
        response
    }

    async fn run(
        request: Request,
        next: Next,
        id: &str,
        time_limit: std::time::Duration,
    ) -> Result<Response, Problem> {
        // A handler holds no state that a panic could leave half-changed: it owns its input and calls a port.
        let handler = AssertUnwindSafe(next.run(request)).catch_unwind();
        match timeout(time_limit, handler).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(_panic)) => {
                metrics::counter!(names::PANICS).increment(1);
                tracing::error!(request = id, "an HTTP handler panicked");
                Err(Problem::new(Kind::Internal))
            },
            Err(_elapsed) => {
                tracing::warn!(request = id, "an HTTP request timed out");
                Err(Problem::new(Kind::OutcomeUnknown).with_detail(
                    "the request timed out: a change may or may not have been applied",
                ))
            },
        }
    }

    /// Counts a request against its caller's quota. Probes are exempt.
    async fn acquire_share(&self, parts: &mut Parts, caller: &Requester) -> Result<Share, Problem> {
        if PROBES.contains(&parts.uri.path()) {
            return Ok(Share::default());
        }
        if let (Some(connection), Some(name)) =
            (parts.extensions.get::<ConnectionHandle>(), &caller.name)
        {
            connection.assign(name, caller.is_trusted(&self.limits.trusted_callers));
        }

        let share = self.slots.shares.wait(caller).await?;
        // A change that outlives its connection keeps the share.
        parts.extensions.insert(share.clone());
        parts.extensions.insert(Arc::clone(&self.slots));
        Ok(share)
    }

    /// Renders errors and adds the common response headers.
    fn finish(&self, mut response: Response, id: &str, dialect: Option<Dialect>) -> Response {
        if let Some(dialect) = dialect
            && let Some(error) = response.extensions_mut().remove::<Problem>()
        {
            let status = response.status();
            response = replace_body(response, status, dialect.render(error, id));
            // Face-recognition boxes do not retry after 408, and would lose their events.
            if dialect == Dialect::Events && status == StatusCode::REQUEST_TIMEOUT {
                *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
                response
                    .headers_mut()
                    .insert(header::RETRY_AFTER, HeaderValue::from(1));
            }
        }

        if let Some(error) = response.extensions_mut().remove::<Problem>() {
            let (status, body) = match self.role {
                ListenerRole::Api
                | ListenerRole::SecureApi
                | ListenerRole::Camera
                | ListenerRole::F2Certificates
                | ListenerRole::Monitoring => (
                    response.status(),
                    ([problem::CONTENT_TYPE], axum::Json(error.render(id))).into_response(),
                ),
                ListenerRole::Aws => {
                    let error = AwsError::from(error);
                    (error.status(), error.render(id))
                },
            };
            response = replace_body(response, status, body);
        }

        if let Some(error) = response.extensions_mut().remove::<AwsError>() {
            let body = error.render(id);
            let status = error.status();
            response = replace_body(response, status, body);
        }

        let headers = response.headers_mut();
        let id = HeaderValue::from_str(id).expect("a request id is printable ASCII");
        headers.insert(REQUEST_ID, id.clone());
        if self.role == ListenerRole::Aws {
            headers.insert(AMZN_REQUEST_ID, id);
        }

        headers
            .entry(header::CACHE_CONTROL)
            .or_insert(const { HeaderValue::from_static("no-store") });
        headers.insert(
            header::X_CONTENT_TYPE_OPTIONS,
            const { HeaderValue::from_static("nosniff") },
        );
        if self.role != ListenerRole::Aws {
            headers
                .entry(header::CONTENT_SECURITY_POLICY)
                .or_insert(const { HeaderValue::from_static(DENY_ALL_CSP) });
            headers.insert(
                header::REFERRER_POLICY,
                const { HeaderValue::from_static("no-referrer") },
            );
        }
        response
    }
}

/// Replaces the body but keeps the handler's headers, such as `Retry-After` and `Allow`.
pub(crate) fn replace_body(old: Response, status: StatusCode, body: Response) -> Response {
    let mut headers = old.into_parts().0.headers;
    headers.remove(header::CONTENT_LENGTH);
    headers.remove(header::CONTENT_TYPE);
    let mut response = body;
    *response.status_mut() = status;
    response.headers_mut().extend(headers);
    response
}

/// Returns `true` if the host is an IP address or `localhost`. Guards against DNS rebinding.
pub(crate) fn is_local_host(uri: &Uri, headers: &HeaderMap) -> bool {
    let host = headers.get(header::HOST);
    let host = host.map_or(Ok(""), HeaderValue::to_str);
    let host = uri.authority().map_or(host, |name| Ok(name.as_str()));
    let Ok(host) = host else { return false };
    let name = without_port(host);
    let is_address = name.parse::<std::net::Ipv4Addr>().is_ok() || name.starts_with('[');
    name.is_empty() || is_address || name.eq_ignore_ascii_case("localhost")
}

/// Strips the port from a host: `[::1]:443` has one, `[::1]` has none.
pub(crate) fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    }
}

/// Percent-encodes a path segment.
pub(crate) fn encode_path_segment(text: &str) -> String {
    let encoded: String = form_urlencoded::byte_serialize(text.as_bytes()).collect();
    encoded.replace('+', "%20")
}

/// Estimates the wire size of the header section.
fn header_bytes(parts: &Parts) -> usize {
    let uri_bytes = parts.uri.path().len() + parts.uri.query().map_or(0, str::len);
    let field_bytes: usize = parts
        .headers
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len() + 4)
        .sum();
    uri_bytes + field_bytes
}

fn method_label(method: &Method) -> &'static str {
    match method.as_str() {
        "GET" => "GET",
        "HEAD" => "HEAD",
        "POST" => "POST",
        "PUT" => "PUT",
        "PATCH" => "PATCH",
        "DELETE" => "DELETE",
        "OPTIONS" => "OPTIONS",
        _ => "other",
    }
}

/// Maps unexpected status codes to `other`, to bound the label cardinality.
fn status_label(status: StatusCode) -> &'static str {
    match status.as_u16() {
        200 => "200",
        201 => "201",
        202 => "202",
        204 => "204",
        206 => "206",
        207 => "207",
        303 => "303",
        304 => "304",
        400 => "400",
        401 => "401",
        403 => "403",
        404 => "404",
        405 => "405",
        406 => "406",
        408 => "408",
        409 => "409",
        410 => "410",
        412 => "412",
        413 => "413",
        415 => "415",
        416 => "416",
        422 => "422",
        429 => "429",
        431 => "431",
        500 => "500",
        502 => "502",
        503 => "503",
        504 => "504",
        _ => "other",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_host_name_is_not_local() {
        for (host, expected) in [
            ("localhost:8080", true),
            ("LOCALHOST", true),
            ("127.0.0.1:8080", true),
            ("[::1]:8080", true),
            ("rebound.example:8080", false),
            ("localhost.example", false),
            ("127.0.0.1.example", false),
        ] {
            let request = Request::builder()
                .header(header::HOST, host)
                .body(())
                .expect("a request");
            assert_eq!(
                is_local_host(request.uri(), request.headers()),
                expected,
                "{host}"
            );
        }
    }
}
