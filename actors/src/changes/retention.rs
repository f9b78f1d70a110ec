//! Deletes the oldest records, and resumes the deliveries of a shard that this node acquires.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use metrics::{counter, gauge};
use tokio::sync::watch;
use umbel_core::{
    backoff::{Backoff, Jitter},
    changes::{ChangeRecord, Consumer},
    ids::Term,
    time::Timestamp,
};
use umbel_storage::{Table, Write, change_log, spawn_blocking};

use super::{
    erased,
    metrics::{SIZE, TRIMMED, UNDELIVERED},
    rows::{self, Scanner},
};
use crate::{
    fleet::LocalFleet,
    model::Refused,
    ports::BoxFuture,
    shard::{Shard, common::Common},
    tasks::{Next, Task, TaskHandle, TaskResult, Trigger},
};

const AGE_CHECK_INTERVAL: Duration = Duration::from_mins(1);
const BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(250),
    max: Duration::from_secs(10),
    jitter: Jitter::None,
};
/// Rows that one commit deletes: twice the bytes that one Raft entry can append.
const ROWS_MAX: usize = 512;
const CONCURRENCY: usize = 16;
/// Size checks while a log grows by its share.
const CHECKS_PER_SHARE: u64 = 16;

/// Fires when a shard moves or its log has grown.
struct Wakeup {
    owner_changes: watch::Receiver<u64>,
    common: Arc<Common>,
}

impl Trigger for Wakeup {
    fn fired(&mut self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            tokio::select! {
                biased;
                moved = self.owner_changes.changed() => moved.is_ok(),
                () = self.common.change_log_full.notified() => true,
            }
        })
    }
}

impl LocalFleet {
    pub fn spawn_change_retention(&self) -> TaskHandle {
        let wakeup = Wakeup {
            owner_changes: self.common.owner_changes.subscribe(),
            common: Arc::clone(&self.common),
        };
        Task::new("change_retention")
            .every(AGE_CHECK_INTERVAL.min(self.common.config.changes.retention))
            .backoff(BACKOFF)
            .on(wakeup)
            .spawn(self.clone(), |fleet| Box::pin(run(fleet)))
    }
}

#[expect(clippy::cast_precision_loss, reason = "gauges are floats")]
pub(super) async fn run(fleet: &LocalFleet) -> TaskResult {
    let size_of_owned =
        |shard: &Arc<Shard>| Some(shard.tail(shard.recovered_term()?).ok()?.bytes());
    let sizes = fleet.shards.iter().filter_map(size_of_owned).collect();
    let shard_bytes_max = shard_bytes_limit(sizes, fleet.common.log_share());

    let tasks: Vec<_> = fleet
        .shards
        .iter()
        .map(|shard| maintain(Arc::clone(shard), shard_bytes_max))
        .collect();
    let results: Vec<_> = stream::iter(tasks)
        .buffer_unordered(CONCURRENCY)
        .collect()
        .await;

    let owned_shards = fleet
        .shards
        .iter()
        .filter(|shard| shard.recovered_term().is_some());
    let bytes: u64 = owned_shards
        .map(|shard| shard.changes.tail.lock().bytes())
        .sum();
    gauge!(SIZE).set(bytes as f64);

    if results.contains(&Ok(true)) {
        return Ok(Next::After(Duration::ZERO));
    }
    match results.into_iter().find_map(Result::err) {
        None | Some(Refused::Stopping) => Ok(Next::Scheduled),
        Some(Refused::NotOwner) => Ok(Next::After(BACKOFF.first)),
        Some(error) => Err(error.into()),
    }
}

/// Returns the size to which the largest logs shrink. The shards of an owner pool their shares.
fn shard_bytes_limit(mut sizes: Vec<u64>, bytes_per_shard: u64) -> u64 {
    let shard_count = sizes.len() as u64;
    let budget = bytes_per_shard * shard_count;
    if sizes.iter().sum::<u64>() <= budget - budget / CHECKS_PER_SHARE {
        return u64::MAX;
    }

    // The slack lets one commit delete the records of many.
    let mut remaining_bytes = budget - 2 * (budget / CHECKS_PER_SHARE);
    sizes.sort_unstable();
    for (size, remaining_shards) in sizes.into_iter().zip((1..=shard_count).rev()) {
        if size > remaining_bytes / remaining_shards {
            return remaining_bytes / remaining_shards;
        }
        remaining_bytes -= size;
    }
    u64::MAX
}

/// Returns `true` if the shard has more to delete.
async fn maintain(shard: Arc<Shard>, bytes_max: u64) -> Result<bool, Refused> {
    let Some(term) = shard.recovered_term() else {
        return Ok(false);
    };

    let now = shard.common.clock.shared();
    let retention = shard.common.config.changes.retention;
    let is_due = {
        let mut tail = shard.tail(term)?;
        for (consumer, backlog) in &mut tail.backlogs {
            backlog.start_delivery(&shard, term, consumer);
        }
        // The slack lets one commit delete the records of many.
        let slack = AGE_CHECK_INTERVAL.min(retention) / 2;
        tail.bytes() > bytes_max
            || (tail.next_offset > 0
                && now.since(tail.oldest_at) >= retention.saturating_add(slack))
    };

    if !is_due {
        erased::expire_markers(&shard).await?;
        return Ok(false);
    }

    let task_shard = Arc::clone(&shard);
    let truncation = spawn_blocking(move || TrimBatch::find(&task_shard, term, bytes_max)).await;
    let truncation = truncation.map_err(|_cancelled| Refused::Stopping)??;
    if truncation.excess_records + truncation.expired_records > 0 {
        truncation.commit(&shard, term).await?;
    }

    shard.tail(term)?.oldest_at = truncation.oldest_at.unwrap_or(now);
    erased::expire_markers(&shard).await?;
    Ok(truncation.is_partial)
}

