//! Partitions, in all their shapes, and what an owner may say in them.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use umbel_core::ids::ShardId;
use umbel_storage::{Ledger, Refusal, Table, Write};

use super::fixture::{SHARD, World, node, until, within};

/// Two election timeouts of the default settings, and what a busy machine adds.
const TWO_ELECTIONS: Duration = Duration::from_millis(1800 + 300);

fn put(key: &str) -> Vec<Write> {
    vec![Write::put(Table::Device, key, b"late".to_vec())]
}

#[tokio::test(flavor = "multi_thread")]
async fn f9_an_owner_in_a_minority_refuses_in_time_and_the_rest_goes_on() {
    let world = World::of(3, 1).await;
    world.put(SHARD, "a", "1").await;
    let (owner, term) = world.served(SHARD).await;
    let others: Vec<u64> = (1..=3).filter(|id| *id != owner).collect();
    world
        .net
        .partition(&[&[node(owner)], &[node(others[0]), node(others[1])]]);
    let begun = Instant::now();
    // Under way when the net breaks: may have happened, and is answered.
    let pending = world.at(owner).shards.propose(SHARD, term, put("x"));
    let outcome = within("the pending write is answered", pending).await;
    assert_eq!(outcome, Err(Refusal::Unknown));
    assert!(
        begun.elapsed() < TWO_ELECTIONS,
        "took {:?}",
        begun.elapsed()
    );
    let refused = world.at(owner).shards.propose(SHARD, term, put("y")).await;
    assert_eq!(refused, Err(Refusal::NotOwner));
    assert_eq!(world.at(owner).shards.term(SHARD), None);

    let (next, later) = world.served(SHARD).await;
    assert!(others.contains(&next) && later > term);
    world.put(SHARD, "a", "2").await;
    world.net.heal();
    world.has(owner, SHARD, "a", "2").await;
    assert_eq!(
        world.get(owner, SHARD, "y"),
        None,
        "what was refused never happens"
    );
    assert_eq!(
        world.server(SHARD),
        Some((next, later)),
        "who comes back disturbs nobody"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn f9_without_any_majority_nobody_serves_and_healing_needs_no_help() {
    let world = World::of(3, 1).await;
    world.put(SHARD, "a", "1").await;
    world.net.partition(&[&[node(1)], &[node(2)], &[node(3)]]);
    until("nobody serves", || {
        world.server(SHARD).is_none().then_some(())
    })
    .await;
    // Several election timeouts, in which nobody may come to serve.
    sleep(Duration::from_secs(2)).await;
    assert_eq!(world.server(SHARD), None);
    world.net.heal();
    world.put(SHARD, "a", "2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn f10_a_node_that_cannot_send_disturbs_nobody() {
    let world = World::of(3, 1).await;
    let (owner, term) = world.served(SHARD).await;
    let mute = (1..=3).find(|id| *id != owner).expect("a follower");
    for other in (1..=3).filter(|id| *id != mute) {
        world.net.cut(node(mute), node(other));
    }
    // Several election timeouts, in which nothing may change.
    sleep(Duration::from_secs(3)).await;
    assert_eq!(world.server(SHARD), Some((owner, term)));
    world.put(SHARD, "a", "1").await;
    world.net.heal();
    world.has(mute, SHARD, "a", "1").await;
    assert_eq!(world.server(SHARD), Some((owner, term)), "no election");
}

#[tokio::test(flavor = "multi_thread")]
async fn f10_a_node_that_cannot_hear_disturbs_nobody() {
    let world = World::of(3, 1).await;
    let (owner, term) = world.served(SHARD).await;
    let deaf = (1..=3).find(|id| *id != owner).expect("a follower");
    for other in (1..=3).filter(|id| *id != deaf) {
        world.net.cut(node(other), node(deaf));
    }
    // Several election timeouts, in which nothing may change.
    sleep(Duration::from_secs(3)).await;
    assert_eq!(world.server(SHARD), Some((owner, term)));
    world.net.heal();
    world.put(SHARD, "a", "1").await;
    world.has(deaf, SHARD, "a", "1").await;
    assert_eq!(world.server(SHARD), Some((owner, term)), "no election");
}

#[tokio::test(flavor = "multi_thread")]
async fn f10_an_owner_that_cannot_hear_steps_down() {
    let world = World::of(3, 1).await;
    let (owner, term) = world.served(SHARD).await;
    for other in (1..=3).filter(|id| *id != owner) {
        world.net.cut(node(other), node(owner));
    }
    let (next, later) = until("another serves", || {
        world.server(SHARD).filter(|(id, _)| *id != owner)
    })
    .await;
    assert!(later > term);
    world.put(SHARD, "a", "1").await;
    world.net.heal();
    world.has(owner, SHARD, "a", "1").await;
    assert_eq!(world.server(SHARD), Some((next, later)), "one election");
}

#[tokio::test(flavor = "multi_thread")]
async fn f10_an_owner_that_cannot_send_is_replaced() {
    let world = World::of(3, 1).await;
    let (owner, term) = world.served(SHARD).await;
    for other in (1..=3).filter(|id| *id != owner) {
        world.net.cut(node(owner), node(other));
    }
    let (_, later) = until("another serves", || {
        world.server(SHARD).filter(|(id, _)| *id != owner)
    })
    .await;
    assert!(later > term);
    world.put(SHARD, "a", "1").await;
    world.net.heal();
    world.has(owner, SHARD, "a", "1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn f5_without_a_majority_nothing_is_served_and_afterwards_all_is_there() {
    let mut world = World::of(3, 1).await;
    world.put(SHARD, "a", "1").await;
    let (owner, _) = world.served(SHARD).await;
    let others: Vec<u64> = (1..=3).filter(|id| *id != owner).collect();
    for id in &others {
        world.kill(*id).await;
    }
    let begun = Instant::now();
    until("the owner is none", || {
        world.server(SHARD).is_none().then_some(())
    })
    .await;
    assert!(
        begun.elapsed() < TWO_ELECTIONS,
        "took {:?}",
        begun.elapsed()
    );
    world.kill(owner).await;
    for id in others {
        world.boot(id).await;
    }
    let (next, _) = world.served(SHARD).await;
    assert_eq!(world.get(next, SHARD, "a").as_deref(), Some("1"));
    world.boot(owner).await;
    world.put(SHARD, "a", "2").await;
    world.has(owner, SHARD, "a", "2").await;
}

/// F12, G9: the owner has room, and the two who would have to store with it have none.
#[tokio::test(flavor = "multi_thread")]
async fn f12_where_most_members_are_full_writes_are_refused_and_do_not_hang() {
    let mut world = World::of(3, 2).await;
    world.put(SHARD, "a", "1").await;
    let (owner, term) = world.served(SHARD).await;
    for id in (1..=3).filter(|id| *id != owner) {
        world.disk(id).log.set_full(true);
    }
    let put = |value: &str| vec![Write::put(Table::Device, "a", value.into())];
    let first = world.at(owner).shards.propose(SHARD, term, put("2"));
    assert_eq!(
        within("the first is given up", first).await,
        Err(Refusal::Unknown)
    );
    let begun = Instant::now();
    let second = world.at(owner).shards.propose(SHARD, term, put("3"));
    assert_eq!(
        within("the second is refused", second).await,
        Err(Refusal::StorageFull)
    );
    assert!(begun.elapsed() < Duration::from_secs(1), "at once");
    // What one group has found out, the others need not.
    let next = ShardId(1);
    if let Some((_, term)) = world.server(next).filter(|(id, _)| *id == owner) {
        let first = world.at(owner).shards.propose(next, term, put("1"));
        let refused = within("another shard refuses", first).await;
        assert_eq!(refused, Err(Refusal::StorageFull));
    }
    for id in (1..=3).filter(|id| *id != owner) {
        world.disk(id).log.set_full(false);
    }
    world.has(owner, SHARD, "a", "2").await;
    world.put(SHARD, "a", "4").await;
}

/// F12: a fleet writes onto three equal disks, which are full at the same time.
#[tokio::test(flavor = "multi_thread")]
async fn f12_where_every_disk_is_full_a_new_owner_still_serves_reads() {
    let mut world = World::of(3, 1).await;
    world.put(SHARD, "a", "1").await;
    let (owner, term) = world.served(SHARD).await;
    let logs: Vec<_> = (1..=3).map(|id| Arc::clone(&world.disk(id).log)).collect();
    for log in &logs {
        log.set_room_for_upkeep_only(true);
    }
    world.kill(owner).await;
    let (next, later) = until("another owns the shard", || {
        world.server(SHARD).filter(|(id, _)| *id != owner)
    })
    .await;
    assert!(later > term);
    assert_eq!(world.get(next, SHARD, "a").as_deref(), Some("1"));
    let put = vec![Write::put(Table::Device, "a", "2".into())];
    let refused = world.at(next).shards.propose(SHARD, later, put).await;
    assert_eq!(refused, Err(Refusal::StorageFull));
    for log in &logs {
        log.set_room_for_upkeep_only(false);
    }
    world.put(SHARD, "a", "3").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn f12_where_every_disk_is_full_shards_stay_with_their_owners() {
    let mut world = World::of(3, 1).await;
    world.put(SHARD, "a", "1").await;
    let served = world.served(SHARD).await;
    for id in 1..=3 {
        world.disk(id).log.set_full(true);
    }
    // Several looks at the disk, and several elections.
    let begun = Instant::now();
    while begun.elapsed() < Duration::from_secs(5) {
        assert_eq!(world.server(SHARD), Some(served));
        sleep(Duration::from_millis(50)).await;
    }
}

/// F12: two disks are full to the last byte, and nobody could commit what a new owner begins with.
#[tokio::test(flavor = "multi_thread")]
async fn f12_where_one_node_has_room_shards_stay_with_owners_that_are_full_and_are_read() {
    let mut world = World::of(3, 1).await;
    world.put(SHARD, "a", "1").await;
    let served = world.served(SHARD).await;
    let other = if served.0 == 3 { 2 } else { 3 };
    for id in [other, served.0] {
        world.disk(id).log.set_full(true);
    }
    let begun = Instant::now();
    while begun.elapsed() < Duration::from_secs(5) {
        assert_eq!(world.server(SHARD), Some(served));
        sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(world.get(served.0, SHARD, "a").as_deref(), Some("1"));
    for id in [other, served.0] {
        world.disk(id).log.set_full(false);
    }
    world.put(SHARD, "a", "2").await;
}
