//! Code shared by job executions and command executions.

use umbel_actors::rollouts::{ExecutionScope, Listing};
use umbel_core::{
    access::{Area, Verb},
    ids::DeviceId,
    rollouts::execution::{Execution, Request, Status},
};
use umbel_services::rollouts::{ExecutionTarget, queries::ExecutionReader};

use crate::{
    aws::{call::Call, error::AwsError, input::Parameters, pagination::limit, things},
    cursor,
};

/// Maximum reads to fill one page. Shard owners may return short pages, and many scripts read only
/// the first page.
const READS_PER_PAGE_MAX: usize = 16;

/// Checks that the thing exists and that the caller has the permission for it.
pub(super) async fn authorize_thing(
    call: &Call,
    verb: Verb,
    thing: &DeviceId,
) -> Result<ExecutionTarget, AwsError> {
    let scope = call.authorize(verb, Area::Devices)?;
    let target = ExecutionTarget::for_thing(&call.services, &scope, thing).await?;
    target.ok_or_else(|| things::thing_not_found(thing))
}

/// Sends a request and returns the resulting execution.
pub(super) async fn request_execution(
    target: &ExecutionTarget,
    request: Request,
) -> Result<Execution, AwsError> {
    let mut reply = target.request(request).await??;
    reply
        .executions
        .pop()
        .filter(is_released)
        .ok_or_else(unknown)
}

pub(super) fn unknown() -> AwsError {
    AwsError::not_found("The execution cannot be found.")
}

/// On AWS, an execution does not exist until it is released.
const fn is_released(execution: &Execution) -> bool {
    execution.attempt > 0
}

/// Builds a listing within the caller's scope, optionally filtered by `status`. `status_name` maps
/// a status to its AWS name.
pub(super) fn listing(
    call: &Call,
    scope: ExecutionScope,
    status: Option<&str>,
    status_name: fn(Status) -> &'static str,
) -> Result<Listing, AwsError> {
    let mut statuses = Status::ALL.to_vec();
    statuses.retain(|candidate| {
        *candidate != Status::Waiting
            && status.is_none_or(|status| status_name(*candidate) == status)
    });
    if statuses.is_empty() {
        return Err(AwsError::invalid("status is not a valid execution status"));
    }

    // Checked early, so that 403 takes precedence over invalid filters.
    call.authorize(Verb::Read, Area::Devices)?;
    Ok(Listing {
        scope,
        statuses,
        command: None,
        device_query: None,
        after: None,
        limit: usize::MAX,
    })
}

/// Returns a filtered page and the `nextToken`.
pub(super) async fn page(
    call: &Call,
    parameters: &Parameters,
    listing: Listing,
    predicate: impl Fn(&Execution) -> bool,
) -> Result<(Vec<Execution>, Option<String>), AwsError> {
    let reader = ExecutionReader::new(&call.authorize(Verb::Read, Area::Devices)?)?;
    let limit = limit(parameters, "maxResults")?;
    let mut after = parameters.next_token()?;
    let mut executions = Vec::new();

    for _ in 0..READS_PER_PAGE_MAX {
        let next_listing = Listing {
            after,
            limit: limit - executions.len(),
            ..listing.clone()
        };
        let page = reader.list(&call.services, next_listing).await?;
        executions.extend(
            page.executions
                .into_iter()
                .filter(|execution| is_released(execution) && predicate(execution)),
        );

        after = page.next;
        if after.is_none() || executions.len() >= limit {
            break;
        }
    }
    Ok((executions, after.as_deref().map(cursor::encode)))
}
