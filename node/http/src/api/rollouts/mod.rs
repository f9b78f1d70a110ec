//! Status and control of rollouts. Their definitions are managed as catalog resources.

use axum::{Extension, Json, extract::State, response::Response};
use futures_util::future::try_join_all;
use umbel_actors::{Filter, rollouts::ExecutionScope};
use umbel_core::{
    access::{self, AccessScope, Area},
    catalog::{Change, Conditions, Kind, Verb},
    contracts::Violation,
    ids::{ClientId, Name},
    index::Tally,
    query::Field,
    rollouts::{Action, Cancel, Rollout, RolloutControl, RolloutOperation},
};
use umbel_services::{
    access::{Grantor, Principal, Scope},
    catalog::queries::find_unredacted,
    rollouts::queries,
};

use self::{
    executions::StatusFilterParams,
    model::{Executions, RolloutOrder, RolloutStatus},
};
use super::{
    Context,
    body::JsonBody,
    catalog::{ResourcePath, problem, read},
    input::{Paging, Parameters, PathParams},
    openapi::problems::{ChangeErrors, ResourceErrors},
    routes::{Route, routes},
};
use crate::problem::Problem;

pub(super) mod executions;
pub(super) mod model;
pub(super) mod overview;
mod skip;

/// Concurrent device lookups. Some are RPCs to other nodes.
const LOOKUP_CONCURRENCY: usize = 64;
/// The query fields of the firmware version and the device type.
const FIRMWARE: &str = "firmware";
pub(super) const TYPE: &str = "type";

pub(super) fn routes() -> Vec<Route> {
    routes![
        status,
        overview::statuses,
        list,
        start,
        pause,
        resume,
        advance,
        abort,
        rollback,
        executions::commands,
        executions::send,
        executions::get,
        executions::cancel,
        executions::of_rollouts
    ]
}

/// Get the status of a rollout.
#[umbel_macros::route(
    get,
    path = "/api/v1/rollouts/{name}/status",
    permission = Scoped(Catalog(Kind::Rollout), Read),
    operation_id = "getRolloutStatus",
    tag = "rollouts",
    params(ResourcePath),
    responses((status = 200, description = "The status of the rollout", body = RolloutStatus), ResourceErrors)
)]
async fn status(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    scope: Scope,
    PathParams(ResourcePath { name }): PathParams<ResourcePath>,
) -> Result<Json<RolloutStatus>, Problem> {
    let rollout = find_visible(&context, &scope, &name).await?;
    let device_scope = Scope(readable_devices(&principal));
    let progress = queries::progress(&context.services, &device_scope, &[&rollout]).await;
    let observed = progress.first().map(|progress| progress.observed);

    let mut status = RolloutStatus::new(&rollout, observed, context.services.clock.shared());
    if observed.is_some() {
        status.downgrades = count_downgrades(&context, &rollout).await;
    }
    Ok(Json(status))
}

/// List the executions of a rollout.
///
/// Sorted by device ID.
#[umbel_macros::route(
    get,
    path = "/api/v1/rollouts/{name}/executions",
    permission = Scoped(Catalog(Kind::Rollout), Read),
    operation_id = "listRolloutExecutions",
    tag = "rollouts",
    params(ResourcePath, StatusFilterParams, Paging),
    responses((status = 200, description = "A page of executions", body = Executions), ResourceErrors)
)]
async fn list(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    scope: Scope,
    PathParams(ResourcePath { name }): PathParams<ResourcePath>,
    parameters: Parameters,
) -> Result<Response, Problem> {
    let execution_scope =
        ExecutionScope::Rollout(find_visible(&context, &scope, &name).await?.id());
    executions::page(
        &context,
        &parameters,
        execution_scope,
        readable_devices(&principal),
    )
    .await
}

