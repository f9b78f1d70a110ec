//! Health views of a cluster with three nodes and two shards.

use umbel_core::{
    cluster::{Addresses, Assignment, Node as Member, Profile, Roles},
    ids::Term,
    placement::{LinkStatus, Partition},
    time::Timestamp,
};
use umbel_storage::nodes::Boot;

use super::*;
use crate::cluster::report;

const SHARDS: [u16; 2] = [0, 1];

fn map() -> ClusterMap {
    let mut map = ClusterMap::default();
    for id in 1..=3 {
        let address = format!("10.0.0.{id}:7400").parse().expect("an address");
        let profile = Profile {
            addresses: Addresses {
                link: address,
                gossip: address,
                client: None,
            },
            zone: String::new(),
            roles: Roles::default(),
            version: "0".to_owned(),
        };
        let node = Member {
            profile,
            state: MapNodeState::Active,
            admitted_at: Timestamp::from_millis(0),
        };
        map.nodes.insert(NodeId(id), node);
    }
    for shard in SHARDS.map(ShardId).into_iter().chain([ShardId::META]) {
        let row = Assignment {
            replicas: vec![NodeId(1), NodeId(2), NodeId(3)],
            epoch: 1,
            ..Assignment::default()
        };
        map.shards.insert(shard, row);
    }
    map
}

/// Node 1 owns everything.
fn report(node: u64) -> NodeReport {
    let owns = node == 1;
    let voters: Vec<_> = (1..=3).map(NodeId).collect();
    let copy = |shard| ReplicaReport {
        shard,
        role: if owns { "owner" } else { "follower" }.to_owned(),
        term: owns.then_some(Term(7)),
        applied: 10,
        last_log: Some(10),
        quarantine_reason: None,
        members: Some((voters.clone(), Vec::new())),
    };
    let shards = SHARDS.map(ShardId).into_iter().chain([ShardId::META]);
    NodeReport {
        version: "0".to_owned(),
        started_at: Timestamp::from_millis(1),
        connections: 5,
        replicas: shards.map(copy).collect(),
        problems: Vec::new(),
    }
}

fn peer(node: u64, reachability: Reachability) -> Peer {
    Peer {
        node: NodeId(node),
        boot: Some(Boot(1)),
        reachability,
    }
}

struct Fixture {
    map: ClusterMap,
    peers: Vec<Peer>,
    reports: BTreeMap<NodeId, NodeReport>,
}

impl Fixture {
    fn healthy() -> Self {
        Self {
            map: map(),
            peers: vec![
                peer(2, Reachability::Connected),
                peer(3, Reachability::Connected),
            ],
            reports: (1..=3).map(|id| (NodeId(id), report(id))).collect(),
        }
    }

    fn without(mut self, node: u64, reachability: Reachability) -> Self {
        self.reports.remove(&NodeId(node));
        self.peers.retain(|peer| peer.node != NodeId(node));
        self.peers.push(peer(node, reachability));
        self
    }

    fn world(&self) -> ClusterObservation {
        ClusterObservation {
            node_id: NodeId(1),
            map: Arc::new(self.map.clone()),
            peers: self.peers.clone(),
            cut_links: Vec::new(),
            reports: self.reports.clone(),
        }
    }

    fn copy(&mut self, node: u64, shard: u16) -> &mut ReplicaReport {
        let report = self.reports.get_mut(&NodeId(node)).expect("a report");
        let mut copies = report.replicas.iter_mut();
        copies
            .find(|copy| copy.shard == ShardId(shard))
            .expect("a replica")
    }
}

#[test]
fn a_healthy_cluster_looks_healthy() {
    let scene = Fixture::healthy();
    let world = scene.world();
    assert!(world.nodes().iter().all(|node| node.state == NodeState::Up));
    assert!(
        world
            .shards()
            .iter()
            .all(|s| s.state == ShardState::Ok && s.owner == Some(1))
    );
    let cluster = world.cluster();
    assert_eq!(
        (cluster.nodes_up, cluster.shards_ok, cluster.shards),
        (3, 2, 2)
    );
    assert_eq!(cluster.meta_leader, Some(1));
    let first = &world.nodes()[0];
    assert_eq!((first.owned, first.copies, first.connections), (2, 2, 5));
    assert_eq!(first.meta.as_deref(), Some("leader"));
    assert_eq!(first.roles, ["voter", "shards", "gateway"]);
}

