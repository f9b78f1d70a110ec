//! Scripted and randomized tests of the advertisement protocol, without I/O.

mod random;

use std::collections::BTreeSet;

use umbel_core::{
    ids::{NodeId, ShardId, Term},
    topic::{Filter, Limits},
};
use umbel_storage::{Boot, Peer, Reachability};

use super::{
    local::{Cursor, LocalFilters, Route},
    table::{ApplyOutcome, Candidate, RemoteMatches, RouteTable},
};
use crate::broker::peers::routes::{Advertisement, Dest};

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);

fn filter(text: &str) -> Route {
    Route::new(
        &Filter::parse(text, &Limits::default()).expect("a filter"),
        None,
    )
}

fn find(table: &RouteTable, topic: &str) -> BTreeSet<Dest> {
    let mut found = RemoteMatches::default();
    table.find(topic, &mut found);
    found.dests.into_iter().collect()
}

/// The sending side of one advertisement stream.
struct Advertiser {
    boot: Boot,
    cursor: Cursor,
    stream: u64,
    sequence: u64,
    /// Sent but not acknowledged.
    open: Option<Advertisement>,
}

impl Advertiser {
    fn new(boot: Boot) -> Self {
        Self {
            boot,
            cursor: Cursor::default(),
            stream: 0,
            sequence: 0,
            open: None,
        }
    }

    /// Returns the next advertisement, and repeats it until it is acknowledged.
    fn next(&mut self, local: &LocalFilters) -> Option<Advertisement> {
        if self.open.is_none() {
            let batch = self.cursor.read(local)?;
            if batch.starts_stream {
                (self.stream, self.sequence) = (self.stream + 1, 0);
            }
            self.open = Some(Advertisement {
                boot: self.boot,
                stream: self.stream,
                sequence: self.sequence,
                items: batch.items,
            });
        }
        self.open.clone()
    }

    fn answered(&mut self, response: ApplyOutcome) {
        self.open = None;
        match response {
            ApplyOutcome::Applied => self.sequence += 1,
            ApplyOutcome::Missed => self.cursor.restart(),
        }
    }

    /// Sends all pending advertisements without loss.
    fn send_all(&mut self, local: &LocalFilters, from: NodeId, table: &mut RouteTable) {
        while let Some(advertisement) = self.next(local) {
            let applied = table.apply(from, &advertisement);
            self.answered(applied);
        }
    }
}

fn peer(node: NodeId, boot: u64, reachability: Reachability) -> Peer {
    Peer {
        node,
        boot: Some(Boot(boot)),
        reachability,
    }
}

/// Builds a sender, and a receiver without shards.
fn sender_and_receiver() -> (LocalFilters, Advertiser, RouteTable) {
    let mut local = LocalFilters::default();
    local.claim(Dest::Node(A), Term::default());
    let mut table = RouteTable::new(B, 0, 1_000);
    table.update_peers(&[peer(A, 1, Reachability::Connected)]);
    (local, Advertiser::new(Boot(1)), table)
}

#[test]
fn a_destination_without_a_snapshot_gets_every_message() {
    let (mut local, mut advertiser, mut table) = sender_and_receiver();
    assert_eq!(find(&table, "x"), [Dest::Node(A)].into());
    local.add(Dest::Node(A), &filter("a/+"));
    advertiser.send_all(&local, A, &mut table);
    assert_eq!(find(&table, "x"), [].into());
    assert_eq!(find(&table, "a/b"), [Dest::Node(A)].into());
}

#[test]
fn a_filter_is_advertised_once_and_withdrawn_with_its_last_session() {
    let (mut local, mut advertiser, mut table) = sender_and_receiver();
    advertiser.send_all(&local, A, &mut table);

    local.add(Dest::Node(A), &filter("a"));
    local.add(Dest::Node(A), &filter("a"));
    let advertisement = advertiser.next(&local).expect("news");
    assert_eq!(advertisement.items.len(), 1);
    table.apply(A, &advertisement);
    advertiser.answered(ApplyOutcome::Applied);

    local.remove(Dest::Node(A), &filter("a"));
    assert!(
        advertiser.next(&local).is_none(),
        "another session still wants it"
    );
    local.remove(Dest::Node(A), &filter("a"));
    advertiser.send_all(&local, A, &mut table);
    assert_eq!((find(&table, "a"), table.len()), ([].into(), 0));
}

