//! The API that dashboards of `hive-cam` cameras know, at its own paths and with its own words. Behind it are the registry, the
//! shadows, the commands of the profile and the events that `/api/v1` has, too.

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

/// How its paths begin.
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

/// Whether a path is one of these: their errors have `success` and `error`.
pub(super) fn is_route(path: &str) -> bool {
    let rest = path.strip_prefix("/api/");
    rest.is_some_and(|rest| PATHS.iter().any(|begin| rest.starts_with(begin)))
}

/// The cameras that a right reaches to.
fn cameras(scope: &Scope) -> Filter {
    scope.narrow(Filter {
        query: Some(Query::parse(cameras::QUERY).expect("it is a query")),
        ..Filter::default()
    })
}

/// The id of a camera in any case.
fn id(said: &str) -> Result<DeviceId, Problem> {
    cameras::id(said).ok_or_else(|| Problem::not_found("camera", &umbel_core::json::shown(said)))
}

/// A camera that a right leaves out looks the same as one that is not there.
async fn camera(context: &Context, scope: &Scope, id: &DeviceId) -> Result<DeviceView, Problem> {
    let device = context.services.devices.get(id).await?;
    let camera = device.filter(|one| scope.has(one) && cameras::is_camera(&one.record.attributes));
    camera.ok_or_else(|| Problem::not_found("camera", id.as_str()))
}
