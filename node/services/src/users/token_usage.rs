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

pub(super) fn spawn(records: &Arc<dyn CatalogAccess>, directory: &Arc<Directory>) -> TaskHandle {
    let state = (
        Arc::clone(records),
        Arc::clone(directory),
        Timestamp::default(),
    );
    let task = Task::new("token_usage").every(FLUSH_INTERVAL);
    task.spawn(state, |(records, directory, since)| {
        Box::pin(async move {
            *since = record_due_uses(records.as_ref(), directory, *since).await?;
            Ok(Next::Scheduled)
        })
    })
}

/// Records the due uses since `since`. Returns the value of `since` for the next call.
pub(super) async fn record_due_uses(
    records: &dyn CatalogAccess,
    directory: &Directory,
    since: Timestamp,
) -> Result<Timestamp, TaskError> {
    let (known, mut last) = (directory.snapshot(), since);
    let mut due: Vec<(Name, Timestamp)> = Vec::new();
    for (token, pass) in known.passes.iter() {
        let Some(used) = pass.used.last().filter(|used| *used >= since) else {
            continue;
        };
        last = last.max(used);
        let noted = records.last_use(token);
        if noted.is_none_or(|noted| used.since(noted) >= RESOLUTION) {
            due.push((token.clone(), used));
        }
    }
    let is_more = due.len() > BATCH_SIZE;
    due.truncate(BATCH_SIZE);
    if due.is_empty() {
        return Ok(last);
    }
    records
        .record_uses(due)
        .await
        .map_err(TaskError::transient)?;
    Ok(if is_more { since } else { last })
}
