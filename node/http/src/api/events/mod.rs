//! Events that devices observe, with pictures and recordings. Umbel's own change notifications are
//! in `events`.

pub(super) mod attachments;
mod delete;
pub(super) mod download;
pub(super) mod ingest;
pub(super) mod large_body;
mod list;
mod model;
mod post;

use serde::Deserialize;
use umbel_core::{
    events::Event,
    ids::{DeviceId, EventId},
};
use umbel_services::events::EventService;

use super::{
    Context,
    routes::{Route, routes},
};
use crate::problem::Problem;

pub(super) fn routes() -> Vec<Route> {
    routes![
        list::of_fleet,
        list::of_device,
        post::post,
        list::count,
        list::get,
        delete::event,
        delete::events_of_device,
        attachments::get,
        attachments::put,
        delete::events_of_person,
        delete::person
    ]
}

pub(super) fn events(context: &Context) -> EventService {
    EventService::from_backend(&context.services)
}

/// The path of an event.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
struct EventPath {
    /// The device ID.
    #[param(value_type = String, pattern = "^[a-zA-Z0-9:_-]{1,128}$", example = "camera-1")]
    id: DeviceId,
    /// The event ID that the device assigned.
    #[param(value_type = String, min_length = 1, max_length = 128, example = "e-1")]
    event: EventId,
}

async fn find_event(
    events: &EventService,
    viewer: &crate::auth::Viewer,
    device: &DeviceId,
    id: &EventId,
) -> Result<Event, Problem> {
    let event = events.store.get(device, id).await?;
    let event = event.filter(|event| event.is_since(viewer.since()));
    event.ok_or_else(|| Problem::not_found("event", id.as_str()))
}
