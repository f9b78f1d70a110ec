//! The port of `hive-cam` cameras: configuration, the certificate that they share, and uploads.
//!
//! A camera proves nothing here but that it knows its id: its firmware has nothing else when it first comes. Bodies are streamed,
//! and errors have the form that cameras know, so this router has an edge of its own.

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
use umbel_core::quota::Quota;
use umbel_services::{access::Shares, cameras::CameraService};

use crate::{
    problem::{Kind, Problem},
    server::{Role, layers, requester},
};

/// What handlers need.
struct Port {
    cameras: CameraService,
    uploads: Semaphore,
    shares: Shares,
    /// Tickets whose uploads are under way here.
    in_use: Mutex<BTreeSet<String>>,
}

/// The routes of the port.
pub fn router(cameras: CameraService) -> Router {
    let settings = &cameras.settings;
    let port = Arc::new(Port {
        uploads: Semaphore::new(settings.uploads_max.min(Semaphore::MAX_PERMITS)),
        shares: Shares::new(Quota::Requests, settings.requests_per_address),

        in_use: Mutex::default(),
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
        .layer(middleware::from_fn_with_state(Arc::clone(&port), pass))
        .with_state(port)
}

/// Bounds a request in time, counts it, and puts a failure into words.
async fn pass(State(port): State<Arc<Port>>, request: Request, next: Next) -> Response {
    let method = request.method().clone();
    let (parts, body) = request.into_parts();
    let caller = requester::of_connection(&parts, true);
    let run = async {
        match port.shares.wait(&caller).await {
            Ok(_share) => next.run(Request::from_parts(parts, body)).await,
            Err(error) => Problem::from(error).into_response(),
        }
    };
    let answer = timeout(port.cameras.settings.upload_timeout, run).await;
    let mut response = answer.unwrap_or_else(|_elapsed| {
        let detail = "the upload took longer than `cameras.upload_timeout`";
        let late = Problem::new(Kind::RequestTimeout).with_detail(detail);
        late.into_response()
    });
    if let Some(problem) = response.extensions_mut().remove::<Problem>() {
        let error = problem
            .detail
            .unwrap_or_else(|| problem.kind.title().to_owned());
        let (status, body) = (response.status(), Json(json!({ "error": error })));
        response = layers::replace(response, status, body.into_response());
    }
    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/json"),
    );
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    layers::count(Role::Camera, &method, response.status());
    response
}

impl Port {
    /// `host:port` as the camera that sends these headers reaches this port.
    fn address<'a>(&'a self, headers: &'a HeaderMap) -> Result<&'a str, Problem> {
        let asked = headers
            .get(header::HOST)
            .and_then(|host| host.to_str().ok());
        let asked = asked.filter(|host| !host.contains('@') && host.parse::<Authority>().is_ok());
        let address = self.cameras.settings.address.as_deref().or(asked);
        address.ok_or_else(|| Problem::header("Host"))
    }
}
