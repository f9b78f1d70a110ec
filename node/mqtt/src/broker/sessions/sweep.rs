//! Background removal of expired queued and retained messages. Also starts the redistribution of
//! shared messages of members that are offline.
//!
//! Each owner sweeps its shards with a budget per pass, so that it delays neither the disk nor
//! publishers.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::sync::Notify;
use umbel_actors::{
    ports::BoxFuture,
    tasks::{Next, Task, TaskResult, Trigger},
};
use umbel_core::{ids::ShardId, time::Timestamp};

use super::Sessions;
use crate::broker::{
    delivery::cost,
    mailbox::Mailbox,
    metrics::{self, DropReason},
    outbound::Row,
};

/// Interval between checks while no message expires. Only retained tombstones need them.
const IDLE_INTERVAL: Duration = Duration::from_mins(1);
/// Interval between checks while a message will expire. The wall clock can jump to that time.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between passes with a backlog.
const BACKLOG_INTERVAL: Duration = Duration::from_millis(100);

/// Approximate number of queue rows per pass. A queue is always read to its end.
const ROWS_PER_PASS: usize = 2_000;

/// Limit of the count of expired queues, which holds the index lock. Exceeds [`ROWS_PER_PASS`], so
/// that a full pass still reports a backlog.
const BACKLOG_QUEUES_MAX: usize = 10_000;

/// Rows read at a time.
const PAGE: usize = 256;

/// Work left for the next pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Backlog {
    /// Queues with expired messages, up to [`BACKLOG_QUEUES_MAX`].
    pub(crate) queues: usize,
    /// Expired retained messages that were found.
    pub(crate) retained: usize,
}

impl Sessions {
    /// See [`Broker::start_maintenance`](crate::broker::Broker::start_maintenance).
    pub(crate) fn start_maintenance(self: &Arc<Self>) {
        if !self.durable.is_following() {
            let sessions = Arc::clone(self);
            drop(umbel_storage::spawn_blocking(move || {
                for shard in (0..sessions.common.ledger.shards()).map(ShardId) {
                    sessions.adopt_sessions(shard);
                }
            }));
        }

        Task::new("mqtt_expiry")
            .every(IDLE_INTERVAL)
            .on(SweepTrigger(Arc::clone(
                &self.common.summaries.sweep_trigger,
            )))
            .spawn(Weak::clone(&self.weak_self), |sessions| {
                Box::pin(sweep(sessions))
            })
            .detach();
    }

    /// Returns the time from which a pass has work.
    pub(crate) fn next_sweep(&self) -> Option<Timestamp> {
        let due_times = self.common.summaries.iter().filter_map(|summary| {
            let indexes = summary.indexes.lock();
            if indexes.offline_members.is_empty() {
                indexes.expiries.first().map(|(at, _)| *at)
            } else {
                Some(Timestamp::default())
            }
        });
        due_times.chain(self.routing.retained.next_sweep()).min()
    }

    /// Runs one pass. Reads the disk.
    pub(crate) fn sweep(&self) -> Backlog {
        let now = self.common.now();
        let mut due_clients = Vec::new();
        let mut queue_count = 0;

        for summary in self.common.summaries.iter() {
            let indexes = summary.indexes.lock();
            let expired = indexes.expiries.iter().take_while(|(at, _)| *at <= now);
            queue_count += expired
                .clone()
                .take(BACKLOG_QUEUES_MAX - queue_count)
                .count();
            due_clients.extend(
                expired
                    .take(ROWS_PER_PASS - due_clients.len())
                    .map(|(_, client)| client.clone()),
            );
        }

        self.redistribute_offline();

        let mut rows_read = 0;
        for mailbox in due_clients
            .iter()
            .filter_map(|client| self.durable.get(client))
        {
            if rows_read >= ROWS_PER_PASS {
                break;
            }
            rows_read += self.sweep_queue(&mailbox, false).1;
            queue_count -= 1;
        }

        Backlog {
            queues: queue_count,
            retained: self.routing.retained.sweep(now),
        }
    }

    /// Removes expired messages from a full queue. Returns whether any were removed.
    pub(crate) fn evict_expired(&self, mailbox: &Arc<Mailbox>) -> bool {
        let now = self.common.now();
        let has_expired = mailbox.is_durable() && {
            let mut state = mailbox.lock();
            let outbound = state.outbound_if_any();
            outbound.is_some_and(|outbound| outbound.has_expired(now))
        };
        has_expired && self.sweep_queue(mailbox, true).0 > 0
    }

    /// Removes expired messages from one queue. Returns the numbers of removed messages and of rows
    /// read.
    fn sweep_queue(&self, mailbox: &Arc<Mailbox>, is_full: bool) -> (usize, usize) {
        let now = self.common.current_moment();
        let mut rows_removed = 0;
        let mut rows_read = 0;
        let mut after = {
            let mut state = mailbox.lock();
            let Some(outbound) = state.outbound_if_any() else {
                return (rows_removed, rows_read);
            };
            outbound.begin_sweep();
            outbound.base()
        };

        loop {
            let (page, is_last_page) = self.read_queue(mailbox, after, PAGE);
            rows_read += page.len();
            let Some(last) = page.last() else {
                return (rows_removed, rows_read);
            };
            after = last.sequence;

            let (expired, unexpired): (Vec<_>, Vec<_>) =
                page.iter().partition(|row| now.has_expired(&row.message));
            let next_expiry = unexpired
                .iter()
                .filter_map(|row| row.message.expires_at)
                .min();
            let expired: Vec<_> = expired
                .into_iter()
                .map(|row| Row {
                    sequence: row.sequence,
                    cost_bytes: cost(&row.message),
                    qos: row.qos,
                    released: row.released,
                })
                .collect();

            let removed = {
                let mut state = mailbox.lock();
                if state.ended {
                    return (rows_removed, rows_read);
                }
                let outbound = state.outbound();
                outbound.note_expiry(next_expiry);
                outbound.expire(&expired, is_full)
            };

            metrics::dropped(DropReason::Expired, removed.len());
            rows_removed += removed.len();
            for sequence in removed {
                self.delete_soon(mailbox, sequence);
            }
            if is_last_page {
                return (rows_removed, rows_read);
            }
        }
    }
}

/// Fires at most once per [`SWEEP_INTERVAL`].
struct SweepTrigger(Arc<Notify>);

impl Trigger for SweepTrigger {
    fn fired(&mut self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            self.0.fired().await
        })
    }
}

async fn sweep(sessions: &Weak<Sessions>) -> TaskResult {
    let Some(sessions) = sessions.upgrade() else {
        return Ok(Next::Stop);
    };
    let next_sweep_at = sessions.next_sweep();
    let backlog = if next_sweep_at.is_some_and(|at| at <= sessions.common.now()) {
        umbel_storage::spawn_blocking(move || sessions.sweep()).await?
    } else {
        // Forgets the members that have returned.
        sessions.redistribute_offline();
        Backlog::default()
    };

    metrics::record_backlog(&backlog);
    Ok(match next_sweep_at {
        None => Next::Scheduled,
        Some(_) if backlog == Backlog::default() => Next::After(SWEEP_INTERVAL),
        Some(_) => Next::After(BACKLOG_INTERVAL),
    })
}
