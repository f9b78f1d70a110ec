//! A simulated cluster that executes steps, drops some, and interrupts membership changes.
//!
//! Invariant: from any interrupted state, the steps converge on the target. Meanwhile no group
//! loses quorum, and no node votes before it has caught up.

mod downtime;

use super::*;
use crate::placement::{Limits, Observed, ObservedGroup, ObservedNode, Step, next_steps, target};

/// The actual state of a group.
#[derive(Clone, Debug)]
struct Group {
    leader: NodeId,
    /// The voters. During joint consensus, `new` holds the second configuration.
    old: BTreeSet<NodeId>,
    new: Option<BTreeSet<NodeId>>,
    learners: BTreeSet<NodeId>,
    /// The members that have caught up.
    complete: BTreeSet<NodeId>,
}

impl Group {
    fn voters(&self) -> BTreeSet<NodeId> {
        let new = self.new.iter().flatten();
        self.old.iter().chain(new).copied().collect()
    }

    fn includes(&self, node: NodeId) -> bool {
        self.voters().contains(&node) || self.learners.contains(&node)
    }
}

#[derive(Clone, Debug)]
struct SimCluster {
    map: ClusterMap,
    hosted: BTreeMap<NodeId, BTreeSet<ShardId>>,
    groups: BTreeMap<ShardId, Group>,
    down: BTreeSet<NodeId>,
    unfit: BTreeSet<NodeId>,
}

impl SimCluster {
    /// Creates a single-node cluster.
    fn new(shards: u16) -> Self {
        let map = initial_map(shards);
        let sole_voter = BTreeSet::from([NodeId(1)]);
        let group = Group {
            leader: NodeId(1),
            old: sole_voter.clone(),
            new: None,
            learners: BTreeSet::new(),
            complete: sole_voter,
        };
        Self {
            hosted: BTreeMap::from([(NodeId(1), map.shards.keys().copied().collect())]),
            groups: map.shards.keys().map(|id| (*id, group.clone())).collect(),
            down: BTreeSet::new(),
            unfit: BTreeSet::new(),
            map,
        }
    }

    fn observe(&self) -> Observed {
        let mut observed = Observed::default();
        for (id, _) in self.map.members() {
            let up = !self.down.contains(&id);
            let hosted = self.hosted.get(&id).cloned().unwrap_or_default();
            let seen = ObservedNode {
                is_up: up,
                unchanged_for: std::time::Duration::from_mins(1),
                hosted_shards: up.then_some(hosted),
                is_unhealthy: self.unfit.contains(&id),
            };
            observed.nodes.insert(id, seen);
        }
        for (shard, group) in &self.groups {
            if self.down.contains(&group.leader) {
                continue;
            }
            let seen = ObservedGroup {
                leader: group.leader,
                voters: group.voters(),
                learners: group.learners.clone(),
                joint: group.new.is_some(),
                caught_up: group.complete.clone(),
                stable_for: std::time::Duration::from_mins(1),
            };
            observed.groups.insert(*shard, seen);
        }
        observed
    }

    fn steps(&self) -> Vec<Step> {
        let observed = self.observe();
        let (down, lost) = (
            observed.down_nodes(&self.map),
            observed.lost_nodes(&self.map),
        );
        let targets = target(&self.map, &down, &lost);
        next_steps(&self.map, &targets, &observed, &Limits::default())
    }

    /// Executes a step, or only its first half.
    fn execute(&mut self, step: Step, half: bool) {
        match step {
            Step::Assign {
                shard,
                replicas,
                learners,
                epoch,
            } => apply_command(
                &mut self.map,
                Command::Assign {
                    shard,
                    replicas,
                    learners,
                    epoch,
                },
            ),
            Step::Drained { node } => apply_command(&mut self.map, Command::Drained { node }),
            Step::Rebuild { .. } => panic!("no repair was requested"),
            Step::Host { node, shard } => {
                assert!(!self.groups[&shard].includes(node), "an empty voter");
                self.hosted.entry(node).or_default().insert(shard);
            },
            Step::Retire { node, shard } => {
                assert!(!self.groups[&shard].includes(node), "a member was erased");
                self.hosted.entry(node).or_default().remove(&shard);
            },
            Step::Transfer { shard, to, .. } => {
                let group = self.groups.get_mut(&shard).expect("known");
                assert!(group.voters().contains(&to) && group.complete.contains(&to));
                group.leader = to;
            },
            Step::Change {
                shard,
                voters,
                learners,
                ..
            } => self.change(shard, voters, learners, half),
        }
    }

