//! Background removal of expired queued and retained messages. Also starts the redistribution of
//! shared messages of members that are offline.
//!
//! Each owner sweeps its shards with a budget per pass, so that it delays neither the disk nor
//! publishers.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use umbel_actors::tasks::{Next, Task, TaskResult};
use umbel_core::{ids::ShardId, share::MemberReadiness, time::Timestamp};

use super::{Sessions, offline_members};
use crate::broker::{
    delivery::cost,
    mailbox::Mailbox,
    metrics::{self, DropReason},
    outbound::{Outbound, Row},
};

/// Interval between passes without a backlog.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between passes with a backlog.
const BACKLOG_INTERVAL: Duration = Duration::from_millis(100);

/// Approximate number of queue rows per pass. A queue is always read to its end.
const ROWS_PER_PASS: usize = 2_000;

/// Rows read at a time.
const PAGE: usize = 256;

/// Work left for the next pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Backlog {
    /// Queues with expired messages.
    pub(crate) queues: usize,
    /// Expired retained messages that were found.
    pub(crate) retained: usize,
}

impl Sessions {
    /// See [`Broker::start_maintenance`](crate::broker::Broker::start_maintenance).
    pub(crate) fn start_maintenance(self: &Arc<Self>) {
        if !self.homes.is_following() {
            let sessions = Arc::clone(self);
            drop(umbel_storage::spawn_blocking(move || {
                for shard in (0..sessions.common.ledger.shards()).map(ShardId) {
                    sessions.adopt_sessions(shard);
                }
            }));
        }
        let state = (Weak::clone(&self.this), None);
        Task::new("mqtt_expiry")
            .every(SWEEP_INTERVAL)
            .spawn(state, |(sessions, cursor)| {
                Box::pin(sweep(sessions, cursor))
            })
            .detach();
    }

    /// Runs one pass. `after` is the cursor of the retained message scan. Reads the disk.
    pub(crate) fn sweep(&self, after: &mut Option<String>) -> Backlog {
        let now = self.common.now();
        let (mut due, mut away) = (Vec::new(), Vec::new());
        self.homes.for_each(|home| {
            if is_due(home, now) {
                due.push(Arc::clone(home));
            }
            if away.len() < offline_members::MEMBERS_PER_PASS_MAX
                && is_offline_with_shared_rows(home)
            {
                away.push(Arc::clone(home));
            }
        });
        self.redistribute_offline(away);
        let (mut read, mut queues) = (0, due.len());
        for home in due {
            if read >= ROWS_PER_PASS {
                break;
            }
            read += self.sweep_queue(&home, false).1;
            queues -= 1;
        }
        let (next, retained) = self.routing.retained.sweep(after.as_deref(), now);
        *after = next;
        Backlog { queues, retained }
    }

    /// Removes expired messages from a full queue. Returns whether any were removed.
    pub(crate) fn evict_expired(&self, home: &Arc<Mailbox>) -> bool {
        let now = self.common.now();
        let may_help = home.is_durable() && {
            let mut state = home.lock();
            let outbound = state.outbound_if_any();
            outbound.is_some_and(|outbound| outbound.has_expired(now))
        };
        may_help && self.sweep_queue(home, true).0 > 0
    }

    /// Removes expired messages from one queue. Returns the numbers of removed messages and of rows
    /// read.
    fn sweep_queue(&self, home: &Arc<Mailbox>, is_full: bool) -> (usize, usize) {
        let moment = self.common.moment();
        let (mut gone, mut read) = (0, 0);
        let mut after = {
            let mut state = home.lock();
            let Some(outbound) = state.outbound_if_any() else {
                return (gone, read);
            };
            outbound.begin_sweep();
            outbound.base()
        };
        loop {
            let (page, is_last) = self.read_queue(home, after, PAGE);
            read += page.len();
            let Some(last) = page.last() else {
                return (gone, read);
            };
            after = last.sequence;
            let (expired, alive): (Vec<_>, Vec<_>) = page
                .iter()
                .partition(|row| moment.has_expired(&row.message));
            let next = alive.iter().filter_map(|row| row.message.expires_at).min();
            let expired: Vec<_> = expired
                .into_iter()
                .map(|row| Row {
                    sequence: row.sequence,
                    cost: cost(&row.message),
                    qos: row.qos,
                    released: row.released,
                })
                .collect();
            let removed = {
                let mut state = home.lock();
                if state.ended {
                    return (gone, read);
                }
                let outbound = state.outbound();
                outbound.note_expiry(next);
                outbound.expire(&expired, is_full)
            };
            metrics::dropped(DropReason::Expired, removed.len());
            gone += removed.len();
            for sequence in removed {
                self.delete_soon(home, sequence);
            }
            if is_last {
                return (gone, read);
            }
        }
    }
}

fn is_due(home: &Mailbox, now: Timestamp) -> bool {
    let mut state = home.lock();
    let first = state
        .outbound_if_any()
        .and_then(|outbound| outbound.first_expiry());
    first.is_some_and(|at| at <= now)
}

/// Returns whether the session is offline and has shared subscription messages.
fn is_offline_with_shared_rows(home: &Mailbox) -> bool {
    let has_some = |outbound: &mut Outbound| outbound.has_shared_rows();
    home.readiness() == MemberReadiness::Offline
        && home.lock().outbound_if_any().is_some_and(has_some)
}

async fn sweep(sessions: &Weak<Sessions>, cursor: &mut Option<String>) -> TaskResult {
    let Some(sessions) = sessions.upgrade() else {
        return Ok(Next::Stop);
    };
    let mut after = cursor.take();
    let pass = umbel_storage::spawn_blocking(move || (sessions.sweep(&mut after), after));
    let (backlog, next) = pass.await?;
    let has_more = next.is_some() || backlog != Backlog::default();
    *cursor = next;
    metrics::record_backlog(&backlog);
    Ok(if has_more {
        Next::After(BACKLOG_INTERVAL)
    } else {
        Next::Scheduled
    })
}
