//! Leadership transfer without waiting for the lease to expire.
//!
//! openraft 0.9 has no transfer. Its followers reject votes during the lease of a *committed* vote
//! (`handle_vote_req`), so the owner must clear that lease:
//!
//! 1. It stops serving ([`Group::term`] is `None`) and waits until the target has its whole log.
//! 2. It gives up its lease permanently ([`super::super::lease`]).
//! 3. It and the other voters adopt a higher, uncommitted vote ([`RaftRequest::Release`]), which
//!    ends its leadership.
//! 4. It tells the target to campaign immediately ([`RaftRequest::TakeOver`]).
//!
//! No commit is lost, because the target wins a normal election with the usual log check. The lease
//! is safe because its holder gives it up before any follower acts. If messages are lost after step
//! 2, the shard has no owner until the next regular election.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
};

use metrics::counter;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use umbel_core::ids::NodeId;
use umbel_storage::crash;

use super::{
    Group,
    members::{ChangeError, ReplicationProgress},
};
use crate::{
    metrics as names,
    raft::{
        mux::{CallError, Mux},
        rpc::{RaftRequest, RaftResponse},
    },
};

/// Allows proposals again when dropped.
pub(super) struct Fence<'a>(&'a Group);

impl Drop for Fence<'_> {
    fn drop(&mut self) {
        self.0.fenced.store(false, Ordering::Release);
    }
}