    fn change(
        &mut self,
        shard: ShardId,
        voters: BTreeSet<NodeId>,
        learners: BTreeSet<NodeId>,
        half: bool,
    ) {
        let up = |set: &BTreeSet<NodeId>| {
            set.iter().filter(|node| !self.down.contains(node)).count() * 2 > set.len()
        };
        assert!(up(&voters), "the new voters have no reachable quorum");
        let group = self.groups.get_mut(&shard).expect("known");
        assert!(
            voters.contains(&group.leader),
            "the leader votes itself out"
        );
        for node in &voters {
            let voted = group.voters().contains(node);
            assert!(
                voted || group.complete.contains(node),
                "a voter has not caught up"
            );
        }
        for node in learners.iter().chain(&voters) {
            assert!(
                self.hosted[node].contains(&shard),
                "a member without a replica"
            );
        }
        if voters == group.old && group.new.is_none() {
            group.learners = learners;
        } else if half {
            group.learners.extend(learners.difference(&voters));
            group.new = Some(voters);
            return;
        } else {
            group.old = voters;
            group.new = None;
            group.learners = learners;
        }
        let members: BTreeSet<NodeId> = group.voters().union(&group.learners).copied().collect();
        group.complete.retain(|node| members.contains(node));
    }

    /// Lets replicas catch up, and elects new leaders where the leader is down.
    fn tick(&mut self) {
        for group in self.groups.values_mut() {
            let alive = |node: &NodeId| !self.down.contains(node);
            let has_quorum = |set: &BTreeSet<NodeId>| {
                set.iter().filter(|node| alive(node)).count() * 2 > set.len()
            };
            if !(has_quorum(&group.old) && group.new.iter().all(has_quorum)) {
                continue;
            }
            let voters = group.voters();
            if !alive(&group.leader) {
                let mut candidates = voters.iter().filter(|node| alive(node));
                let successor = candidates.find(|node| group.complete.contains(node));
                group.leader = successor.copied().unwrap_or(group.leader);
            }
            if alive(&group.leader) {
                let members = voters.iter().chain(&group.learners);
                group.complete.extend(members.copied().filter(alive));
            }
        }
    }

    /// Runs until no steps remain. The first `faulty_rounds` rounds drop or interrupt some steps.
    fn settle(&mut self, mut random_byte: impl FnMut() -> u8, faulty_rounds: usize) {
        for round in 0..4000 {
            let steps = self.steps();
            if steps.is_empty() {
                return;
            }
            for step in steps {
                let outcome = if round < faulty_rounds {
                    random_byte() % 4
                } else {
                    3
                };
                if outcome > 0 {
                    self.execute(step, outcome == 1);
                }
            }
            self.tick();
        }
        panic!("did not converge: {:?}", self.steps());
    }

    fn assert_converged(&self) {
        let targets = target(&self.map, &self.down, &none());
        for (shard, target) in targets {
            let group = &self.groups[&shard];
            let expected: BTreeSet<NodeId> = target.replicas.iter().copied().collect();
            assert_eq!(group.old, expected, "{shard}");
            assert!(group.new.is_none());
            let can_own = |node: &NodeId| !self.map.nodes[node].is_drained();
            if can_own(&target.replicas[0]) {
                assert_eq!(group.leader, target.replicas[0], "{shard}");
            } else if target.replicas.iter().any(can_own) {
                assert!(can_own(&group.leader), "{shard}");
            }
            for (node, hosted) in &self.hosted {
                let is_member = self.map.nodes[node].is_member();
                assert!(!is_member || hosted.contains(&shard) == group.includes(*node));
            }
        }
    }
}

/// An operator action or a fault.
#[derive(Clone, Debug)]
enum Event {
    Join(usize),
    Drain(u64),
    Undrain(u64),
    Wipe(u64),
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let event = prop_oneof![
        4 => (0_usize..3).prop_map(Event::Join),
        2 => (1_u64..7).prop_map(Event::Drain),
        1 => (1_u64..7).prop_map(Event::Undrain),
        1 => (1_u64..7).prop_map(Event::Wipe),
    ];
    prop::collection::vec(event, 1..8)
}

