//! The listener for `hive-cam` cameras: configuration, their shared certificate, and uploads.
//!
//! A camera authenticates only by its ID, because its firmware initially has no other credential.
//! This router has its own middleware, because bodies are streamed and errors use the cameras'
//! format.

mod body;
mod bootstrap;
pub mod metrics;
mod uploads;

use std::{collections::BTreeSet, sync::Arc};

use axum::{
    Json, Router,
    extract::{Request, State},
    http::{HeaderMap, HeaderValue, header, uri::Authority},
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::{get, post, put},
};
use parking_lot::Mutex;
use serde_json::json;
use tokio::{sync::Semaphore, time::timeout};
use umbel_actors::LoadShedder;
use umbel_core::{overload::Load, quota::Quota};
use umbel_services::{access::Shares, cameras::CameraService};

use crate::{
    problem::{Kind, Problem},
    server::{ListenerRole, layers, overload, requester},
};

/// State shared by the handlers.
struct CameraListener {
    cameras: CameraService,
    upload_slots: Semaphore,
    shares: Shares,
    shedder: LoadShedder,
    /// Tickets with an upload in progress on this node.
    active_tickets: Mutex<BTreeSet<String>>,
}

/// The routes of the port.
pub fn router(cameras: CameraService, shedder: LoadShedder) -> Router {
    let settings = &cameras.settings;
    let listener = Arc::new(CameraListener {
        upload_slots: Semaphore::new(settings.uploads_max.min(Semaphore::MAX_PERMITS)),
        shares: Shares::new(Quota::Requests, settings.requests_per_address),
        shedder,
        active_tickets: Mutex::default(),
        cameras,
    });

    let health = async || Json(json!({ "status": "healthy", "service": "config_server" }));
    Router::new()
        .route("/health", get(health))
        .route("/hivecam/{id}", get(bootstrap::configuration))
        .route("/hivecam/cert/{id}", get(bootstrap::certificate))
        .route("/hivecam/upload", post(uploads::form))
        .route("/fileservice/presignedUploadUrl", post(uploads::presign))
        .route("/fileservice/upload/{*rest}", put(uploads::put))
        .fallback(async || Problem::new(Kind::NotFound).with_detail("there is no such path"))
        .method_not_allowed_fallback(async || Problem::new(Kind::MethodNotAllowed))
        .layer(middleware::from_fn_with_state(
            Arc::clone(&listener),
            handle_request,
        ))
        .with_state(listener)
}

/// Middleware that applies the quota and the timeout, renders errors and counts the request.
async fn handle_request(
    State(listener): State<Arc<CameraListener>>,
    request: Request,
    next: Next,
) -> Response {
    let method = request.method().clone();
    let (parts, body) = request.into_parts();
    let caller = requester::identify_by_connection(&parts, true);
    let handler = async {
        match listener.shares.wait(&caller).await {
            Ok(_share) if !method.is_safe() && listener.shedder.rejects(Load::Uploads) => {
                overload::reject(&parts, body).await.into_response()
            },
            Ok(_share) => next.run(Request::from_parts(parts, body)).await,
            Err(error) => Problem::from(error).into_response(),
        }
    };

    let result = timeout(listener.cameras.settings.upload_timeout, handler).await;
    let mut response = result.unwrap_or_else(|_elapsed| {
        let detail = "the upload took longer than `cameras.upload_timeout`";
        let problem = Problem::new(Kind::RequestTimeout).with_detail(detail);
        problem.into_response()
    });

    if let Some(problem) = response.extensions_mut().remove::<Problem>() {
        let error = problem
            .detail
            .unwrap_or_else(|| problem.kind.title().to_owned());
        let status = response.status();
        let body = Json(json!({ "error": error }));
        response = layers::replace_body(response, status, body.into_response());
    }

    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/json"),
    );
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    layers::count_request(ListenerRole::Camera, &method, response.status());
    response
}

impl CameraListener {
    /// Returns the `host:port` at which the requesting camera reaches this listener.
    fn address<'a>(&'a self, headers: &'a HeaderMap) -> Result<&'a str, Problem> {
        let host_header = headers
            .get(header::HOST)
            .and_then(|host| host.to_str().ok());
        let host_header =
            host_header.filter(|host| !host.contains('@') && host.parse::<Authority>().is_ok());
        let address = self.cameras.settings.address.as_deref().or(host_header);
        address.ok_or_else(|| Problem::malformed_header("Host"))
    }
}
