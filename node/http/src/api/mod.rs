//! Our HTTP API, described by the OpenAPI document that is made from this code.
//!
//! The classic shadow of a device is `$classic` here: `classic` could be the name of a named shadow of yours.

use std::sync::Arc;

use axum::{
    Router,
    extract::{Request, State},
    http::{HeaderValue, Method, Uri, header},
    middleware,
    response::IntoResponse,
    routing::get,
};
use tokio::sync::{Semaphore, watch};
use utoipa::OpenApi;
use utoipa_axum::{router::OpenApiRouter, routes};

use crate::{
    audit::Audit,
    edge,
    guard::{Gatekeeper, Guard, Rates},
    limits::Limits,
    port::Backend,
    problem::ProblemBody,
    serve::Role,
};

mod alerts;
mod audit;
mod body;
mod cameras;
mod catalog;
mod certificate_policies;
mod certificates;
mod clients;
mod cluster;
mod configurations;
mod controllers;
mod device_certificates;
mod device_events;
mod devices;
mod diagnostics;
mod docs;
mod enrolment;
mod events;
mod executions;
mod faces;
mod fleet;
mod health;
mod heartbeat;
mod history;
mod input;
mod list_sync;
mod login;
mod login_link;
mod operations;
mod profiles;
mod provider;
mod quarantine;
mod revocation_list;
mod rollouts;
mod security;
mod sessions;
mod shadows;
mod sinks;
mod site_links;
mod streams;
mod waiting;
mod zones;

pub(crate) use body::members;
pub(crate) use enrolment::assign::assign;
pub use enrolment::claim::{Declined, claim};
pub(crate) use faces::errors::Dialect;
pub(crate) use input::Segments;
use operations::Operations;
use security::Proofs;

pub use waiting::waiting_router;

/// The path of devices. Some routes stand where a device may be that is called so.
const DEVICES: &str = "/api/v1/devices/";

/// What handlers need.
#[derive(Clone)]
struct Context {
    backend: Arc<dyn Backend>,
    gatekeeper: Arc<dyn Gatekeeper>,
    limits: Arc<Limits>,
    /// Whether this is the listener with TLS.
    is_secure: bool,
    /// How often certificates were refused at the doors for new devices.
    refusals: Arc<Rates>,
    /// Counts of devices, for all who look at the same time.
    summaries: Arc<fleet::Summaries>,
    /// Rollouts as they were when somebody listed them last.
    rollouts: Arc<rollouts::all::Parsed>,
    /// The room for bodies that their handlers read.
    large: device_events::large::Budget,
    /// One permit per event stream.
    streams: Arc<Semaphore>,
    /// Becomes true when the server stops: streams end, for nothing else would end them.
    stop: watch::Receiver<bool>,
}

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Umbel",
        description = "Devices, their presence and their shadows. Times are RFC 3339 in UTC; lists are keyset \
                       pages; versions are entity tags; errors are problem details (RFC 9457).",
        license(name = "Apache-2.0", identifier = "Apache-2.0"),
        contact(name = "Umbel")
    ),
    components(schemas(ProblemBody, crate::model::Event, crate::model::Digest, faces::errors::FaceError)),
    modifiers(&Proofs),
    // On the machine of a node nothing has to be shown.
    security((), ("token" = []), ("session" = [], "csrf" = [])),
    tags(
        (name = "devices", description = "The registry and who is there"),
        (name = "shadows", description = "What devices are and should be"),
        (name = "history", description = "What devices measured, and what happened to them"),
        (name = "events", description = "What devices saw and heard, with pictures and recordings"),
        (name = "enrollments", description = "Lists that the devices of a site hold: faces, badges, number plates"),
        (name = "cameras", description = "The dashboard of hive-cam cameras: events, playback and control"),
        (name = "controllers", description = "F2 controllers: which sensor is at which pin, and what its frames mean"),
        (name = "sites", description = "Sites that run a cluster of their own, and sync with the cloud's"),
        (name = "clients", description = "MQTT sessions"),
        (name = "certificates", description = "Certificates of devices, and who is refused"),
        (name = "catalog", description = "What people define: sites, groups, types, policies, roles, users, tokens and authorities"),
        (name = "rollouts", description = "Rollouts and commands, and what became of them on each device"),
        (name = "alerts", description = "What is wrong, and who was told"),
        (name = "audit", description = "Who changed what, and who was refused"),
        (name = "people", description = "Who asks, and their sessions"),
        (name = "cluster", description = "Nodes and shards"),
        (name = "operation", description = "For those who keep the node running")
    )
)]
struct Document;