#[test]
fn a_burst_of_subscriptions_goes_in_one_message() {
    let (mut local, mut advertiser, mut table) = sender_and_receiver();
    advertiser.send_all(&local, A, &mut table);
    for number in 0..500 {
        local.add(Dest::Node(A), &filter(&format!("a/{number}")));
    }
    let advertisement = advertiser.next(&local).expect("news");
    assert_eq!(advertisement.items.len(), 500);
    table.apply(A, &advertisement);
    advertiser.answered(ApplyOutcome::Applied);
    assert!(advertiser.next(&local).is_none());
    assert_eq!(advertiser.cursor.covered(), local.version());
}

#[test]
fn a_large_snapshot_is_split_into_messages() {
    let (mut local, mut advertiser, mut table) = sender_and_receiver();
    for number in 0..10_000 {
        local.add(Dest::Node(A), &filter(&format!("a/{number}")));
    }
    let mut large_table = RouteTable::new(B, 0, 100_000);
    large_table.update_peers(&[peer(A, 1, Reachability::Connected)]);
    std::mem::swap(&mut table, &mut large_table);

    let mut messages = 0;
    while let Some(advertisement) = advertiser.next(&local) {
        assert!(advertisement.items.len() < 5_000);
        messages += 1;
        let applied = table.apply(A, &advertisement);
        advertiser.answered(applied);
    }
    assert!(messages > 2, "{messages}");
    assert_eq!(table.len(), 10_000);
    assert_eq!(find(&table, "a/9999"), [Dest::Node(A)].into());
}

#[test]
fn a_gap_triggers_a_snapshot_that_replaces_old_filters() {
    let (mut local, mut advertiser, mut table) = sender_and_receiver();
    local.add(Dest::Node(A), &filter("old"));
    advertiser.send_all(&local, A, &mut table);

    local.remove(Dest::Node(A), &filter("old"));
    drop(advertiser.next(&local).expect("news")); // Lose the message, but treat it as acknowledged.
    advertiser.answered(ApplyOutcome::Applied);

    local.add(Dest::Node(A), &filter("new"));
    let advertisement = advertiser.next(&local).expect("news");
    assert_eq!(table.apply(A, &advertisement), ApplyOutcome::Missed);
    advertiser.answered(ApplyOutcome::Missed);
    assert_eq!(find(&table, "old"), [Dest::Node(A)].into());

    advertiser.send_all(&local, A, &mut table);
    assert_eq!(find(&table, "old"), [].into());
    assert_eq!(find(&table, "new"), [Dest::Node(A)].into());
    assert_eq!(table.len(), 1);
}

#[test]
fn a_message_that_comes_twice_or_late_changes_nothing() {
    let (mut local, mut advertiser, mut table) = sender_and_receiver();
    advertiser.send_all(&local, A, &mut table);
    local.add(Dest::Node(A), &filter("a"));
    let first = advertiser.next(&local).expect("news");
    table.apply(A, &first);
    assert_eq!(table.apply(A, &first), ApplyOutcome::Applied);
    advertiser.answered(ApplyOutcome::Applied);
    local.remove(Dest::Node(A), &filter("a"));
    advertiser.send_all(&local, A, &mut table);
    assert_eq!(
        table.apply(A, &first),
        ApplyOutcome::Applied,
        "a late duplicate is ignored"
    );
    assert_eq!((find(&table, "a"), table.len()), ([].into(), 0));
}

#[test]
fn filters_of_a_node_stay_until_it_is_abandoned() {
    let (mut local, mut advertiser, mut table) = sender_and_receiver();
    local.add(Dest::Node(A), &filter("a"));
    advertiser.send_all(&local, A, &mut table);
    table.update_peers(&[peer(A, 1, Reachability::Unreachable)]);
    assert_eq!(table.len(), 1, "a break may be short");
    table.update_peers(&[peer(A, 1, Reachability::Gone)]);
    assert_eq!(find(&table, "a"), [Dest::Node(A)].into(), "it may be back");
    table.forget(A, Boot(0));
    assert_eq!(table.len(), 1, "another incarnation is not affected");
    table.forget(A, Boot(1));
    assert_eq!((find(&table, "a"), table.len()), ([].into(), 0));
    // The node returns, unaware that it was abandoned.
    table.update_peers(&[peer(A, 1, Reachability::Connected)]);
    assert_eq!(find(&table, "x"), [Dest::Node(A)].into());
    local.add(Dest::Node(A), &filter("b"));
    advertiser.send_all(&local, A, &mut table);
    assert_eq!(find(&table, "a"), [Dest::Node(A)].into());
    assert_eq!(find(&table, "x"), [].into());
}