impl Common {
    pub(super) fn log_share(&self) -> u64 {
        self.config.changes.bytes_max / u64::from(self.ledger.shards().max(1))
    }

    /// The growth of a shard's log between two size checks.
    pub(super) fn log_check_bytes(&self) -> u64 {
        (self.log_share() / CHECKS_PER_SHARE).max(1)
    }

    pub(super) fn record_log_loss(&self, consumer: &Consumer, message_count: u64) {
        if message_count == 0 {
            return;
        }
        counter!(UNDELIVERED).increment(message_count);
        if let Some(consumers) = self.change_consumers.get() {
            consumers.record_loss(consumer, message_count);
        }
    }
}

/// The records that one commit deletes.
#[derive(Default)]
struct TrimBatch {
    end: u64,
    row_ends: Vec<u64>,
    excess_records: u64,
    expired_records: u64,
    /// For each consumer, the record's end of each message.
    message_offsets: BTreeMap<Consumer, Vec<u64>>,
    /// The time of the first record that stays.
    oldest_at: Option<Timestamp>,
    is_partial: bool,
}

impl TrimBatch {
    fn find(shard: &Shard, term: Term, bytes_max: u64) -> Result<Self, Refused> {
        let now = shard.common.clock.shared();
        let tail = shard.tail(term)?;
        let head_offset = tail.frontier.highest;
        let excess_end = if tail.bytes() > bytes_max {
            head_offset - bytes_max
        } else {
            // An earlier cut may have failed.
            tail.trimmed_offset
        };

        // Age alone drops no message: the cluster may have been down for longer than the retention.
        let confirmed_end = tail
            .backlogs
            .values()
            .filter(|backlog| backlog.checkpoint.confirmed < backlog.end_offset)
            .map(|backlog| backlog.checkpoint.confirmed)
            .fold(head_offset, u64::min);
        let readers: Vec<_> = tail.backlogs.keys().cloned().collect();
        drop(tail);

        let mut truncation = Self {
            end: rows::get(shard.rows(), rows::TRIMMED)?.unwrap_or(0),
            ..Self::default()
        };
        let mut scanner = Scanner::new(shard.rows(), truncation.end);
        while let Some((end, bytes)) = scanner.next_encoded()? {
            let is_excess = truncation.end < excess_end;

            // Without a backlog, neither the age nor the messages of an excess record matter.
            let record = if is_excess && readers.is_empty() {
                None
            } else {
                rows::decode::<ChangeRecord>(shard.rows(), &bytes).ok()
            };
            let written_at = record.as_ref().map_or_default(|record| record.at);
            let is_expired = end <= confirmed_end
                && now.since(written_at) >= shard.common.config.changes.retention;
            truncation.is_partial = scanner
                .row_ends
                .get(ROWS_MAX)
                .is_some_and(|last| *last <= truncation.end);
            if truncation.is_partial || !(is_excess || is_expired) {
                truncation.oldest_at = Some(written_at);
                break;
            }

            truncation.end = end;
            truncation.excess_records += u64::from(is_excess);
            truncation.expired_records += u64::from(!is_excess);

            let consumers = match record {
                Some(record) => record
                    .messages
                    .into_iter()
                    .flat_map(|message| message.consumers)
                    .collect(),
                // An unreadable record may have a message for every reader.
                None => readers.clone(),
            };
            for consumer in consumers {
                truncation
                    .message_offsets
                    .entry(consumer)
                    .or_default()
                    .push(end);
            }
        }

        truncation.row_ends = scanner.row_ends;
        truncation.row_ends.retain(|end| *end <= truncation.end);
        Ok(truncation)
    }

    async fn commit(&self, shard: &Shard, term: Term) -> Result<(), Refused> {
        shard.ensure_owned(term)?;
        self.advance_readers(shard, term)?;

        let mut writes = vec![rows::put(rows::TRIMMED, &self.end)?];
        let keys = self.row_ends.iter().copied().map(change_log::key);
        writes.extend(keys.map(|key| Write::delete(Table::Change, key)));
        shard.common.ledger.propose(shard.id, term, writes).await?;

        counter!(TRIMMED, "limit" => "size").increment(self.excess_records);
        counter!(TRIMMED, "limit" => "age").increment(self.expired_records);
        Ok(())
    }

    /// Runs before the commit, whose outcome can be unknown. No loss then goes uncounted.
    fn advance_readers(&self, shard: &Shard, term: Term) -> Result<(), Refused> {
        let mut losses = Vec::new();
        let mut tail = shard.tail(term)?;
        tail.trimmed_offset = tail.trimmed_offset.max(self.end);

        for (consumer, end_offsets) in &self.message_offsets {
            if let Some(backlog) = tail.backlogs.get(consumer.reader()) {
                let lost_count = end_offsets
                    .iter()
                    .filter(|end| **end > backlog.dispatched_offset)
                    .count();
                losses.push((consumer, lost_count as u64));
            }
        }
        for backlog in tail.backlogs.values_mut() {
            backlog.dispatched_offset = backlog.dispatched_offset.max(self.end);
        }
        drop(tail);

        for (consumer, lost_count) in losses {
            shard.common.record_log_loss(consumer, lost_count);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::shard_bytes_limit;

    #[test]
    fn a_busy_shard_uses_the_free_space_and_the_largest_logs_shrink_first() {
        assert_eq!(shard_bytes_limit(vec![1_400, 0, 50, 50], 400), u64::MAX);
        assert_eq!(shard_bytes_limit(vec![1_600, 0, 50, 50], 400), 1_300);
        assert_eq!(shard_bytes_limit(vec![900, 800, 50, 50], 400), 650);
    }
}
