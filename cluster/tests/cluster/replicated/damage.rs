//! Replicas whose disk is damaged (faults F14, F15).

use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;
use umbel_storage::log::{GroupId, GroupLog, Meta};

use super::fixture::{SHARD, TestCluster, until};

fn damage(world: &mut TestCluster, id: u64, vote: &'static [u8]) {
    let log = std::sync::Arc::clone(&world.disk(id).log);
    let callback = Box::new(|outcome: Result<(), _>| outcome.expect("written"));
    let group = GroupId(u64::from(SHARD.0));
    log.set_meta(group, Meta::Vote, Bytes::from_static(vote), callback);
}

fn quarantined(world: &TestCluster, id: u64) -> Option<String> {
    world.at(id).shards.status().first()?.quarantined.clone()
}

const NOT_A_VOTE: &[u8] = b"\x01\xff\xff\xff";
const OF_A_NEWER_RELEASE: &[u8] = b"\x77 whatever it means";

#[tokio::test(start_paused = true)]
async fn f14_a_damaged_replica_is_restored_from_peers() {
    let mut world = TestCluster::new(3, 1).await;
    world.put(SHARD, "a", "1").await;
    let (owner, term) = world.wait_for_owner(SHARD).await;
    let hurt = owner % 3 + 1;
    world.wait_for_value(hurt, SHARD, "a", "1").await;
    world.kill(hurt).await;
    damage(&mut world, hurt, NOT_A_VOTE);
    world.boot(hurt).await;
    world.put(SHARD, "b", "2").await;
    until("the replica is restored", || {
        quarantined(&world, hurt).is_none().then_some(())
    })
    .await;
    world.wait_for_value(hurt, SHARD, "a", "1").await;
    world.wait_for_value(hurt, SHARD, "b", "2").await;
    assert_eq!(
        world.current_owner(SHARD),
        Some((owner, term)),
        "the owner is unchanged"
    );
}

#[tokio::test(start_paused = true)]
async fn f15_damaged_replicas_are_kept_without_an_intact_quorum() {
    let mut world = TestCluster::new(3, 1).await;
    world.put(SHARD, "a", "1").await;
    for id in 1..=3 {
        world.kill(id).await;
    }
    damage(&mut world, 1, NOT_A_VOTE);
    damage(&mut world, 2, NOT_A_VOTE);
    for id in 1..=3 {
        world.boot(id).await;
    }
    for id in [1, 2] {
        until("the replica is quarantined", || quarantined(&world, id)).await;
    }
    // Wait several election timeouts. No node may become the owner.
    sleep(Duration::from_secs(3)).await;
    assert_eq!(world.current_owner(SHARD), None, "no quorum is intact");
    for id in [1, 2] {
        assert!(quarantined(&world, id).is_some(), "node {id} still waits");
    }
}

#[tokio::test(start_paused = true)]
async fn f27_data_of_a_newer_release_quarantines_the_replica_and_is_kept() {
    let mut world = TestCluster::new(3, 1).await;
    world.put(SHARD, "a", "1").await;
    let (owner, _) = world.wait_for_owner(SHARD).await;
    let other = owner % 3 + 1;

    world.kill(other).await;
    damage(&mut world, other, OF_A_NEWER_RELEASE);
    world.boot(other).await;
    world.put(SHARD, "b", "2").await;
    until("it is stopped", || quarantined(&world, other)).await;

    // Wait as long as a restore from peers would take.
    sleep(Duration::from_secs(2)).await;
    let reason = quarantined(&world, other).expect("it stays down");
    assert!(reason.contains("format 119"), "{reason}");
}