fn apply_event(world: &mut SimCluster, event: &Event) {
    let request = |command| Request {
        id: RequestId(u128::from(world.map.counters.revision) + 1),
        command,
    };
    match event {
        Event::Join(zone) => drop(add_node(&mut world.map, ["a", "b", "c"][*zone])),
        Event::Drain(node) | Event::Undrain(node) => {
            let node = NodeId(*node);
            let command = if matches!(event, Event::Drain(_)) {
                Command::Drain { node }
            } else {
                Command::Undrain { node }
            };
            if let Ok(decision) = decide(&world.map, &request(command), NOW) {
                for row in decision.rows {
                    world.map.apply(row);
                }
            }
        },
        // Lose a disk only where two other voters can compensate.
        Event::Wipe(node) => {
            let node = NodeId(*node);
            let hosted = world.hosted.get(&node).cloned().unwrap_or_default();
            for shard in hosted {
                let group = &world.groups[&shard];
                let is_redundant =
                    group.new.is_none() && group.leader != node && group.old.len() >= 3;
                if is_redundant || group.learners.contains(&node) {
                    world.hosted.entry(node).or_default().remove(&shard);
                    world
                        .groups
                        .get_mut(&shard)
                        .expect("known")
                        .complete
                        .remove(&node);
                }
            }
        },
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn steps_converge_from_any_interrupted_state(
        shards in 1_u16..12,
        events in events(),
        fates in prop::collection::vec(any::<u8>(), 1..200),
    ) {
        let mut world = SimCluster::new(shards);
        let mut fates = fates.into_iter().cycle();
        for event in &events {
            apply_event(&mut world, event);
            // Run only a few rounds, so that the next event interrupts the change.
            for _ in 0..3 {
                for step in world.steps() {
                    match fates.next().expect("endless") % 4 {
                        0 => {},
                        1 => world.execute(step, true),
                        _ => world.execute(step, false),
                    }
                }
                world.tick();
            }
        }
        world.settle(|| fates.next().expect("endless"), 20);
        world.assert_converged();
    }

    #[test]
    fn a_node_that_dies_leaves_its_replicas_until_it_is_removed(shards in 1_u16..12, who in 2_u64..5) {
        let mut world = SimCluster::new(shards);
        for _ in 0..3 {
            add_node(&mut world.map, "a");
        }
        world.settle(|| 3, 0);
        let before: Vec<_> = world.map.shards.values().map(Assignment::voters).collect();
        world.down.insert(NodeId(who));
        world.tick();
        world.settle(|| 3, 0);
        let after: Vec<_> = world.map.shards.values().map(Assignment::voters).collect();
        prop_assert_eq!(before, after);
        apply_command(&mut world.map, Command::Remove { node: NodeId(who), force: true });
        world.settle(|| 3, 0);
        world.assert_converged();
        for row in world.map.shards.values() {
            prop_assert!(!row.includes(NodeId(who)) && row.replicas.len() == 3);
        }
    }
}

#[test]
fn few_shards_move_at_a_time() {
    let mut world = SimCluster::new(40);
    for _ in 0..2 {
        add_node(&mut world.map, "a");
    }
    let limits = Limits::default();
    for _ in 0..500 {
        let steps = world.steps();
        let starts = steps
            .iter()
            .filter(|step| matches!(step, Step::Assign { shard, .. } if *shard != ShardId::META));
        assert!(starts.count() <= limits.moving_max);
        let observed = world.observe();
        assert!(crate::placement::moving_shard_count(&world.map, &observed) <= limits.moving_max);
        for step in steps {
            world.execute(step, false);
        }
        world.tick();
    }
    world.assert_converged();
}

fn three_nodes(shards: u16) -> SimCluster {
    let mut world = SimCluster::new(shards);
    for _ in 0..2 {
        add_node(&mut world.map, "a");
    }
    world.settle(|| 3, 0);
    world
}

fn settled_cluster(shards: u16, nodes: usize) -> SimCluster {
    let mut world = SimCluster::new(shards);
    for _ in 1..nodes {
        add_node(&mut world.map, "a");
    }
    world.settle(|| 3, 0);
    world
}

#[test]
fn a_drained_node_owns_nothing_and_keeps_its_replicas() {
    let mut world = settled_cluster(24, 3);
    let before = world.map.shards.clone();
    let drained = NodeId(2);
    apply_command(&mut world.map, Command::Drain { node: drained });
    world.settle(|| 3, 0);
    assert_eq!(world.map.nodes[&drained].state, NodeState::Drained);
    assert_eq!(world.map.shards, before, "nothing is copied");
    let owned = |node: u64| {
        let groups = world.groups.values();
        groups.filter(|group| group.leader == NodeId(node)).count()
    };
    assert_eq!(owned(2), 0);
    assert!(
        owned(1).abs_diff(owned(3)) <= 2,
        "{} and {}",
        owned(1),
        owned(3)
    );
    apply_command(&mut world.map, Command::Undrain { node: drained });
    world.settle(|| 3, 0);
    assert_eq!(world.map.shards, before, "and nothing is copied back");
    world.assert_converged();
}

#[test]
fn removing_a_drained_node_moves_its_replicas_first() {
    let mut world = settled_cluster(24, 4);
    let leaver = NodeId(2);
    apply_command(&mut world.map, Command::Drain { node: leaver });
    world.settle(|| 3, 0);
    let remove = Command::Remove {
        node: leaver,
        force: false,
    };
    apply_command(&mut world.map, remove);
    while world.map.nodes[&leaver].is_member() {
        let steps = world.steps();
        if steps.is_empty() {
            let (node, successor) = (leaver, NodeId(1));
            apply_command(
                &mut world.map,
                Command::HandedOver {
                    node,
                    heir: successor,
                },
            );
        }
        for step in steps {
            world.execute(step, false);
        }
        world.tick();
        let data_groups = world
            .groups
            .iter()
            .filter(|(shard, _)| **shard != ShardId::META);
        for (shard, group) in data_groups {
            assert!(
                group.voters().len() >= 3,
                "shard {shard} is under-replicated during the move"
            );
        }
    }
    world.settle(|| 3, 0);
    assert!(world.map.shards.values().all(|row| !row.includes(leaver)));
}

/// F17, F12.
#[test]
fn an_unhealthy_node_owns_nothing_until_it_recovers() {
    let mut world = three_nodes(24);
    let before = world.map.clone();
    world.unfit.insert(NodeId(1));
    let limits = Limits::default();
    let first = world.steps();
    assert_eq!(
        first.len(),
        limits.urgent_transfers_max.min(9),
        "8 shards and the map"
    );
    world.settle(|| 3, 0);
    let owns = |world: &SimCluster, node: u64| {
        let groups = world.groups.values();
        groups.filter(|group| group.leader == NodeId(node)).count()
    };
    assert_eq!(owns(&world, 1), 0);
    assert!(
        owns(&world, 2) > 8 && owns(&world, 3) > 8,
        "shared by the others"
    );
    assert_eq!(world.map.shards, before.shards, "its replicas stay");
    world.unfit.clear();
    world.settle(|| 3, 0);
    world.assert_converged();
}

/// F12: the only node with disk space could commit nothing, and reads would stop.
#[test]
fn nothing_moves_if_most_nodes_are_unhealthy() {
    let mut world = three_nodes(12);
    world.unfit.extend([1, 2].map(NodeId));
    assert_eq!(world.steps(), []);
    world.unfit.remove(&NodeId(2));
    assert!(!world.steps().is_empty());
}

/// F17: a slow owner is better than none, and a transfer to an equally slow node gains nothing.
#[test]
fn nothing_moves_if_all_nodes_are_unhealthy() {
    let mut world = three_nodes(12);
    world.unfit.extend([1, 2, 3].map(NodeId));
    assert_eq!(world.steps(), []);
}

#[test]
fn a_draining_leader_does_not_hand_over_to_a_voter_without_a_replica() {
    let mut world = SimCluster::new(3);
    for event in [Event::Join(0), Event::Join(0)] {
        apply_event(&mut world, &event);
    }
    world.settle(|| 3, 0);

    for event in [Event::Wipe(3), Event::Drain(2), Event::Drain(1)] {
        apply_event(&mut world, &event);
    }
    world.tick();
    world.settle(|| 3, 0);
    world.assert_converged();
}
