//! Group membership and membership changes.

use std::{collections::BTreeSet, fmt, sync::Arc};

use openraft::{
    ChangeMembers, EmptyNode, ServerState,
    error::{ChangeMembershipError, ClientWriteError, RaftError},
    metrics::RaftDataMetrics,
    raft::ClientWriteResponse,
};
use thiserror::Error;
use tokio::time::{Instant, sleep, timeout};
use umbel_core::{cluster::ReplicaLog, ids::NodeId};
use umbel_storage::crash;

use super::Group;
use crate::raft::{
    rpc::{RaftRequest, RaftResponse},
    types::Types,
};

/// Steps of one change: adding, two of a joint change, two more where it has to be finished first, removing.
const STEPS_MAX: usize = 8;

/// The membership of a shard's group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Members {
    /// During joint consensus, includes the old and the new voters.
    pub voters: BTreeSet<NodeId>,
    /// Non-voting replicas.
    pub learners: BTreeSet<NodeId>,
    /// The group is in joint consensus. An interrupted change must be requested again.
    pub joint: bool,
    /// The voters that joint consensus adds. The group still needs a quorum of the others.
    pub new_voters: BTreeSet<NodeId>,
    /// Nodes that have all entries but a few. Only the owner knows; empty elsewhere.
    pub caught_up: BTreeSet<NodeId>,
}

/// The result of a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Changed {
    /// The membership was changed.
    Done,
    /// The membership already matched.
    Unchanged,
}

/// A membership change or transfer that failed or is incomplete. It is safe to retry.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ChangeError {
    /// This node does not host the shard.
    #[error("this node does not host the shard")]
    NotHosted,
    /// This node does not own the shard.
    #[error("this node does not own the shard{}", OwnerHint(.0))]
    NotLeader(Option<NodeId>),
    /// Another change of this shard is in progress.
    #[error("another change is in progress")]
    Busy,
    /// A new replica did not catch up in time. Replication continues.
    #[error("node {0} has not caught up")]
    NotCaughtUp(NodeId),
    /// A required node or a quorum did not respond in time.
    #[error("node {0} does not answer")]
    Unreachable(NodeId),
    /// The node is no voter of the shard.
    #[error("node {0} is not a voter of the shard")]
    NotMember(NodeId),
    /// The change would leave the shard without an up-to-date quorum.
    #[error("the shard would be left without enough voters: {0}")]
    Unsafe(&'static str),
    /// The replica could not be started or erased.
    #[error("replica: {0}")]
    Replica(String),
}

struct OwnerHint<'a>(&'a Option<NodeId>);

impl fmt::Display for OwnerHint<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(node) => write!(f, "; the owner may be node {node}"),
            None => Ok(()),
        }
    }
}

/// Replication progress, known on the leader.
pub(super) struct ReplicationProgress<'a>(&'a RaftDataMetrics<u64>);

impl<'a> ReplicationProgress<'a> {
    pub(super) fn new(metrics: &'a RaftDataMetrics<u64>) -> Self {
        Self(metrics)
    }

    pub(super) fn has_caught_up(&self, node: NodeId, lag_max: u64) -> bool {
        let last_index = self.0.last_log.map_or(0, |id| id.index);
        let replicas = self.0.replication.as_ref();
        replicas
            .and_then(|replicas| replicas.get(&node.0))
            .and_then(|matching| matching.as_ref())
            .is_some_and(|matching| matching.index.saturating_add(lag_max) >= last_index)
    }
}

impl Group {
    /// The membership as known locally. `None` until this replica has received one.
    pub(crate) fn members(&self) -> Option<Members> {
        let server_metrics = self.server_metrics.borrow().clone();
        let members = server_metrics.membership_config.membership();
        let voters: BTreeSet<NodeId> = members.voter_ids().map(NodeId).collect();
        if voters.is_empty() {
            return None;
        }

        let learners: BTreeSet<NodeId> = members.learner_ids().map(NodeId).collect();
        let data_metrics = self.raft.data_metrics();
        let data_metrics = data_metrics.borrow();
        let progress = ReplicationProgress::new(&data_metrics);
        let is_leader = server_metrics.state == ServerState::Leader;
        let caught_up = voters
            .iter()
            .chain(&learners)
            .filter(|node| {
                is_leader && progress.has_caught_up(**node, self.config.membership.lag_entries)
            })
            .copied()
            .collect();

        let old_voters = members.get_joint_config().first()?;
        let new_voters = voters.iter().filter(|node| !old_voters.contains(&node.0));
        Some(Members {
            new_voters: new_voters.copied().collect(),
            voters,
            learners,
            joint: members.get_joint_config().len() > 1,
            caught_up,
        })
    }

