//! Progress of all rollouts, with one RPC per node.

use std::{cmp::Reverse, sync::Arc};

use axum::{Extension, Json, extract::State};
use parking_lot::Mutex;
use serde::Serialize;
use umbel_core::rollouts::{Rollout, Rollouts};
use umbel_services::{
    access::{Principal, Scope},
    rollouts::queries,
};
use utoipa::ToSchema;

use super::{model::RolloutStatus, readable_devices};
use crate::{
    api::{
        Context,
        catalog::read,
        input::{Parameters, page_size},
        openapi::problems::CommonErrors,
    },
    problem::Problem,
};

/// Parsed rollouts. A spec is parsed again only when it changes, because there may be 2,000.
pub(crate) type RolloutCache = Mutex<Rollouts>;

/// Rollout filters.
#[derive(umbel_macros::FromQuery, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct StatusListParams {
    /// Whether to include rollouts that are done, aborted or rolled back.
    #[param(required = false, default = false)]
    ended: bool,
    /// Maximum number of rollouts to return.
    #[param(value_type = u16, minimum = 1, maximum = 1000, default = 100, required = false)]
    limit: Option<String>,
}

/// A list of rollout statuses.
#[derive(Serialize, ToSchema)]
pub(super) struct RolloutStatuses {
    /// Unfinished rollouts first, then sorted by last change, newest first.
    items: Vec<RolloutStatus>,
    /// The total number of rollouts, including those beyond the limit.
    count: usize,
}

/// List the statuses of rollouts.
///
/// By default, the list has only unfinished rollouts.
#[umbel_macros::route(
    get,
    path = "/api/v1/rollout-status",
    permission = Scoped(Catalog(Kind::Rollout), Read),
    operation_id = "listRolloutStatuses",
    tag = "rollouts",
    params(StatusListParams),
    responses((status = 200, description = "The statuses", body = RolloutStatuses), CommonErrors)
)]
pub(super) async fn statuses(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    scope: Scope,
    parameters: Parameters,
) -> Result<Json<RolloutStatuses>, Problem> {
    let query: StatusListParams = parameters.parse()?;
    let includes_ended = query.ended;
    let limit = page_size(query.limit.as_deref())?;

    let mut rollouts =
        queries::visible(&context.services, &scope, current_rollouts(&context)).await?;
    rollouts.retain(|rollout| includes_ended || !rollout.status.state.has_ended());
    rollouts.sort_by_key(|rollout| (rollout.status.state.has_ended(), Reverse(rollout.revision)));
    let page: Vec<&Rollout> = rollouts.iter().take(limit).map(Arc::as_ref).collect();

    let device_scope = Scope(readable_devices(&principal));
    let progress = queries::progress(&context.services, &device_scope, &page).await;

    let now = context.services.clock.shared();
    let items = page.iter().enumerate().map(|(index, rollout)| {
        RolloutStatus::new(
            rollout,
            progress.get(index).map(|entry| entry.observed),
            now,
        )
    });
    Ok(Json(RolloutStatuses {
        items: items.collect(),
        count: rollouts.len(),
    }))
}

fn current_rollouts(context: &Context) -> Vec<Arc<Rollout>> {
    let mut cache = context.rollouts.lock();
    *cache = read(context, |catalog| cache.updated(catalog, 0))
        .with_availability(&context.services.cluster.0.artifacts.availability());
    cache.iter().cloned().collect()
}