#[test]
fn a_restart_resets_the_filters_of_a_node() {
    let (mut local, mut advertiser, mut table) = sender_and_receiver();
    local.add(Dest::Node(A), &filter("a"));
    advertiser.send_all(&local, A, &mut table);
    let last = advertiser.next(&local);
    assert!(last.is_none());
    let mut restarted = LocalFilters::default();
    restarted.claim(Dest::Node(A), Term::default());
    restarted.add(Dest::Node(A), &filter("b"));
    table.update_peers(&[peer(A, 2, Reachability::Connected)]);
    Advertiser::new(Boot(2)).send_all(&restarted, A, &mut table);
    assert_eq!((find(&table, "a"), table.len()), ([].into(), 1));
    local.add(Dest::Node(A), &filter("c"));
    let late = advertiser
        .next(&local)
        .expect("an advertisement of the old incarnation");
    assert_eq!(table.apply(A, &late), ApplyOutcome::Missed);
    assert_eq!(find(&table, "c"), [].into());
}

#[test]
fn filters_of_a_shard_stay_until_the_next_owner_sends_a_snapshot() {
    let shard = Dest::Shard(ShardId(0));
    let mut table = RouteTable::new(NodeId(3), 1, 1_000);
    let (mut first, mut second) = (LocalFilters::default(), LocalFilters::default());
    first.add(shard, &filter("old"));
    first.add(shard, &filter("both"));
    first.claim(shard, Term(1));
    Advertiser::new(Boot(1)).send_all(&first, A, &mut table);
    table.update_peers(&[peer(A, 1, Reachability::Gone)]);
    assert_eq!(find(&table, "old"), [shard].into(), "the owner died");

    second.add(shard, &filter("both"));
    second.add(shard, &filter("new"));
    second.claim(shard, Term(2));
    let mut advertiser = Advertiser::new(Boot(1));
    advertiser.send_all(&second, B, &mut table);
    assert_eq!(find(&table, "old"), [].into());
    assert_eq!(find(&table, "both"), [shard].into());
    assert_eq!(find(&table, "new"), [shard].into());

    // The previous owner resumes, unaware of the change.
    first.add(shard, &filter("ghost"));
    Advertiser::new(Boot(1)).send_all(&first, A, &mut table);
    assert_eq!(find(&table, "ghost"), [].into());
    assert_eq!(find(&table, "old"), [].into());
}

#[test]
fn a_lost_shard_keeps_its_filters_until_the_next_owner_advertises() {
    let shard = ShardId(0);
    let mut table = RouteTable::new(A, 1, 1_000);
    assert_eq!(table.flood_dest_count(), 1);
    table.on_shard_gained(shard, Term(1));
    assert_eq!(
        (table.flood_dest_count(), find(&table, "a")),
        (0, [].into())
    );
    table.on_shard_lost(shard, [(&filter("a"), false)]);
    assert_eq!(find(&table, "a"), [Dest::Shard(shard)].into());
    assert_eq!(find(&table, "b"), [].into());
    let mut next = LocalFilters::default();
    next.add(Dest::Shard(shard), &filter("b"));
    next.claim(Dest::Shard(shard), Term(2));
    Advertiser::new(Boot(1)).send_all(&next, B, &mut table);
    assert_eq!(find(&table, "a"), [].into());
    assert_eq!(find(&table, "b"), [Dest::Shard(shard)].into());
    table.on_shard_gained(shard, Term(3));
    assert_eq!((find(&table, "b"), table.len()), ([].into(), 0));
}

#[test]
fn group_connectivity_is_advertised_on_change() {
    let shard = Dest::Shard(ShardId(0));
    let group = filter("$share/g/a");
    let mut local = LocalFilters::default();
    let mut table = RouteTable::new(B, 1, 1_000);
    let mut advertiser = Advertiser::new(Boot(1));
    local.claim(shard, Term(1));
    local.add(shard, &group);
    advertiser.send_all(&local, A, &mut table);
    let members = |table: &RouteTable| {
        let mut matches = RemoteMatches::default();
        table.find("a", &mut matches);
        matches.shared
    };
    let member = |connected| Candidate {
        filter: group.filter.clone(),
        dest: shard,
        connected,
    };
    assert_eq!(members(&table), [member(false)]);
    local.set_connected(shard, &group, true);
    advertiser.send_all(&local, A, &mut table);
    assert_eq!(members(&table), [member(true)]);
    local.set_connected(shard, &group, true);
    assert!(advertiser.next(&local).is_none());
}

