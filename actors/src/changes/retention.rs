//! Deletes the oldest records, and resumes the deliveries of a shard that this node acquires.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use metrics::{counter, gauge};
use tokio::sync::watch;
use umbel_core::{
    backoff::{Backoff, Jitter},
    changes::Consumer,
    ids::Term,
    time::Timestamp,
};
use umbel_storage::{Table, Write, change_log, spawn_blocking};

use super::{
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

/// Fires when a shard moves or exceeds its size.
struct Wakeup {
    moves: watch::Receiver<u64>,
    common: Arc<Common>,
}

impl Trigger for Wakeup {
    fn fired(&mut self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            tokio::select! {
                biased;
                moved = self.moves.changed() => moved.is_ok(),
                () = self.common.change_log_full.notified() => true,
            }
        })
    }
}

impl LocalFleet {
    pub fn spawn_change_retention(&self) -> TaskHandle {
        let wakeup = Wakeup {
            moves: self.common.moves.subscribe(),
            common: Arc::clone(&self.common),
        };
        Task::new("change_retention")
            .every(AGE_CHECK_INTERVAL.min(self.common.config.changes.keep))
            .backoff(BACKOFF)
            .on(wakeup)
            .spawn(self.clone(), |fleet| Box::pin(run(fleet)))
    }
}

#[expect(clippy::cast_precision_loss, reason = "gauges are floats")]
pub(super) async fn run(fleet: &LocalFleet) -> TaskResult {
    let rounds: Vec<_> = fleet.shards.iter().cloned().map(maintain).collect();
    let results: Vec<_> = stream::iter(rounds)
        .buffer_unordered(CONCURRENCY)
        .collect()
        .await;

    let owned = fleet
        .shards
        .iter()
        .filter(|shard| shard.recovered_term().is_some());
    let bytes: u64 = owned.map(|shard| shard.changes.tail.lock().bytes()).sum();
    gauge!(SIZE).set(bytes as f64);

    if results.contains(&Ok(true)) {
        return Ok(Next::After(Duration::ZERO));
    }
    match results.into_iter().find_map(Result::err) {
        None | Some(Refused::Stopping) => Ok(Next::Scheduled),
        Some(Refused::NotOwner) => Ok(Next::After(BACKOFF.first)),
        Some(why) => Err(why.into()),
    }
}

/// Returns `true` if the shard has more to delete.
async fn maintain(shard: Arc<Shard>) -> Result<bool, Refused> {
    let Some(term) = shard.recovered_term() else {
        return Ok(false);
    };
    let now = shard.common.clock.shared();
    let keep = shard.common.config.changes.keep;
    let is_due = {
        let mut tail = shard.tail(term)?;
        for (consumer, backlog) in &mut tail.backlogs {
            backlog.start_delivery(&shard, term, consumer);
        }
        // The slack lets one commit delete the records of many.
        let slack = AGE_CHECK_INTERVAL.min(keep) / 2;
        tail.bytes() > shard.log_bytes_max()
            || (tail.next > 0 && now.since(tail.oldest_at) >= keep.saturating_add(slack))
    };
    if !is_due {
        return Ok(false);
    }

    let reader = Arc::clone(&shard);
    let cut = spawn_blocking(move || Cut::find(&reader, term)).await;
    let cut = cut.map_err(|_cancelled| Refused::Stopping)??;
    if cut.by_size + cut.by_age > 0 {
        cut.commit(&shard, term).await?;
    }
    shard.tail(term)?.oldest_at = cut.oldest_at.unwrap_or(now);
    Ok(cut.is_partial)
}

impl Shard {
    pub(super) fn log_bytes_max(&self) -> u64 {
        self.common.config.changes.bytes_max / u64::from(self.common.ledger.shards().max(1))
    }
}

/// The records that one commit deletes.
#[derive(Default)]
struct Cut {
    end: u64,
    row_ends: Vec<u64>,
    by_size: u64,
    by_age: u64,
    /// For each consumer, the record's end of each message.
    messages: BTreeMap<Consumer, Vec<u64>>,
    /// The time of the first record that stays.
    oldest_at: Option<Timestamp>,
    is_partial: bool,
}

impl Cut {
    fn find(shard: &Shard, term: Term) -> Result<Self, Refused> {
        let now = shard.common.clock.shared();
        let bytes_max = shard.log_bytes_max();
        let tail = shard.tail(term)?;
        let head = tail.frontier.highest;
        let excess_end = if tail.bytes() > bytes_max {
            head - (bytes_max - bytes_max / 16)
        } else {
            // An earlier cut may have failed.
            tail.trimmed
        };
        // Age alone drops no message: the cluster may have been down for longer than the retention.
        let unread = tail
            .backlogs
            .values()
            .filter(|backlog| backlog.taken < backlog.end);
        let read_end = unread.map(|backlog| backlog.taken).fold(head, u64::min);
        drop(tail);

        let mut cut = Self {
            end: rows::get(shard.rows(), rows::TRIMMED)?.unwrap_or(0),
            ..Self::default()
        };
        let mut scanner = Scanner::new(shard.rows(), cut.end);
        while let Some((end, record)) = scanner.next_record()? {
            let is_excess = cut.end < excess_end;
            let is_old =
                end <= read_end && now.since(record.at) >= shard.common.config.changes.keep;
            cut.is_partial = scanner
                .row_ends
                .get(ROWS_MAX)
                .is_some_and(|last| *last <= cut.end);
            if cut.is_partial || !(is_excess || is_old) {
                cut.oldest_at = Some(record.at);
                break;
            }

            cut.end = end;
            cut.by_size += u64::from(is_excess);
            cut.by_age += u64::from(!is_excess);
            for consumer in record
                .messages
                .into_iter()
                .flat_map(|message| message.consumers)
            {
                cut.messages.entry(consumer).or_default().push(end);
            }
        }
        cut.row_ends = scanner.row_ends;
        cut.row_ends.retain(|end| *end <= cut.end);
        Ok(cut)
    }

    async fn commit(&self, shard: &Shard, term: Term) -> Result<(), Refused> {
        shard.ensure_owned(term)?;
        self.advance_readers(shard, term)?;

        let mut writes = vec![rows::put(rows::TRIMMED, &self.end)?];
        let keys = self.row_ends.iter().copied().map(change_log::key);
        writes.extend(keys.map(|key| Write::delete(Table::Change, key)));
        shard.common.ledger.propose(shard.id, term, writes).await?;

        counter!(TRIMMED, "limit" => "size").increment(self.by_size);
        counter!(TRIMMED, "limit" => "age").increment(self.by_age);
        Ok(())
    }

    /// Runs before the commit, whose outcome can be unknown. No loss then goes uncounted.
    fn advance_readers(&self, shard: &Shard, term: Term) -> Result<(), Refused> {
        let mut losses = Vec::new();
        let mut tail = shard.tail(term)?;
        tail.trimmed = tail.trimmed.max(self.end);
        for (consumer, backlog) in &mut tail.backlogs {
            let messages = self.messages.get(consumer).into_iter().flatten();
            let lost = messages.filter(|end| **end > backlog.taken).count() as u64;
            losses.extend((lost > 0).then(|| (consumer.clone(), lost)));
            backlog.taken = backlog.taken.max(self.end);
        }
        drop(tail);

        for (consumer, lost) in losses {
            counter!(UNDELIVERED).increment(lost);
            if let Some(consumers) = shard.common.change_consumers.get() {
                consumers.record_loss(&consumer, lost);
            }
        }
        Ok(())
    }
}