#[test]
fn a_planned_meta_voter_is_a_learner_until_it_is_promoted() {
    let mut scene = Fixture::healthy();
    scene.copy(1, ShardId::META.0).members = Some((vec![NodeId(1), NodeId(2)], vec![NodeId(3)]));
    let nodes = scene.world().nodes();
    assert_eq!(nodes[1].meta.as_deref(), Some("voter"));
    assert_eq!(nodes[2].meta.as_deref(), Some("learner"));
}

#[test]
fn a_shard_is_not_ok_until_its_voters_know_of_a_promotion() {
    let mut scene = Fixture::healthy();
    scene.copy(2, 0).members = Some((vec![NodeId(1), NodeId(2)], vec![NodeId(3)]));
    assert_eq!(scene.world().cluster().shards_ok, 1);
}

#[test]
fn a_node_that_is_gone_is_down_and_its_shards_are_degraded() {
    let scene = Fixture::healthy().without(3, Reachability::Gone);
    let world = scene.world();
    assert_eq!(world.nodes()[2].state, NodeState::Down);
    assert_eq!(world.nodes()[2].why, ["there is no link to it"]);
    let shard = &world.shards()[0];
    assert_eq!(shard.state, ShardState::Degraded);
    assert_eq!(shard.why, ["node 3 does not answer"]);
    assert_eq!(shard.copies[2].role, "unknown");
}

#[test]
fn losing_two_of_three_nodes_loses_quorum() {
    let mut scene = Fixture::healthy()
        .without(2, Reachability::Unreachable)
        .without(3, Reachability::Gone);
    for shard in SHARDS {
        scene.copy(1, shard).term = None;
    }
    let world = scene.world();
    let shard = &world.shards()[0];
    assert_eq!((shard.state, shard.owner), (ShardState::NoQuorum, None));
    assert_eq!(shard.why[0], "1 of 3 voters answer");
    assert_eq!(world.cluster().shards_served, 0);
    assert_eq!(world.nodes()[1].state, NodeState::Unreachable);
}

#[test]
fn election_is_distinguished_from_quorum_loss() {
    let mut scene = Fixture::healthy();
    scene.copy(1, 0).term = None;
    assert_eq!(
        scene.world().shards()[0].why,
        ["its owner does not serve yet"]
    );
    "candidate".clone_into(&mut scene.copy(1, 0).role);
    let shard = &scene.world().shards()[0];
    assert_eq!(shard.state, ShardState::NoOwner);
    assert_eq!(shard.why, ["no owner is elected yet"]);
}

#[test]
fn damage_and_lag_are_named() {
    let mut scene = Fixture::healthy();
    scene.copy(2, 1).quarantine_reason = Some("a row is damaged".to_owned());
    scene.copy(1, 0).last_log = Some(5000);
    let world = scene.world();
    let node = &world.nodes()[1];
    assert_eq!(node.state, NodeState::Degraded);
    assert_eq!(
        node.why,
        ["shard 1: a row is damaged", "1 replicas are far behind"]
    );
    assert!(
        world.shards()[1]
            .why
            .contains(&"node 2: a row is damaged".to_owned())
    );
    assert_eq!(world.shards()[0].copies[1].lag, Some(4990));
}

#[test]
fn moving_and_draining_are_not_degraded() {
    let mut scene = Fixture::healthy();
    let row = scene.map.shards.get_mut(&ShardId(0)).expect("a shard");
    row.replicas = vec![NodeId(1), NodeId(2)];
    scene.map.nodes.get_mut(&NodeId(3)).expect("a node").state = MapNodeState::Draining;
    let world = scene.world();
    assert_eq!(world.shards()[0].state, ShardState::Moving);
    assert_eq!(world.nodes()[2].state, NodeState::Draining);
    assert!(world.nodes()[2].draining);
}

