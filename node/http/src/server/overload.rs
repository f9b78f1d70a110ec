//! Rejects HTTP requests when the node is near its memory limit.

use std::time::Duration;

use axum::{
    body::Body,
    http::{header, request::Parts},
};
use tokio::time::timeout;
use umbel_core::overload::{LOW_MEMORY, Load};
use umbel_services::access::{Requester, Reserve};

use super::{
    ListenerRole,
    body::drain_body,
    policy::{AuditRule, RoutePolicy},
};
use crate::problem::{Kind, Problem};

/// The allocator takes about this long to return freed memory.
const RETRY_AFTER: Duration = Duration::from_secs(10);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The kind of load that a request is. `None` for what keeps devices online, and for what operators
/// need to end the overload.
pub(super) fn classify_load(
    request: &Parts,
    caller: &Requester,
    role: ListenerRole,
) -> Option<Load> {
    if let Some(policy) = request.extensions.get::<RoutePolicy>() {
        if policy.streamed_body {
            return Some(Load::Uploads);
        }
        if policy.diagnostic || policy.audit == Some(AuditRule::from(("device", "heartbeat"))) {
            return None;
        }
    }

    let is_exempt = match caller.reserve {
        Reserve::Administrators => true,
        // The AWS API has no login page, but its GET requests look like those of one.
        Reserve::Logins => role != ListenerRole::Aws,
        Reserve::None => caller.name.is_none(),
    };
    (!is_exempt).then_some(Load::Requests)
}

/// Discards the body, so that the client reads the error.
pub(crate) async fn reject(request: &Parts, body: Body) -> Problem {
    if !request.headers.contains_key(header::EXPECT) {
        drop(timeout(DRAIN_TIMEOUT, drain_body(body)).await);
    }
    Problem::new(Kind::Overloaded)
        .with_detail(LOW_MEMORY)
        .retry_after(RETRY_AFTER)
}
