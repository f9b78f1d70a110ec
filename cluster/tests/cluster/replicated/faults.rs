//! Owner behavior under partitions and full disks.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use umbel_core::ids::ShardId;
use umbel_storage::{Ledger, ProposeError, Table, Write};

use super::fixture::{SHARD, TestCluster, node, until, within};

/// Two election timeouts of the default settings, and the interval of the checks.
const TWO_ELECTIONS: Duration = Duration::from_millis(1800 + 300);

fn put(key: &str) -> Vec<Write> {
    vec![Write::put(Table::Device, key, b"late".to_vec())]
}

#[tokio::test(start_paused = true)]
async fn f9_a_minority_owner_rejects_writes_and_the_quorum_continues() {
    let world = TestCluster::new(3, 1).await;
    world.put(SHARD, "a", "1").await;
    let (owner, term) = world.wait_for_owner(SHARD).await;
    let others: Vec<u64> = (1..=3).filter(|id| *id != owner).collect();
    world
        .net
        .partition(&[&[node(owner)], &[node(others[0]), node(others[1])]]);
    let started_at = Instant::now();
    // A write in flight during the partition resolves as unknown.
    let pending = world.at(owner).shards.propose(SHARD, term, put("x"));
    let outcome = within("the pending write is answered", pending).await;
    assert_eq!(outcome, Err(ProposeError::Unknown));
    assert!(
        started_at.elapsed() < TWO_ELECTIONS,
        "took {:?}",
        started_at.elapsed()
    );
    let refused = world.at(owner).shards.propose(SHARD, term, put("y")).await;
    assert_eq!(refused, Err(ProposeError::NotOwner));
    assert_eq!(world.at(owner).shards.term(SHARD), None);

    let (new_owner, new_term) = world.wait_for_owner(SHARD).await;
    assert!(others.contains(&new_owner) && new_term > term);
    world.put(SHARD, "a", "2").await;
    world.net.heal();
    world.wait_for_value(owner, SHARD, "a", "2").await;
    assert_eq!(
        world.get(owner, SHARD, "y"),
        None,
        "a rejected write is never applied"
    );
    assert_eq!(
        world.current_owner(SHARD),
        Some((new_owner, new_term)),
        "the returning node causes no election"
    );
}

#[tokio::test(start_paused = true)]
async fn f9_a_full_partition_stops_service_and_heals_automatically() {
    let world = TestCluster::new(3, 1).await;
    world.put(SHARD, "a", "1").await;
    world.net.partition(&[&[node(1)], &[node(2)], &[node(3)]]);
    until("the shard has no owner", || {
        world.current_owner(SHARD).is_none().then_some(())
    })
    .await;
    // Wait several election timeouts. No node may become the owner.
    sleep(Duration::from_secs(2)).await;
    assert_eq!(world.current_owner(SHARD), None);
    world.net.heal();
    world.put(SHARD, "a", "2").await;
}

#[tokio::test(start_paused = true)]
async fn f10_a_follower_that_cannot_send_causes_no_election() {
    let world = TestCluster::new(3, 1).await;
    let (owner, term) = world.wait_for_owner(SHARD).await;
    let mute = (1..=3).find(|id| *id != owner).expect("a follower");
    for other in (1..=3).filter(|id| *id != mute) {
        world.net.cut(node(mute), node(other));
    }
    // Several election timeouts, in which nothing may change.
    sleep(Duration::from_secs(3)).await;
    assert_eq!(world.current_owner(SHARD), Some((owner, term)));
    world.put(SHARD, "a", "1").await;
    world.net.heal();
    world.wait_for_value(mute, SHARD, "a", "1").await;
    assert_eq!(
        world.current_owner(SHARD),
        Some((owner, term)),
        "no election"
    );
}

#[tokio::test(start_paused = true)]
async fn f10_a_follower_that_cannot_receive_causes_no_election() {
    let world = TestCluster::new(3, 1).await;
    let (owner, term) = world.wait_for_owner(SHARD).await;
    let deaf = (1..=3).find(|id| *id != owner).expect("a follower");
    for other in (1..=3).filter(|id| *id != deaf) {
        world.net.cut(node(other), node(deaf));
    }
    // Several election timeouts, in which nothing may change.
    sleep(Duration::from_secs(3)).await;
    assert_eq!(world.current_owner(SHARD), Some((owner, term)));
    world.net.heal();
    world.put(SHARD, "a", "1").await;
    world.wait_for_value(deaf, SHARD, "a", "1").await;
    assert_eq!(
        world.current_owner(SHARD),
        Some((owner, term)),
        "no election"
    );
}

#[tokio::test(start_paused = true)]
async fn f10_an_owner_that_cannot_receive_steps_down() {
    let world = TestCluster::new(3, 1).await;
    let (owner, term) = world.wait_for_owner(SHARD).await;
    for other in (1..=3).filter(|id| *id != owner) {
        world.net.cut(node(other), node(owner));
    }
    let (next, later) = until("another serves", || {
        world.current_owner(SHARD).filter(|(id, _)| *id != owner)
    })
    .await;
    assert!(later > term);
    world.put(SHARD, "a", "1").await;
    world.net.heal();
    world.wait_for_value(owner, SHARD, "a", "1").await;
    assert_eq!(
        world.current_owner(SHARD),
        Some((next, later)),
        "one election"
    );
}

#[tokio::test(start_paused = true)]
async fn f10_an_owner_that_cannot_send_is_replaced() {
    let world = TestCluster::new(3, 1).await;
    let (owner, term) = world.wait_for_owner(SHARD).await;
    for other in (1..=3).filter(|id| *id != owner) {
        world.net.cut(node(owner), node(other));
    }
    let (_, later) = until("another serves", || {
        world.current_owner(SHARD).filter(|(id, _)| *id != owner)
    })
    .await;
    assert!(later > term);
    world.put(SHARD, "a", "1").await;
    world.net.heal();
    world.wait_for_value(owner, SHARD, "a", "1").await;
}

