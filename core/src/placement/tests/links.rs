//! F9: cut links and isolated nodes.

use std::{collections::BTreeMap, time::Duration};

use super::{add_node, initial_map, none};
use crate::{
    cluster::{ClusterMap, NodeState},
    ids::{NodeId, ShardId},
    placement::{
        Limits, LinkCheck, LinkReport, LinkStatus, LinkTracker, Observed, ObservedGroup,
        ObservedNode, Partition, Step, next_steps,
    },
};

/// Every node has a replica of both groups. Node 1 is the preferred owner.
fn cluster(nodes: u64) -> ClusterMap {
    let mut map = initial_map(1);
    for _ in 1..nodes {
        add_node(&mut map, "a");
    }
    for row in map.shards.values_mut() {
        row.replicas = (1..=nodes).map(NodeId).collect();
    }
    map
}

/// Both ends of each link respond, and the first one reports the fault.
fn check_with(cuts: &[(u64, u64)]) -> LinkCheck {
    let mut check = LinkCheck::default();
    for (from, to) in cuts {
        check.reports.entry(NodeId(*to)).or_default();
        let report = check.reports.entry(NodeId(*from)).or_default();
        report.unreachable.insert(NodeId(*to));
    }
    check
}

fn after_a_minute(map: &ClusterMap, node: u64, check: &LinkCheck) -> LinkStatus {
    let mut tracker = LinkTracker::default();
    for _ in 0..60 {
        tracker.record(NodeId(node), map, check);
    }
    tracker.record(NodeId(node), map, check)
}

fn vacated(nodes: u64, check: &LinkCheck) -> Vec<u64> {
    let map = cluster(nodes);
    (1..=nodes)
        .filter(|node| after_a_minute(&map, *node, check).partition.is_some())
        .collect()
}

#[test]
fn a_cut_begins_and_ends_after_five_checks() {
    let map = cluster(3);
    let mut tracker = LinkTracker::default();
    let mut cuts = |check| tracker.record(NodeId(3), &map, &check).cuts.len();
    assert_eq!(
        [(); 5].map(|()| cuts(check_with(&[(1, 2)]))),
        [0, 0, 0, 0, 1]
    );
    assert_eq!(
        [(); 30].map(|()| cuts(LinkCheck::default())),
        [1; 30],
        "timeouts prove nothing"
    );
    let mut healed = check_with(&[(1, 2)]);
    healed.reports.insert(NodeId(1), LinkReport::default());
    assert_eq!([(); 5].map(|()| cuts(healed.clone())), [1, 1, 1, 1, 0]);
}

#[test]
fn a_dead_node_has_no_cut_links() {
    let mut check = check_with(&[(1, 3), (2, 3)]);
    check.reports.remove(&NodeId(3));
    assert_eq!(
        after_a_minute(&cluster(3), 1, &check),
        LinkStatus::default()
    );
}

#[test]
fn f22_links_that_fail_for_seconds_at_a_time_move_nothing() {
    let map = cluster(3);
    let mut tracker = LinkTracker::default();
    let healthy = LinkCheck::default();
    let mut stalled = check_with(&[(1, 2), (1, 3)]);
    stalled.silent = [2, 3].map(NodeId).into();
    for second in 0..600 {
        let check = if second % 5 == 0 { &healthy } else { &stalled };
        assert_eq!(
            tracker.record(NodeId(1), &map, check),
            LinkStatus::default()
        );
    }
}

#[test]
fn f22_an_overloaded_node_confirms_a_fault_later() {
    let map = cluster(3);
    let mut tracker = LinkTracker::default();
    let mut check = check_with(&[(1, 2)]);
    check.silent = [2, 3].map(NodeId).into();
    check.slowdown_factor = 6;
    for second in 1..=60 {
        let status = tracker.record(NodeId(1), &map, &check);
        assert_eq!(status.cuts.is_empty(), second < 30);
        assert_eq!(status.partition.is_none(), second < 60);
    }
}

#[test]
fn clients_leave_as_few_nodes_as_possible_and_never_most() {
    assert_eq!(vacated(3, &check_with(&[(1, 2)])), [2]);
    assert_eq!(vacated(5, &check_with(&[(1, 2), (1, 3)])), [1]);
    let ring = check_with(&[(1, 3), (1, 4), (2, 4), (2, 5), (3, 5)]);
    assert!(vacated(5, &ring).is_empty());
}

