//! Placement reconciler on the meta leader. It updates the map's target placement and moves the
//! groups toward it.
//!
//! Each round observes the nodes, asks [`placement`](umbel_core::placement) for the next steps and
//! executes them. Its only state is how long things have been stable, which times optional
//! rebalancing. Orders are fenced by the leader's term and the row's epoch, so nodes reject those
//! of an older leader.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use metrics::{counter, gauge};
use tokio::{
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval},
};
use umbel_core::{
    cluster::{ClusterMap, Command},
    ids::{NodeId, ShardId, Term},
    placement::{
        Limits, Observed, ObservedGroup, ObservedNode, Step, moving_shard_count, next_steps, target,
    },
};
use umbel_storage::nodes::Reachability;

use super::{
    messages::{Fence, LeaderReport, MetaRequest, MetaResponse, NodeReport, Order},
    service::Inner,
};
use crate::metrics::{MOVING, NODES, ORDERS};

/// Interval between rounds. It delays joins and drains, but not failovers.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(500);
/// Interval while each round leads to new steps.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// Each round asks every node, so a large cluster with nothing to do waits this long per node.
const IDLE_INTERVAL_PER_NODE: Duration = Duration::from_millis(40);
const IDLE_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// Timeout for a node's report, which is served from memory.
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of an order. A membership change waits for a replica to catch up. Unfinished orders are
/// reissued.
const ORDER_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum concurrent orders. Each is a small task for one node, which gets one at a time per
/// shard.
const ORDERS_MAX: usize = 16;

/// A slow disk has to be slower than the others' by this factor for its shards to leave.
const SLOW_DISK_FACTOR: u64 = 3;

/// Tracks how long each node and group has been unchanged.
#[derive(Default)]
pub(super) struct StabilityTracker {
    nodes: BTreeMap<NodeId, (bool, Instant)>,
    groups: BTreeMap<ShardId, (GroupShape, Instant)>,
}

/// The properties that must be unchanged for a group to count as stable.
#[derive(Clone, Debug, PartialEq, Eq)]
struct GroupShape {
    leader: NodeId,
    voters: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
}

impl StabilityTracker {
    fn node_stable_for(&mut self, node: NodeId, is_up: bool, now: Instant) -> Duration {
        let entry = self.nodes.entry(node).or_insert((is_up, now));
        if entry.0 != is_up {
            *entry = (is_up, now);
        }
        now.duration_since(entry.1)
    }

    fn group_stable_for(&mut self, shard: ShardId, shape: GroupShape, now: Instant) -> Duration {
        let entry = self
            .groups
            .entry(shard)
            .or_insert_with(|| (shape.clone(), now));
        if entry.0 != shape {
            *entry = (shape, now);
        }
        now.duration_since(entry.1)
    }
}