#[test]
fn a_node_is_drained_when_the_cluster_says_so_and_not_when_it_is_silent() {
    for (stage, drained) in [
        (MapNodeState::Active, false),
        (MapNodeState::Draining, false),
        (MapNodeState::Drained, true),
    ] {
        for is_silent in [false, true] {
            let mut scene = Fixture::healthy();
            scene.map.nodes.get_mut(&NodeId(3)).expect("a node").state = stage;
            if is_silent {
                scene = scene.without(3, Reachability::Unreachable);
            } else {
                scene.copy(3, 0).quarantine_reason = Some("a row is damaged".to_owned());
            }
            let node = &scene.world().nodes()[2];
            assert_eq!(node.drained, drained, "{stage} {is_silent}");
            assert_ne!(node.state, NodeState::Drained);
        }
    }
}

#[test]
fn down_node_shows_its_assigned_replicas() {
    let world = Fixture::healthy().without(3, Reachability::Gone).world();
    let node = &world.nodes()[2];
    assert_eq!((node.owned, node.copies), (0, 2));
}

#[test]
fn owner_with_the_higher_term_wins() {
    let mut scene = Fixture::healthy();
    scene.copy(2, 0).term = Some(Term(9));
    assert_eq!(scene.world().shards()[0].owner, Some(2));
}

#[test]
fn node_without_a_meta_leader_is_degraded() {
    let mut scene = Fixture::healthy();
    scene.reports.retain(|node, _| *node == NodeId(2));
    let world = scene.world();
    let node = world.nodes().into_iter().find(|node| node.id == 2);
    let node = node.expect("a node");
    assert_eq!(node.state, NodeState::Degraded);
    assert_eq!(node.why, ["it is not part of a quorum"]);
}

/// F12: the shard becomes read-only.
#[test]
fn shard_rejects_writes_when_a_quorum_of_disks_is_full() {
    let mut fixture = Fixture::healthy();
    let full_disk = umbel_cluster::Health {
        is_disk_full: true,
        ..Default::default()
    };
    for (node, expected) in [(2, "if it loses another one"), (3, "it rejects writes: ")] {
        let report = fixture.reports.get_mut(&NodeId(node)).expect("a report");
        report.problems = report::describe_disk_problems(full_disk);
        let shard = &fixture.world().shards()[0];
        assert_eq!(shard.state, ShardState::Degraded);
        assert!(shard.why[0].contains(expected), "{:?}", shard.why);
    }
}

#[test]
fn a_node_is_safe_to_stop_only_if_the_others_form_a_healthy_quorum() {
    assert_eq!(Fixture::healthy().world().cluster().safe_to_stop, [1, 2, 3]);

    let one_down = Fixture::healthy().without(3, Reachability::Gone).world();
    assert!(one_down.cluster().safe_to_stop.is_empty());
    let reason = one_down.nodes()[1].stop_blocked.clone().unwrap();
    assert!(
        reason.starts_with("2 shards and the meta group") && reason.contains("until node 3"),
        "{reason}"
    );

    let mut on_probation = Fixture::healthy();
    on_probation.copy(3, 0).role = "learner".to_owned();
    assert_eq!(on_probation.world().cluster().safe_to_stop, [3]);

    let mut cut = Fixture::healthy().world();
    cut.cut_links.push((NodeId(2), NodeId(3)));
    assert_eq!(cut.cluster().safe_to_stop, [2, 3]);
}

#[test]
fn a_quorum_that_depends_on_one_node_or_zone_causes_a_warning() {
    let mut scene = Fixture::healthy();
    assert!(scene.world().cluster().warnings.is_empty());

    for (node, zone) in scene.map.nodes.values_mut().zip(["a", "a", "b"]) {
        node.profile.zone = zone.to_owned();
    }
    scene.copy(1, 0).members = Some((vec![NodeId(1), NodeId(3)], Vec::new()));
    let warnings = scene.world().cluster().warnings;
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(warnings[0].contains("one node ends the quorum of 1 shard:"));
    assert!(warnings[1].contains("zone `a` ends the quorum of 1 shard and the meta group"));
}