/// Defines the handler for a rollout control action.
macro_rules! order {
    ($(#[$doc:meta])* $handler:ident, $path:literal, $id:literal, $order:expr) => {
        $(#[$doc])*
        #[umbel_macros::route(
            post,
            path = $path,
            permission = Scoped(Catalog(Kind::Rollout), Write),
            audit = ("rollout", stringify!($handler)),
            operation_id = $id,
            tag = "rollouts",
            params(ResourcePath),
            request_body = RolloutOrder,
            responses((status = 200, description = "The new status of the rollout", body = RolloutStatus), ChangeErrors)
        )]
        async fn $handler(
            State(context): State<Context>,
            Extension(principal): Extension<Principal>,
            PathParams(ResourcePath { name }): PathParams<ResourcePath>,
            JsonBody(body): JsonBody<RolloutOrder>,
        ) -> Result<Json<RolloutStatus>, Problem> {
            control_rollout(&context, &principal, name, $order, body).await
        }
    };
}

order! {
    /// Start a draft rollout, or start a scheduled rollout early.
    start, "/api/v1/rollouts/{name}/start", "startRollout", RolloutOperation::Start
}
order! {
    /// Pause a rollout.
    ///
    /// The rollout releases no more devices. Devices that were already released continue.
    pause, "/api/v1/rollouts/{name}/pause", "pauseRollout", RolloutOperation::Pause
}
order! {
    /// Resume a paused rollout.
    ///
    /// If a gate paused the rollout, Umbel evaluates the gate again.
    resume, "/api/v1/rollouts/{name}/resume", "resumeRollout", RolloutOperation::Resume
}
order! {
    /// Start the next stage of a rollout, regardless of its gate.
    ///
    /// Use this to approve a stage manually.
    advance, "/api/v1/rollouts/{name}/advance", "advanceRollout", RolloutOperation::Advance
}
order! {
    /// Abort a rollout.
    ///
    /// Cancels the executions that devices have not received yet.
    abort, "/api/v1/rollouts/{name}/abort", "abortRollout", RolloutOperation::Abort(Cancel::Queued)
}
order! {
    /// Roll back a rollout.
    ///
    /// Restores the previous configuration, shadow or record of each device.
    rollback, "/api/v1/rollouts/{name}/rollback", "rollBackRollout", RolloutOperation::RollBack
}

async fn control_rollout(
    context: &Context,
    principal: &Principal,
    name: Name,
    operation: RolloutOperation,
    request: RolloutOrder,
) -> Result<Json<RolloutStatus>, Problem> {
    let change_for = |operation: RolloutOperation| Change {
        kind: Kind::Rollout,
        name: name.clone(),
        verb: Verb::ControlRollout(RolloutControl {
            reason: request.reason.clone(),
            ..operation.into()
        }),
        conditions: Conditions::default(),
        caller: principal.name.to_string(),
    };
    Grantor::new(&context.services, &principal.permissions)
        .check_rollout_control(&change_for(operation))
        .await?;

    if request.skip_absent {
        if operation != RolloutOperation::Resume {
            return Err(Problem::invalid(
                "#/skip_absent",
                "invalid",
                "only `resume` can skip absent devices",
            ));
        }

        let rollout = find(context, &name)?;
        if rollout.status.state.is_live() {
            skip::cancel_absent(context, &rollout).await?;
        }
        if rollout.status.state == umbel_core::rollouts::State::Running {
            return Ok(Json(RolloutStatus::new(
                &rollout,
                None,
                context.services.clock.wall(),
            )));
        }
    }

    let operation = match (operation, request.force) {
        (RolloutOperation::Abort(_), true) => RolloutOperation::Abort(Cancel::All),
        (_, true) => {
            return Err(Problem::invalid(
                "#/force",
                "invalid",
                "only an abort can be forced",
            ));
        },
        (operation, false) => operation,
    };

    let result = context.services.catalog.change(change_for(operation)).await;
    result.map_err(|error| problem(error, &Conditions::default()))?;

    Ok(Json(RolloutStatus::new(
        &find(context, &name)?,
        None,
        context.services.clock.wall(),
    )))
}

