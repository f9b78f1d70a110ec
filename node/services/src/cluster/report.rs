//! Node status reports. These are wire types: append new variants and fields, and add a variant to
//! change a layout.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use umbel_cluster::{ClockOffset, Health, Members, Role, ShardStatus};
use umbel_core::{
    ids::{NodeId, ShardId, Term},
    placement::LinkStatus,
    time::Timestamp,
};

/// Status that a node reports about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeReport {
    pub version: String,
    /// Process start time.
    pub started_at: Timestamp,
    pub connections: u64,
    /// The node's replicas, including that of the meta group.
    #[serde(rename = "copies")]
    pub replicas: Vec<ReplicaReport>,
    /// Descriptions of node-wide problems.
    #[serde(rename = "ailments")]
    pub problems: Vec<String>,
}

/// Reported when the disk rejects writes. Peers match this exact text, so do not change it.
const DISK_FULL_MESSAGE: &str = "its disk is full, or rejects writes for the reason that its `/readyz` gives: \
                    free disk space, and it resumes automatically; meanwhile other nodes own its \
                    shards if they have room";

/// Peers match this exact text, so do not change it.
const PARTITION_MESSAGE: &str = "it is unready and disconnects its clients because of a partition";

impl NodeReport {
    pub(super) fn is_partitioned(&self) -> bool {
        self.problems
            .iter()
            .any(|problem| problem == PARTITION_MESSAGE)
    }

    /// Returns `true` if the node's disk rejects writes.
    pub(super) fn is_full(&self) -> bool {
        self.problems
            .iter()
            .any(|problem| problem == DISK_FULL_MESSAGE)
    }
}

/// Describes disk problems.
pub(super) fn describe_disk_problems(disk: Health) -> Vec<String> {
    let sync_ms = disk.sync_stats.average.as_millis();
    let slow_message = format!(
        "its disk is slow (a sync takes {sync_ms} ms): its shards move to faster nodes, if there are any"
    );
    let problems = [
        (disk.is_disk_full, DISK_FULL_MESSAGE.to_owned()),
        (disk.sync_stats.is_slow, slow_message),
    ];
    let problems = problems.into_iter().filter(|(is_present, _)| *is_present);
    problems.map(|(_, message)| message).collect()
}

/// Describes the network faults of one node.
pub(super) fn describe_cut_links(node: NodeId, links: &LinkStatus) -> Vec<String> {
    let peers = links.cuts.iter().filter_map(|link| link.peer_of(node));
    let cuts = peers.map(|peer| {
        format!(
            "its link to node {peer} is cut, although both nodes run: check firewalls and routes"
        )
    });
    cuts.chain(links.partition.map(|_| PARTITION_MESSAGE.to_owned()))
        .collect()
}

/// Describes the largest clock offset to a peer.
pub(super) fn describe_clock_skew(largest_offset: ClockOffset) -> String {
    format!(
        "its clock is {} that of node {}: times in shadows and logs are wrong, and certificates \
         and logins are accepted too early or too long; set it with chrony or NTP",
        format_clock_offset(-largest_offset.ahead_ms),
        largest_offset.node
    )
}

/// Formats a clock offset, such as "1.5 s behind".
pub fn format_clock_offset(ahead_ms: i64) -> String {
    let tenths_of_second = ahead_ms.unsigned_abs() / 100;
    let direction = if ahead_ms < 0 { "behind" } else { "ahead of" };
    format!(
        "{}.{} s {direction}",
        tenths_of_second / 10,
        tenths_of_second % 10
    )
}

/// Status of one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaReport {
    pub shard: ShardId,
    /// Name of the replica's Raft role.
    pub role: String,
    /// The term in which the node owns the shard and serves.
    pub term: Option<Term>,
    /// Last entry applied.
    pub applied: u64,
    /// Last entry in the log.
    pub last_log: Option<u64>,
    /// Reason for the quarantine, if any.
    #[serde(rename = "damage")]
    pub quarantine_reason: Option<String>,
    /// Voters and learners according to this replica. A new voter counts as a learner until joint consensus ends.
    pub members: Option<(Vec<NodeId>, Vec<NodeId>)>,
}

impl ReplicaReport {
    pub(crate) fn new(status: ShardStatus, members: Option<Members>) -> Self {
        let to_vec = |nodes: BTreeSet<NodeId>| nodes.into_iter().collect();
        // A replica on probation does not vote.
        let role = if status.probation && status.role == Role::Follower {
            Role::Learner
        } else {
            status.role
        };

        Self {
            shard: status.shard,
            role: role.as_str().to_owned(),
            term: status.term,
            applied: status.applied,
            last_log: status.last_log,
            quarantine_reason: status.quarantined,
            members: members.map(|members| {
                (
                    to_vec(&members.voters - &members.new_voters),
                    to_vec(&members.learners | &members.new_voters),
                )
            }),
        }
    }

    /// Returns `true` if the replica takes part in its Raft group.
    pub(super) fn is_running(&self) -> bool {
        self.quarantine_reason.is_none() && self.role != Role::Stopped.as_str()
    }

    /// Returns `true` if the replica claims leadership, even if it does not serve yet.
    pub(super) fn is_leader(&self) -> bool {
        self.role == Role::Owner.as_str()
    }
}
