//! Property test: three nodes subscribe, advertise, lose responses and move shards. Their tables
//! must converge to a simple model.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum Step {
    Add(usize, u8),
    Remove(usize, u8),
    /// Sends advertisements. Each flag drops one response.
    Advertise(usize, usize, Vec<bool>),
    /// One sees another as gone, then as connected.
    MarkDead(usize, usize),
    /// A shard goes to a node.
    Move(u8, usize),
    Sweep(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let node = 0..3_usize;
    prop_oneof![
        4 => (node.clone(), 0..12_u8).prop_map(|(node, filter)| Step::Add(node, filter)),
        3 => (node.clone(), 0..12_u8).prop_map(|(node, filter)| Step::Remove(node, filter)),
        4 => (node.clone(), node.clone(), prop::collection::vec(any::<bool>(), 1..4))
            .prop_map(|(from, to, lost)| Step::Advertise(from, to, lost)),
        1 => (node.clone(), node.clone()).prop_map(|(from, to)| Step::MarkDead(from, to)),
        1 => node.clone().prop_map(Step::Sweep),
        1 => (0..2_u8, node).prop_map(|(shard, node)| Step::Move(shard, node)),
    ]
}

/// Three nodes and two shards, with the reference model.
struct Cluster {
    locals: Vec<LocalFilters>,
    tables: Vec<RouteTable>,
    mouths: BTreeMap<(usize, usize), Advertiser>,
    owners: [usize; 2],
    terms: [u64; 2],
    /// Subscriber count by destination and filter.
    wanted: BTreeMap<(Dest, u8), u32>,
}

const fn id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

/// Filters 0 to 5 are wanted by clean sessions of the node, 6 to 8 by durable ones of shard 0, the rest of shard 1.
fn dest_of(node: usize, number: u8) -> Dest {
    match number {
        0..=5 => Dest::Node(id(node)),
        6..=8 => Dest::Shard(ShardId(0)),
        _ => Dest::Shard(ShardId(1)),
    }
}

fn text(number: u8) -> String {
    match number % 3 {
        0 => format!("a/{}", number / 3),
        1 => format!("+/{}", number / 3),
        _ => format!("$share/g/a/{}", number / 3),
    }
}

impl Cluster {
    fn new() -> Self {
        let mut cluster = Self {
            locals: Vec::new(),
            tables: Vec::new(),
            mouths: BTreeMap::new(),
            owners: [0, 1],
            terms: [1, 1],
            wanted: BTreeMap::new(),
        };
        for node in 0..3 {
            let mut local = LocalFilters::default();
            local.claim(Dest::Node(id(node)), Term::default());
            cluster.locals.push(local);
            let mut table = RouteTable::new(id(node), 2, 1_000);
            let others = (0..3).filter(|other| *other != node);
            let peers: Vec<_> = others
                .map(|other| peer(id(other), 1, Reachability::Connected))
                .collect();
            table.update_peers(&peers);
            cluster.tables.push(table);
            for other in (0..3).filter(|other| *other != node) {
                cluster
                    .mouths
                    .insert((node, other), Advertiser::new(Boot(1)));
            }
        }
        for (shard, owner) in [(0_u16, 0_usize), (1, 1)] {
            cluster.locals[owner].claim(Dest::Shard(ShardId(shard)), Term(1));
            cluster.tables[owner].on_shard_gained(ShardId(shard), Term(1));
        }
        cluster
    }

    /// Returns the node with the sessions: `node` itself, or the shard's owner.
    fn holder(&self, node: usize, number: u8) -> usize {
        match dest_of(node, number) {
            Dest::Node(_) => node,
            Dest::Shard(shard) => self.owners[usize::from(shard.0)],
        }
    }

    fn run(&mut self, step: &Step) {
        match step {
            Step::Add(node, number) => {
                let (dest, holder) = (dest_of(*node, *number), self.holder(*node, *number));
                *self.wanted.entry((dest, *number)).or_default() += 1;
                self.locals[holder].add(dest, &filter(&text(*number)));
            },
            Step::Remove(node, number) => {
                let (dest, holder) = (dest_of(*node, *number), self.holder(*node, *number));
                if let Some(count) = self
                    .wanted
                    .get_mut(&(dest, *number))
                    .filter(|count| **count > 0)
                {
                    *count -= 1;
                    self.locals[holder].remove(dest, &filter(&text(*number)));
                }
            },
            Step::Advertise(from, to, lost) => {
                for lost in lost {
                    self.advertise(*from, *to, *lost);
                }
            },
            Step::MarkDead(from, to) if from != to => {
                for reachability in [Reachability::Gone, Reachability::Connected] {
                    let peers: Vec<_> = (0..3)
                        .filter(|other| other != from)
                        .map(|other| {
                            let reachability = if other == *to {
                                reachability
                            } else {
                                Reachability::Connected
                            };
                            peer(id(other), 1, reachability)
                        })
                        .collect();
                    self.tables[*from].update_peers(&peers);
                }
            },
            Step::MarkDead(..) => {},
            Step::Sweep(node) => {
                self.tables[*node].sweep();
                assert!(!self.tables[*node].has_stale());
            },
            Step::Move(shard, to) => self.move_shard(*shard, *to),
        }
    }

