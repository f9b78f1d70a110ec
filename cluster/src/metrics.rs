//! Names of this crate's metrics, and handles registered once: a lookup per proposal would cost more than the
//! proposal's own bookkeeping.

use std::time::Duration;

use metrics::{
    Counter, Gauge, Histogram, Unit, counter, describe_counter, describe_gauge, describe_histogram,
    gauge, histogram,
};
use umbel_storage::ProposeError;

/// 1 while this node rejects credentials because it cannot confirm that its catalog is current.
pub const CATALOG_STALE: &str = "umbel_cluster_catalog_stale";
pub const CUT_LINKS: &str = "umbel_cluster_cut_links";
pub const PARTITIONED: &str = "umbel_cluster_partitioned";
/// Groups of this node by `state`: owned, other, quarantined.
pub const GROUPS: &str = "umbel_shard_groups";
/// Completed proposals, by `outcome`.
pub const PROPOSALS: &str = "umbel_shard_proposals_total";
/// Commands in one log entry.
pub const BATCH_COMMANDS: &str = "umbel_shard_batch_commands";
/// Commands that wait, over all shards.
pub const QUEUED: &str = "umbel_shard_queued_commands";
/// Time from proposing a batch to applying it.
pub const COMMIT: &str = "umbel_shard_commit_seconds";
/// Time from a proposal to its response.
pub const PROPOSAL: &str = "umbel_shard_proposal_seconds";
/// Snapshots, by `result`: done, failed.
pub const SNAPSHOTS: &str = "umbel_shard_snapshots_total";
/// Duration of a snapshot, checkpoint included.
pub const SNAPSHOT: &str = "umbel_shard_snapshot_seconds";
/// Shards whose state was rebuilt while the node ran.
pub const REBUILDS: &str = "umbel_shard_rebuilds_total";
/// Times this node stood for election, by `outcome`: won, lost (not enough votes), denied (others would not vote).
pub const ELECTIONS: &str = "umbel_shard_elections_total";
/// Step-downs after a lost quorum.
pub const STEP_DOWNS: &str = "umbel_shard_step_downs_total";
/// Leases that expired because no quorum responded in time.
pub const LEASES_LOST: &str = "umbel_shard_leases_lost_total";
/// Delay of the heartbeat tick. High values mean that the node is overloaded.
pub const TICK_DELAY: &str = "umbel_shard_look_delay_seconds";
/// Factor by which this node extends silence timeouts because its own timers are late.
pub const LOCAL_HEALTH: &str = "umbel_cluster_local_health_multiplier";
/// Times this node handed a shard to another, by `result`: done, failed.
pub const TRANSFERS: &str = "umbel_shard_transfers_total";
/// Snapshots sent to other members, by `result`: done, failed.
pub const SNAPSHOTS_SENT: &str = "umbel_shard_snapshots_sent_total";
/// Replicas that cannot vote because they may have lost data.
pub const PROBATION: &str = "umbel_shard_probation";
/// Join requests, by `outcome`: admitted, refused, limited.
pub const JOINS: &str = "umbel_cluster_joins_total";
/// Orders of the meta leader to groups, by `order` and `result`.
pub const ORDERS: &str = "umbel_cluster_orders_total";
/// Shards that have not reached their target placement, according to the meta leader.
pub const MOVING: &str = "umbel_cluster_moving_shards";
/// Nodes of the cluster map by `state`.
pub const NODES: &str = "umbel_cluster_nodes";

/// Registers the metric descriptions.
pub fn describe() {
    describe_gauge!(CUT_LINKS, "Links that are down although both nodes run");
    describe_gauge!(PARTITIONED, "1 while a partition makes this node unready");
    describe_gauge!(
        CATALOG_STALE,
        "1 while this node cannot confirm that its catalog is current"
    );

    describe_counter!(
        JOINS,
        "Join requests from new nodes, by outcome (admitted, refused, limited)"
    );
    // Export the series at 0, so that monitoring sees the first increase.
    for outcome in ["admitted", "refused", "limited"] {
        counter!(JOINS, "outcome" => outcome).increment(0);
    }

    describe_counter!(ORDERS, "Meta leader orders to Raft groups, by outcome");
    describe_gauge!(
        MOVING,
        "Shards that have not reached their target placement, according to the meta group leader"
    );
    describe_gauge!(NODES, "Nodes in the cluster map, by state");

    crate::gossip::metrics::describe();
    crate::link::metrics::describe();

    describe_gauge!(
        GROUPS,
        "Shard Raft groups on this node, by state (owned, other, quarantined)"
    );
    describe_counter!(PROPOSALS, "Raft proposals completed, by outcome");
    describe_histogram!(BATCH_COMMANDS, "Commands per Raft log entry");
    describe_gauge!(QUEUED, "Commands waiting to be proposed, across all shards");
    describe_histogram!(
        COMMIT,
        Unit::Seconds,
        "Time to commit and apply one Raft log entry"
    );
    describe_histogram!(
        PROPOSAL,
        Unit::Seconds,
        "Time from proposing a command to its response"
    );

    describe_counter!(SNAPSHOTS, "Shard snapshots, by result");
    describe_histogram!(SNAPSHOT, Unit::Seconds, "Time to take one shard snapshot");

    describe_counter!(
        ELECTIONS,
        "Shard elections in which this node was a candidate, by outcome (won, lost, denied)"
    );
    describe_counter!(
        STEP_DOWNS,
        "Times this node stepped down as shard owner because no quorum responded"
    );
    describe_counter!(
        LEASES_LOST,
        "Times this node's lease as shard owner expired because no quorum responded in time"
    );

    describe_histogram!(
        TICK_DELAY,
        Unit::Seconds,
        "Delay of the periodic tick that sends the heartbeats of all Raft groups"
    );
    describe_gauge!(
        LOCAL_HEALTH,
        "Factor (1 to 6) by which this node extends its failure-detection timeouts because it is running slowly itself"
    );

    describe_counter!(TRANSFERS, "Outgoing shard ownership transfers, by result");
    describe_counter!(SNAPSHOTS_SENT, "Snapshots sent to replicas, by result");
    describe_gauge!(
        PROBATION,
        "Replicas that cannot vote because they may have lost data"
    );
    describe_counter!(REBUILDS, "Corrupt shards rebuilt without a restart");
}

