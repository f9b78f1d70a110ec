//! Configuration of a node's Raft groups.

use std::{fmt, time::Duration};

use thiserror::Error;
use umbel_core::{ids::NodeId, timeouts::TimeoutScale};
use umbel_storage::Boot;

use crate::{codec, link::ELECTION_TIMEOUT, raft::types::NODE_MAX};

/// Settings of [`crate::Shards`].
#[derive(Clone, Debug)]
pub struct Config {
    /// This node. Below 2^24: its id is part of every owner's term.
    pub node: NodeId,
    /// How many shards the cluster has; fixed when it was created.
    pub shards: u16,
    pub limits: Limits,
    /// The runtime that proposes commands, if it is not that of the Raft groups.
    pub proposer_runtime: Option<tokio::runtime::Handle>,
    /// Leader heartbeat interval.
    pub heartbeat: Duration,
    /// Lower bound of the random election timeout that follows the lease of a silent owner.
    pub election_min: Duration,
    /// Upper bound of the election timeout. Also the lease duration.
    pub election_max: Duration,
    /// Allowance for clock drift: the owner's lease ends this much earlier than its followers
    /// assume.
    pub lease_margin: Duration,
    /// Applies to all timeouts except the election timeouts, which are used as given.
    pub timeout_scale: TimeoutScale,
    pub snapshots: SnapshotConfig,
    pub membership: MembershipPolicy,
    /// The boot number, if [`crate::begin_boot`] was already called.
    pub boot: Option<Boot>,
}

/// The settings that must never change for a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub node: NodeId,
    /// The cluster's number of shards.
    pub shards: u16,
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "node {} of a cluster with {} shards",
            self.node.0, self.shards
        )
    }
}

/// Thresholds and timeouts for membership changes and leadership transfers.
#[derive(Clone, Copy, Debug)]
pub struct MembershipPolicy {
    /// Maximum lag at which a replica counts as caught up.
    pub lag_entries: u64,
    /// Timeout for a new replica to catch up. After it, replication continues and the change is
    /// retried.
    pub catch_up_timeout: Duration,
    /// Commit timeout for each step.
    pub step_timeout: Duration,
    /// Timeout of a leadership transfer, after which the owner resumes.
    pub transfer_timeout: Duration,
}

/// Bounds of the queue and the batches of each shard.
#[expect(clippy::struct_field_names, reason = "each field is a maximum")]
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum queued commands per shard. Further commands fail as busy, because a longer queue
    /// only adds latency.
    pub queue_commands_max: usize,
    /// Bytes that may wait in a shard; 64 shards bound the node's memory at 512 MiB by default.
    pub queue_bytes_max: usize,
    /// Commands in one log entry. One flush serves them all; more add latency and no throughput.
    pub batch_commands_max: usize,
    /// Bytes in one log entry, unless a single command is larger.
    pub batch_bytes_max: usize,
    /// Maximum bytes per command. It exceeds the largest MQTT message and shadow, so only a bug can
    /// reach it.
    pub command_bytes_max: usize,
}

/// Snapshot and log compaction policy.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotConfig {
    /// Number of entries that triggers a snapshot.
    pub entries: u64,
    /// Batch bytes that trigger a snapshot. Bounds the replay after a restart.
    pub bytes: u64,
    /// Entries retained before the snapshot for a slightly lagging peer. The number is small
    /// because entries can be large and there are many shards.
    pub tail_entries: u64,
    /// Retained entries if there are peers, for which a few thousand entries are cheaper than a
    /// snapshot.
    pub peer_tail_entries: u64,
    /// Byte limit for `peer_tail_entries`, estimated from recently applied entries.
    pub peer_tail_bytes: u64,
    /// Interval between checks for a due snapshot.
    pub check_interval: Duration,
    /// Retry delay after a failure, usually a full disk.
    pub retry_delay: Duration,
}

