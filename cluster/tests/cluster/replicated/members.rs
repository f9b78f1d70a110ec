//! Membership changes, ownership transfers and late replicas.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::time::{Instant, sleep};
use umbel_cluster::{ChangeError, Changed, Config};
use umbel_core::ids::ShardId;
use umbel_storage::{
    Ledger, Nodes as _, ProposeError, Reachability, Table, Write, ledger::TransferGuard,
};

use super::fixture::{SHARD, TestCluster, node, set, until, within};

#[tokio::test(start_paused = true)]
async fn a_transfer_keeps_everything_and_waits_for_no_lease() {
    let world = TestCluster::new(3, 1).await;
    let mut gaps = Vec::new();
    for round in 0..12_u64 {
        let (owner, term) = world.wait_for_owner(SHARD).await;
        world.put(SHARD, "a", &round.to_string()).await;
        let to = owner % 3 + 1;
        let started_at = Instant::now();
        let result = world.at(owner).shards.transfer(SHARD, node(to)).await;
        assert_eq!(result, Ok(()));
        let (new_owner, new_term) = world.wait_for_owner(SHARD).await;
        gaps.push(started_at.elapsed());
        assert_eq!(new_owner, to);
        assert!(new_term > term);
        assert_eq!(world.get(to, SHARD, "a"), Some(round.to_string()));
    }
    gaps.sort_unstable();
    println!("gaps of transfers: {gaps:?}");
    assert!(
        gaps[6] < Duration::from_millis(300),
        "no lease was waited for: {gaps:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_slow_transfer_hook_can_write_and_the_transfer_succeeds() {
    let world = TestCluster::new(3, 1).await;
    let (owner, term) = world.wait_for_owner(SHARD).await;
    let shards = Arc::clone(&world.at(owner).shards);
    let weak = Arc::downgrade(&shards);
    shards.set_transfer_hook(Box::new(move |shard| {
        let shards = weak.upgrade().expect("running");
        Box::pin(async move {
            sleep(Duration::from_secs(3)).await;
            let writes = vec![Write::put(Table::Queue, "last", "1".into())];
            assert_eq!(shards.propose(shard, term, writes).await, Ok(()));
            Box::new(()) as TransferGuard
        })
    }));

    let to = owner % 3 + 1;
    assert_eq!(shards.transfer(SHARD, node(to)).await, Ok(()));
    assert_eq!(world.wait_for_owner(SHARD).await.0, to);
    let stored = world.at(to).shards.get(SHARD, Table::Queue, b"last");
    assert!(stored.expect("readable").is_some());
}

#[tokio::test(start_paused = true)]
async fn a_transfer_to_an_unreachable_node_changes_nothing() {
    let mut world = TestCluster::new(3, 1).await;
    let (owner, term) = world.wait_for_owner(SHARD).await;
    let to = owner % 3 + 1;
    world.kill(to).await;
    world.put(SHARD, "a", "1").await;
    let shards = Arc::clone(&world.at(owner).shards);
    assert!(shards.transfer(SHARD, node(to)).await.is_err());
    assert_eq!(
        shards.transfer(SHARD, node(9)).await,
        Err(ChangeError::NotMember(node(9)))
    );
    assert_eq!(world.current_owner(SHARD), Some((owner, term)));
    world.put(SHARD, "a", "2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transfers_under_load_lose_and_duplicate_no_writes() {
    let world = Arc::new(TestCluster::new(3, 1).await);
    let stop = Arc::new(AtomicBool::new(false));
    let written = Arc::new(AtomicU64::new(0));
    let writer = {
        let (world, stop, written) = (Arc::clone(&world), Arc::clone(&stop), Arc::clone(&written));
        tokio::spawn(async move {
            let (mut unknown, mut next) = (0_u64, 0_u64);
            while !stop.load(Ordering::Relaxed) {
                let Some((owner, term)) = world.current_owner(SHARD) else {
                    sleep(Duration::from_millis(2)).await;
                    continue;
                };
                let writes = vec![Write::put(Table::Device, format!("k{next}"), b"v".to_vec())];
                let receipt = world.at(owner).shards.propose(SHARD, term, writes);
                match within("answered", receipt).await {
                    Ok(()) => {
                        next += 1;
                        written.store(next, Ordering::Relaxed);
                    },
                    Err(ProposeError::NotOwner) => {},
                    Err(ProposeError::Unknown) => unknown += 1,
                    Err(other) => panic!("refused: {other}"),
                }
            }
            unknown
        })
    };
    for _ in 0..10 {
        sleep(Duration::from_millis(60)).await;
        let (owner, _) = world.wait_for_owner(SHARD).await;
        let to = owner % 3 + 1;
        // The owner may have changed meanwhile. The next round uses the new one.
        drop(world.at(owner).shards.transfer(SHARD, node(to)).await);
    }
    stop.store(true, Ordering::Relaxed);
    let unknown = within("the writer ends", writer).await.expect("no panic");
    let count = written.load(Ordering::Relaxed);
    println!("{count} written, {unknown} with unknown outcome");
    let (owner, _) = world.wait_for_owner(SHARD).await;
    for number in 0..count {
        let value = world.get(owner, SHARD, &format!("k{number}"));
        assert_eq!(value.as_deref(), Some("v"), "G1: k{number} of {count}");
    }
}

#[tokio::test(start_paused = true)]
async fn f28_membership_changes_under_writes_and_the_owner_leaves_last() {
    let mut world = TestCluster::new(3, 1).await;
    world.boot(4).await;
    world.boot(5).await;
    for id in [4, 5] {
        world.at(id).shards.host(SHARD).await.expect("hosted");
    }
    world.put(SHARD, "a", "1").await;
    let target = set(&[3, 4, 5]);
    let mut tried_owners = Vec::new();
    let outcome = loop {
        let (owner, _) = world.wait_for_owner(SHARD).await;
        let shards = Arc::clone(&world.at(owner).shards);
        match shards.change_members(SHARD, target.clone(), set(&[])).await {
            Ok(changed) => break changed,
            Err(ChangeError::NotLeader(_) | ChangeError::Busy) => tried_owners.push(owner),
            Err(error) => panic!("{error}"),
        }
        world
            .put(SHARD, "a", &format!("after {}", tried_owners.len()))
            .await;
    };
    assert_eq!(outcome, Changed::Done);
    let (owner, _) = world.wait_for_owner(SHARD).await;
    let members = world.at(owner).shards.members(SHARD).expect("members");
    assert_eq!(
        (members.voters, members.learners),
        (target.clone(), set(&[]))
    );
    for removed in [1, 2] {
        world
            .at(removed)
            .shards
            .retire(SHARD)
            .await
            .expect("retired");
        assert_eq!(world.at(removed).shards.leader(SHARD), None);
        world.kill(removed).await;
    }
    world.put(SHARD, "a", "end").await;
    for id in [3, 4, 5] {
        world.wait_for_value(id, SHARD, "a", "end").await;
    }
    let shards = Arc::clone(&world.at(owner).shards);
    let repeated = shards.change_members(SHARD, target, set(&[])).await;
    assert_eq!(repeated, Ok(Changed::Unchanged));
}

/// A node that just started cannot be elected yet, so the shard must stay with its owner until
/// then.
#[tokio::test(start_paused = true)]
async fn a_shard_is_not_given_away_to_a_node_that_cannot_be_elected_yet() {
    let mut world = TestCluster::new(3, 1).await;
    for _ in 0..4 {
        let (owner, term) = world.wait_for_owner(SHARD).await;
        let target = owner % 3 + 1;
        world.kill(target).await;
        world.boot(target).await;
        let shards = Arc::clone(&world.at(owner).shards);
        until("the target is connected", || {
            let members = shards.members(SHARD)?;
            let peers = world.at(owner).owners.peers();
            let mut connected = peers
                .iter()
                .filter(|peer| peer.reachability == Reachability::Connected);
            let is_connected = connected.any(|peer| peer.node == node(target));
            (is_connected && members.caught_up.contains(&node(target))).then_some(())
        })
        .await;
        match shards.transfer(SHARD, node(target)).await {
            Ok(()) => assert_eq!(world.wait_for_owner(SHARD).await.0, target),
            Err(error) => assert_eq!(world.current_owner(SHARD), Some((owner, term)), "{error}"),
        }
    }
}

fn eager_snapshots(config: &mut Config) {
    config.snapshots.entries = 20;
    config.snapshots.check_interval = Duration::from_millis(20);
    config.snapshots.peer_tail_entries = 4;
    config.membership.lag_entries = 8;
}

#[tokio::test(start_paused = true)]
async fn f32_a_late_replica_gets_a_snapshot_though_its_stream_breaks() {
    let mut world = TestCluster::with(3, 1, eager_snapshots).await;
    let large = "x".repeat(100_000);
    for number in 0..60 {
        world.put(SHARD, &format!("k{number}"), &large).await;
    }
    let (owner, _) = world.wait_for_owner(SHARD).await;
    until("the log is purged", || {
        let status = world.at(owner).shards.status();
        status.first()?.snapshot.filter(|at| *at > 40)
    })
    .await;
    world.boot(4).await;
    world.at(4).shards.host(SHARD).await.expect("hosted");
    let shards = Arc::clone(&world.at(owner).shards);
    let changing = tokio::spawn(async move {
        shards
            .change_members(SHARD, set(&[1, 2, 3]), set(&[4]))
            .await
    });
    for _ in 0..6 {
        sleep(Duration::from_millis(40)).await;
        world
            .net
            .partition(&[&[node(1), node(2), node(3)], &[node(4)]]);
        sleep(Duration::from_millis(40)).await;
        world.net.heal();
    }
    let changed = within("members change", changing).await.expect("no panic");
    assert_eq!(changed, Ok(Changed::Done));
    world.put(SHARD, "end", "1").await;
    world.wait_for_value(4, SHARD, "end", "1").await;
    for number in 0..60 {
        let value = world.get(4, SHARD, &format!("k{number}"));
        assert_eq!(value.as_ref(), Some(&large), "k{number}");
    }
    // The installed snapshot survives a crash.
    world.kill(4).await;
    world.boot(4).await;
    world.put(SHARD, "end", "2").await;
    world.wait_for_value(4, SHARD, "end", "2").await;
    let value = world.get(4, SHARD, "k7");
    assert_eq!(value.as_ref(), Some(&large));
}

#[tokio::test(start_paused = true)]
async fn the_meta_group_is_a_group_like_any_other() {
    let mut world = TestCluster::new(1, 2).await;
    let (_, term) = world.wait_for_owner(ShardId::META).await;
    let writes = vec![Write::put(Table::Cluster, "k", b"v".to_vec())];
    let receipt = world.at(1).shards.propose(ShardId::META, term, writes);
    assert_eq!(receipt.await, Ok(()));
    world.boot(2).await;
    world
        .at(2)
        .shards
        .host(ShardId::META)
        .await
        .expect("hosted");
    let changed = world
        .at(1)
        .shards
        .change_members(ShardId::META, set(&[1]), set(&[2]))
        .await;
    assert_eq!(changed, Ok(Changed::Done));
    until("the learner has it", || {
        let value = world.at(2).shards.get(ShardId::META, Table::Cluster, b"k");
        value.expect("readable")
    })
    .await;
    // An append can be applied just before its sender is recorded as leader.
    until("the learner knows its leader", || {
        let leader = world.at(2).shards.leader(ShardId::META)?;
        (leader == node(1)).then_some(())
    })
    .await;
    // A learner is still a learner after a restart.
    world.kill(2).await;
    world.boot(2).await;
    until("the learner knows its leader", || {
        world.at(2).shards.leader(ShardId::META)
    })
    .await;
}

/// A stale hint can route a backup to a non-owner, which may lack acknowledged writes.
#[tokio::test(start_paused = true)]
async fn g1_only_the_owner_exports_a_snapshot_with_all_acknowledged_writes() {
    let world = TestCluster::new(3, 1).await;
    world.put(SHARD, "a", "1").await;
    let (owner, _) = world.wait_for_owner(SHARD).await;
    let cut = world
        .at(owner)
        .shards
        .export_snapshot(SHARD)
        .await
        .expect("cut");
    let applied = world.at(owner).shards.applied(SHARD).expect("hosted");
    assert!(cut.mark.index >= *applied.borrow() && cut.mark.index > 0);
    for id in (1..=3).filter(|id| *id != owner) {
        let refused = world.at(id).shards.export_snapshot(SHARD).await;
        assert!(refused.is_err_and(|why| why.contains("does not own")));
    }
}