    fn advertise(&mut self, from: usize, to: usize, is_response_lost: bool) {
        let Some(advertiser) = self.mouths.get_mut(&(from, to)) else {
            return;
        };
        if let Some(advertisement) = advertiser.next(&self.locals[from]) {
            let applied = self.tables[to].apply(id(from), &advertisement);
            if !is_response_lost {
                advertiser.answered(applied);
            }
        }
    }

    fn move_shard(&mut self, number: u8, to: usize) {
        let (index, shard) = (usize::from(number), ShardId(u16::from(number)));
        let (from, dest) = (self.owners[index], Dest::Shard(shard));
        if from == to {
            return;
        }
        self.terms[index] += 1;
        self.owners[index] = to;
        let filters: Vec<_> = self.locals[from]
            .filters_of(dest, None)
            .map(|(filter, connected)| (filter.clone(), connected))
            .collect();
        let filter_refs = filters
            .iter()
            .map(|(filter, connected)| (filter, *connected));
        self.tables[from].on_shard_lost(shard, filter_refs);
        self.locals[from].remove_claim(dest);
        for ((filter_dest, number), count) in &self.wanted {
            for _ in 0..if *filter_dest == dest { *count } else { 0 } {
                self.locals[from].remove(dest, &filter(&text(*number)));
                self.locals[to].add(dest, &filter(&text(*number)));
            }
        }
        let term = Term(self.terms[index]);
        self.tables[to].on_shard_gained(shard, term);
        self.locals[to].claim(dest, term);
    }

    /// Delivers all advertisements.
    fn settle(&mut self) {
        for from in 0..3 {
            for to in (0..3).filter(|to| *to != from) {
                // Send a probe, so that an abandoned node notices.
                let advertiser = self.mouths.get_mut(&(from, to)).expect("an advertiser");
                if advertiser.next(&self.locals[from]).is_none() {
                    let probe = Advertisement {
                        boot: Boot(1),
                        stream: advertiser.stream,
                        sequence: advertiser.sequence,
                        items: Vec::new(),
                    };
                    let response = self.tables[to].apply(id(from), &probe);
                    advertiser.answered(response);
                }
                advertiser.send_all(&self.locals[from], id(from), &mut self.tables[to]);
            }
        }
    }

    fn check(&self) {
        for node in 0..3 {
            let table = &self.tables[node];
            assert_eq!(table.flood_dest_count(), 0, "node {node}");
            let mut entries = 0;
            for topic in ["a/0", "a/1", "a/2", "a/3", "b/0", "b/1", "b/2"] {
                let mut remote_matches = RemoteMatches::default();
                table.find(topic, &mut remote_matches);
                let (mut dests, mut shared) = (BTreeSet::new(), BTreeSet::new());
                for ((dest, number), count) in &self.wanted {
                    let is_local = match dest {
                        Dest::Node(dest_id) => *dest_id == id(node),
                        Dest::Shard(dest_id) => self.owners[usize::from(dest_id.0)] == node,
                    };
                    let topic_filter = filter(&text(*number)).filter;
                    if *count == 0
                        || is_local
                        || !umbel_core::topic::matches(topic_filter.pattern(), topic)
                    {
                        continue;
                    }
                    entries += 1;
                    if topic_filter.group().is_some() {
                        shared.insert((*dest, topic_filter));
                    } else {
                        dests.insert(*dest);
                    }
                }
                assert_eq!(
                    remote_matches
                        .dests
                        .iter()
                        .copied()
                        .collect::<BTreeSet<_>>(),
                    dests,
                    "{topic}"
                );
                let actual_shared: BTreeSet<_> = remote_matches
                    .shared
                    .into_iter()
                    .map(|candidate| (candidate.dest, candidate.filter))
                    .collect();
                assert_eq!(actual_shared, shared, "{topic}");
            }
            assert!(
                table.len() <= entries,
                "node {node}: {} of {entries}",
                table.len()
            );
        }
    }
}

proptest! {
    #[test]
    fn tables_converge_to_the_model(steps in prop::collection::vec(step(), 0..120)) {
        let mut cluster = Cluster::new();
        for step in &steps {
            cluster.run(step);
        }
        cluster.settle();
        cluster.check();
    }
}