/// Our API as a router, behind a guard. Event streams end once `stop` holds true.
pub fn router(
    backend: Arc<dyn Backend>,
    guard: Guard,
    limits: &Limits,
    stop: watch::Receiver<bool>,
) -> Router {
    let audit = Audit::start(Arc::clone(&backend), limits, stop.clone());
    let context = Context {
        backend: Arc::clone(&backend),
        gatekeeper: Arc::clone(guard.gatekeeper()),
        is_secure: guard.role() == Role::SecureApi,
        refusals: Arc::new(Rates::new(enrolment::visit::REFUSALS_PER_MINUTE)),
        summaries: Arc::default(),
        large: device_events::large::Budget::default(),
        rollouts: Arc::default(),
        streams: Arc::new(Semaphore::new(limits.streams_max)),
        limits: Arc::new(limits.clone()),
        stop,
    };
    let (router, document) = described().split_for_parts();
    let document = serde_json::to_value(&document).expect("an OpenAPI document is JSON");
    let text: Arc<str> = Arc::from(document.to_string());
    let operations = Arc::new(Operations::of(&document));
    let router = router.route_layer(middleware::from_fn_with_state(
        operations,
        operations::check,
    ));
    let role = guard.role();
    let with_tls = match role {
        Role::SecureApi => guard
            .recognising(
                enrolment::est::routes(),
                Arc::clone(&audit),
                Arc::clone(&backend),
            )
            .route_layer(middleware::map_response(enrolment::est::in_plain_text))
            .merge(site_links::exchange()),
        Role::Api | Role::Camera | Role::Aws | Role::F2Certificates => Router::new(),
    };
    let router = guard
        .before(router.merge(faces::undescribed()), audit, backend)
        .route(
            "/api/openapi.json",
            get(async move || {
                let json = HeaderValue::from_static("application/json");
                ([(header::CONTENT_TYPE, json)], text.as_ref().to_owned()).into_response()
            }),
        )
        .route("/api/problems/{slug}", get(docs::explain))
        .merge(with_tls)
        .merge(crate::console::routes(role))
        .with_state(context);
    let router = edge::around(router, role, limits);
    let prefix: Arc<str> = limits.faces_prefix.as_str().into();
    // Before the routes are looked at.
    Router::new()
        .fallback_service(router)
        .layer(middleware::map_request_with_state(prefix, rewrite))
}

/// A device may have the name of a route: only what the route needs means the route. And some routes have a second path.
async fn rewrite(State(prefix): State<Arc<str>>, mut request: Request) -> Request {
    let device = device_called_like_a_route(&request).map(|name| format!("{DEVICES}{name}"));
    let (alias, dialect) =
        faces::paths::route(request.method(), request.uri().path(), &prefix).unzip();
    let of_cameras = cameras::is_route(request.uri().path()).then_some(Dialect::Camera);
    if let Some(dialect) = dialect.or(of_cameras) {
        request.extensions_mut().insert(dialect);
    }
    if let Some(path) = device.or(alias).filter(|path| path != request.uri().path()) {
        let query = request.uri().query();
        let query = query.map_or_else(String::new, |query| format!("?{query}"));
        let mut parts = request.uri().clone().into_parts();
        parts.path_and_query = format!("{path}{query}").parse().ok();
        if let Ok(uri) = Uri::from_parts(parts) {
            *request.uri_mut() = uri;
        }
    }
    request
}

/// The device that a request means, with its first letter escaped, so that it is a name and no route.
fn device_called_like_a_route(request: &Request) -> Option<&'static str> {
    let is_read = [Method::GET, Method::HEAD].contains(request.method());
    let query = request.uri().query().unwrap_or_default();
    let asks = |wanted: &str| {
        let mut parameters = form_urlencoded::parse(query.as_bytes());
        is_read && parameters.any(|(name, _)| name == wanted)
    };
    let (is_route, device) = match request.uri().path().strip_prefix(DEVICES)? {
        "register" => (request.method() == Method::POST, "%72egister"),
        "count" => (asks("q"), "%63ount"),
        "counts" => (asks("by"), "%63ounts"),
        _ => return None,
    };
    (!is_route).then_some(device)
}

