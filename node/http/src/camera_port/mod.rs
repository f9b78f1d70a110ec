//! The port of `hive-cam` cameras: configuration, the certificate that they share, and uploads.
//!
//! A camera proves nothing here but that it knows its id: its firmware has nothing else when it first comes. Bodies are streamed,
//! and errors have the form that cameras know, so this router has an edge of its own.

mod bootstrap;
mod ingest;
pub mod metrics;
mod ticket;
mod uploads;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use axum::{
    Json, Router,
    extract::{Request, State},
    http::{HeaderMap, HeaderValue, header, uri::Authority},
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::{get, post, put},
};
use parking_lot::Mutex;
use ring::hmac;
use serde_json::json;
use tokio::{sync::Semaphore, time::timeout};
use umbel_actors::{KvStore, Refused};
use umbel_core::{camera, device::Presence, ids::DeviceId, quota::Quota};

pub(crate) use self::ingest::{RECORDING_FILE, UPLOADED_AS};
use crate::{
    port::{Backend, BoxFuture},
    problem::{Kind, Problem},
    server::{
        Role, layers,
        quota::{Requester, Shares},
    },
};

/// Archives that are unpacked at the same time: MQTT has other work for the processors.
const UNPACKING_MAX: usize = 2;

/// How the port is set up.
#[derive(Clone, Debug)]
pub struct Settings {
    /// `host:port` as cameras reach it; without it, what each of them asks for.
    pub address: Option<String>,
    /// The host of MQTT, if it is another one.
    pub broker: Option<String>,
    /// Its port.
    pub broker_port: u16,
    /// Where cameras get the time.
    pub time_server: String,
    /// Whether a camera need not be in the registry.
    pub admits_all: bool,
    /// Bytes of an upload, and of what it unpacks to.
    pub upload_bytes_max: u64,
    /// Uploads at once.
    pub uploads_max: usize,
    /// Concurrent requests from one address. Cameras have no credential that could identify them.
    pub requests_per_address: usize,
    /// How long one may take.
    pub upload_timeout: Duration,
}

/// What a camera connects to MQTT with, in PEM. There is no `Debug`, because of the key.
pub struct Credentials {
    /// The certificate of all cameras.
    pub certificate: String,
    /// Its key.
    pub key: String,
    /// Who signed the broker's certificate.
    pub ca: String,
}

/// Why there are no secrets for cameras.
#[derive(Debug)]
pub enum NoSecret {
    /// Until an operator does what this says.
    Missing(String),
    /// For now.
    Unavailable(String),
}

/// What is the same on all nodes, and nobody else's to know.
pub trait Secrets: Send + Sync + 'static {
    /// What cameras connect with.
    fn credentials(&self) -> BoxFuture<'_, Result<Credentials, NoSecret>>;
    /// What upload addresses are signed with.
    fn upload_key(&self) -> BoxFuture<'_, Result<hmac::Key, NoSecret>>;
    /// Where it is noted which of them were used.
    fn used(&self) -> Result<KvStore, Refused>;
}

/// What handlers need.
struct Port {
    backend: Arc<dyn Backend>,
    secrets: Arc<dyn Secrets>,
    settings: Settings,
    uploads: Semaphore,
    shares: Shares,
    unpacking: Arc<Semaphore>,
    /// Tickets whose uploads are under way here.
    in_use: Mutex<BTreeSet<String>>,
}

/// The routes of the port.
pub fn router(backend: Arc<dyn Backend>, secrets: Arc<dyn Secrets>, settings: Settings) -> Router {
    let port = Arc::new(Port {
        backend,
        secrets,
        uploads: Semaphore::new(settings.uploads_max.min(Semaphore::MAX_PERMITS)),
        shares: Shares::new(Quota::Requests, settings.requests_per_address),
        unpacking: Arc::new(Semaphore::new(UNPACKING_MAX)),
        in_use: Mutex::default(),
        settings,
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
    let caller = Requester::of_connection(&parts, true);
    let run = async {
        match port.shares.wait(&caller).await {
            Ok(_share) => next.run(Request::from_parts(parts, body)).await,
            Err(problem) => problem.into_response(),
        }
    };
    let answer = timeout(port.settings.upload_timeout, run).await;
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
        let address = self.settings.address.as_deref().or(asked);
        address.ok_or_else(|| Problem::header("Host"))
    }

    /// The id of a camera that is let in. Devices that are something else are not: their events are nobody's to add to from here.
    async fn admit(&self, said: &str) -> Result<DeviceId, Problem> {
        let unknown = || {
            let shown = umbel_core::json::shown(said);
            Problem::not_found("camera", &shown)
        };
        let id = camera::id(said).ok_or_else(unknown)?;
        let is_admitted = match self.backend.device(&id).await? {
            Some(device) => {
                let (record, attributes) = (&device.record, &device.record.attributes);
                let is_blank =
                    attributes.device_type.is_none() && record.presence == Presence::Never;
                (self.settings.admits_all || record.listed)
                    && (camera::is_camera(attributes) || is_blank)
            },
            None => self.settings.admits_all,
        };
        is_admitted.then_some(id).ok_or_else(unknown)
    }
}