    /// Returns the state that decides an election.
    pub(crate) fn replica_log(&self) -> ReplicaLog {
        let members = Arc::clone(&self.server_metrics.borrow().membership_config);
        let voters = members.membership().get_joint_config().iter();
        ReplicaLog {
            last_log_id: self
                .last_id()
                .map(|id| (id.leader_id.term, NodeId(id.leader_id.node_id), id.index)),
            voters: voters
                .map(|set| set.iter().copied().map(NodeId).collect())
                .collect(),
            may_vote: !self.is_on_probation(),
            is_owner: self.term().is_some(),
        }
    }

    /// Returns the Raft term of the latest membership entry.
    pub(crate) fn membership_term(&self) -> u64 {
        let id = *self.server_metrics.borrow().membership_config.log_id();
        id.map_or(0, |id| id.leader_id.term)
    }

    /// Builds a `NotLeader` error with a leader hint.
    pub(super) fn not_leader(&self) -> ChangeError {
        let hint = self.leader().map(|leader| NodeId(leader.node_id));
        ChangeError::NotLeader(hint.filter(|node| node.0 != self.node))
    }

    /// Changes the membership in individually safe steps: add learners and wait for them to catch
    /// up, replace the voters through joint consensus, then remove the remaining nodes.
    pub(crate) async fn change_members(
        self: &Arc<Self>,
        voters: &BTreeSet<NodeId>,
        learners: &BTreeSet<NodeId>,
    ) -> Result<Changed, ChangeError> {
        let _change_guard = self
            .change_lock
            .try_lock()
            .map_err(|_locked| ChangeError::Busy)?;
        if voters.is_empty() {
            return Err(ChangeError::Unsafe("no voter would remain"));
        }

        let deadline = Instant::now() + self.config.membership.catch_up_timeout;
        for step in 0..STEPS_MAX {
            if self.leased_leader().is_none() {
                return Err(self.not_leader());
            }
            let members = self.members().ok_or_else(|| self.not_leader())?;
            if !self
                .change_step(&members, voters, learners, deadline)
                .await?
            {
                let changed = if step == 0 {
                    Changed::Unchanged
                } else {
                    Changed::Done
                };
                return Ok(changed);
            }
        }
        Err(ChangeError::Busy)
    }

    /// One step; false if there is none left.
    async fn change_step(
        self: &Arc<Self>,
        current: &Members,
        voters: &BTreeSet<NodeId>,
        learners: &BTreeSet<NodeId>,
        deadline: Instant,
    ) -> Result<bool, ChangeError> {
        let current_nodes: BTreeSet<NodeId> =
            current.voters.union(&current.learners).copied().collect();
        let target_nodes: BTreeSet<NodeId> = voters.union(learners).copied().collect();
        let missing_nodes: Vec<NodeId> = target_nodes.difference(&current_nodes).copied().collect();
        if !missing_nodes.is_empty() {
            let nodes = missing_nodes
                .iter()
                .map(|node| (node.0, EmptyNode {}))
                .collect();
            self.propose_change(ChangeMembers::AddNodes(nodes)).await?;
            return Ok(true);
        }

        if current.joint || current.voters != *voters {
            let new_voters: Vec<NodeId> = voters.difference(&current.voters).copied().collect();
            self.wait_caught_up(&new_voters, self.config.membership.lag_entries, deadline)
                .await?;
            self.wait_ready(&new_voters, deadline).await?;
            self.check_quorum(voters)?;

            if !voters.contains(&NodeId(self.node)) {
                return self.transfer_before_removal(current, voters).await;
            }
            let ids = voters.iter().map(|node| node.0).collect();
            self.propose_change(ChangeMembers::ReplaceAllVoters(ids))
                .await?;
            return Ok(true);
        }

        let excess_nodes: BTreeSet<u64> = current_nodes
            .difference(&target_nodes)
            .map(|node| node.0)
            .collect();
        if !excess_nodes.is_empty() {
            self.propose_change(ChangeMembers::RemoveNodes(excess_nodes))
                .await?;
            return Ok(true);
        }
        Ok(false)
    }

