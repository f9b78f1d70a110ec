//! The zones of a site, with device counts.

use std::collections::BTreeMap;

use axum::{Extension, Json, extract::State};
use serde::{Deserialize, Serialize};
use umbel_actors::{Filter, Refused};
use umbel_core::{
    access::{Area, Verb},
    catalog::Kind,
    device::Presence,
    ids::Name,
};
use umbel_services::access::Scope;
use utoipa::ToSchema;

use crate::{
    api::{
        Context,
        input::{PathParams, SitePath},
        openapi::problems::ResourceErrors,
    },
    auth::AuthContext,
    problem::Problem,
};

/// A zone, such as a room, hall or yard.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
struct ZoneCount {
    name: String,
    /// The floors of the zone, as the site defines them.
    floors: Vec<serde_json::Value>,
    /// False if devices refer to the zone but the site does not define it.
    defined: bool,
    device_count: u64,
    /// Number of online devices in the zone.
    online: u64,
}

/// The zones of a site.
#[derive(Serialize, ToSchema)]
pub(crate) struct ZoneCounts {
    /// The zones, sorted by name.
    items: Vec<ZoneCount>,
    /// Total number of devices at the site.
    device_count: u64,
    /// Number of devices without a zone.
    without: u64,
}

#[derive(Deserialize)]
struct Site {
    #[serde(default)]
    zones: Vec<ZoneCount>,
}

/// List the zones of a site with their device counts.
///
/// Includes the zones that the site defines and the zones that its devices refer to.
#[umbel_macros::route(
    get,
    path = "/api/v1/sites/{name}/zones",
    permission = Scoped(Catalog(Kind::Site), Read),
    operation_id = "listZones",
    tag = "devices",
    params(SitePath),
    responses((status = 200, description = "The zones", body = ZoneCounts), ResourceErrors)
)]
pub(crate) async fn list(
    State(context): State<Context>,
    Extension(auth): Extension<AuthContext>,
    PathParams(SitePath { name }): PathParams<SitePath>,
) -> Result<Json<ZoneCounts>, Problem> {
    let mut site: Option<Site> = None;
    context.services.catalog.read(|catalog| {
        let resource = Name::parse(&name)
            .ok()
            .and_then(|name| catalog.get(Kind::Site, &name));
        site = resource.and_then(|site| serde_json::from_str(&site.spec).ok());
    });

    let scope = Scope(auth.require_scope(Area::Devices, Verb::Read)?);
    let count_by_zone = |presences| {
        let filter = Filter {
            site: Some(name.clone()),
            presences,
            ..Filter::default()
        };
        context
            .services
            .devices
            .count_devices(&scope, filter, Some("zone".to_owned()))
    };
    let total_counts = count_by_zone(Vec::new()).await?;
    let online_counts = count_by_zone(vec![Presence::Online]).await?;

    if !(total_counts.missing.is_empty() && online_counts.missing.is_empty()) {
        return Err(Refused::Unavailable.into());
    }
    if site.is_none() && total_counts.tally.count == 0 {
        return Err(Problem::not_found("site", &name));
    }

    let defined_zones = site.into_iter().flat_map(|site| site.zones);
    let mut zones: BTreeMap<_, _> = defined_zones
        .map(|zone| {
            (
                zone.name.clone(),
                ZoneCount {
                    defined: true,
                    ..zone
                },
            )
        })
        .collect();
    for (name, device_count) in total_counts.tally.values {
        let zone = zones.entry(name.clone()).or_default();
        zone.online = online_counts
            .tally
            .values
            .get(&name)
            .copied()
            .unwrap_or_default();
        zone.device_count = device_count;
        zone.name = name;
    }

    Ok(Json(ZoneCounts {
        items: zones.into_values().collect(),
        device_count: total_counts.tally.count,
        without: total_counts.tally.without,
    }))
}