#[test]
fn a_destination_with_too_many_filters_gets_every_message() {
    let (mut local, mut advertiser, _) = sender_and_receiver();
    let mut table = RouteTable::new(B, 0, 10);
    table.update_peers(&[peer(A, 1, Reachability::Connected)]);
    for number in 0..20 {
        local.add(Dest::Node(A), &filter(&format!("a/{number}")));
    }
    advertiser.send_all(&local, A, &mut table);
    assert_eq!(table.len(), 10);
    assert_eq!(find(&table, "anything"), [Dest::Node(A)].into());
    assert_eq!(find(&table, "a/19"), [Dest::Node(A)].into());
}

#[test]
fn a_truncated_log_triggers_a_snapshot() {
    let (mut local, mut advertiser, _) = sender_and_receiver();
    let mut table = RouteTable::new(B, 0, 200_000);
    table.update_peers(&[peer(A, 1, Reachability::Connected)]);
    advertiser.send_all(&local, A, &mut table);
    for number in 0..70_000 {
        local.add(Dest::Node(A), &filter(&format!("a/{number}")));
    }
    for number in 0..69_999 {
        local.remove(Dest::Node(A), &filter(&format!("a/{number}")));
    }
    advertiser.send_all(&local, A, &mut table);
    assert_eq!(table.len(), 1);
    assert_eq!(find(&table, "a/69999"), [Dest::Node(A)].into());
}

/// Prints what a filter of another node costs: run with `--run-ignored all --no-capture`.
#[test]
#[ignore = "prints a figure"]
#[expect(clippy::print_stdout, reason = "the test prints a measurement")]
fn measure_memory_of_a_million_filters() {
    let resident_bytes = || {
        let statm = std::fs::read_to_string("/proc/self/statm").expect("linux");
        let pages = statm.split(' ').nth(1).and_then(|text| text.parse().ok());
        pages.map_or(0, |pages: u64| pages * 4096)
    };
    let (mut local, mut advertiser, _) = sender_and_receiver();
    let mut table = RouteTable::new(B, 0, 2_000_000);
    for number in 0..1_000_000 {
        local.add(
            Dest::Node(A),
            &filter(&format!("site/{}/device/{number:07}/state", number % 100)),
        );
    }
    let before = resident_bytes();
    advertiser.send_all(&local, A, &mut table);
    let bytes = (resident_bytes() - before) / 1_000_000;
    println!("{bytes} bytes for each of {} filters", table.len());
}

#[test]
fn a_late_recovery_does_not_override_a_newer_owner() {
    let shard = ShardId(0);
    let mut local = LocalFilters::default();
    local.claim(Dest::Node(A), Term::default());
    local.claim(Dest::Shard(shard), Term(2));
    let mut advertiser = Advertiser::new(Boot(1));
    let mut table = RouteTable::new(B, 1, 1_000);
    table.update_peers(&[peer(A, 1, Reachability::Connected)]);
    advertiser.send_all(&local, A, &mut table);
    // This node, the previous owner, finishes its recovery late.
    table.on_shard_gained(shard, Term(1));
    local.add(Dest::Shard(shard), &filter("a"));
    advertiser.send_all(&local, A, &mut table);
    assert_eq!(find(&table, "a"), [Dest::Shard(shard)].into());
    table.on_shard_lost(shard, []);
    assert_eq!(find(&table, "a"), [Dest::Shard(shard)].into());
    assert_eq!(find(&table, "b"), [].into());
}

#[test]
fn the_filters_of_a_gained_shard_are_ignored_at_once_and_freed_in_slices() {
    let shard = ShardId(0);
    let mut local = LocalFilters::default();
    for dest in [Dest::Node(A), Dest::Shard(shard)] {
        local.claim(dest, Term(1));
    }
    local.add(Dest::Node(A), &filter("a/7"));
    for number in 0..7_000 {
        local.add(Dest::Shard(shard), &filter(&format!("a/{number}")));
    }
    let mut table = RouteTable::new(B, 1, 10_000);
    Advertiser::new(Boot(1)).send_all(&local, A, &mut table);

    table.on_shard_gained(shard, Term(2));
    assert_eq!(
        (find(&table, "a/7"), table.len()),
        ([Dest::Node(A)].into(), 1)
    );
    table.on_shard_lost(shard, [(&filter("a/8"), false)]);

    for _ in 0..4 {
        assert!(table.has_stale());
        table.sweep();
    }
    assert!(!table.has_stale());
    assert_eq!(
        (find(&table, "a/8"), table.len()),
        ([Dest::Shard(shard)].into(), 2)
    );
}