/// Runs the reconciler whenever this node is the meta leader.
pub(super) async fn drive(inner: Arc<Inner>) {
    let mut ticks = interval(RECONCILE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut tracker = StabilityTracker::default();
    let mut orders = Orders::default();
    let mut previous_steps = Vec::new();

    loop {
        ticks.tick().await;
        orders.reap();
        let Some(term) = inner.groups.term(ShardId::META) else {
            tracker = StabilityTracker::default();
            update_gauges(0, 0, 0);
            continue;
        };

        // A new leader must not repeat the steps of a repair that has finished.
        inner.refresh();
        let map = inner.map_cache.map();
        if map.identity.is_none() {
            continue;
        }

        let observed = observe(&inner, &map, &mut tracker).await;
        let limits = Limits {
            moving_max: inner.config.moving_max,
            ..Limits::default()
        };
        let down_nodes = observed.down_nodes(&map);
        let lost_nodes = observed.lost_nodes(&map);
        let targets = target(&map, &down_nodes, &lost_nodes);
        let steps = next_steps(&map, &targets, &observed, &limits);

        let nodes_up = observed.nodes.values().filter(|node| node.is_up).count();
        update_gauges(
            moving_shard_count(&map, &observed),
            nodes_up,
            observed.nodes.len() - nodes_up,
        );
        let pause = next_interval(&previous_steps, &steps, nodes_up);
        ticks.reset_at(umbel_storage::polling::deadline(pause));
        previous_steps.clone_from(&steps);

        for step in steps {
            execute_step(&inner, &map, term, &mut orders, step).await;
        }
        if map.has_retired_key((inner.config.clock)()) {
            submit_command(&inner, Command::ForgetGossipKeys).await;
        }
    }
}

fn next_interval(previous_steps: &[Step], steps: &[Step], node_count: usize) -> Duration {
    if steps != previous_steps {
        PROGRESS_INTERVAL
    } else if steps.is_empty() {
        let node_count = u32::try_from(node_count).unwrap_or(u32::MAX);
        (IDLE_INTERVAL_PER_NODE * node_count).clamp(RECONCILE_INTERVAL, IDLE_INTERVAL_MAX)
    } else {
        RECONCILE_INTERVAL
    }
}

/// In-flight orders, by shard and node.
#[derive(Default)]
struct Orders {
    tasks: JoinSet<(ShardId, NodeId)>,
    in_flight: BTreeSet<(ShardId, NodeId)>,
}

impl Orders {
    fn reap(&mut self) {
        while let Some(finished) = self.tasks.try_join_next() {
            match finished {
                Ok(finished) => drop(self.in_flight.remove(&finished)),
                Err(panic) => tracing::error!(%panic, "a cluster management task failed"),
            }
        }
        if self.tasks.is_empty() {
            self.in_flight.clear();
        }
    }

    fn dispatch(
        &mut self,
        inner: &Arc<Inner>,
        to: NodeId,
        shard: ShardId,
        fence: Fence,
        order: Order,
    ) {
        if self.tasks.len() >= ORDERS_MAX || !self.in_flight.insert((shard, to)) {
            return;
        }
        let inner = Arc::clone(inner);
        self.tasks.spawn(async move {
            send_order(&inner, to, shard, fence, order).await;
            (shard, to)
        });
    }
}

async fn send_order(inner: &Arc<Inner>, to: NodeId, shard: ShardId, fence: Fence, order: Order) {
    if order == Order::Retire && !inner.may_erase(shard).await {
        return;
    }

    let kind = order.kind();
    tracing::debug!(%shard, node = to.0, kind, "sending an order");
    let confirmation = if let Order::Rebuild { term } = order {
        Some(Command::Rebuilt { shard, term })
    } else {
        None
    };

    let response = if to == inner.node_id {
        Ok(inner.execute_order(fence, shard, order).await)
    } else {
        let request = MetaRequest::Order {
            fence,
            shard,
            order,
        };
        inner.call(to, &request, ORDER_TIMEOUT).await
    };

    let outcome = match response {
        Ok(MetaResponse::Done) => {
            if let Some(command) = confirmation {
                submit_command(inner, command).await;
            }
            "done"
        },
        Ok(MetaResponse::Failed(reason)) => {
            tracing::debug!(%shard, node = to.0, kind, why = %reason, "an order failed");
            "failed"
        },
        Ok(_) => "odd",
        Err(error) => {
            tracing::debug!(%shard, node = to.0, kind, %error, "an order was not answered");
            "unknown"
        },
    };
    counter!(ORDERS, "order" => kind, "outcome" => outcome).increment(1);
}

/// Executes or starts one placement step.
async fn execute_step(
    inner: &Arc<Inner>,
    map: &ClusterMap,
    term: Term,
    orders: &mut Orders,
    step: Step,
) {
    let fence_for = |shard: &ShardId| Fence {
        term,
        epoch: map.shards.get(shard).map_or(0, |row| row.epoch),
    };

    match step {
        Step::Assign {
            shard,
            replicas,
            learners,
            epoch,
        } => {
            let command = Command::Assign {
                shard,
                replicas,
                learners,
                epoch,
            };
            submit_command(inner, command).await;
        },
        Step::Drained { node } => submit_command(inner, Command::Drained { node }).await,
        Step::Host { node, shard } => {
            orders.dispatch(inner, node, shard, fence_for(&shard), Order::Host);
        },
        Step::Retire { node, shard } => {
            orders.dispatch(inner, node, shard, fence_for(&shard), Order::Retire);
        },
        Step::Rebuild { shard, rebuild } => {
            let order = Order::Rebuild { term: rebuild.term };
            orders.dispatch(inner, rebuild.source, shard, fence_for(&shard), order);
        },
        Step::Change {
            leader,
            shard,
            voters,
            learners,
        } => {
            let order = Order::Change { voters, learners };
            orders.dispatch(inner, leader, shard, fence_for(&shard), order);
        },
        Step::Transfer { leader, shard, to } => {
            orders.dispatch(
                inner,
                leader,
                shard,
                fence_for(&shard),
                Order::Transfer { to },
            );
        },
    }
}

async fn submit_command(inner: &Arc<Inner>, command: Command) {
    // A row that changed meanwhile is handled in the next round.
    if let Err(error) = inner.submit(command).await {
        tracing::debug!(%error, "cannot commit a placement step");
    }
}

/// Collects the reports of all connected nodes.
pub(super) async fn observe(
    inner: &Arc<Inner>,
    map: &ClusterMap,
    tracker: &mut StabilityTracker,
) -> Observed {
    let peers = inner.transport.peers().borrow().clone();
    let is_up = |node: NodeId| {
        node == inner.node_id
            || peers
                .iter()
                .any(|peer| peer.node == node && peer.reachability == Reachability::Connected)
    };
    let members: Vec<NodeId> = map.members().map(|(id, _)| id).collect();

    let mut requests = JoinSet::new();
    for node in members.iter().copied().filter(|node| is_up(*node)) {
        let inner = Arc::clone(inner);
        requests.spawn(async move {
            if node == inner.node_id {
                return (node, Some(inner.node_report()));
            }
            match inner
                .call(node, &MetaRequest::Observe, OBSERVE_TIMEOUT)
                .await
            {
                Ok(MetaResponse::Observed(report)) => (node, Some(report)),
                Ok(_) | Err(_) => (node, None),
            }
        });
    }

    let mut reports = BTreeMap::new();
    while let Some(joined) = requests.join_next().await {
        if let Ok((node, Some(report))) = joined {
            reports.insert(node, report);
        }
    }

    let now = Instant::now();
    let unhealthy = unhealthy_nodes(&reports);
    let mut observed = Observed {
        cut_links: inner.links.status.borrow().cuts_for_placement(map),
        ..Observed::default()
    };
    for node in members {
        let is_up = is_up(node);
        let report = reports.get(&node);
        let observation = ObservedNode {
            is_up,
            unchanged_for: tracker.node_stable_for(node, is_up, now),
            hosted_shards: report.map(|report| report.hosted.clone()),
            is_unhealthy: unhealthy.contains(&node),
        };
        observed.nodes.insert(node, observation);
    }

    for (shard, (leader, leader_report)) in leaders(&reports) {
        let shape = GroupShape {
            leader,
            voters: leader_report.voters.clone(),
            learners: leader_report.learners.clone(),
        };
        let observation = ObservedGroup {
            leader,
            voters: leader_report.voters.clone(),
            learners: leader_report.learners.clone(),
            joint: leader_report.joint,
            caught_up: leader_report.caught_up.clone(),
            stable_for: tracker.group_stable_for(shard, shape, now),
        };
        observed.groups.insert(shard, observation);
    }

    observed
}

/// Determines each group's leader. Among conflicting claims, the highest term wins.
fn leaders(reports: &BTreeMap<NodeId, NodeReport>) -> BTreeMap<ShardId, (NodeId, &LeaderReport)> {
    let mut leaders: BTreeMap<ShardId, (NodeId, &LeaderReport)> = BTreeMap::new();
    for (node, report) in reports {
        for leader_report in &report.leader_reports {
            let newest = leaders
                .entry(leader_report.shard)
                .or_insert((*node, leader_report));
            if leader_report.term > newest.1.term {
                *newest = (*node, leader_report);
            }
        }
    }
    leaders
}

/// Returns the nodes that should own no shards: their disk is full, or slow and much slower than
/// the others. Moving shards does not help if all disks are slow.
fn unhealthy_nodes(reports: &BTreeMap<NodeId, NodeReport>) -> BTreeSet<NodeId> {
    let is_unhealthy = |node: &NodeId, report: &NodeReport| {
        let others = reports.iter().filter(|(other, _)| *other != node);
        let mut others: Vec<u64> = others.map(|(_, other)| other.sync_ms).collect();
        others.sort_unstable();
        let median = others.get(others.len() / 2).copied().unwrap_or_default();
        report.is_disk_full
            || (report.is_disk_slow && report.sync_ms >= median.saturating_mul(SLOW_DISK_FACTOR))
    };
    let unhealthy = reports
        .iter()
        .filter(|(node, report)| is_unhealthy(node, report));
    unhealthy.map(|(node, _)| *node).collect()
}

/// Sets the placement gauges. Non-leaders report 0, so the maximum over all nodes is correct.
fn update_gauges(moving_shards: usize, nodes_up: usize, nodes_down: usize) {
    #[expect(
        clippy::cast_precision_loss,
        reason = "counts of nodes and shards are small"
    )]
    let to_gauge_value = |count: usize| count as f64;
    gauge!(MOVING).set(to_gauge_value(moving_shards));
    gauge!(NODES, "state" => "up").set(to_gauge_value(nodes_up));
    gauge!(NODES, "state" => "down").set(to_gauge_value(nodes_down));
}

