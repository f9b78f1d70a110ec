//! The queue of a shared subscription across crashes, moves and lost messages.

use std::{collections::VecDeque, time::Duration};

use tokio::time::sleep;
use umbel_core::{ids::ShardId, message::Qos};
use umbel_storage::{Ledger as _, ProposeError, Reachability};

use super::{
    fixture::{Client, Fixture},
    group_queues::{GROUP, SETTLE, configure, join, offline_group, publish_jobs, status},
    homes::{durable, payloads, take},
    net::{SHARDS, TestCluster, eventually, message, payloads_of},
};

fn queue_shard() -> ShardId {
    ShardId::for_key(GROUP, SHARDS)
}

/// Returns the node that owns the queue, and then the two others.
fn nodes(net: &TestCluster) -> [u64; 3] {
    let owner = net.owner(queue_shard()).node.0;
    [owner, owner % 3 + 1, (owner + 1) % 3 + 1]
}

#[tokio::test(start_paused = true)]
async fn a_new_owner_repeats_neither_held_nor_acknowledged_messages() {
    let mut net = TestCluster::new(3).await;
    let [owner, second, third] = nodes(&net);
    let hello = durable(&net.name_at(second, "w")).receive_maximum(4);
    let mut worker = join(&net, second, hello, Qos::AtLeastOnce).await;
    publish_jobs(&net, 0..8, Qos::AtLeastOnce).await;
    sleep(SETTLE).await;

    let held = worker.messages();
    net.stall(queue_shard(), net.owner(queue_shard()).term);
    let mut later = super::fixture::messages(worker.puback(held[0].id));
    sleep(Duration::from_millis(500)).await;
    net.kill(owner, third);
    sleep(SETTLE).await;

    for job in &held[1..] {
        later.extend(super::fixture::messages(worker.puback(job.id)));
    }
    sleep(SETTLE).await;
    later.extend(worker.messages());
    assert_eq!(payloads(&later), ["4", "5", "6", "7"]);
    assert_eq!(status(&net).await.backlog.messages, 4);
}

#[tokio::test(start_paused = true)]
async fn the_move_of_a_members_session_is_no_failed_delivery() {
    let net = TestCluster::new(3).await;
    let [owner, second, third] = nodes(&net);
    let name = net.name_at(second, "w");
    let _worker = join(&net, owner, durable(&name), Qos::AtLeastOnce).await;
    configure(&net, |options| {
        options.max_deliveries = std::num::NonZeroU32::new(1);
    })
    .await;
    publish_jobs(&net, 0..2, Qos::AtLeastOnce).await;
    sleep(SETTLE).await;

    net.move_shard(ShardId::for_key(&name, SHARDS), third);
    sleep(SETTLE).await;

    let queue = status(&net).await;
    assert_eq!(
        (queue.backlog.messages, queue.dead_letters.messages),
        (2, 0)
    );
}

#[tokio::test(start_paused = true)]
async fn a_member_that_works_on_the_messages_from_before_its_move_does_not_time_out() {
    let net = TestCluster::new(3).await;
    let [owner, second, third] = nodes(&net);
    let name = net.name_at(second, "w");
    let hello = durable(&name).receive_maximum(5);
    let mut worker = join(&net, owner, hello, Qos::AtLeastOnce).await;
    configure(&net, |options| {
        options.ack_timeout = Some(Duration::from_secs(5));
    })
    .await;
    publish_jobs(&net, 0..5, Qos::AtLeastOnce).await;
    sleep(Duration::from_secs(1)).await;

    net.move_shard(ShardId::for_key(&name, SHARDS), third);
    let mut jobs = VecDeque::from(worker.messages());
    while let Some(job) = jobs.pop_front() {
        sleep(SETTLE).await;
        jobs.extend(super::fixture::messages(worker.puback(job.id)));
        jobs.extend(worker.messages());
    }

    assert_eq!(status(&net).await.backlog.messages, 0);
}