    /// Waits until the new voters have left probation, because the quorum must not depend on
    /// replicas that cannot vote.
    async fn wait_ready(&self, nodes: &[NodeId], deadline: Instant) -> Result<(), ChangeError> {
        let Some(mux) = &self.mux else { return Ok(()) };
        for node in nodes.iter().copied() {
            loop {
                let timeout = self.config.election_min;
                let response = mux
                    .call(node, self.id.0, &RaftRequest::Ready, None, timeout)
                    .await;
                if matches!(response, Ok(RaftResponse::Done(true))) {
                    break;
                }

                if Instant::now() >= deadline {
                    return Err(ChangeError::NotCaughtUp(node));
                }
                if self.leased_leader().is_none() {
                    return Err(self.not_leader());
                }
                sleep(self.config.heartbeat / 4).await;
            }
        }
        Ok(())
    }

    /// Transfers leadership before this node is removed, to avoid a leader outside its own group.
    /// The caller must retry on the new leader.
    async fn transfer_before_removal(
        self: &Arc<Self>,
        current: &Members,
        voters: &BTreeSet<NodeId>,
    ) -> Result<bool, ChangeError> {
        let remaining_voters: Vec<NodeId> = voters.intersection(&current.voters).copied().collect();
        let successor = remaining_voters
            .iter()
            .find(|node| current.caught_up.contains(node))
            .or_else(|| remaining_voters.first());
        if let Some(successor) = successor {
            self.hand_over(*successor).await?;
            return Err(ChangeError::NotLeader(Some(*successor)));
        }

        // No current voter stays, so first add the new voters while keeping this node.
        let ids = voters
            .iter()
            .map(|node| node.0)
            .chain([self.node])
            .collect();
        self.propose_change(ChangeMembers::ReplaceAllVoters(ids))
            .await?;
        Ok(true)
    }

    /// Checks that a quorum of the new voters is caught up, so that the change can commit without
    /// losing entries.
    fn check_quorum(&self, voters: &BTreeSet<NodeId>) -> Result<(), ChangeError> {
        let data_metrics = self.raft.data_metrics();
        let data_metrics = data_metrics.borrow();
        let progress = ReplicationProgress::new(&data_metrics);
        let lag_max = self.config.membership.lag_entries;
        let caught_up_count = voters
            .iter()
            .filter(|node| node.0 == self.node || progress.has_caught_up(**node, lag_max))
            .count();

        if caught_up_count > voters.len() / 2 {
            Ok(())
        } else {
            Err(ChangeError::Unsafe("most of the new voters are far behind"))
        }
    }

    /// Commits one membership change, including both phases of joint consensus.
    async fn propose_change(
        &self,
        change: ChangeMembers<u64, EmptyNode>,
    ) -> Result<(), ChangeError> {
        let time_limit = self
            .config
            .timeout_scale
            .apply(self.config.membership.step_timeout);
        crash::point("members.before");
        let proposal = self.raft.change_membership(change, true);
        let outcome: Result<ClientWriteResponse<Types>, _> = timeout(time_limit, proposal)
            .await
            .map_err(|_elapsed| ChangeError::Busy)?;
        crash::point("members.changed");

        let index = match outcome {
            Ok(response) => response.log_id.index,
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {
                return Err(self.not_leader());
            },
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => {
                return Err(match error {
                    ChangeMembershipError::InProgress(_) => ChangeError::Busy,
                    ChangeMembershipError::EmptyMembership(_) => {
                        ChangeError::Unsafe("no voter would remain")
                    },
                    ChangeMembershipError::LearnerNotFound(missing) => {
                        ChangeError::NotMember(NodeId(missing.node_id))
                    },
                });
            },
            Err(RaftError::Fatal(_)) => {
                self.quarantine_if_stopped();
                return Err(ChangeError::NotLeader(None));
            },
        };

        // Wait for the metrics to show the change, because the next step reads them.
        let mut server_metrics = self.server_metrics.clone();
        let metrics_update = server_metrics.wait_for(|server_metrics| {
            let log_id = server_metrics.membership_config.log_id();
            log_id.is_some_and(|log_id| log_id.index >= index)
                || server_metrics.state != ServerState::Leader
        });
        drop(timeout(time_limit, metrics_update).await);
        Ok(())
    }
}
