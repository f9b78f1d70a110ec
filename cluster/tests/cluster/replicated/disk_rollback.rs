//! Rolled-back and wiped disks (fault F16).

use std::time::Duration;

use tokio::time::sleep;
use umbel_storage::Ledger;

use super::fixture::{Disk, SHARD, TestCluster, node, set, until};

/// Rolls a follower's disk back to `older_disk` and isolates the owner. The follower and the lagging
/// third replica must not elect an owner.
#[expect(clippy::cognitive_complexity, reason = "one sequential scenario")]
async fn roll_back_follower(older_disk: impl FnOnce(&mut TestCluster, u64) -> Disk, wiped: bool) {
    let mut world = TestCluster::new(3, 1).await;
    world.put(SHARD, "a", "old").await;
    let (owner, _) = world.wait_for_owner(SHARD).await;
    let others: Vec<u64> = (1..=3).filter(|id| *id != owner).collect();
    let (rolled_back, lagging) = (others[0], others[1]);
    world.wait_for_value(rolled_back, SHARD, "a", "old").await;
    world.wait_for_value(lagging, SHARD, "a", "old").await;
    let disk = older_disk(&mut world, rolled_back);

    // Restart, so that the peers record a later boot.
    world.kill(rolled_back).await;
    world.boot(rolled_back).await;
    world.put(SHARD, "a", "newer").await;
    world.wait_for_value(rolled_back, SHARD, "a", "newer").await;
    sleep(Duration::from_millis(500)).await;
    // Only the owner and the node to be rolled back acknowledge this write.
    world.kill(lagging).await;
    world.put(SHARD, "a", "acknowledged").await;
    let (owner, _) = world.wait_for_owner(SHARD).await;
    world.kill(rolled_back).await;
    *world.disk(rolled_back) = disk;
    world
        .net
        .partition(&[&[node(owner)], &[node(rolled_back), node(lagging)]]);
    world.boot(rolled_back).await;
    if wiped {
        world
            .at(rolled_back)
            .shards
            .host(SHARD)
            .await
            .expect("hosted");
    }
    world.boot(lagging).await;
    for _ in 0..40 {
        sleep(Duration::from_millis(50)).await;
        for id in [rolled_back, lagging] {
            assert_eq!(
                world.at(id).shards.term(SHARD),
                None,
                "G1: a majority that forgot an acknowledged write must not serve"
            );
        }
    }
    world.net.heal();
    world.put(SHARD, "b", "after").await;
    world.wait_for_value(rolled_back, SHARD, "b", "after").await;
    let (owner, _) = world.wait_for_owner(SHARD).await;
    assert_eq!(
        world.get(owner, SHARD, "a").as_deref(),
        Some("acknowledged")
    );
    // Having caught up it is a voter like any other.
    until("probation ends", || {
        let status = world.at(rolled_back).shards.status();
        (!status.first()?.probation).then_some(())
    })
    .await;
    world.kill(owner).await;
    let (new_owner, _) = world.wait_for_owner(SHARD).await;
    assert_eq!(
        world.get(new_owner, SHARD, "a").as_deref(),
        Some("acknowledged")
    );
}

#[tokio::test(start_paused = true)]
async fn f16_a_disk_restored_to_an_older_copy_may_not_vote_until_it_has_caught_up() {
    let older = |world: &mut TestCluster, id: u64| {
        let disk = world.disk(id);
        Disk {
            log: std::sync::Arc::new(disk.log.crash_copy()),
            state: std::sync::Arc::new(disk.state.crash_copy()),
        }
    };
    roll_back_follower(older, false).await;
}

#[tokio::test(start_paused = true)]
async fn f16_a_wiped_disk_under_an_old_name_may_not_vote_until_it_has_caught_up() {
    roll_back_follower(|_, _| Disk::default(), true).await;
}

/// The disk predates the other members, so it lists this node as the sole voter.
#[tokio::test(start_paused = true)]
async fn f16_a_disk_from_before_the_others_does_not_let_its_node_serve_alone() {
    let mut world = TestCluster::new(1, 1).await;
    world.put(SHARD, "a", "old").await;
    let old = {
        let disk = world.disk(1);
        Disk {
            log: std::sync::Arc::new(disk.log.crash_copy()),
            state: std::sync::Arc::new(disk.state.crash_copy()),
        }
    };
    for id in [2, 3] {
        world.boot(id).await;
        let hosted = world.at(id).shards.host(SHARD).await;
        hosted.expect("hosted");
    }
    let changed = world
        .at(1)
        .shards
        .change_members(SHARD, set(&[1, 2, 3]), set(&[]));
    changed.await.expect("members change");
    // Restart, so that the peers record a later boot.
    world.kill(1).await;
    world.boot(1).await;
    world.put(SHARD, "a", "newer").await;
    for id in 1..=3 {
        world.wait_for_value(id, SHARD, "a", "newer").await;
    }
    sleep(Duration::from_millis(500)).await;
    // The node returns with the old disk and can reach only a follower.
    world.kill(1).await;
    world.put(SHARD, "a", "acknowledged").await;
    let (owner, _) = world.wait_for_owner(SHARD).await;
    let other = if owner == 2 { 3 } else { 2 };
    *world.disk(1) = old;
    world
        .net
        .partition(&[&[node(owner)], &[node(1), node(other)]]);
    world.boot(1).await;
    until("the rollback is detected", || {
        let status = world.at(1).shards.status();
        status.first()?.probation.then_some(())
    })
    .await;
    for _ in 0..40 {
        assert_eq!(
            world.at(1).shards.term(SHARD),
            None,
            "G2: it is not the only voter"
        );
        sleep(Duration::from_millis(50)).await;
    }
    // Probation survives a restart.
    world.kill(1).await;
    world.boot(1).await;
    for _ in 0..20 {
        assert_eq!(world.at(1).shards.term(SHARD), None);
        sleep(Duration::from_millis(50)).await;
    }
    world.net.heal();
    world.wait_for_value(1, SHARD, "a", "acknowledged").await;
    until("probation ends", || {
        let status = world.at(1).shards.status();
        (!status.first()?.probation).then_some(())
    })
    .await;
}

/// A rolled-back sole voter resumes after confirming that no peer has a replica.
#[tokio::test(start_paused = true)]
async fn f16_a_rolled_back_sole_voter_resumes_if_no_peer_has_a_replica() {
    let mut world = TestCluster::new(1, 1).await;
    world.put(SHARD, "a", "old").await;
    let old = {
        let disk = world.disk(1);
        Disk {
            log: std::sync::Arc::new(disk.log.crash_copy()),
            state: std::sync::Arc::new(disk.state.crash_copy()),
        }
    };
    world.kill(1).await;
    world.boot(1).await;
    world.boot(2).await;
    sleep(Duration::from_millis(500)).await;
    world.kill(1).await;
    *world.disk(1) = old;
    world.boot(1).await;
    until("the rollback is detected", || {
        let status = world.at(1).shards.status();
        let status = status.first()?;
        (status.probation || world.at(1).shards.term(SHARD).is_none()).then_some(())
    })
    .await;
    until("probation ends", || {
        let status = world.at(1).shards.status();
        (!status.first()?.probation).then_some(())
    })
    .await;
    world.put(SHARD, "a", "new").await;
}
