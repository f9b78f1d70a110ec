//! The device list: selection by ID, sorting and pagination.

use axum::{Extension, extract::State, response::Response};
use umbel_actors::{DeviceView, Filter};
use umbel_core::{ids::DeviceId, index::Sort, query::Query};
use umbel_services::{
    Services,
    access::{Principal, Scope},
};

use super::{
    super::{
        Context,
        input::{Paging, Parameters},
    },
    describe,
    filter::{DeviceFilterParams, DeviceQueryParams, parse_device_filter_with},
    model::Devices,
};
use crate::{
    api::openapi::problems::CommonErrors,
    problem::{Kind, Problem},
};

/// Maximum number of `id` parameters: one default page.
const IDS_MAX: usize = 100;

/// Selection and order of the device list.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct ListOptions {
    /// Only devices with one of these IDs. IDs are case-sensitive.
    #[param(required = false, max_items = 100)]
    id: Vec<String>,
    /// The field to sort by: `id`, `since`, `last_seen`, `site`, `type` or `state`. A leading `-` sorts in descending order.
    /// Devices that lack the field come last. Ties are sorted by ID.
    #[param(default = "id", pattern = "^-?(id|since|last_seen|site|type|state)$")]
    sort: Option<String>,
}

/// List devices.
///
/// Sorted by ID, unless `sort` is set. A page can have fewer than `limit` items and still have a `next` cursor.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices",
    permission = Scoped(Devices, Read),
    end_user,
    open_to_network,
    operation_id = "listDevices",
    tag = "devices",
    params(DeviceFilterParams, DeviceQueryParams, ListOptions, Paging),
    responses(
        (status = 200, description = "A page of devices", body = Devices,
            headers(("Link" = String, description = "The next page, `rel=\"next\"`"))),
        CommonErrors
    )
)]
pub(crate) async fn list(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    scope: Scope,
    parameters: Parameters,
) -> Result<Response, Problem> {
    let services = &context.services;
    let mut filter = parse_device_filter_with(&parameters, &["id"], services, &principal)?;
    if principal.customer().is_some()
        && (filter != Filter::default() || parameters.parse::<ListOptions>()?.sort.is_some())
    {
        // They would reveal the fields that the response omits.
        return Err(Problem::new(Kind::Forbidden)
            .with_detail("an end user cannot filter or sort devices, except by `id`"));
    }
    let ids = selected_ids(&parameters)?;
    if !ids.is_empty() {
        filter = filter.within_scope(&Query::any_id(&ids).map_err(invalid_id)?);
    }
    let (mut devices, next) = read_page(services, &scope, filter, &parameters).await?;
    // The query also matches IDs that differ in case.
    let is_selected = |id: &str| ids.is_empty() || ids.iter().any(|item| item.as_str() == id);
    devices.retain(|device| is_selected(device.id.as_str()));

    Ok(parameters.page(next.as_deref(), |next| Devices {
        items: devices
            .iter()
            .map(|item| describe(&context, &principal, item))
            .collect(),
        next,
    }))
}

fn selected_ids(parameters: &Parameters) -> Result<Vec<DeviceId>, Problem> {
    let query: ListOptions = parameters.parse()?;
    let count = query.id.len();
    if count > IDS_MAX {
        let detail = format!("a request can have at most {IDS_MAX} IDs, but this one has {count}");
        return Err(Problem::invalid("query:id", "too-many", detail));
    }
    let parse = |id| DeviceId::parse(id).map_err(|error| invalid_id(error.to_string()));
    query.id.iter().map(String::as_str).map(parse).collect()
}

fn invalid_id(detail: String) -> Problem {
    Problem::invalid("query:id", "malformed", detail)
}

/// Returns the devices and the key for the next cursor.
async fn read_page(
    services: &Services,
    scope: &Scope,
    filter: Filter,
    parameters: &Parameters,
) -> Result<(Vec<DeviceView>, Option<String>), Problem> {
    let query: ListOptions = parameters.parse()?;
    let sort = query.sort.as_deref().unwrap_or("id").parse::<Sort>();
    let sort = sort.map_err(|detail| Problem::invalid("query:sort", "unknown", detail))?;

    if sort == Sort::default() {
        let after = parameters.parse_cursor(|key| DeviceId::parse(key).ok())?;
        let page = services
            .devices
            .list(scope, filter, after, parameters.limit()?)
            .await?;
        return Ok((page.devices, page.next.map(|id| id.to_string())));
    }

    let after = parameters.parse_cursor(|key| sort.parse_cursor(key))?;
    let page = services
        .devices
        .list_sorted(scope, filter, sort, after, parameters.limit()?);
    let page = page.await?;
    let devices = page.devices.into_iter().map(|(_, device)| device);
    Ok((devices.collect(), page.next.map(|key| sort.cursor(&key))))
}
