//! Meta service tests in which nodes join, drain, leave and crash on an in-memory network.

#![expect(
    clippy::indexing_slicing,
    clippy::panic,
    reason = "tests fail by panicking wherever they are"
)]

mod catalog;
mod fixture;
mod freshness;
mod links;
mod repair;
mod revocations;

use std::{collections::BTreeSet, sync::Arc};

use fixture::{HOUR, SHARDS, TestCluster, request_join, until};
use umbel_core::{
    cluster::{Command, NodeState},
    ids::{NodeId, ShardId},
};
use umbel_storage::log::{GroupId, GroupLog as _};

async fn start_removal(meta: &umbel_cluster::meta::Meta, node: NodeId) {
    meta.command(Command::Drain { node }).await.expect("drains");
    until("it is drained", || {
        meta.map().nodes[&node].state == NodeState::Drained
    })
    .await;
    meta.command(Command::Remove { node, force: false })
        .await
        .expect("leaves");
}

#[tokio::test(start_paused = true)]
async fn nodes_that_join_get_every_shard_and_the_same_map() {
    let mut world = TestCluster::bootstrap().await;
    let all = [NodeId(1), world.join(2).await, world.join(3).await];
    assert_eq!(all, [NodeId(1), NodeId(2), NodeId(3)]);
    until("all hold everything", || world.is_held_by(&all)).await;
    until("all vote on the map", || {
        world
            .voters(ShardId::META)
            .is_some_and(|voters| voters.len() == 3)
    })
    .await;
    // Ownership is balanced once the transfers are done.
    until("owners are even", || {
        all.iter().all(|id| {
            let node = world.at(*id);
            let owned = (0..SHARDS).map(ShardId);
            let owned = owned.filter(|shard| {
                umbel_storage::Ledger::term(node.shards.as_ref(), *shard).is_some()
            });
            owned.count() == usize::from(SHARDS) / 3
        })
    })
    .await;
    // Submit on a follower.
    let other = all
        .into_iter()
        .find(|id| Some(*id) != world.leader())
        .unwrap();
    let drain = Command::Drain { node: NodeId(77) };
    assert!(world.at(other).meta.command(drain).await.is_err());
}

/// G12, F28: a drained node gives away everything; one that is removed does not come back, and its id is never used again.
#[tokio::test(start_paused = true)]
async fn a_leaving_node_holds_nothing_and_a_removed_one_is_gone() {
    let mut world = TestCluster::bootstrap().await;
    let (two, three) = (world.join(2).await, world.join(3).await);
    until("all hold everything", || {
        world.is_held_by(&[NodeId(1), two, three])
    })
    .await;
    let meta = Arc::clone(&world.at(two).meta);
    start_removal(&meta, NodeId(1)).await;
    until("the others hold everything", || {
        world.is_held_by(&[two, three])
    })
    .await;
    until("it keeps only the map", || {
        world.at(NodeId(1)).shards.hosted() == [ShardId::META]
    })
    .await;
    let handed_over = Command::HandedOver {
        node: NodeId(1),
        heir: two,
    };
    meta.command(handed_over).await.unwrap();
    until("it is out of the meta group", || {
        world.voters(ShardId::META) == Some(BTreeSet::from([two, three]))
    })
    .await;
    world.kill(NodeId(1)).await;
    assert_eq!(world.join(4).await, NodeId(4));
    until("the new node holds everything", || {
        world.is_held_by(&[two, three, NodeId(4)])
    })
    .await;
}

/// A removed node stops voting immediately, and a group of two needs both voters.
#[tokio::test(start_paused = true)]
async fn a_node_needed_for_quorum_is_not_removed_even_with_force() {
    let mut world = TestCluster::bootstrap().await;
    let first = NodeId(1);
    let second = world.join(2).await;
    until("two vote", || world.is_held_by(&[first, second])).await;
    let remove = || Command::Remove {
        node: second,
        force: true,
    };
    let meta = Arc::clone(&world.at(first).meta);
    let error = meta.command(remove()).await.unwrap_err().to_string();
    assert!(error.contains("would lose quorum"), "{error}");
    assert_eq!(meta.map().nodes[&second].state, NodeState::Active);
    let third = world.join(3).await;
    until("all hold everything", || {
        world.is_held_by(&[first, second, third])
    })
    .await;
    meta.command(remove()).await.unwrap();
    world.kill(second).await;
    until("the other nodes hold all shards", || {
        world.is_held_by(&[first, third])
    })
    .await;
}

/// `umbel ctl drain --wait` immediately reads from the node that it sent the command to.
#[tokio::test(start_paused = true)]
async fn a_command_is_visible_on_the_submitting_node() {
    let mut world = TestCluster::bootstrap().await;
    let all = [NodeId(1), world.join(2).await, world.join(3).await];
    until("all hold everything", || world.is_held_by(&all)).await;
    let leader = world.leader().unwrap();
    for node in all.into_iter().filter(|node| *node != leader) {
        let meta = &world.at(node).meta;
        for _ in 0..10 {
            let state = || meta.map().nodes[&node].state;
            meta.command(Command::Drain { node }).await.unwrap();
            assert_ne!(state(), NodeState::Active);
            // A no-op writes nothing.
            meta.command(Command::Drain { node }).await.unwrap();
            meta.command(Command::Undrain { node }).await.unwrap();
            assert_eq!(state(), NodeState::Active);
        }
    }
}

