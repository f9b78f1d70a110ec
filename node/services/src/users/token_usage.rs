//! Records the last use of API tokens cluster-wide, at most once per hour and token, batched into
//! one log entry. The recorded time is accurate to one hour.

use std::{sync::Arc, time::Duration};

use umbel_actors::tasks::{Next, Task, TaskError, TaskHandle};
use umbel_core::{ids::Name, time::Timestamp};

use super::{CatalogAccess, directory::Directory};

/// Bounds the delay until a use is visible on all nodes.
const FLUSH_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum age of a recorded use before it is updated.
const RESOLUTION: Duration = Duration::from_hours(1);
/// Remaining tokens go into the next batch.
const BATCH_SIZE: usize = 1000;

pub(super) fn spawn(catalog: &Arc<dyn CatalogAccess>, directory: &Arc<Directory>) -> TaskHandle {
    let state = (
        Arc::clone(catalog),
        Arc::clone(directory),
        Timestamp::default(),
    );
    let task = Task::new("token_usage").every(FLUSH_INTERVAL);
    task.spawn(state, |(catalog, directory, since)| {
        Box::pin(async move {
            *since = record_due_uses(catalog.as_ref(), directory, *since).await?;
            Ok(Next::Scheduled)
        })
    })
}

/// Records the due uses since `since`. Returns the value of `since` for the next call.
pub(super) async fn record_due_uses(
    catalog: &dyn CatalogAccess,
    directory: &Directory,
    since: Timestamp,
) -> Result<Timestamp, TaskError> {
    let snapshot = directory.snapshot();
    let mut latest_use = since;
    let mut due_uses: Vec<(Name, Timestamp)> = Vec::new();
    for (token, cached) in snapshot.tokens.iter() {
        let Some(used_at) = cached.last_use.last().filter(|used_at| *used_at >= since) else {
            continue;
        };
        latest_use = latest_use.max(used_at);
        let recorded_at = catalog.last_use(token);
        if recorded_at.is_none_or(|recorded_at| used_at.since(recorded_at) >= RESOLUTION) {
            due_uses.push((token.clone(), used_at));
        }
    }

    let has_more = due_uses.len() > BATCH_SIZE;
    due_uses.truncate(BATCH_SIZE);
    if due_uses.is_empty() {
        return Ok(latest_use);
    }
    catalog
        .record_uses(due_uses)
        .await
        .map_err(TaskError::transient)?;
    Ok(if has_more { since } else { latest_use })
}
