//! Replication tests: acknowledged writes survive the failure of any node.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use umbel_cluster::Config;
use umbel_storage::{Ledger, Table, Write};

use super::fixture::{SHARD, TestCluster, node, set, until};

#[tokio::test(start_paused = true)]
async fn g1_an_acknowledged_write_is_on_every_replica() {
    let world = TestCluster::new(3, 2).await;
    world.put(SHARD, "a", "1").await;
    for id in [1, 2, 3] {
        world.wait_for_value(id, SHARD, "a", "1").await;
    }
    let members = world.at(1).shards.members(SHARD).expect("members");
    assert_eq!(members.voters, set(&[1, 2, 3]));
    assert!(!members.joint && members.learners.is_empty());
}

#[tokio::test(start_paused = true)]
async fn f1_acknowledged_writes_survive_an_owner_crash() {
    let mut world = TestCluster::new(3, 1).await;
    for round in 0..3 {
        let (owner, term) = world.wait_for_owner(SHARD).await;
        world.put(SHARD, "a", &round.to_string()).await;
        world.kill(owner).await;
        let started_at = Instant::now();
        let (new_owner, new_term) = world.wait_for_owner(SHARD).await;
        println!("failover took {:?}", started_at.elapsed());
        assert!(new_term > term, "terms rise");
        assert_ne!(new_owner, owner);
        assert_eq!(
            world.get(new_owner, SHARD, "a"),
            Some(round.to_string()),
            "an owner has what was acknowledged before it"
        );
        world.boot(owner).await;
        world
            .wait_for_value(owner, SHARD, "a", &round.to_string())
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_owner_sends_only_the_entries_that_a_follower_lacks() {
    const ENTRY_BYTES: usize = 10_000;
    for missed_count in [0, 40] {
        let mut world = TestCluster::new(3, 1).await;
        for number in 0..700 {
            if number == 700 - missed_count {
                world.kill(3).await;
            }
            world.put(SHARD, "a", &"x".repeat(ENTRY_BYTES)).await;
        }
        sleep(Duration::from_secs(1)).await;

        world.kill(1).await;
        let bytes_before = world.net.delivered_bytes();
        if missed_count > 0 {
            world.boot(3).await;
        }
        world.put(SHARD, "a", "last").await;
        for id in [2, 3] {
            world.wait_for_value(id, SHARD, "a", "last").await;
        }

        let sent_count = (world.net.delivered_bytes() - bytes_before) / ENTRY_BYTES;
        assert!(
            (missed_count..=4 * missed_count + 1).contains(&sent_count),
            "sent {sent_count} entries for {missed_count}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn idle_shards_share_their_heartbeats_and_keep_their_owner() {
    let mut idle_bytes = Vec::new();
    for shard_count in [1, 32] {
        let world = TestCluster::new(3, shard_count).await;
        world.put(SHARD, "a", "1").await;
        let owner = world.wait_for_owner(SHARD).await;
        sleep(Duration::from_secs(5)).await;

        let bytes_before = world.net.delivered_bytes();
        for _ in 0..200 {
            sleep(Duration::from_millis(100)).await;
            assert_eq!(world.current_owner(SHARD), Some(owner));
        }
        idle_bytes.push(world.net.delivered_bytes() - bytes_before);
    }
    assert!(idle_bytes[1] < 6 * idle_bytes[0], "{idle_bytes:?}");
}

#[tokio::test(start_paused = true)]
async fn f11_writes_commit_when_the_round_trip_exceeds_a_heartbeat() {
    let world = TestCluster::new(3, 1).await;
    let (owner, term) = world.wait_for_owner(SHARD).await;
    let beat = Config::new(node(1), 1).heartbeat;
    world.net.set_delay(beat * 2 / 3);
    for count in 1..=5 {
        world.put(SHARD, "slow", &count.to_string()).await;
    }
    assert_eq!(
        world.current_owner(SHARD),
        Some((owner, term)),
        "no election"
    );
    world.net.set_delay(Duration::ZERO);
    for id in [1, 2, 3] {
        world.wait_for_value(id, SHARD, "slow", "5").await;
    }
}

#[tokio::test(start_paused = true)]
async fn f2_a_killed_follower_is_no_reason_for_errors_or_elections() {
    let mut world = TestCluster::new(3, 1).await;
    let (owner, term) = world.wait_for_owner(SHARD).await;
    let follower = (1..=3).find(|id| *id != owner).expect("a follower");
    world.kill(follower).await;
    let started_at = Instant::now();
    let mut count = 0;
    while started_at.elapsed() < Duration::from_millis(2500) {
        count += 1;
        let writes = vec![Write::put(Table::Device, "k", count.to_string().into())];
        let receipt = world.at(owner).shards.propose(SHARD, term, writes);
        assert_eq!(receipt.await, Ok(()), "write {count}");
        sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(
        world.current_owner(SHARD),
        Some((owner, term)),
        "no election"
    );
    world.boot(follower).await;
    world
        .wait_for_value(follower, SHARD, "k", &count.to_string())
        .await;
    assert_eq!(
        world.current_owner(SHARD),
        Some((owner, term)),
        "no election"
    );
}

#[tokio::test(start_paused = true)]
async fn a_cluster_resumes_after_a_full_restart() {
    let mut world = TestCluster::new(3, 2).await;
    world.put(SHARD, "a", "1").await;
    for id in [1, 2, 3] {
        world.kill(id).await;
    }
    for id in [3, 1, 2] {
        world.boot(id).await;
    }
    let (owner, _) = world.wait_for_owner(SHARD).await;
    assert_eq!(world.get(owner, SHARD, "a").as_deref(), Some("1"));
    let members = world.at(owner).shards.members(SHARD).expect("members");
    assert_eq!(members.voters, set(&[1, 2, 3]));
    until("all nodes know the owner", || {
        let knows_owner = |id| Some(world.at(id).shards.leader(SHARD)?.0 == owner);
        (knows_owner(1)? && knows_owner(2)? && knows_owner(3)?).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn f12_an_owner_with_a_full_disk_transfers_its_shards() {
    let mut world = TestCluster::new(3, 2).await;
    world.put(SHARD, "a", "1").await;
    let (owner, _) = world.wait_for_owner(SHARD).await;
    let log = Arc::clone(&world.disk(owner).log);
    log.set_full(true);
    until("another owns the shard", || {
        world.current_owner(SHARD).filter(|(id, _)| *id != owner)
    })
    .await;
    world.put(SHARD, "a", "2").await;
    log.set_full(false);
    world.wait_for_value(owner, SHARD, "a", "2").await;
}

#[tokio::test(start_paused = true)]
async fn f12_a_full_follower_rejects_entries_and_catches_up_later() {
    let mut world = TestCluster::new(3, 1).await;
    let (owner, _) = world.wait_for_owner(SHARD).await;
    let follower = if owner == 3 { 2 } else { 3 };
    world.put(SHARD, "a", "0").await;
    world.wait_for_value(follower, SHARD, "a", "0").await;
    let log = Arc::clone(&world.disk(follower).log);
    log.set_full(true);
    // Longer than a follower remembers a silent owner.
    let until_forgotten = Config::new(node(1), 1).election_max * 3;
    let started_at = Instant::now();
    while started_at.elapsed() < until_forgotten {
        world.put(SHARD, "a", "1").await;
        sleep(Duration::from_millis(10)).await;
    }
    let leader = world.at(follower).shards.leader(SHARD);
    assert_eq!(leader, Some(node(world.wait_for_owner(SHARD).await.0)));
    assert_eq!(world.get(follower, SHARD, "a").as_deref(), Some("0"));
    log.set_full(false);
    world.wait_for_value(follower, SHARD, "a", "1").await;
}

/// Settings that differ, as while an operator changes them node by node.
#[tokio::test(start_paused = true)]
async fn g2_the_lease_is_limited_by_the_followers_election_timeout() {
    let patient = |config: &mut Config| {
        let (min, max) = if config.node == node(1) {
            (1000, 3000)
        } else {
            (200, 300)
        };
        config.heartbeat = Duration::from_millis(50);
        config.election_min = Duration::from_millis(min);
        config.election_max = Duration::from_millis(max);
    };
    let world = TestCluster::with(3, 1, patient).await;
    world.put(SHARD, "a", "1").await;
    // On a busy machine another one may have taken over already.
    while let (owner @ 2.., _) = world.wait_for_owner(SHARD).await {
        drop(world.at(owner).shards.transfer(SHARD, node(1)).await);
    }
    world.net.partition(&[&[node(1)], &[node(2), node(3)]]);
    // Each poll asserts that there is at most one owner.
    until("another serves", || {
        world.current_owner(SHARD).filter(|(id, _)| *id != 1)
    })
    .await;
}