/// Pre-registered metric handles.
pub(crate) struct ShardMetrics {
    applied: Counter,
    not_owner: Counter,
    busy: Counter,
    storage_full: Counter,
    too_large: Counter,
    quarantined: Counter,
    unknown: Counter,
    batch_commands: Histogram,
    commit_latency: Histogram,
    proposal_latency: Histogram,
    snapshots_done: Counter,
    snapshots_failed: Counter,
    snapshot_duration: Histogram,
    rebuilds: Counter,
    queued: Gauge,
    groups_owned: Gauge,
    groups_other: Gauge,
    groups_quarantined: Gauge,
    probation: Gauge,
}

impl ShardMetrics {
    /// Registers every handle.
    pub(crate) fn new() -> Self {
        let outcome_counter = |name: &'static str| counter!(PROPOSALS, "outcome" => name);
        Self {
            applied: outcome_counter("applied"),
            not_owner: outcome_counter("not_owner"),
            busy: outcome_counter("busy"),
            storage_full: outcome_counter("storage_full"),
            too_large: outcome_counter("too_large"),
            quarantined: outcome_counter("quarantined"),
            unknown: outcome_counter("unknown"),
            batch_commands: histogram!(BATCH_COMMANDS),
            commit_latency: histogram!(COMMIT),
            proposal_latency: histogram!(PROPOSAL),
            snapshots_done: counter!(SNAPSHOTS, "result" => "done"),
            snapshots_failed: counter!(SNAPSHOTS, "result" => "failed"),
            snapshot_duration: histogram!(SNAPSHOT),
            rebuilds: counter!(REBUILDS),
            queued: gauge!(QUEUED),
            groups_owned: gauge!(GROUPS, "state" => "owned"),
            groups_other: gauge!(GROUPS, "state" => "other"),
            groups_quarantined: gauge!(GROUPS, "state" => "quarantined"),
            probation: gauge!(PROBATION),
        }
    }

    /// Counts a command that was rejected before queuing.
    pub(crate) fn record_rejection(&self, error: ProposeError) {
        self.outcome_counter(Err(error)).increment(1);
    }

    /// Records the outcome and latency of a queued command.
    pub(crate) fn record_proposal(&self, outcome: Result<(), ProposeError>, elapsed: Duration) {
        self.outcome_counter(outcome).increment(1);
        self.proposal_latency.record(elapsed);
    }

    /// Counts an entry.
    pub(crate) fn record_batch(
        &self,
        command_count: usize,
        elapsed: Duration,
        outcome: Result<(), ProposeError>,
    ) {
        if outcome.is_ok() {
            self.commit_latency.record(elapsed);
            self.batch_commands
                .record(u32::try_from(command_count).unwrap_or(u32::MAX));
        }
    }

    /// Counts a snapshot.
    pub(crate) fn snapshot(&self, succeeded: bool, elapsed: Duration) {
        if succeeded {
            self.snapshots_done.increment(1);
            self.snapshot_duration.record(elapsed);
        } else {
            self.snapshots_failed.increment(1);
        }
    }

    /// Counts a shard rebuilt while the node ran.
    pub(crate) fn rebuilt(&self) {
        self.rebuilds.increment(1);
    }

    /// Updates the node-wide gauges.
    pub(crate) fn set_totals(&self, totals: Totals) {
        self.queued.set(to_gauge_value(totals.queued_commands));
        self.groups_owned.set(to_gauge_value(totals.owned));
        self.groups_other.set(to_gauge_value(totals.not_owned));
        self.groups_quarantined
            .set(to_gauge_value(totals.quarantined));
        self.probation.set(to_gauge_value(totals.on_probation));
    }

    fn outcome_counter(&self, outcome: Result<(), ProposeError>) -> &Counter {
        match outcome {
            Ok(()) => &self.applied,
            Err(ProposeError::NotOwner) => &self.not_owner,
            Err(ProposeError::Busy) => &self.busy,
            Err(ProposeError::StorageFull) => &self.storage_full,
            Err(ProposeError::TooLarge) => &self.too_large,
            Err(ProposeError::Quarantined) => &self.quarantined,
            Err(ProposeError::Unknown) => &self.unknown,
        }
    }
}

/// Totals across all shards.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    /// Commands waiting.
    pub(crate) queued_commands: usize,
    /// Groups this node owns.
    pub(crate) owned: usize,
    /// Groups it does not own.
    pub(crate) not_owned: usize,
    pub(crate) quarantined: usize,
    /// Groups that may not vote.
    pub(crate) on_probation: usize,
}

fn to_gauge_value(number: usize) -> f64 {
    u32::try_from(number).unwrap_or(u32::MAX).into()
}