#[tokio::test(start_paused = true)]
async fn the_messages_of_a_dead_or_silent_node_go_to_other_members() {
    for reachability in [Reachability::Gone, Reachability::Unreachable] {
        let net = TestCluster::new(3).await;
        let [owner, second, third] = nodes(&net);
        let mut lost = join(
            &net,
            second,
            durable(&net.name_at(second, "w")),
            Qos::AtLeastOnce,
        )
        .await;
        publish_jobs(&net, 0..3, Qos::AtLeastOnce).await;
        payloads_of(&mut lost, 3).await;

        let mut other = join(
            &net,
            third,
            durable(&net.name_at(third, "w")),
            Qos::AtLeastOnce,
        )
        .await;
        net.break_link(owner, second, reachability);
        assert_eq!(payloads(&take(&mut other, 3).await), ["0", "1", "2"]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_messages_of_a_lost_response_are_delivered_once() {
    let net = TestCluster::new(3).await;
    let [owner, second, _] = nodes(&net);
    let mut worker = join(
        &net,
        second,
        durable(&net.name_at(second, "w")),
        Qos::AtLeastOnce,
    )
    .await;
    publish_jobs(&net, 0..1, Qos::AtLeastOnce).await;
    take(&mut worker, 1).await;
    sleep(SETTLE).await;

    net.hold(owner, second);
    let job = message("jobs/new", "1", Qos::AtLeastOnce);
    assert_eq!(net.broker(owner).publish_external(job).await, Ok(()));
    sleep(Duration::from_secs(6)).await;
    net.release(owner, second);

    sleep(SETTLE).await;
    assert_eq!(worker.payloads(), ["1"]);
}

#[tokio::test(start_paused = true)]
async fn a_commit_with_an_unknown_outcome_stores_its_message_once() {
    for moves in [false, true] {
        let net = offline_group(Qos::AtLeastOnce).await;
        let [_, second, third] = nodes(&net);
        net.ledger.drop_responses(true);
        let recover = async {
            sleep(Duration::from_secs(5)).await;
            net.ledger.drop_responses(false);
            if moves {
                net.move_shard(queue_shard(), third);
            }
        };
        let job = message("jobs/new", "1", Qos::AtLeastOnce);
        let (published, ()) = tokio::join!(net.broker(second).publish_external(job), recover);

        assert_eq!(published, Ok(()));
        assert_eq!(status(&net).await.backlog.messages, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_qos_2_message_reaches_no_second_member_if_its_hand_over_is_not_reported() {
    let mut net = TestCluster::new(3).await;
    let [owner, second, third] = nodes(&net);
    let name = net.name_at(second, "w");
    let member_shard = ShardId::for_key(&name, SHARDS);
    let mut worker = join(&net, third, durable(&name), Qos::ExactlyOnce).await;

    let term = net.owner(member_shard).term;
    net.stall(member_shard, term);
    publish_jobs(&net, 0..1, Qos::ExactlyOnce).await;
    sleep(SETTLE).await;
    net.break_link(owner, second, Reachability::Unreachable);
    net.resume(member_shard, term).await;
    assert_eq!(payloads(&take(&mut worker, 1).await), ["0"]);

    let mut other = join(
        &net,
        third,
        durable(&net.name_at(third, "other")),
        Qos::ExactlyOnce,
    )
    .await;
    net.kill(second, third);
    net.kill(owner, third);
    sleep(Duration::from_secs(20)).await;
    assert!(worker.messages().is_empty() && other.messages().is_empty());
    assert_eq!(status(&net).await.backlog.messages, 0);
}

#[tokio::test(start_paused = true)]
async fn a_bound_message_goes_to_another_member_if_its_shard_never_stored_it() {
    let mut net = TestCluster::new(3).await;
    let [owner, second, third] = nodes(&net);
    let name = net.name_at(second, "w");
    let member_shard = ShardId::for_key(&name, SHARDS);
    let _kept_open = join(&net, second, durable(&name), Qos::ExactlyOnce).await;

    net.stall(member_shard, net.owner(member_shard).term);
    publish_jobs(&net, 0..1, Qos::ExactlyOnce).await;
    sleep(SETTLE).await;
    net.kill(second, owner);

    let mut other = join(
        &net,
        third,
        durable(&net.name_at(third, "other")),
        Qos::ExactlyOnce,
    )
    .await;
    assert_eq!(payloads(&take(&mut other, 1).await), ["0"]);
}

#[tokio::test(start_paused = true)]
async fn a_hand_over_with_an_unknown_outcome_reaches_one_member() {
    for fails_over in [true, false] {
        let mut net = TestCluster::new(3).await;
        let [_, second, third] = nodes(&net);
        let name = net.name_at(second, "w");
        let member_shard = ShardId::for_key(&name, SHARDS);
        let worker = join(&net, third, durable(&name), Qos::ExactlyOnce).await;

        // The row commits, and its deletion stalls.
        let term = net.owner(member_shard).term;
        net.stall(member_shard, term);
        publish_jobs(&net, 0..1, Qos::ExactlyOnce).await;
        eventually("the row is proposed", || {
            net.stalled(member_shard, term) > 0
        })
        .await;
        worker.lose_connection().await;
        let (row, responder) = net.take_stalled(member_shard, term);
        net.ledger.propose(member_shard, term, row).await.unwrap();
        responder.send(Err(ProposeError::Unknown)).unwrap();

        let hello = durable(&net.name_at(third, "other"));
        let mut other = join(&net, third, hello, Qos::ExactlyOnce).await;
        sleep(SETTLE).await;
        if fails_over {
            net.kill(second, third);
        } else {
            net.resume(member_shard, term).await;
        }
        sleep(Duration::from_secs(20)).await;

        let mut worker = net.connect(third, durable(&name)).await;
        sleep(SETTLE).await;
        assert_eq!([worker.payloads(), other.payloads()].concat(), ["0"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_standalone_node_delivers_each_qos_2_message_once_wherever_it_crashes() {
    for commit_count in 0..6 {
        let world = Fixture::new();
        let mut worker = world.connect(durable("worker")).await;
        worker.subscribe(GROUP, Qos::ExactlyOnce);
        worker.disconnect().await;
        let job = message("jobs/new", "1", Qos::ExactlyOnce);
        assert_eq!(world.broker.publish_external(job).await, Ok(()));

        let _kept_open = world.connect(durable("worker")).await;
        world.ledger.hold();
        for _ in 0..commit_count {
            sleep(Duration::from_millis(300)).await;
            world.ledger.release_one();
        }

        let world = world.crash();
        let mut worker = world.connect(durable("worker")).await;
        sleep(SETTLE).await;
        assert_eq!(worker.payloads(), ["1"], "after {commit_count} commits");
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_acknowledgment_after_a_restart_deletes_no_other_message() {
    let world = Fixture::new();
    let mut worker = world.connect(durable("worker")).await;
    worker.subscribe(GROUP, Qos::AtLeastOnce);
    sleep(SETTLE).await;
    for payload in ["0", "1", "2"] {
        let job = message("jobs/new", payload, Qos::AtLeastOnce);
        assert_eq!(world.broker.publish_external(job).await, Ok(()));
    }
    sleep(SETTLE).await;
    let jobs = worker.messages();
    worker.puback(jobs[0].id);
    sleep(SETTLE).await;

    let world = world.crash();
    let mut worker = world.connect(durable("worker")).await;
    sleep(SETTLE).await;
    let repeated = worker.messages();
    assert_eq!(payloads(&repeated), ["1", "2"]);
    assert!(repeated.iter().all(|job| job.dup), "{repeated:?}");
    worker.puback(jobs[1].id);
    sleep(SETTLE).await;
    worker.disconnect().await;

    let mut worker = world.connect(durable("worker")).await;
    sleep(SETTLE).await;
    assert_eq!(worker.payloads(), ["1", "2"]);
}

#[tokio::test(start_paused = true)]
async fn only_a_redelivery_has_the_dup_flag() {
    let net = TestCluster::new(3).await;
    let [_, second, third] = nodes(&net);
    let name = net.name_at(second, "w");
    let hello = durable(&name).receive_maximum(2);
    let mut worker = join(&net, second, hello, Qos::AtLeastOnce).await;
    publish_jobs(&net, 0..3, Qos::AtLeastOnce).await;
    sleep(SETTLE).await;
    let flags = |worker: &mut Client| {
        let jobs = worker.messages();
        jobs.iter().map(|job| job.dup).collect::<Vec<_>>()
    };
    assert_eq!(flags(&mut worker), [false, false]);

    worker.lose_connection().await;
    sleep(SETTLE).await;
    let mut worker = net.connect(third, durable(&name)).await;
    sleep(SETTLE).await;
    assert_eq!(flags(&mut worker), [true, true, false]);
}
