//! When tokens were used last, noted for all nodes: at most once an hour for each token, and in one entry of the log for all
//! that are due. What is shown is the first use of such an hour, so it is right to the hour.

use std::{sync::Arc, time::Duration};

use umbel_actors::tasks::{Next, Task, TaskError, TaskHandle};
use umbel_core::{ids::Name, time::Timestamp};

use super::{Records, directory::Directory};

/// How soon a use is known everywhere.
const EVERY: Duration = Duration::from_secs(10);
/// How old what was noted has to be.
const RESOLUTION: Duration = Duration::from_hours(1);
/// Tokens that are noted at once; others come next.
const TOGETHER_MAX: usize = 1000;

pub(super) fn spawn(records: &Arc<dyn Records>, directory: &Arc<Directory>) -> TaskHandle {
    let state = (
        Arc::clone(records),
        Arc::clone(directory),
        Timestamp::default(),
    );
    let task = Task::new("token_usage").every(EVERY);
    task.spawn(state, |(records, directory, since)| {
        Box::pin(async move {
            *since = note(records.as_ref(), directory, *since).await?;
            Ok(Next::Scheduled)
        })
    })
}

/// Notes the uses since a time that are due. Returns the time from which on to look the next time.
pub(super) async fn note(
    records: &dyn Records,
    directory: &Directory,
    since: Timestamp,
) -> Result<Timestamp, TaskError> {
    let (known, mut last) = (directory.known(), since);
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
    let is_more = due.len() > TOGETHER_MAX;
    due.truncate(TOGETHER_MAX);
    if due.is_empty() {
        return Ok(last);
    }
    records.note_uses(due).await.map_err(TaskError::transient)?;
    Ok(if is_more { since } else { last })
}
