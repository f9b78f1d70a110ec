//! Enrolment sync: the lists that all devices of a site hold. People change them ([`entries`]), devices fetch what they lack
//! ([`sync`]), and a shadow of each device says how far it is ([`status`]). How devices get certificates is in `enrolment`.

mod entries;
mod entry;
mod publish;
mod status;
mod sync;

use axum::{extract::FromRequestParts, http::request::Parts};
use umbel_actors::Lists;
use umbel_core::{
    access::Verb,
    lists::{FACES, ListId, check_id, check_name},
};
use umbel_services::access::Scope;

pub(super) use self::status::is_in_dev_mode;
use super::{
    Context,
    input::{Parameters, Segments, SitePath},
    routes::{Route, routes},
};
use crate::problem::{Kind, Problem};

pub(super) fn routes() -> Vec<Route> {
    routes![
        entries::list,
        entries::change,
        entries::get,
        entries::put,
        entries::delete,
        sync::sync,
        status::of_device,
        status::of_site,
        publish::publish
    ]
}

/// Selects an enrollment list.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct WhichList {
    /// The name of the site's enrollment list.
    #[param(default = "faces", pattern = "^[a-z0-9_-]{1,32}$")]
    list: Option<String>,
}

fn list_name(parameters: &Parameters) -> Result<String, Problem> {
    parameters.reject_repeats()?;
    let query: WhichList = parameters.parse()?;
    let name = query.list.as_deref().unwrap_or(FACES);
    check_name(name).map_err(|why| Problem::invalid("query:list", "invalid", why))?;
    Ok(name.to_owned())
}

fn lists(context: &Context) -> Result<Lists, Problem> {
    let detail = "enrollment lists require release 0.2 or later on every node";
    context
        .services
        .fleet
        .lists()
        .ok_or_else(|| Problem::new(Kind::NotOwner).with_detail(detail))
}

/// Refuses what cannot name an entry, a site or a model.
fn checked_id(pointer: &str, id: &str) -> Result<(), Problem> {
    let member = pointer.rsplit(['/', ':']).next().unwrap_or_default();
    check_id(id).map_err(|why| Problem::invalid(pointer, "invalid", format!("`{member}` {why}")))
}

/// Refuses a right that is not for all devices that a site could have. Even to look, less is not enough: `type:door` would open
/// the lists of all sites.
fn check_reach(scope: &Scope, site: &str) -> Result<(), Problem> {
    if scope.0.has_site(Verb::Write, site) {
        return Ok(());
    }
    let detail =
        "to access the lists of a site, your device scope must include all devices of that site";
    Err(Problem::new(Kind::Forbidden).with_detail(detail))
}

/// The list that a request names by its path, if whoever asks may have it.
struct SiteList {
    lists: Lists,
    id: ListId,
}

impl FromRequestParts<Context> for SiteList {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, context: &Context) -> Result<Self, Problem> {
        let Segments(SitePath { name: site }) =
            Segments::from_request_parts(parts, context).await?;
        checked_id("path:name", &site)?;
        check_reach(&Scope::from_request_parts(parts, context).await?, &site)?;
        let name = list_name(&Parameters::from_request_parts(parts, context).await?)?;
        Ok(Self {
            lists: lists(context)?,
            id: ListId { site, name },
        })
    }
}
