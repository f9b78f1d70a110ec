//! The cancellation token and the deadline of the current request.
//!
//! Dropping a future cannot cancel a request, because the request may be committing. Instead, each
//! queue checks these values before any effect. They are task-local, because the layers between a
//! socket and a queue have no use for them.

use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

tokio::task_local! {
    static DEPARTURE: CancellationToken;
    static START_DEADLINE: Instant;
}

/// Runs work for a client. The client's connection cancels `departure` when its socket closes.
pub fn with_departure<F: Future>(
    departure: CancellationToken,
    work: F,
) -> impl Future<Output = F::Output> {
    DEPARTURE.scope(departure, work)
}

/// Returns the token of the current client. Without a client, the token is never cancelled.
pub fn departure() -> CancellationToken {
    DEPARTURE
        .try_with(CancellationToken::clone)
        .unwrap_or_default()
}

/// Whether the current client has closed its socket.
pub fn has_left() -> bool {
    DEPARTURE
        .try_with(CancellationToken::is_cancelled)
        .unwrap_or(false)
}

/// Runs a request whose caller gives up after `timeout`. Its device commands must start within
/// three quarters of that time, which leaves the rest for the commit and the response.
pub fn with_timeout<F: Future>(timeout: Duration, request: F) -> impl Future<Output = F::Output> {
    START_DEADLINE.scope(Instant::now() + timeout * 3 / 4, request)
}

/// Returns the time after which a command of the current request must not start.
pub(crate) fn start_deadline() -> Option<Instant> {
    START_DEADLINE.try_with(|deadline| *deadline).ok()
}
