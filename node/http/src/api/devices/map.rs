//! The device map in a binary format: a million devices take at most a few hundred kilobytes and
//! need no parsing.

use axum::{
    Extension,
    extract::State,
    http::header,
    response::{IntoResponse, Response},
};
use bytes::BufMut as _;
use umbel_core::{
    geo::{Geofence, Position},
    ids::DeviceId,
    index::{DeviceMap, MapView},
};
use umbel_services::{
    Services,
    access::{Principal, Scope},
    history::presence::changed_since,
};

use super::{
    super::{Context, input::Parameters},
    filter::{DeviceFilterParams, DeviceQueryParams, parse_device_filter},
};
use crate::{
    api::{history::time_range, openapi::problems::CommonErrors},
    problem::{Kind, Problem},
};

/// Format version, in the first byte of a response.
const FORMAT: u8 = 1;
/// Limit for the IDs and states that changed since the requested time. They must fit in one message
/// to each shard owner.
const CHANGED_BYTES_MAX: usize = 4 << 20;
/// Squares of about 600 km.
const DEFAULT_LEVEL: u8 = 6;

/// The area and time that the map shows.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct Viewport {
    /// The bounding box: `WEST,SOUTH,EAST,NORTH`. Default: the whole world.
    #[param(example = "13.0,52.3,13.8,52.7")]
    view: Option<String>,
    /// The grid level. Devices in a square of 360° / 2^`level` form one cluster. The server lowers the level until the view has
    /// at most 16,384 squares.
    #[param(value_type = u8, required = false, maximum = 24, default = 6)]
    level: Option<String>,
    /// Show the states at this time, such as `-3h` or `2026-12-05T08:00:00Z`. Positions and query matches are always current.
    #[param(example = "-3h")]
    at: Option<String>,
}

/// Get device positions as map clusters.
///
/// Each cluster has its device counts by state. A device without a position is placed at its site.
///
/// The response is binary and little-endian. The header has a `u8` format (1), a `u8` level, a `u16` count of missing shards or
/// nodes, and a `u32` count of devices without any position.
///
/// Each cluster starts with six `i32` values in ten-millionths of a degree: the latitude and longitude of its centre, and the
/// south, west, north and east bounds of its devices. Four `u32` device counts follow: never seen, online, stale and offline. The
/// cluster ends with a `u8` ID length and the device ID. Only a cluster of one device has an ID.
#[umbel_macros::route(
    get,
    path = "/api/v1/map",
    permission = Scoped(Devices, Read),
    operation_id = "mapDevices",
    tag = "devices",
    params(Viewport, DeviceQueryParams, DeviceFilterParams),
    responses(
        (status = 200, description = "The clusters", body = String, content_type = "application/octet-stream"),
        CommonErrors
    )
)]
pub(crate) async fn get(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    scope: Scope,
    parameters: Parameters,
) -> Result<Response, Problem> {
    let catalog = &context.services.catalog;
    let filter = parse_device_filter(&parameters, &context.services, &principal)?;
    let mut view = view(&parameters)?;
    catalog.read(|catalog| {
        let sites = catalog.site_positions().into_iter();
        view.sites = sites
            .map(|(name, position)| (name.to_string(), position))
            .collect();
    });

    let query: Viewport = parameters.parse()?;
    let missing_nodes = match query.at.as_deref() {
        Some(text) => apply_past_states(&mut view, &context.services, text).await?,
        None => 0,
    };

    let level = view.level();
    let (map, missing_shards) = context.services.devices.map(&scope, filter, view).await?;
    let bytes = encode_map(&map, level, missing_shards.len() + missing_nodes);
    Ok(([(header::CONTENT_TYPE, "application/octet-stream")], bytes).into_response())
}

fn view(parameters: &Parameters) -> Result<MapView, Problem> {
    let query: Viewport = parameters.parse()?;
    let level = query
        .level
        .as_deref()
        .map_or(Some(DEFAULT_LEVEL), |text| text.parse().ok());
    let level = level
        .filter(|level| *level <= MapView::LEVEL_MAX)
        .ok_or_else(|| {
            Problem::invalid(
                "query:level",
                "malformed",
                format!("the level must be from 0 to {}", MapView::LEVEL_MAX),
            )
        })?;

    let (south_west, north_east): (Position, Position) =
        Geofence::parse_corners(query.view.as_deref().unwrap_or("-180,-90,180,90")).map_err(
            |cause| Problem::invalid("query:view", "malformed", cause.replace("`bbox`", "`view`")),
        )?;
    Ok(MapView::new(south_west, north_east, level))
}

/// Sets a view to the states at an earlier time. Returns the number of nodes whose history is
/// missing.
async fn apply_past_states(
    view: &mut MapView,
    services: &Services,
    text: &str,
) -> Result<usize, Problem> {
    let now = services.clock.shared();
    let at = time_range::time(text, &umbel_core::zone::Zone::UTC, now).ok_or_else(|| {
        Problem::invalid(
            "query:at",
            "malformed",
            "must be a time like `-3h` or `2026-12-05T08:00:00Z`",
        )
    })?;

    let past_states = changed_since(services, at.min(now)).await?;
    if past_states
        .devices()
        .map(|(id, _)| id.len() + 3)
        .sum::<usize>()
        > CHANGED_BYTES_MAX
    {
        let detail = "too many devices have changed their state since then: choose a later time";
        return Err(Problem::new(Kind::TooLarge).with_detail(detail));
    }

    let changed = past_states
        .devices()
        .filter_map(|(id, state)| Some((DeviceId::parse(id).ok()?, state)));
    view.past_presence = changed.collect();
    Ok(past_states.missing_nodes.len())
}

fn encode_map(map: &DeviceMap, level: u8, missing_count: usize) -> Vec<u8> {
    let mut bytes = vec![FORMAT, level];
    bytes.put_u16_le(u16::try_from(missing_count).unwrap_or(u16::MAX));
    bytes.put_u32_le(map.unplaced);

    for cluster in map.clusters.values() {
        for degrees in cluster.center().into_iter().chain(cluster.bounds()) {
            bytes.put_i32_le(degrees);
        }
        for count in cluster.presence_counts {
            bytes.put_u32_le(count);
        }
        let id = cluster.device.as_ref().map_or("", |id| id.as_str());
        bytes.put_u8(u8::try_from(id.len()).expect("an id has at most 128 bytes"));
        bytes.put_slice(id.as_bytes());
    }
    bytes
}
