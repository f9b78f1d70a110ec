//! Drops queued messages of withdrawn executions, so that a device which resumes its session does not receive them.

use std::sync::Arc;

use umbel_core::rollouts::execution::Obsolete;
use umbel_storage::spawn_blocking;

use super::Sessions;
use crate::broker::{
    delivery::cost,
    mailbox::Mailbox,
    metrics::{self, DropReason},
    outbound::Row,
    retry::RetryPolicy,
};

/// Rows read at a time.
const PAGE: usize = 256;

impl Sessions {
    /// See [`Outbox::drop_obsolete`](umbel_actors::ports::Outbox::drop_obsolete).
    pub(crate) async fn drop_obsolete(self: Arc<Self>, obsolete: Vec<Obsolete>) -> bool {
        let mut queues = Vec::new();
        for entry in obsolete {
            if !self.is_shard_ready(self.common.shard_of(&entry.device)) {
                return false;
            }
            let session = self.durable.get(&entry.device);
            let session = session.filter(|session| !session.is_connected());
            let next_sequence = session.as_ref().and_then(|session| {
                let mut state = session.lock();
                state.outbound_if_any().map(|queue| queue.next_sequence())
            });
            if let (Some(session), Some(next_sequence)) = (session, next_sequence) {
                queues.push((session, next_sequence, entry));
            }
        }
        if queues.is_empty() {
            return true;
        }

        // A message that was published a moment ago cannot be read before its row is committed.
        for _ in RetryPolicy::attempts() {
            if queues
                .iter()
                .all(|(session, next_sequence, _)| is_stored(session, *next_sequence))
            {
                break;
            }
            RetryPolicy::pause().await;
        }

        let sessions = Arc::clone(&self);
        let task = spawn_blocking(move || {
            for (session, _, obsolete) in &queues {
                sessions.drop_from_queue(session, obsolete);
            }
        });
        let is_done = task.await.is_ok();
        self.delete_now().await;
        is_done
    }

    fn drop_from_queue(&self, session: &Arc<Mailbox>, obsolete: &Obsolete) {
        let base_sequence = session.lock().outbound_if_any().map(|queue| queue.base());
        let Some(mut after) = base_sequence else {
            return;
        };

        loop {
            let (page, is_last_page) = self.read_queue(session, after, PAGE);
            let Some(last) = page.last() else {
                return;
            };
            after = last.sequence;

            let rows = page.iter().filter(|row| obsolete.matches(&row.message));
            let rows: Vec<_> = rows
                .map(|row| Row {
                    sequence: row.sequence,
                    cost_bytes: cost(&row.message),
                    qos: row.qos,
                    released: row.released,
                })
                .collect();

            let removed = {
                let mut state = session.lock();
                if state.ended {
                    return;
                }
                // Also rows that may have been sent: after a restart, the first rows of every queue count as sent.
                let queue = state.outbound_if_any();
                queue.map_or_else(Vec::new, |queue| queue.expire(&rows, true))
            };

            metrics::dropped(DropReason::Withdrawn, removed.len());
            for sequence in removed {
                self.delete_soon(session, sequence);
            }
            if is_last_page {
                return;
            }
        }
    }
}

/// Whether all rows below this sequence number are committed.
fn is_stored(session: &Mailbox, next_sequence: u64) -> bool {
    let mut state = session.lock();
    let queue = state.outbound_if_any();
    queue.is_none_or(|queue| queue.is_settled_below(next_sequence))
}