#[tokio::test(start_paused = true)]
async fn f5_quorum_loss_stops_service_without_data_loss() {
    let mut world = TestCluster::new(3, 1).await;
    world.put(SHARD, "a", "1").await;
    let (owner, _) = world.wait_for_owner(SHARD).await;
    let others: Vec<u64> = (1..=3).filter(|id| *id != owner).collect();
    for id in &others {
        world.kill(*id).await;
    }
    let started_at = Instant::now();
    until("the shard has no owner", || {
        world.current_owner(SHARD).is_none().then_some(())
    })
    .await;
    assert!(
        started_at.elapsed() < TWO_ELECTIONS,
        "took {:?}",
        started_at.elapsed()
    );
    world.kill(owner).await;
    for id in others {
        world.boot(id).await;
    }
    let (new_owner, _) = world.wait_for_owner(SHARD).await;
    assert_eq!(world.get(new_owner, SHARD, "a").as_deref(), Some("1"));
    world.boot(owner).await;
    world.put(SHARD, "a", "2").await;
    world.wait_for_value(owner, SHARD, "a", "2").await;
}

/// F12, G9: the owner has disk space, but both followers are full.
#[tokio::test(start_paused = true)]
async fn f12_where_most_members_are_full_writes_are_refused_and_do_not_hang() {
    let mut world = TestCluster::new(3, 2).await;
    world.put(SHARD, "a", "1").await;
    let (owner, term) = world.wait_for_owner(SHARD).await;
    for id in (1..=3).filter(|id| *id != owner) {
        world.disk(id).log.set_full(true);
    }
    let put = |value: &str| vec![Write::put(Table::Device, "a", value.into())];
    let first = world.at(owner).shards.propose(SHARD, term, put("2"));
    assert_eq!(
        within("the first is given up", first).await,
        Err(ProposeError::Unknown)
    );
    let started_at = Instant::now();
    let second = world.at(owner).shards.propose(SHARD, term, put("3"));
    assert_eq!(
        within("the second is refused", second).await,
        Err(ProposeError::StorageFull)
    );
    assert!(started_at.elapsed() < Duration::from_secs(1), "at once");
    // Other groups reuse what one group learned about the disks.
    let other_shard = ShardId(1);
    if let Some((_, term)) = world
        .current_owner(other_shard)
        .filter(|(id, _)| *id == owner)
    {
        let first = world.at(owner).shards.propose(other_shard, term, put("1"));
        let refused = within("another shard refuses", first).await;
        assert_eq!(refused, Err(ProposeError::StorageFull));
    }
    for id in (1..=3).filter(|id| *id != owner) {
        world.disk(id).log.set_full(false);
    }
    world.wait_for_value(owner, SHARD, "a", "2").await;
    world.put(SHARD, "a", "4").await;
}

/// F12: a fleet writes onto three equal disks, which are full at the same time.
#[tokio::test(start_paused = true)]
async fn f12_where_every_disk_is_full_a_new_owner_still_serves_reads() {
    let mut world = TestCluster::new(3, 1).await;
    world.put(SHARD, "a", "1").await;
    let (owner, term) = world.wait_for_owner(SHARD).await;
    let logs: Vec<_> = (1..=3).map(|id| Arc::clone(&world.disk(id).log)).collect();
    for log in &logs {
        log.set_maintenance_only(true);
    }
    world.kill(owner).await;
    let (next, later) = until("another owns the shard", || {
        world.current_owner(SHARD).filter(|(id, _)| *id != owner)
    })
    .await;
    assert!(later > term);
    assert_eq!(world.get(next, SHARD, "a").as_deref(), Some("1"));
    let put = vec![Write::put(Table::Device, "a", "2".into())];
    let refused = world.at(next).shards.propose(SHARD, later, put).await;
    assert_eq!(refused, Err(ProposeError::StorageFull));
    for log in &logs {
        log.set_maintenance_only(false);
    }
    world.put(SHARD, "a", "3").await;
}

#[tokio::test(start_paused = true)]
async fn f12_where_every_disk_is_full_shards_stay_with_their_owners() {
    let mut world = TestCluster::new(3, 1).await;
    world.put(SHARD, "a", "1").await;
    let ownership = world.wait_for_owner(SHARD).await;
    for id in 1..=3 {
        world.disk(id).log.set_full(true);
    }
    // Covers several disk checks and election timeouts.
    let started_at = Instant::now();
    while started_at.elapsed() < Duration::from_secs(5) {
        assert_eq!(world.current_owner(SHARD), Some(ownership));
        sleep(Duration::from_millis(50)).await;
    }
}

/// F12: two disks are completely full, so a new owner could not commit its first entry.
#[tokio::test(start_paused = true)]
async fn f12_a_full_owner_keeps_serving_reads_if_no_quorum_has_space() {
    let mut world = TestCluster::new(3, 1).await;
    world.put(SHARD, "a", "1").await;
    let ownership = world.wait_for_owner(SHARD).await;
    let other = if ownership.0 == 3 { 2 } else { 3 };
    for id in [other, ownership.0] {
        world.disk(id).log.set_full(true);
    }
    let started_at = Instant::now();
    while started_at.elapsed() < Duration::from_secs(5) {
        assert_eq!(world.current_owner(SHARD), Some(ownership));
        sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(world.get(ownership.0, SHARD, "a").as_deref(), Some("1"));
    for id in [other, ownership.0] {
        world.disk(id).log.set_full(false);
    }
    world.put(SHARD, "a", "2").await;
}
