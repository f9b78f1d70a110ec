//! A batch on its way to a majority.

use std::{sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use openraft::{
    LeaderId,
    error::{ClientWriteError, RaftError},
};
use tokio::time::{Instant, timeout};
use umbel_storage::Refusal;

use super::Group;
use crate::raft::types::{Payload, Verdict};

/// How long a batch may wait for members that answer and store nothing, as those do whose disks are full: as long as a
/// client waits for an update of its shadow.
const STORED_WITHIN: Duration = Duration::from_secs(8);

/// A batch that was given up: the last entry of the log then, in whose leadership, and what others hear until it is stored.
#[derive(Clone, Copy, Debug)]
pub(super) struct Overdue {
    leader: LeaderId<u64>,
    index: u64,
    refusal: Refusal,
}

impl Group {
    /// Commits a batch and applies it. At most one call at a time, so that a batch never waits in openraft. Without a
    /// majority the answer is [`Refusal::Unknown`] when the lease is over for a moment, or when the members keep it and
    /// store nothing: because most have no room, or for [`STORED_WITHIN`]. It must not hang. From then on, until they do, it
    /// is [`Refusal::StorageFull`] or [`Refusal::Busy`].
    pub(crate) async fn commit(&self, batch: Bytes) -> Result<(), Refusal> {
        let _writing = self.writing.lock().await;
        if self.fenced.load(Ordering::Acquire) {
            return Err(Refusal::NotOwner);
        }
        if let Some(refusal) = self.overdue() {
            return Err(refusal);
        }
        // Known from another batch or group: what could not be stored is not begun.
        if self.had_no_room() && self.lacks_room().await {
            return Err(Refusal::StorageFull);
        }
        let truncations = self.common.truncations.load(Ordering::Acquire);
        let mut write = std::pin::pin!(self.raft.client_write(Payload(batch)));
        let begun = Instant::now();
        let mut silent: Option<Instant> = None;
        let mut ask_at = begun + self.config.election_max;
        let outcome = loop {
            if let Ok(outcome) = timeout(self.config.heartbeat, &mut write).await {
                break outcome;
            }
            if cfg!(feature = "plant-ack-alone") {
                // The bug that `umbel-chaos cluster` has to find: acknowledged before a majority has it.
                return Ok(());
            }
            if let Some(leader) = self.speaks_as() {
                silent = None;
                if Instant::now() < ask_at {
                    continue;
                }
                ask_at = Instant::now() + self.config.election_max;
                if self.lacks_room().await {
                    self.give_up(leader, Refusal::StorageFull);
                    return Err(Refusal::Unknown);
                }
                if begun.elapsed() >= STORED_WITHIN && self.has_others() {
                    self.give_up(leader, Refusal::Busy);
                    return Err(Refusal::Unknown);
                }
            } else if silent.get_or_insert_with(Instant::now).elapsed() >= self.config.heartbeat {
                return Err(Refusal::Unknown);
            }
        };
        match outcome {
            Ok(response) => match response.data {
                Verdict::Applied => Ok(()),
                Verdict::Fenced => Err(Refusal::NotOwner),
            },
            // The same answer for "never appended" and "appended, and removed by the next leader". A removed
            // entry may still be on another node and commit there, if that leader falls in turn.
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))
                if self.common.truncations.load(Ordering::Acquire) == truncations =>
            {
                Err(Refusal::NotOwner)
            },
            Err(RaftError::APIError(_)) => Err(Refusal::Unknown),
            Err(RaftError::Fatal(_)) => {
                self.notice_end();
                Err(Refusal::Unknown)
            },
        }
    }

    /// Whether writes are refused because most members store nothing.
    pub(crate) fn refuses_writes(&self) -> bool {
        self.overdue().is_some() || self.had_no_room()
    }

    /// Whether anybody else votes here.
    fn has_others(&self) -> bool {
        let server = self.server.borrow();
        server
            .membership_config
            .membership()
            .voter_ids()
            .nth(1)
            .is_some()
    }

    /// Whether so many members had no room when they were last asked that nothing can be stored by a majority.
    fn had_no_room(&self) -> bool {
        // Asked before every batch.
        let Some(mux) = self.mux.as_ref().filter(|mux| mux.knows_full()) else {
            return false;
        };
        let Some(members) = self.members() else {
            return false;
        };
        let full = members.voters.iter().filter(|voter| mux.was_full(**voter));
        is_short(members.voters.len() - full.count(), members.voters.len())
    }

    /// Asks the members whether it is for want of room that nothing is stored.
    async fn lacks_room(&self) -> bool {
        let (Some(mux), Some(members)) = (&self.mux, self.members()) else {
            return false;
        };
        let roomy = self.with_room(&members.voters).await;
        let is_full = members.voters.iter().any(|voter| mux.was_full(*voter));
        is_full && is_short(roomy.len() + 1, members.voters.len())
    }

    fn give_up(&self, leader: LeaderId<u64>, refusal: Refusal) {
        tracing::warn!(
            shard = %self.id,
            why = %refusal,
            "a quorum of replicas does not store writes: the shard rejects writes until they recover"
        );
        let index = self.last_log().unwrap_or_default();
        *self.overdue.lock() = Some(Overdue {
            leader,
            index,
            refusal,
        });
    }

    /// What to answer while a batch that was given up still waits for a majority. One of an older leadership is not waited
    /// for: its entry may be gone.
    fn overdue(&self) -> Option<Refusal> {
        let mut overdue = self.overdue.lock();
        let applied = self.machine.progress().applied;
        let waits = |given_up: &Overdue| {
            given_up.index > applied && self.speaks_as() == Some(given_up.leader)
        };
        *overdue = overdue.filter(waits);
        overdue.map(|given_up| given_up.refusal)
    }
}

/// Whether so many are no majority.
const fn is_short(some: usize, of: usize) -> bool {
    some * 2 <= of
}
