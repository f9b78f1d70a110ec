//! Probation: a replica that may have lost data does not vote until it has caught up.
//!
//! This applies after a disk rollback or wipe ([`crate::rollback_guard`]), and to every empty
//! replica, which may have been a voter before. Probation survives restarts. It ends when the
//! replica has applied an entry that a leader committed in its own term. All earlier commits
//! precede that entry, including those that this replica acknowledged and lost.

use std::sync::{Arc, atomic::Ordering};

use openraft::{EmptyNode, LeaderId, Membership};
use umbel_core::ids::{NodeId, ShardId};
use umbel_storage::{
    Reachability,
    log::{GroupId, GroupLog, Meta},
};

use super::Group;
use crate::{
    codec::encode_meta,
    identity,
    raft::{mux::CallError, rpc::RaftRequest, types::EntryId},
};

/// Persists the probation flag. The replica need not be running.
pub(crate) async fn store_probation(
    log: &dyn GroupLog,
    shard: ShardId,
    on_probation: bool,
) -> Result<(), String> {
    let bytes = encode_meta(on_probation).map_err(|error| error.to_string())?;
    identity::set(log, GroupId(u64::from(shard.0)), Meta::Probation, bytes).await
}

impl Group {
    /// Returns `true` if the replica may neither vote nor campaign.
    pub(crate) fn is_on_probation(&self) -> bool {
        self.is_on_probation.load(Ordering::Acquire)
    }

    /// Starts probation durably. A sole voter stops serving, and campaigns again only if no peer
    /// has a replica. See [`Group::confirm_sole_voter`].
    pub(crate) async fn begin_probation(&self) -> Result<(), String> {
        self.is_on_probation.store(true, Ordering::Release);
        self.persist_probation(true).await
    }

    /// Returns `true` if this node leads as sole voter while on probation. That leadership ends
    /// permanently, and the ticker steps down. Checked on every use, because the self-vote may have
    /// been in flight when probation began.
    pub(super) fn leads_on_probation(
        &self,
        leader: LeaderId<u64>,
        members: &Membership<u64, EmptyNode>,
    ) -> bool {
        let in_doubt = self.is_on_probation() && members.voter_ids().eq([self.node]);
        if in_doubt {
            self.lease.relinquish(leader);
        }
        in_doubt
    }

    /// Ends a sole voter's probation if no connected peer has a replica. Such a replica would mean
    /// that the local membership may be outdated.
    pub(super) async fn confirm_sole_voter(&self) -> bool {
        let Some(mux) = &self.mux else { return true };
        let connected_peers: Vec<NodeId> = {
            let peers = mux.transport().peers();
            let peers = peers.borrow();
            let connected = peers
                .iter()
                .filter(|peer| peer.reachability == Reachability::Connected);
            connected.map(|peer| peer.node).collect()
        };
        if connected_peers.is_empty() {
            return false;
        }

        for peer_id in connected_peers {
            let timeout = self.config.election_min;
            let response = mux.call(peer_id, self.id.0, &RaftRequest::Ready, None, timeout);
            if !matches!(response.await, Err(CallError::NoGroup)) {
                return false;
            }
        }

        let is_cleared = self.persist_probation(false).await.is_ok();
        if is_cleared {
            self.is_on_probation.store(false, Ordering::Release);
        }
        is_cleared
    }

    async fn persist_probation(&self, on_probation: bool) -> Result<(), String> {
        store_probation(self.log.as_ref(), self.machine.shard(), on_probation).await
    }

    /// Ends probation once a commit from the leader's own term is applied.
    pub(super) fn maybe_end_probation(
        self: &Arc<Self>,
        leader: LeaderId<u64>,
        committed: Option<EntryId>,
    ) {
        if !self.is_on_probation() {
            return;
        }
        let leader_commit = committed.filter(|id| id.leader_id == leader);
        let applied_index = self.machine.progress().applied_index;
        if leader_commit.is_none_or(|id| applied_index < id.index) {
            return;
        }

        // Clear the flag on disk first. A crash in between only repeats the catch-up.
        let group = Arc::clone(self);
        tokio::spawn(async move {
            if group.persist_probation(false).await.is_ok() {
                group.is_on_probation.store(false, Ordering::Release);
                tracing::info!(shard = %group.id, "the replica has caught up and can vote");
            }
        });
    }
}
