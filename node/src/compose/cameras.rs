//! The port of cameras.

use std::sync::Arc;

use umbel_http::{
    Limits, camera_port,
    server::{Role, Server},
};

use super::{edges::serve, endpoints::Endpoints, error::StartError, tls::TlsListeners};
use crate::{
    authorities::Desk,
    cameras::CameraSecrets,
    config::{CameraPort, Config},
};

/// Opens it, if the configuration says so. MQTT listens already: cameras are told where.
pub(super) async fn start(
    config: &Config,
    (backend, desk): (Arc<dyn umbel_http::port::Backend>, Arc<Desk>),
    at: &Endpoints,
    tls: &mut TlsListeners,
    limits: &Limits,
) -> Result<Option<Server>, StartError> {
    let Some(CameraPort {
        bind,
        ca,
        is_tls12_only,
        listener,
        mut settings,
    }) = config.cameras.as_deref().cloned()
    else {
        return Ok(None);
    };
    if let Some(mqtt) = listener.and_then(|name| at.listeners.get(&name)) {
        settings.broker_port = mqtt.port();
    }
    if settings.admits_all && !bind.ip().is_loopback() {
        tracing::warn!(
            "anyone who can reach `cameras.bind` can get the shared camera key and upload files: set `devices.admission = \"listed\"` to require a listed camera ID"
        );
    }
    camera_port::metrics::describe();
    let vault = desk.signers.vault();
    let secrets = Arc::new(CameraSecrets::new(desk, vault, ca));
    let router = camera_port::router(backend, secrets, settings);
    let tls = tls.camera(is_tls12_only)?;
    serve(bind, router, Role::Camera, Some(tls), limits)
        .await
        .map(Some)
}