impl SnapshotConfig {
    /// Whether a log of this length should be replaced, given the size of the last snapshot.
    ///
    /// A snapshot rewrites the whole shard. With fixed thresholds, the cost of filling a shard would
    /// be quadratic. They therefore grow until the log may reach a quarter of the snapshot.
    pub(crate) fn is_due(&self, entries: u64, bytes: u64, snapshot_bytes: u64) -> bool {
        let factor = (snapshot_bytes / 4 / self.bytes.max(1)).max(1);
        entries / factor >= self.entries || bytes / factor >= self.bytes
    }
}

impl Config {
    pub(crate) const fn identity(&self) -> Identity {
        Identity {
            node: self.node,
            shards: self.shards,
        }
    }

    /// The default settings for a node.
    pub fn new(node: NodeId, shards: u16) -> Self {
        Self {
            node,
            shards,
            limits: Limits::default(),
            proposer_runtime: None,
            heartbeat: Duration::from_millis(150),
            election_min: Duration::from_millis(450),
            election_max: ELECTION_TIMEOUT,
            lease_margin: Duration::from_millis(90),
            timeout_scale: TimeoutScale::default(),
            snapshots: SnapshotConfig::default(),
            membership: MembershipPolicy::default(),
            boot: None,
        }
    }

    /// Lease duration, measured from the send time of a request that a quorum acknowledged.
    pub(crate) fn lease(&self) -> Duration {
        self.election_max
            .saturating_sub(self.timeout_scale.apply(self.lease_margin))
    }

    /// Validates the settings that cannot change once groups are running.
    pub(crate) fn check(&self) -> Result<(), ConfigError> {
        let limits = &self.limits;
        let entry_bytes_max = limits
            .batch_bytes_max
            .saturating_add(limits.command_bytes_max);

        let problem = if self.node.0 > NODE_MAX {
            Some(("node id", "is above 16777215"))
        } else if self.shards == 0 {
            Some(("shards", "is 0"))
        } else if self.election_min <= self.heartbeat || self.election_max <= self.election_min {
            Some((
                "election timeout",
                "must satisfy heartbeat < minimum < maximum",
            ))
        } else if self.lease() < self.heartbeat.saturating_mul(2) {
            Some(("lease", "is shorter than two heartbeats"))
        } else if limits.queue_commands_max == 0 || limits.batch_commands_max == 0 {
            Some(("limits", "must allow at least one command"))
        } else if limits.queue_bytes_max < limits.command_bytes_max {
            Some(("queue bytes", "is below the largest command"))
        } else if entry_bytes_max > codec::RECORD_BYTES_MAX / 2 {
            Some((
                "batch bytes plus command bytes",
                "exceeds the maximum size of a log entry (16 MiB)",
            ))
        } else {
            None
        };

        problem.map_or(Ok(()), |(setting, reason)| {
            Err(ConfigError {
                setting,
                what: reason,
            })
        })
    }
}

/// An invalid setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("{setting} {what}")]
pub struct ConfigError {
    setting: &'static str,
    what: &'static str,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            queue_commands_max: 4096,
            queue_bytes_max: 8 << 20,
            batch_commands_max: 1024,
            batch_bytes_max: 1 << 20,
            command_bytes_max: 4 << 20,
        }
    }
}

impl Default for SnapshotConfig {
    fn default() -> Self {
        Self {
            entries: 20_000,
            bytes: 32 << 20,
            tail_entries: 16,
            peer_tail_entries: 4096,
            peer_tail_bytes: 4 << 20,
            check_interval: Duration::from_secs(1),
            retry_delay: Duration::from_secs(10),
        }
    }
}

impl Default for MembershipPolicy {
    fn default() -> Self {
        Self {
            lag_entries: 64,
            catch_up_timeout: Duration::from_mins(1),
            step_timeout: Duration::from_secs(5),
            transfer_timeout: Duration::from_secs(2),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_snapshots_of_a_growing_shard_write_a_small_multiple_of_its_size() {
        let policy = SnapshotConfig::default();
        let (mut snapshot, mut written) = (0, 0);
        for size in (1..=1_024_u64).map(|mib| mib << 20) {
            if policy.is_due(1, size - snapshot, snapshot) {
                snapshot = size;
                written += size;
            }
        }
        assert!(snapshot >= 768 << 20, "{snapshot}");
        assert!(written < 7 << 30, "{written}");
    }
}
