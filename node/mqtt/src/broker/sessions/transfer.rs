//! Pauses the reassignment of shared subscription rows while their shard is transferred.
//!
//! A reassignment offers a message to another member and then deletes its row. If the owner changes
//! between the two steps, the next owner offers the message again. Receipts cannot prevent that,
//! because the second offer can go to another shard or node.

use std::{sync::Arc, time::Duration};

use tokio::{sync::watch, time::timeout};
use umbel_core::ids::ShardId;
use umbel_storage::ledger::TransferGuard;

use super::Sessions;
use crate::broker::{
    mailbox::Mailbox,
    ticket::{Outcome, start},
};

/// Maximum delay of a transfer. A slow disk or a silent peer may be the reason for the transfer.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
struct Counts {
    permits: usize,
    pauses: usize,
}

/// The running reassignments and transfers of one shard.
#[derive(Debug)]
pub(super) struct ReassignmentGate(watch::Sender<Counts>);

impl Default for ReassignmentGate {
    fn default() -> Self {
        Self(watch::Sender::new(Counts::default()))
    }
}

/// Delays a transfer. Held from the start of an offer until it fails or its row is deleted.
#[derive(Debug)]
pub(super) struct ReassignmentPermit(watch::Sender<Counts>);

impl Drop for ReassignmentPermit {
    fn drop(&mut self) {
        self.0.send_modify(|counts| counts.permits -= 1);
    }
}

struct Pause(watch::Sender<Counts>);

impl Drop for Pause {
    fn drop(&mut self) {
        self.0.send_modify(|counts| counts.pauses -= 1);
    }
}

impl Sessions {
    pub(crate) fn register_transfer_hook(self: &Arc<Self>) {
        let weak = Arc::downgrade(self);
        self.common.ledger.set_transfer_hook(Box::new(move |shard| {
            let sessions = weak.upgrade();
            Box::pin(async move {
                let pause = match sessions {
                    Some(sessions) => sessions.pause_reassignments(shard).await,
                    None => None,
                };
                Box::new(pause) as TransferGuard
            })
        }));
    }

    /// Returns `None` during a transfer, and while this node could not delete the session's rows.
    pub(super) fn begin_reassignment(&self, session: &Mailbox) -> Option<ReassignmentPermit> {
        let gate = &self
            .reassignment_gates
            .get(usize::from(session.shard().0))?
            .0;
        let is_open = gate.send_if_modified(|counts| {
            counts.permits += usize::from(counts.pauses == 0);
            counts.pauses == 0
        });
        let permit = is_open.then(|| ReassignmentPermit(gate.clone()))?;
        // Checked last, because a whole transfer can pass before the permit exists.
        self.may_write(session).then_some(permit)
    }

    /// Stops new offers, and waits until the reassigned and acknowledged rows are deleted.
    async fn pause_reassignments(self: Arc<Self>, shard: ShardId) -> Option<Pause> {
        let gate = self.reassignment_gates.get(usize::from(shard.0))?.0.clone();
        let mut changes = gate.subscribe();
        gate.send_modify(|counts| counts.pauses += 1);
        let pause = Pause(gate);

        let time_limit = self.common.config.timeout_scale.apply(PAUSE_TIMEOUT);
        let finished = async move {
            drop(changes.wait_for(|counts| counts.permits == 0).await);
            // A separate task, because the timeout must not cancel the deletions.
            let deletions = start(Box::pin(async move {
                self.delete_now().await;
                Outcome::Done
            }));
            deletions.outcome().await
        };
        if timeout(time_limit, finished).await.is_err() {
            tracing::warn!(%shard, "timed out deleting delivered messages before a shard transfer: the next owner may repeat them");
        }
        Some(pause)
    }
}
