//! Retries for bulk commands, which can reach the rate limit or outlast a node.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::failure::CommandError;

/// Longer than the window of the rate limit.
const TIMEOUT: Duration = Duration::from_secs(90);
const DELAY: Duration = Duration::from_secs(1);

pub(super) const fn is_throttled(error: &CommandError) -> bool {
    matches!(error, CommandError::Refused { status: 429, .. })
}

/// Only an idempotent request can be repeated after these errors.
pub(super) const fn is_transient(error: &CommandError) -> bool {
    matches!(
        error,
        CommandError::NoResponse { .. }
            | CommandError::Refused {
                status: 429 | 502..=504,
                ..
            }
    )
}

pub(super) async fn retry<T, F: Future<Output = Result<T, CommandError>>>(
    is_retryable: fn(&CommandError) -> bool,
    request: impl Fn() -> F,
) -> Result<T, CommandError> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match Box::pin(request()).await {
            Err(error) if is_retryable(&error) && Instant::now() < deadline => {},
            result => return result,
        }
        sleep(DELAY).await;
    }
}
