//! What executions of jobs and of commands have in common.

use umbel_actors::rollouts::{Listing, Of};
use umbel_core::{
    access::{Area, Reach, Verb},
    ids::{ClientId, DeviceId},
    rollouts::execution::{Execution, Request, Status},
};

use crate::{
    aws::{call::Call, error::AwsError, input::Parameters, pagination::limit, things::found},
    cursor,
};

/// How often the owners are asked to fill one page: theirs may be short, and many scripts look at the first only.
const LOOKS_MAX: usize = 16;

/// A thing that the caller may do this with.
pub(super) async fn reached(
    call: &Call,
    verb: Verb,
    thing: &DeviceId,
) -> Result<ClientId, AwsError> {
    found(call, &call.may(verb, Area::Devices)?, thing).await?;
    Ok(thing.clone().into())
}

/// The execution that a request is about, as it is afterwards.
pub(super) async fn ask(
    call: &Call,
    device: &ClientId,
    request: Request,
) -> Result<Execution, AwsError> {
    let mut reply = call
        .services
        .fleet
        .executions()?
        .request(device, request)
        .await??;
    reply
        .executions
        .pop()
        .filter(is_released)
        .ok_or_else(unknown)
}

pub(super) fn unknown() -> AwsError {
    AwsError::not_found("The execution cannot be found.")
}

/// On AWS there is none before.
const fn is_released(execution: &Execution) -> bool {
    execution.number > 0
}

/// Asks for all that the caller may see, or for those whose `status` is this `word`.
pub(super) fn listing(
    call: &Call,
    of: Of,
    status: Option<&str>,
    word: fn(Status) -> &'static str,
) -> Result<Listing, AwsError> {
    let mut statuses = Status::ALL.to_vec();
    statuses
        .retain(|one| *one != Status::Waiting && status.is_none_or(|status| word(*one) == status));
    if statuses.is_empty() {
        return Err(AwsError::invalid("status is not a valid execution status"));
    }
    let among = match call.may(Verb::Read, Area::Devices)?.0 {
        Reach::Devices(devices) => Some(devices),
        Reach::Nothing | Reach::Everything => None,
    };
    Ok(Listing {
        of,
        statuses,
        command: None,
        among,
        after: None,
        limit: usize::MAX,
    })
}

/// A page of those that are wanted, and the `nextToken`.
pub(super) async fn page(
    call: &Call,
    parameters: &Parameters,
    listing: Listing,
    is_wanted: impl Fn(&Execution) -> bool,
) -> Result<(Vec<Execution>, Option<String>), AwsError> {
    let (limit, mut after) = (limit(parameters, "maxResults")?, parameters.next_token()?);
    let mut found = Vec::new();
    for _ in 0..LOOKS_MAX {
        let rest = Listing {
            after,
            limit: limit - found.len(),
            ..listing.clone()
        };
        let page = call.services.fleet.executions()?.list(rest).await?;
        found.extend(
            page.executions
                .into_iter()
                .filter(|one| is_released(one) && is_wanted(one)),
        );
        after = page.next;
        if after.is_none() || found.len() >= limit {
            break;
        }
    }
    Ok((found, after.as_deref().map(cursor::encode)))
}