fn find(context: &Context, name: &Name) -> Result<Rollout, Problem> {
    let stored_rollout = read(context, |catalog| catalog.rollout(name));
    let mut rollout = stored_rollout.ok_or_else(|| Problem::not_found("rollout", name.as_str()))?;
    rollout.blocker = rollout
        .files
        .blocker(&context.services.cluster.0.artifacts.availability());
    Ok(rollout)
}

async fn find_visible(context: &Context, scope: &Scope, name: &Name) -> Result<Rollout, Problem> {
    let stored = find_unredacted(&context.services, scope, Kind::Rollout, name).await?;
    if stored.is_none() {
        return Err(Problem::not_found("rollout", name.as_str()));
    }
    find(context, name)
}

fn readable_devices(principal: &Principal) -> AccessScope {
    principal
        .permissions
        .scope(Area::Devices, access::Verb::Read)
}

/// Counts the targets that run a newer version than an unfinished rollout may send them. `None` stands for none or unknown.
pub(super) async fn count_downgrades(context: &Context, rollout: &Rollout) -> Option<u64> {
    let firmware = rollout.definition.action.main_firmware()?;
    if !firmware.allows_downgrade || rollout.status.state.has_ended() {
        return None;
    }
    let targets = Box::pin(tally_targets(context, rollout, FIRMWARE)).await?;
    Some(firmware.count_downgrades(&targets.values)).filter(|count| *count > 0)
}

/// Returns a warning for each type among the targets whose schema rejects the values of a `shadow` action.
pub(super) async fn schema_warnings(context: &Context, rollout: &Rollout) -> Option<Vec<String>> {
    let Action::Shadow(kind, patch) = &rollout.definition.action else {
        return None;
    };
    let targets = Box::pin(tally_targets(context, rollout, TYPE)).await?;

    let contracts = context.services.fleet.local().contracts();
    let warnings = targets.values.iter().filter_map(|(device_type, count)| {
        let Violation { pointer, detail } = contracts.check_patch(device_type, kind, patch)?;
        Some(format!(
            "The schema of the device type `{device_type}` rejects `desired{pointer}`: {detail}. The rollout may fail on {count} of its targets."
        ))
    });
    Some(warnings.collect::<Vec<_>>()).filter(|warnings| !warnings.is_empty())
}

/// Counts a rollout's current targets by a query field, without those of the wrong type. Returns `None` while a shard owner is unavailable.
pub(super) async fn tally_targets(
    context: &Context,
    rollout: &Rollout,
    field: &str,
) -> Option<Tally> {
    let services = &context.services;
    let type_query = rollout.files.type_query();
    let narrowed_selector = rollout
        .selector
        .as_ref()
        .zip(type_query.as_ref())
        .map(|(targets, type_query)| targets.and(type_query));
    let selector = narrowed_selector.as_ref().or(rollout.selector.as_ref());

    let mut tally = Tally::default();
    if let Some(selector) = selector {
        let response = services
            .devices
            .count_devices(
                &Scope::UNRESTRICTED,
                Filter::default().within_scope(selector),
                Some(field.to_owned()),
            )
            .await
            .ok()?;
        tally = response.missing.is_empty().then_some(response.tally)?;
    }

    let group_by = Field::parse(field).ok();
    let device_ids: Vec<_> = rollout
        .definition
        .targets
        .devices
        .iter()
        .filter_map(ClientId::as_device)
        .collect();
    for batch in device_ids.chunks(LOOKUP_CONCURRENCY) {
        let lookups: Vec<_> = batch
            .iter()
            .map(|device| services.devices.get(device))
            .collect();
        let devices = try_join_all(lookups).await.ok()?.into_iter().flatten();
        let targets = devices
            .filter(|device| selector.is_none_or(|query| !query.matches(device)))
            .filter(|device| {
                type_query
                    .as_ref()
                    .is_none_or(|type_query| type_query.matches(device))
            });
        for device in targets {
            tally.add(&device, group_by.as_ref());
        }
    }
    Some(tally)
}