impl Order {
    fn kind(&self) -> &'static str {
        match self {
            Self::Host => "host",
            Self::Retire => "retire",
            Self::Rebuild { .. } => "rebuild",
            Self::Change { .. } => "change",
            Self::Transfer { .. } => "transfer",
        }
    }
}

impl Inner {
    /// Builds this node's report of replicas and disk health.
    pub(super) fn node_report(&self) -> NodeReport {
        let hosted: BTreeSet<ShardId> = self.groups.hosted().into_iter().collect();
        let leader_reports = hosted.iter().filter_map(|shard| {
            let term = self.groups.term(*shard)?;
            let members = self.groups.members(*shard)?;
            Some(LeaderReport {
                shard: *shard,
                term,
                voters: members.voters,
                learners: members.learners,
                joint: members.joint,
                caught_up: members.caught_up,
            })
        });

        let health = self.groups.health();
        NodeReport {
            leader_reports: leader_reports.collect(),
            hosted,
            is_disk_full: health.is_disk_full,
            sync_ms: u64::try_from(health.sync_stats.average.as_millis()).unwrap_or(u64::MAX),
            is_disk_slow: health.sync_stats.is_slow,
        }
    }

    /// Executes an order unless a newer one has fenced it.
    pub(super) async fn execute_order(
        &self,
        fence: Fence,
        shard: ShardId,
        order: Order,
    ) -> MetaResponse {
        {
            let mut fences = self.fences.lock();
            let newest_fence = fences.entry(shard).or_insert(fence);
            if fence < *newest_fence {
                return MetaResponse::Failed("a newer order replaced this one".to_owned());
            }
            *newest_fence = fence;
        }

        // Erasing a replica is irreversible, so also check the epoch in the local map.
        self.refresh();
        let row_epoch = self
            .map_cache
            .map()
            .shards
            .get(&shard)
            .map(|row_epoch| row_epoch.epoch);
        if order == Order::Retire && row_epoch.is_some_and(|epoch| epoch > fence.epoch) {
            return MetaResponse::Failed("the row has changed since".to_owned());
        }

        let groups = &self.groups;
        let result = match order {
            Order::Host => groups.host(shard).await,
            Order::Rebuild { term } => self.rebuild(shard, term).await,
            Order::Retire => groups.retire(shard).await,
            Order::Change { voters, learners } => {
                groups.change_members(shard, voters, learners).await
            },
            Order::Transfer { to } => groups.transfer(shard, to).await,
        };
        match result {
            Ok(()) => MetaResponse::Done,
            Err(reason) => MetaResponse::Failed(reason),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn led(shard: u16, term: u64) -> LeaderReport {
        LeaderReport {
            shard: ShardId(shard),
            term: Term(term),
            voters: BTreeSet::new(),
            learners: BTreeSet::new(),
            joint: false,
            caught_up: BTreeSet::new(),
        }
    }

    #[test]
    fn rounds_are_frequent_during_progress_and_rare_in_a_large_idle_cluster() {
        let steps = [Step::Drained { node: NodeId(1) }];
        assert_eq!(next_interval(&[], &steps, 60), PROGRESS_INTERVAL);
        assert_eq!(next_interval(&steps, &steps, 60), RECONCILE_INTERVAL);
        assert_eq!(next_interval(&[], &[], 9), RECONCILE_INTERVAL);
        assert_eq!(next_interval(&[], &[], 60), IDLE_INTERVAL_MAX);
    }

    #[test]
    fn the_leader_with_the_higher_term_wins() {
        let node_report = |leader_reports: Vec<LeaderReport>| NodeReport {
            leader_reports,
            ..NodeReport::default()
        };
        let reports = BTreeMap::from([
            (NodeId(1), node_report(vec![led(0, 5), led(1, 2)])),
            (NodeId(2), node_report(vec![led(0, 4), led(1, 3)])),
        ]);
        let leaders = leaders(&reports);
        assert_eq!(leaders[&ShardId(0)].0, NodeId(1));
        assert_eq!(leaders[&ShardId(1)].0, NodeId(2));
    }

    #[test]
    fn f17_a_node_with_a_full_or_much_slower_disk_is_unfit() {
        let disk = |slow, sync_ms| NodeReport {
            sync_ms,
            is_disk_slow: slow,
            ..NodeReport::default()
        };
        let unhealthy_among = |disks: [NodeReport; 3]| {
            let reports = (1..).map(NodeId).zip(disks).collect();
            let unhealthy = unhealthy_nodes(&reports).into_iter().map(|node| node.0);
            unhealthy.collect::<Vec<u64>>()
        };
        let no_nodes: [u64; 0] = [];
        assert_eq!(
            unhealthy_among([disk(true, 300), disk(false, 8), disk(false, 0)]),
            [1]
        );
        assert_eq!(
            unhealthy_among([disk(true, 300), disk(true, 400), disk(false, 8)]),
            no_nodes
        );
        assert_eq!(
            unhealthy_among([disk(true, 300), disk(false, 90), disk(false, 150)]),
            no_nodes
        );
        assert_eq!(
            unhealthy_among([disk(false, 300), disk(false, 8), disk(false, 8)]),
            no_nodes
        );
        let full = NodeReport {
            is_disk_full: true,
            ..NodeReport::default()
        };
        assert_eq!(unhealthy_among([disk(false, 5), full, disk(false, 5)]), [2]);
    }

    #[test]
    fn stability_time_resets_on_a_change() {
        let mut memory = StabilityTracker::default();
        let start = Instant::now();
        let later = start + Duration::from_secs(3);
        assert_eq!(
            memory.node_stable_for(NodeId(1), true, start),
            Duration::ZERO
        );
        assert_eq!(
            memory.node_stable_for(NodeId(1), true, later),
            Duration::from_secs(3)
        );
        assert_eq!(
            memory.node_stable_for(NodeId(1), false, later),
            Duration::ZERO
        );
        let shape = |leader| GroupShape {
            leader: NodeId(leader),
            voters: BTreeSet::new(),
            learners: BTreeSet::new(),
        };
        memory.group_stable_for(ShardId(1), shape(1), start);
        assert_eq!(
            memory.group_stable_for(ShardId(1), shape(1), later),
            Duration::from_secs(3)
        );
        assert_eq!(
            memory.group_stable_for(ShardId(1), shape(2), later),
            Duration::ZERO
        );
    }
}