impl Group {
    /// Rejects proposals until the guard is dropped.
    pub(super) fn fence(&self) -> Fence<'_> {
        self.fenced.store(true, Ordering::Release);
        Fence(self)
    }

    /// Transfers ownership to another voter, rejecting proposals meanwhile. After an error, either
    /// nothing changed or the next owner is not yet known.
    pub(crate) async fn transfer(self: &Arc<Self>, to: NodeId) -> Result<(), ChangeError> {
        let _only = self
            .changing
            .try_lock()
            .map_err(|_held| ChangeError::Busy)?;
        self.hand_over(to).await
    }

    /// Transfers ownership to any caught-up voter with disk space. Without a quorum that has space,
    /// the shard stays here and remains readable, because a new owner cannot serve before its first
    /// commit.
    pub(crate) async fn transfer_to_any(self: Arc<Self>) {
        let Some(members) = self.members() else {
            return;
        };
        let roomy = self.voters_with_space(&members.voters).await;
        if roomy.len() * 2 <= members.voters.len() {
            return;
        }
        for heir in roomy.intersection(&members.caught_up) {
            match self.transfer(*heir).await {
                Ok(()) => return,
                Err(error) => {
                    tracing::debug!(shard = %self.id, node = heir.0, %error, "the shard stays");
                },
            }
        }
    }

    /// Returns the other voters that have disk space for commands.
    pub(super) async fn voters_with_space(&self, voters: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let others = voters.iter().filter(|voter| voter.0 != self.node);
        let mut roomy = BTreeSet::new();
        for voter in others.copied() {
            if self.peer_has_space(voter).await {
                roomy.insert(voter);
            }
        }
        roomy
    }

    /// Older releases do not support this request and are assumed to have space.
    async fn peer_has_space(&self, heir: NodeId) -> bool {
        let Some(mux) = &self.mux else { return false };
        let within = self.config.election_min;
        let asked = mux.call(heir, self.id.0, &RaftRequest::HasRoom, None, within);
        let answer = asked.await;
        if let Ok(RaftResponse::Done(has_room)) = answer {
            mux.record_disk_space(heir, has_room);
        }
        matches!(
            answer,
            Ok(RaftResponse::Done(true)) | Err(CallError::UnexpectedResponse)
        )
    }

    /// Performs a transfer. The caller must hold `changing`.
    pub(super) async fn hand_over(self: &Arc<Self>, to: NodeId) -> Result<(), ChangeError> {
        let outcome = self.try_hand_over(to).await;
        let result = if outcome.is_ok() { "done" } else { "failed" };
        counter!(names::TRANSFERS, "result" => result).increment(1);
        outcome
    }

    async fn try_hand_over(self: &Arc<Self>, to: NodeId) -> Result<(), ChangeError> {
        let leader = self.leased_leader().ok_or_else(|| self.not_leader())?;
        if to.0 == self.node {
            return Ok(());
        }
        let (Some(mux), Some(members)) = (self.mux.clone(), self.members()) else {
            return Err(ChangeError::NotMember(to));
        };
        if !members.voters.contains(&to) {
            return Err(ChangeError::NotMember(to));
        }
        if !mux.is_connected(to) {
            return Err(ChangeError::Unreachable(to));
        }
        let deadline = Instant::now()
            + self
                .config
                .timeout_scale
                .apply(self.config.changes.transfer);
        // Keep serving while the target is still far behind.
        self.wait_caught_up(&[to], self.config.changes.lag_entries, deadline)
            .await?;
        self.wait_electable(&mux, to, deadline).await?;
        let fence = self.fence();
        // Wait for the in-flight batch, which the target must also have.
        let written = tokio::time::timeout_at(deadline, self.writing.lock()).await;
        let _written = written.map_err(|_late| ChangeError::Busy)?;
        self.wait_caught_up(&[to], 0, deadline).await?;
        if self.leased_leader() != Some(leader) {
            return Err(self.not_leader());
        }
        let vote = self.server.borrow().vote;
        self.lease.relinquish(leader);
        crash::point("transfer.yielded");
        let mut asked = JoinSet::new();
        let others = members
            .voters
            .iter()
            .filter(|voter| **voter != to && voter.0 != self.node);
        for voter in others.copied() {
            let (mux, group, within) = (Arc::clone(&mux), self.id.0, self.config.heartbeat);
            asked.spawn(async move {
                let ask = RaftRequest::Release { vote: vote.into() };
                mux.call(voter, group, &ask, None, within).await
            });
        }
        while asked.join_next().await.is_some() {}
        // Wait only briefly, because a slow disk may be the reason for the transfer. The lease is
        // already given up, and the target's election also ends this leadership.
        let group = Arc::clone(self);
        let mut forgetting = tokio::spawn(async move { group.clear_leader(leader).await });
        drop(timeout(self.config.heartbeat, &mut forgetting).await);
        crash::point("transfer.forgotten");
        let ask = RaftRequest::TakeOver { vote: vote.into() };
        let within = self.config.election_min;
        let outcome = mux.call(to, self.id.0, &ask, None, within).await;
        drop(fence);
        match outcome {
            Ok(RaftResponse::Done(true)) => Ok(()),
            Ok(_) => Err(ChangeError::Unreachable(to)),
            Err(error) => {
                tracing::warn!(shard = %self.id, node = to.0, %error, "the new shard owner did not respond");
                Err(ChangeError::Unreachable(to))
            },
        }
    }

    /// Waits for the mutual boot check ([`crate::rollback_guard`]). A node that just started cannot
    /// be elected before it, so a transfer would leave the shard without an owner.
    async fn wait_electable(
        &self,
        mux: &Mux,
        heir: NodeId,
        deadline: Instant,
    ) -> Result<(), ChangeError> {
        while !mux.verified_peers().has_mutually(heir) {
            if Instant::now() >= deadline {
                return Err(ChangeError::Unreachable(heir));
            }
            if self.leased_leader().is_none() {
                return Err(self.not_leader());
            }
            sleep(self.config.heartbeat / 16).await;
        }
        Ok(())
    }

    pub(super) async fn wait_caught_up(
        &self,
        nodes: &[NodeId],
        lag: u64,
        deadline: Instant,
    ) -> Result<(), ChangeError> {
        let mut metrics = self.raft.data_metrics();
        loop {
            let behind = {
                let now = metrics.borrow_and_update();
                let progress = ReplicationProgress::new(&now);
                nodes
                    .iter()
                    .find(|node| !progress.has_caught_up(**node, lag))
                    .copied()
            };
            let Some(behind) = behind else { return Ok(()) };
            if self.leased_leader().is_none() {
                return Err(self.not_leader());
            }
            match tokio::time::timeout_at(deadline, metrics.changed()).await {
                Ok(Ok(())) => {},
                Ok(Err(_)) => return Err(self.not_leader()),
                Err(_) => return Err(ChangeError::NotCaughtUp(behind)),
            }
        }
    }
}
