//! Removes what has expired and nobody asks for: messages in queues of absent clients, and retained messages. Looks, too, for
//! messages of shared groups that wait for members which are [away].
//!
//! Each owner sweeps what it owns, a budget at a time, so that neither the disk nor publishers wait for it.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use umbel_actors::tasks::{Next, Task, TaskResult};
use umbel_core::{ids::ShardId, share::Standing, time::Timestamp};

use super::{Sessions, offline_members};
use crate::broker::{
    delivery::cost,
    mailbox::Mailbox,
    metrics::{self, Drop},
    outbound::{Outbound, Row},
};

/// Between two passes when nothing waits.
const EVERY: Duration = Duration::from_secs(1);

/// Between two passes when more waits.
const AGAIN_AFTER: Duration = Duration::from_millis(100);

/// Rows of queues that are read in one pass, about: a queue is read to its end.
const ROWS: usize = 2_000;

/// Rows read at a time.
const PAGE: usize = 256;

/// What waits for the next pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Backlog {
    /// Queues with expired messages.
    pub(crate) queues: usize,
    /// Expired retained messages that were found.
    pub(crate) retained: usize,
}

impl Sessions {
    /// See [`Broker::start_upkeep`](crate::broker::Broker::start_upkeep).
    pub(crate) fn start_upkeep(self: &Arc<Self>) {
        if !self.homes.is_following() {
            let sessions = Arc::clone(self);
            drop(tokio::task::spawn_blocking(move || {
                for shard in (0..sessions.common.ledger.shards()).map(ShardId) {
                    sessions.adopt_sessions(shard);
                }
            }));
        }
        let state = (Weak::clone(&self.this), None);
        Task::new("mqtt_expiry")
            .every(EVERY)
            .spawn(state, |(sessions, cursor)| {
                Box::pin(sweep(sessions, cursor))
            })
            .detach();
    }

    /// One pass; `after` is the topic up to which retained messages were looked at. Reads the disk.
    pub(crate) fn sweep(&self, after: &mut Option<String>) -> Backlog {
        let now = self.common.now();
        let (mut due, mut away) = (Vec::new(), Vec::new());
        self.homes.for_each(|home| {
            if is_due(home, now) {
                due.push(Arc::clone(home));
            }
            if away.len() < offline_members::LOOKED_AT_MAX && has_messages_of_groups(home) {
                away.push(Arc::clone(home));
            }
        });
        self.offer_of_absent(away);
        let (mut read, mut queues) = (0, due.len());
        for home in due {
            if read >= ROWS {
                break;
            }
            read += self.sweep_queue(&home, false).1;
            queues -= 1;
        }
        let (next, retained) = self.routing.retained.sweep(after.as_deref(), now);
        *after = next;
        Backlog { queues, retained }
    }

    /// A queue is full: whether removing what expired in it made room.
    pub(crate) fn make_room(&self, home: &Arc<Mailbox>) -> bool {
        let now = self.common.now();
        let may_help = home.is_home() && {
            let mut state = home.lock();
            let outbound = state.outbound_if_any();
            outbound.is_some_and(|outbound| outbound.has_expired(now))
        };
        may_help && self.sweep_queue(home, true).0 > 0
    }

    /// Removes what expired in one queue. Says how many messages went, and how many rows were read.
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
            let (expired, alive): (Vec<_>, Vec<_>) =
                page.iter().partition(|row| moment.is_after(&row.message));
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
            metrics::dropped(Drop::Expired, removed.len());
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

/// Whether a member of a shared group is away, and messages of the group wait for it.
fn has_messages_of_groups(home: &Mailbox) -> bool {
    let has_some = |outbound: &mut Outbound| outbound.has_shared_rows();
    home.standing() == Standing::Away && home.lock().outbound_if_any().is_some_and(has_some)
}

async fn sweep(sessions: &Weak<Sessions>, cursor: &mut Option<String>) -> TaskResult {
    let Some(sessions) = sessions.upgrade() else {
        return Ok(Next::Stop);
    };
    let mut after = cursor.take();
    let pass = tokio::task::spawn_blocking(move || (sessions.sweep(&mut after), after));
    let (backlog, next) = pass.await?;
    let has_more = next.is_some() || backlog != Backlog::default();
    *cursor = next;
    metrics::record_backlog(&backlog);
    Ok(if has_more {
        Next::After(AGAIN_AFTER)
    } else {
        Next::Scheduled
    })
}