/// F28: the meta leader dies during a rebalance, and the next leader completes it.
#[tokio::test(start_paused = true)]
async fn an_interrupted_move_is_finished_by_the_next_leader() {
    let mut world = TestCluster::bootstrap().await;
    let (second, third) = (world.join(2).await, world.join(3).await);
    until("all hold everything", || {
        world.is_held_by(&[NodeId(1), second, third])
    })
    .await;
    let fourth = world.join(4).await;
    start_removal(&world.at(second).meta, third).await;
    let shards = || (0..SHARDS).map(ShardId);
    until("something moves", || {
        let node = world.at(fourth);
        node.shards
            .hosted()
            .iter()
            .any(|shard| *shard != ShardId::META)
    })
    .await;
    until("a leader is elected", || world.leader().is_some()).await;
    let leader = world.leader().unwrap();
    world.kill(leader).await;
    // The dead node stays a voter unless it was the one that leaves.
    let expected = BTreeSet::from([NodeId(1), second, fourth]);
    until("every shard is where it should be", || {
        shards().all(|shard| world.voters(shard).as_ref() == Some(&expected))
    })
    .await;
}

/// A peer forwards the address report of a node that cannot reach the leader.
#[tokio::test(start_paused = true)]
async fn the_new_address_of_a_node_reaches_a_leader_that_it_cannot_reach() {
    let mut world = TestCluster::bootstrap().await;
    let all = [NodeId(1), world.join(2).await, world.join(3).await];
    until("all hold everything", || world.is_held_by(&all)).await;
    let leader = world.leader().unwrap();
    let moved = all.into_iter().find(|node| *node != leader).unwrap();
    world.net.cut(leader, moved);
    world.net.cut(moved, leader);
    let addresses = fixture::profile(77).addresses;
    world.at(moved).meta.set_addresses(addresses.clone());
    until("the others know where it is", || {
        let others = all.into_iter().filter(|node| *node != moved);
        let mut maps = others.map(|node| world.at(node).meta.map());
        maps.all(|map| map.nodes[&moved].profile.addresses == addresses)
    })
    .await;
}

/// T33: a token admits one key, and a retry with that key is idempotent.
#[tokio::test(start_paused = true)]
async fn a_token_admits_one_node_and_survives_a_lost_response() {
    let world = TestCluster::bootstrap().await;
    let meta = &world.at(NodeId(1)).meta;
    let handler = meta.join_handler();
    let token = meta.create_token(HOUR).await.unwrap();
    let text = token.to_string();
    assert_eq!(text.parse(), Ok(token.clone()));
    assert!(!format!("{token:?}").contains(text.rsplit('.').next().unwrap()));

    // The first response is lost.
    let lossy_handler: umbel_cluster::meta::JoinHandler = {
        let handler = Arc::clone(&handler);
        Arc::new(move |from, body| {
            let response = handler(from, body);
            Box::pin(async move {
                response.await?;
                Err("the link broke".to_owned())
            })
        })
    };
    let first = request_join(lossy_handler, world.data(2), &token, 2).await;
    assert!(first.unwrap_err().contains("the link broke"));
    let retry = request_join(Arc::clone(&handler), world.data(2), &token, 2)
        .await
        .unwrap();
    assert_eq!(retry.node, NodeId(2));
    assert_eq!(meta.map().counters.next_node_id, 3);

    // Another key and a wrong secret produce the same error.
    let used = request_join(Arc::clone(&handler), world.data(3), &token, 3)
        .await
        .unwrap_err();
    let wrong = text.replace(text.rsplit('.').next().unwrap(), &"A".repeat(43));
    let wrong = request_join(handler, world.data(4), &wrong.parse().unwrap(), 4)
        .await
        .unwrap_err();
    assert_eq!(used, wrong);
    assert!(used.contains("not valid"), "{used}");
    assert_eq!(meta.map().counters.next_node_id, 3);
}

/// F28: a canceled or in-doubt decision may still commit. The next one must see it, or two nodes
/// get the same ID.
#[tokio::test(start_paused = true)]
async fn a_canceled_decision_is_visible_to_the_next_one() {
    let world = TestCluster::bootstrap().await;
    let first = world.at(NodeId(1));
    let handler = first.meta.join_handler();
    let tokens = [
        first.meta.create_token(HOUR).await.unwrap(),
        first.meta.create_token(HOUR).await.unwrap(),
    ];
    let log = world.log(NodeId(1));
    let end = || log.range(GroupId(u64::from(ShardId::META.0))).end;
    let before = end();

    log.hold();
    let (data, token) = (world.data(2), tokens[0].clone());
    let task_handler = Arc::clone(&handler);
    let lost = tokio::spawn(async move { request_join(task_handler, data, &token, 2).await });
    until("the first decision is in flight", || end() > before).await;
    lost.abort();
    drop(lost.await);

    let (data, token) = (world.data(3), tokens[1].clone());
    let task_handler = Arc::clone(&handler);
    let second = tokio::spawn(async move { request_join(task_handler, data, &token, 3).await });
    until("the second waits behind it", || {
        let meta = first.shards.status().into_iter();
        let mut meta = meta.filter(|status| status.shard == ShardId::META);
        meta.any(|status| status.queued > 0)
    })
    .await;

    log.release();
    let second = second.await.unwrap().unwrap();
    let first_retry = request_join(handler, world.data(2), &tokens[0], 2)
        .await
        .unwrap();
    assert_eq!((first_retry.node, second.node), (NodeId(2), NodeId(3)));
    let counters = first.meta.map().counters;
    assert_eq!(counters.next_node_id, 4);
}