#[test]
fn clients_leave_a_node_that_stays_cut_from_a_shard_owner() {
    let mut check = check_with(&[(1, 2)]);
    let owner = LinkReport {
        unreachable: none(),
        owns_shards: true,
    };
    check.reports.insert(NodeId(2), owner);
    assert_eq!(vacated(3, &check), [1]);
}

#[test]
fn a_node_is_isolated_only_if_the_others_may_have_a_quorum() {
    let partition = |node_count, silent: &[u64], reachable_groups: &[ShardId]| {
        let check = LinkCheck {
            silent: silent.iter().copied().map(NodeId).collect(),
            reachable_groups: reachable_groups.iter().copied().collect(),
            ..LinkCheck::default()
        };
        after_a_minute(&cluster(node_count), 1, &check).partition
    };
    assert_eq!(partition(3, &[2, 3], &[]), Some(Partition::Isolated));
    assert_eq!(partition(5, &[3, 4, 5], &[]), Some(Partition::Isolated));
    assert_eq!(partition(2, &[2], &[]), None);
    assert_eq!(partition(3, &[2], &[]), None, "node 3 has stopped");
    assert_eq!(partition(5, &[3, 4, 5], &[ShardId(0)]), None);
}

/// Returns the node to which `leader` must transfer both groups, if any.
fn next_leader(map: &ClusterMap, leader: u64, cuts: &[(u64, u64)]) -> Option<u64> {
    let node = ObservedNode {
        is_up: true,
        unchanged_for: Duration::MAX,
        ..ObservedNode::default()
    };
    let group = ObservedGroup {
        leader: NodeId(leader),
        voters: map.nodes.keys().copied().collect(),
        learners: none(),
        joint: false,
        caught_up: map.nodes.keys().copied().collect(),
        stable_for: Duration::MAX,
    };
    let observed = Observed {
        nodes: map.nodes.keys().map(|id| (*id, node.clone())).collect(),
        groups: map.shards.keys().map(|id| (*id, group.clone())).collect(),
        cut_links: after_a_minute(map, leader, &check_with(cuts)).cuts_for_placement(map),
    };

    let steps = next_steps(map, &BTreeMap::new(), &observed, &Limits::default());
    match steps.as_slice() {
        [] => None,
        [Step::Transfer { to, .. }, Step::Transfer { to: other, .. }] if to == other => Some(to.0),
        _ => panic!("{steps:?}"),
    }
}

fn with_third_drained(nodes: u64) -> ClusterMap {
    let mut map = cluster(nodes);
    map.nodes.get_mut(&NodeId(3)).expect("a member").state = NodeState::Drained;
    map
}

#[test]
fn ownership_moves_to_the_node_that_all_reach_until_the_link_returns() {
    for map in [cluster(3), with_third_drained(3)] {
        assert_eq!(next_leader(&map, 1, &[(1, 2)]), Some(3));
        assert_eq!(next_leader(&map, 2, &[(1, 2)]), Some(3));
        assert_eq!(next_leader(&map, 3, &[(1, 2)]), None);
        assert_eq!(next_leader(&map, 3, &[]), Some(1));
    }
}

#[test]
fn a_drained_node_leads_only_if_no_active_node_is_as_well_connected() {
    let map = with_third_drained(4);
    assert_eq!(next_leader(&map, 1, &[(1, 2)]), Some(4));
    assert_eq!(next_leader(&map, 3, &[(1, 2)]), Some(4));
    assert_eq!(
        next_leader(&with_third_drained(3), 1, &[(1, 2), (3, 2)]),
        None
    );
}

#[test]
fn no_shard_moves_for_a_drained_node_or_a_gateway_that_gives_up_its_clients() {
    let original = cluster(4);
    let status = after_a_minute(&original, 3, &check_with(&[(4, 1), (4, 2)]));
    assert_eq!(status.cuts_for_placement(&original).len(), 3);
    for (state, has_shards) in [(NodeState::Drained, true), (NodeState::Active, false)] {
        let mut map = original.clone();
        let node = map.nodes.get_mut(&NodeId(4)).expect("a member");
        node.state = state;
        node.profile.roles.shards = has_shards;
        assert_eq!(
            status.cuts_for_placement(&map),
            BTreeMap::from([(NodeId(4), 2)])
        );
    }
}
