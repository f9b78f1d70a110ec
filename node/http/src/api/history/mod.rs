//! What devices measured, and what happened to them: of one device, and of those that a filter chooses.

mod export;
mod heartbeats;
pub(super) mod input;
mod presence;
mod series;
mod targets;
mod timeline;

use utoipa_axum::{router::OpenApiRouter, routes};

use super::Context;

pub(super) fn routes() -> OpenApiRouter<Context> {
    OpenApiRouter::new()
        .routes(routes!(series::of_device))
        .routes(routes!(series::metrics_of_device))
        .routes(routes!(series::of_fleet))
        .routes(routes!(series::metrics_of_fleet))
        .routes(routes!(export::download))
        .routes(routes!(timeline::list))
        .routes(routes!(presence::of_device))
        .routes(routes!(presence::of_fleet))
        .routes(routes!(presence::outages))
        .routes(routes!(heartbeats::list))
        .routes(routes!(heartbeats::daily))
}