/// The OpenAPI document.
pub fn openapi() -> utoipa::openapi::OpenApi {
    described().into_openapi()
}

fn described() -> OpenApiRouter<Context> {
    OpenApiRouter::with_openapi(Document::openapi())
        .routes(routes!(devices::list))
        .routes(routes!(devices::counts::count))
        .routes(routes!(devices::counts::counts))
        .merge(of_sites())
        .routes(routes!(
            devices::get,
            devices::put,
            devices::patch,
            devices::delete
        ))
        .routes(routes!(shadows::list))
        .routes(routes!(
            shadows::get,
            shadows::put,
            shadows::patch,
            shadows::delete
        ))
        .merge(diagnostics::routes())
        .routes(routes!(clients::list))
        .routes(routes!(clients::get, clients::kick))
        .merge(of_new_and_broken_devices())
        .merge(of_the_fleet())
        .merge(catalog::routes())
        .merge(cameras::routes())
        .merge(controllers::routes())
        .merge(sinks::routes())
        .merge(streams::routes())
        .merge(profiles::routes())
        .merge(rollouts::routes())
        .merge(executions::routes())
        .merge(alerts::routes())
        .merge(history::routes())
        .merge(device_events::routes())
        .merge(faces::routes())
        .merge(of_certificates())
        .merge(of_configurations())
        .merge(of_the_cluster())
        .merge(of_people())
        .routes(routes!(health::livez))
        .routes(routes!(health::readyz))
        .routes(routes!(health::metrics))
}

fn of_certificates() -> OpenApiRouter<Context> {
    OpenApiRouter::new()
        .routes(routes!(certificates::list, certificates::register))
        .routes(routes!(certificates::expiry))
        .routes(routes!(certificates::get, certificates::delete))
        .routes(routes!(certificates::revoke))
        .routes(routes!(certificates::deactivate))
        .routes(routes!(certificates::activate))
        .routes(routes!(
            certificate_policies::attach,
            certificate_policies::detach
        ))
        .routes(routes!(revocation_list::get))
        .routes(routes!(device_certificates::list))
        .routes(routes!(device_certificates::revoke))
        .routes(routes!(device_certificates::readmit))
}

fn of_the_fleet() -> OpenApiRouter<Context> {
    OpenApiRouter::new()
        .routes(routes!(events::stream))
        .routes(routes!(events::digest::stream))
        .routes(routes!(fleet::get))
}

fn of_sites() -> OpenApiRouter<Context> {
    list_sync::routes()
        .merge(site_links::routes())
        .routes(routes!(zones::list))
        .routes(routes!(devices::map::get))
}

fn of_configurations() -> OpenApiRouter<Context> {
    OpenApiRouter::new()
        .routes(routes!(configurations::get))
        .routes(routes!(configurations::progress))
}

fn of_new_and_broken_devices() -> OpenApiRouter<Context> {
    OpenApiRouter::new()
        .routes(routes!(enrolment::register::register))
        .routes(routes!(enrolment::log::list))
        .routes(routes!(enrolment::trial::attempt))
        .routes(routes!(heartbeat::send))
        .routes(routes!(quarantine::list))
        .routes(routes!(quarantine::release))
}

fn of_people() -> OpenApiRouter<Context> {
    OpenApiRouter::new()
        .routes(routes!(login::login, login_link::methods))
        .routes(routes!(login_link::login))
        .routes(routes!(provider::authorize))
        .routes(routes!(provider::callback))
        .routes(routes!(login::logout))
        .routes(routes!(login::me))
        .routes(routes!(login::change_password))
        .routes(routes!(sessions::list))
        .routes(routes!(sessions::end))
        .routes(routes!(sessions::list_all))
        .routes(routes!(sessions::end_any))
        .routes(routes!(audit::list))
}

fn of_the_cluster() -> OpenApiRouter<Context> {
    OpenApiRouter::new()
        .routes(routes!(cluster::get))
        .routes(routes!(cluster::nodes))
        .routes(routes!(cluster::drain))
        .routes(routes!(cluster::undrain))
        .routes(routes!(cluster::remove))
        .routes(routes!(cluster::shards))
        .routes(routes!(cluster::transfer))
        .routes(routes!(cluster::create_token))
        .routes(routes!(cluster::rotate_gossip_key))
        .routes(routes!(cluster::set_replace_after))
        .routes(routes!(cluster::backup, cluster::backup_with_keys))
}