#[test]
fn a_new_node_waits_for_replicas_that_are_not_assigned_yet() {
    let mut scene = Fixture::healthy();
    let others = vec![NodeId(1), NodeId(2)];
    scene.copy(1, 0).members = Some((others.clone(), Vec::new()));
    scene.map.shards.get_mut(&ShardId(0)).unwrap().replicas = others;

    let mut observation = scene.world();
    for me in [1, 3] {
        observation.node_id = NodeId(me);
        assert_eq!(observation.missing_replicas(true), Some(1));
        assert_eq!(observation.missing_replicas(false), Some(0));
    }

    let receiver_down = scene.without(3, Reachability::Gone).world();
    assert_eq!(receiver_down.missing_replicas(true), Some(0));
}

#[test]
fn a_restarted_node_waits_until_it_knows_that_it_has_caught_up() {
    let missing = |fixture: &Fixture| {
        ClusterObservation {
            node_id: NodeId(3),
            ..fixture.world()
        }
        .missing_replicas(false)
    };
    let mut fixture = Fixture::healthy();
    fixture.copy(1, 0).last_log = Some(5000);
    assert_eq!(missing(&fixture), Some(1));
    fixture.copy(1, 0).term = None;
    assert_eq!(missing(&fixture), Some(1));
    for reachability in [Reachability::Connected, Reachability::Unreachable] {
        assert_eq!(missing(&Fixture::healthy().without(2, reachability)), None);
    }
    assert_eq!(
        missing(&Fixture::healthy().without(1, Reachability::Gone)),
        None
    );
}

#[test]
fn a_restarted_survivor_does_not_wait_for_a_node_that_is_down() {
    let observation = Fixture::healthy().without(3, Reachability::Gone).world();
    assert_eq!(observation.missing_replicas(true), Some(0));
}

#[test]
fn the_only_node_that_reaches_both_ends_of_a_cut_link_cannot_be_drained() {
    let blocked = |scene: &Fixture| {
        let mut observation = scene.world();
        observation.cut_links.push((NodeId(2), NodeId(3)));
        [1, 2, 3].map(|node| observation.drain_blocker(NodeId(node)).is_some())
    };
    let mut scene = Fixture::healthy();
    assert_eq!(blocked(&scene), [true, false, false]);

    scene.map.nodes.get_mut(&NodeId(3)).unwrap().state = MapNodeState::Drained;
    assert_eq!(blocked(&scene), [false; 3]);
}

#[test]
fn a_drained_node_that_leads_across_a_cut_link_is_not_safe_to_stop() {
    let mut fixture = Fixture::healthy();
    fixture.map.nodes.get_mut(&NodeId(1)).unwrap().state = MapNodeState::Drained;
    // With the second set of cuts, the quorum would survive the stop.
    for cuts in [vec![(2, 3)], vec![(2, 4), (3, 4)]] {
        let mut observation = fixture.world();
        observation.cut_links.extend(
            cuts.into_iter()
                .map(|(from, to)| (NodeId(from), NodeId(to))),
        );
        let node = &observation.nodes()[0];
        assert!(!node.safe_to_stop);
        assert!(node.why.concat().contains("cut link"), "{:?}", node.why);
    }
}

#[test]
fn the_stop_advice_names_the_cut_link_that_hides_a_node() {
    let mut observation = Fixture::healthy().without(3, Reachability::Gone).world();
    observation.cut_links.push((NodeId(3), observation.node_id));

    let reason = observation.nodes()[0].stop_blocked.clone().unwrap();
    assert!(reason.contains("node 3 across their cut link"), "{reason}");
}

#[test]
fn the_last_ready_gateway_is_not_safe_to_stop() {
    let mut scene = Fixture::healthy();
    scene.map.nodes.get_mut(&NodeId(1)).unwrap().state = MapNodeState::Drained;
    let mut observation = scene.world();
    observation.cut_links.push((NodeId(2), NodeId(3)));
    assert!(observation.nodes()[1].safe_to_stop);

    let links = LinkStatus {
        partition: Some(Partition::CutFrom(NodeId(2))),
        ..LinkStatus::default()
    };
    observation.reports.get_mut(&NodeId(3)).unwrap().problems =
        report::describe_cut_links(NodeId(3), &links);
    let nodes = observation.nodes();
    let reason = nodes[1].stop_blocked.as_ref().unwrap();
    assert!(reason.contains("the only ready gateway"), "{reason}");
    assert!(nodes[2].safe_to_stop);
}
