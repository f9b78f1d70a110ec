//! Compatibility API for dashboards of `hive-cam` cameras, with their paths and field names. It
//! uses the same registry, shadows, profile commands and events as `/api/v1`.

mod activity;
mod control;
mod list;
mod media;

use umbel_actors::{DeviceView, Filter};
use umbel_core::{cameras, ids::DeviceId, query::Query};
use umbel_services::access::Scope;

use super::{
    Context,
    routes::{Route, routes},
};
use crate::problem::Problem;

/// Path prefixes below `/api/`.
const PATHS: [&str; 5] = ["cameras", "events", "control/", "media/", "admin/"];

pub(super) fn routes() -> Vec<Route> {
    routes![
        list::list,
        activity::list,
        activity::cleanup,
        control::set_mode,
        control::reboot,
        control::settings,
        control::change_settings,
        media::thumbnail,
        media::playlist,
        media::key,
        media::segment
    ]
}

/// Returns `true` for a path of this API, whose errors have the fields `success` and `error`.
pub(super) fn is_route(path: &str) -> bool {
    let rest = path.strip_prefix("/api/");
    rest.is_some_and(|rest| PATHS.iter().any(|prefix| rest.starts_with(prefix)))
}

fn all_cameras() -> Filter {
    Filter {
        query: Some(Query::parse(cameras::QUERY).expect("the camera query is valid")),
        ..Filter::default()
    }
}

/// Parses a case-insensitive camera ID.
fn parse_camera_id(text: &str) -> Result<DeviceId, Problem> {
    cameras::parse_camera_id(text)
        .ok_or_else(|| Problem::not_found("camera", &umbel_core::json::truncate_for_display(text)))
}

/// Looks up a camera. One outside the scope yields 404, like a missing one.
async fn find_camera(
    context: &Context,
    scope: &Scope,
    id: &DeviceId,
) -> Result<DeviceView, Problem> {
    let device = context.services.devices.find(scope, id).await?;
    let camera = device.filter(|device| cameras::is_camera(&device.record.attributes));
    camera.ok_or_else(|| Problem::not_found("camera", id.as_str()))
}
