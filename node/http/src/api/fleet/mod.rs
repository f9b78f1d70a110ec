//! Fleet summary, computed once for concurrent viewers.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use axum::{
    Json,
    extract::State,
    response::{IntoResponse, Response},
};
use futures_util::future::{try_join, try_join_all};
use umbel_actors::{ClusterTally, Filter, Refused};
use umbel_core::query::Query;
use umbel_services::{Services, access::Scope};

use self::{
    cache::Cache,
    model::{FleetSummary, PlaceCounts, StateCounts},
};
use super::{
    Context,
    devices::count_model::DeviceCounts,
    openapi::problems::CommonErrors,
    routes::{Route, routes},
};
use crate::problem::Problem;

mod cache;
pub(super) mod model;

/// Maximum number of sites, and of regions, per response.
const PLACES_MAX: usize = 1000;
const REASONS_MAX: usize = 20;
const DOWN_QUERY: &str = "state:(offline OR stale) maintenance:false";

pub(super) fn routes() -> Vec<Route> {
    routes![get]
}

/// A device query and the field of [`StateCounts`] that receives its count.
type Class = (&'static str, fn(&mut StateCounts) -> &mut u64);

const CLASSES: [Class; 5] = [
    ("state:online maintenance:false", |of| &mut of.online),
    ("state:stale maintenance:false", |of| &mut of.stale),
    ("state:offline maintenance:false", |of| &mut of.offline),
    ("state:never maintenance:false", |of| &mut of.never),
    ("maintenance:true", |of| &mut of.maintenance),
];

/// Counts that all viewers share.
#[derive(Default)]
pub(super) struct Summaries {
    summary: Cache<Arc<FleetSummary>>,
    states: Cache<Arc<ClusterTally>>,
}

impl Summaries {
    /// Counts devices by state, with one RPC per node.
    pub(super) async fn states(
        &self,
        services: &Services,
        scope: &Scope,
    ) -> Result<Arc<ClusterTally>, Refused> {
        let compute_tally = async {
            let tally = services
                .devices
                .count_devices(scope, Filter::default(), Some("state".to_owned()))
                .await?;
            Ok(Arc::new(tally))
        };
        self.states.get(scope, compute_tally).await
    }
}

/// Count devices by state.
///
/// Returns totals and counts per site and region. The counts are up to two seconds old.
#[umbel_macros::route(
    get,
    path = "/api/v1/fleet",
    permission = Scoped(Devices, Read),
    operation_id = "getFleet",
    tag = "devices",
    responses((status = 200, description = "The device counts", body = FleetSummary), CommonErrors)
)]
pub(super) async fn get(State(context): State<Context>, scope: Scope) -> Result<Response, Problem> {
    let compute_summary = summary(&context.services, &scope);
    let summary = context
        .summaries
        .summary
        .get(&scope, compute_summary)
        .await?;
    Ok(Json(summary.as_ref()).into_response())
}

async fn summary(services: &Services, scope: &Scope) -> Result<Arc<FleetSummary>, Refused> {
    let count_devices = |query: &str, group_by: &str| {
        let filter = Filter {
            query: Some(Query::parse(query).expect("built-in queries are valid")),
            ..Filter::default()
        };
        services
            .devices
            .count_devices(scope, filter, Some(group_by.to_owned()))
    };
    let count_classes =
        |group_by| try_join_all(CLASSES.map(|(query, _)| count_devices(query, group_by)));
    let location_counts = try_join(count_classes("site"), count_classes("region"));
    let ((sites, regions), reasons) =
        try_join(location_counts, count_devices(DOWN_QUERY, "reason")).await?;

    let mut devices = StateCounts::default();
    for ((_, counter), class_tally) in CLASSES.iter().zip(&sites) {
        *counter(&mut devices) = class_tally.tally.count;
    }
    let missing_shards = sites
        .iter()
        .chain(&regions)
        .flat_map(|cluster_tally| &cluster_tally.missing);
    let missing_shards: BTreeSet<u16> = missing_shards.map(|shard| shard.0).collect();

    let mut sites = worst_first(&sites);
    let mut regions = worst_first(&regions);
    let site_count = sites.len();
    sites.truncate(PLACES_MAX);
    regions.truncate(PLACES_MAX);

    Ok(Arc::new(FleetSummary {
        at: services.clock.wall().into(),
        devices,
        sites,
        site_count,
        regions,
        reasons: DeviceCounts::new("reason", reasons, REASONS_MAX).items,
        missing_shards: missing_shards.into_iter().collect(),
    }))
}

/// Merges one grouped count for each of [`CLASSES`], and sorts the places by their share of devices
/// that are down.
fn worst_first(counts: &[ClusterTally]) -> Vec<PlaceCounts> {
    let mut locations = BTreeMap::<&str, StateCounts>::new();
    for ((_, counter), class_tally) in CLASSES.iter().zip(counts) {
        for (name, count) in &class_tally.tally.values {
            *counter(locations.entry(name).or_default()) = *count;
        }
    }

    let locations = locations.into_iter().map(|(name, devices)| PlaceCounts {
        name: name.to_owned(),
        devices,
    });
    let mut locations: Vec<_> = locations.collect();
    locations.sort_by_key(|PlaceCounts { devices, .. }| {
        let down_count = devices.offline + devices.stale;
        let down_ppm = down_count * 1_000_000 / (down_count + devices.online).max(1);
        Reverse((down_ppm, down_count))
    });
    locations
}
