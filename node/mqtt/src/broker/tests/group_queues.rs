//! The queue of a shared subscription with a persistent member: delivery, limits and operations.

use std::{collections::BTreeSet, num::NonZeroU32, time::Duration};

use tokio::time::sleep;
use umbel_core::{
    message::{Message, Qos},
    policy::Policy,
    share::{QueueOptions, QueueStatus},
    topic::{Filter, Limits},
};
use umbel_storage::{Ledger as _, Table};

use super::{
    fixture::{Client, ConnectBuilder, Fixture, ServerPacket, V3, V5, connect_as},
    homes::{durable, payloads, receive_at_least, subscribe, take},
    net::{SHARDS, TestCluster, eventually, message, payloads_of},
};
use crate::broker::{
    GroupError,
    peers::groups::{Command, DeadLetterReason, Section},
};

pub(super) const GROUP: &str = "$share/g/jobs/#";
/// Long enough for every consumer to report and for the queue to commit.
pub(super) const SETTLE: Duration = Duration::from_secs(3);

fn filter() -> Filter {
    Filter::parse(GROUP, &Limits::default()).expect("valid")
}

pub(super) async fn join(net: &TestCluster, node: u64, hello: ConnectBuilder, qos: Qos) -> Client {
    let mut member = net.connect(node, hello).await;
    subscribe(&mut member, GROUP, qos).await;
    net.converged().await;
    member
}

/// Starts three nodes and a group whose only member is offline.
pub(super) async fn offline_group(qos: Qos) -> TestCluster {
    let net = TestCluster::new(3).await;
    join(&net, 1, durable("away"), qos).await.disconnect().await;
    net.converged().await;
    net
}

pub(super) async fn publish_jobs(net: &TestCluster, numbers: std::ops::Range<u32>, qos: Qos) {
    for number in numbers {
        let job = message("jobs/new", &number.to_string(), qos);
        assert_eq!(net.sites[0].broker.publish_external(job).await, Ok(()));
    }
}

pub(super) async fn status(net: &TestCluster) -> QueueStatus {
    sleep(SETTLE).await;
    let page = net.sites[0].broker.groups("", 10).await.expect("upgraded");
    page.groups[GROUP].queue.expect("a queue")
}

async fn run(net: &TestCluster, command: Command) -> Result<u64, GroupError> {
    net.broker(2).run_group_command(&filter(), command).await
}

pub(super) async fn configure(net: &TestCluster, change: impl FnOnce(&mut QueueOptions)) {
    let mut options = QueueOptions::default();
    change(&mut options);
    assert_eq!(run(net, Command::Configure(options)).await, Ok(0));
}

fn row_count(net: &TestCluster) -> usize {
    let shard = umbel_core::ids::ShardId::for_key(GROUP, SHARDS);
    net.ledger
        .scan(shard, Table::Group, b"", None, usize::MAX)
        .expect("healthy")
        .len()
}

#[tokio::test(start_paused = true)]
async fn a_backlog_far_above_the_limit_of_a_session_arrives_in_order() {
    let net = TestCluster::with(3, |config| config.stored_messages_max = 2).await;
    join(&net, 1, durable("worker"), Qos::AtLeastOnce)
        .await
        .disconnect()
        .await;
    publish_jobs(&net, 0..500, Qos::AtLeastOnce).await;
    assert_eq!(status(&net).await.backlog.messages, 500);

    let mut worker = net.connect(2, durable("worker")).await;
    let received = take(&mut worker, 500).await;
    let expected: Vec<_> = (0..500).map(|number| number.to_string()).collect();
    assert_eq!(payloads(&received), expected);
    assert_eq!(status(&net).await.used_bytes(), 0);
    assert_eq!(row_count(&net), 1, "only the header");
}

#[tokio::test(start_paused = true)]
async fn a_hung_member_holds_only_its_window_until_it_disconnects() {
    let net = TestCluster::new(3).await;
    let mut hung = join(
        &net,
        1,
        durable("hung").receive_maximum(5),
        Qos::AtLeastOnce,
    )
    .await;
    publish_jobs(&net, 0..100, Qos::AtLeastOnce).await;
    let held = payloads_of(&mut hung, 5).await;

    // A clean member takes from the queue too.
    let mut added = join(&net, 3, connect_as("added", V3), Qos::AtLeastOnce).await;
    assert_eq!(take(&mut added, 95).await.len(), 95);
    let queue = status(&net).await;
    assert_eq!((queue.backlog.messages, queue.inflight), (5, 5));

    hung.lose_connection().await;
    assert_eq!(payloads(&take(&mut added, 5).await), held);
    assert_eq!(status(&net).await.counters.redelivered, 5);
    let mut returned = net.connect(1, durable("hung")).await;
    sleep(SETTLE).await;
    assert!(returned.messages().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_burst_is_spread_over_the_members_of_all_nodes() {
    let net = TestCluster::new(3).await;
    let mut workers = Vec::new();
    for node in 1..=3 {
        workers.push(
            join(
                &net,
                node,
                durable(&net.name_at(node, "w")),
                Qos::AtLeastOnce,
            )
            .await,
        );
    }
    publish_jobs(&net, 0..30, Qos::AtLeastOnce).await;
    sleep(SETTLE).await;
    let shares: Vec<_> = workers
        .iter_mut()
        .map(|worker| worker.messages().len())
        .collect();
    assert_eq!(shares, [10, 10, 10]);
}

#[tokio::test(start_paused = true)]
async fn a_members_own_queue_and_its_group_do_not_disturb_each_other() {
    let net = TestCluster::new(2).await;
    let mut worker = join(
        &net,
        1,
        durable("worker").receive_maximum(2),
        Qos::AtLeastOnce,
    )
    .await;
    subscribe(&mut worker, "own", Qos::AtLeastOnce).await;
    net.converged().await;
    for number in 0..10 {
        publish_jobs(&net, number..number + 1, Qos::AtLeastOnce).await;
        let own = message("own", &format!("own-{number}"), Qos::AtLeastOnce);
        assert_eq!(net.broker(2).publish_external(own).await, Ok(()));
        sleep(Duration::from_millis(200)).await;
    }
    let first = worker.messages().remove(0);
    worker.puback(first.id);
    worker.lose_connection().await;

    let mut worker = net.connect(2, durable("worker")).await;
    let received = take(&mut worker, 19).await;
    let distinct: BTreeSet<_> = payloads(&received).into_iter().collect();
    assert!(
        distinct.len() == 19 && !distinct.contains(first.payload.as_str()),
        "{distinct:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn clean_groups_and_qos_0_store_nothing() {
    let net = TestCluster::new(3).await;
    let mut clean = join(&net, 2, connect_as("clean", V5), Qos::AtLeastOnce).await;
    let _at_most_once = join(&net, 3, durable(&net.name_at(3, "w")), Qos::AtMostOnce).await;
    publish_jobs(&net, 0..10, Qos::AtLeastOnce).await;
    assert!(!payloads_of(&mut clean, 1).await.is_empty());

    let _persistent = join(&net, 3, durable("persistent"), Qos::AtLeastOnce).await;
    publish_jobs(&net, 0..10, Qos::AtMostOnce).await;
    assert_eq!(row_count(&net), 0);
}

#[tokio::test(start_paused = true)]
async fn qos_0_messages_without_a_connected_member_count_as_dropped() {
    let net = offline_group(Qos::AtLeastOnce).await;
    configure(&net, |_| {}).await;
    publish_jobs(&net, 0..3, Qos::AtMostOnce).await;
    assert_eq!(status(&net).await.counters.dropped, 3);
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_drops_and_counts_unless_it_is_set_to_reject() {
    let net = offline_group(Qos::AtLeastOnce).await;
    configure(&net, |options| options.max_bytes = Some(1)).await;
    let mut v5_writer = net.connect(1, connect_as("new", V5)).await;
    let mut v3_writer = net.connect(3, connect_as("old", V3)).await;
    let publish = async |writer: &mut Client| {
        let mut packets = writer.publish("jobs/new", "x", Qos::AtLeastOnce);
        sleep(SETTLE).await;
        packets.extend(writer.receive());
        packets
    };
    assert_eq!(publish(&mut v5_writer).await, [ServerPacket::PubAck(1, 0)]);
    assert_eq!(publish(&mut v3_writer).await, [ServerPacket::PubAck(1, 0)]);
    assert_eq!(status(&net).await.counters.dropped, 2);

    configure(&net, |options| {
        options.max_bytes = Some(1);
        options.reject_when_full = true;
    })
    .await;
    assert_eq!(
        publish(&mut v5_writer).await,
        [ServerPacket::PubAck(2, 0x97)]
    );
    assert_eq!(publish(&mut v3_writer).await, []);
    sleep(Duration::from_secs(5)).await;
    assert_eq!(status(&net).await.counters.rejected, 2);

    // MQTT 3.1.1 has no error code, so the acknowledgment waits for room.
    configure(&net, |_| {}).await;
    assert_eq!(
        receive_at_least(&mut v3_writer, 1).await,
        [ServerPacket::PubAck(2, 0)]
    );
    let queue = status(&net).await;
    assert_eq!((queue.backlog.messages, queue.counters.dropped), (1, 2));
}

#[tokio::test(start_paused = true)]
async fn groups_without_a_size_limit_share_a_budget() {
    let world = Fixture::with(|config| config.group_bytes_max = 1_000);
    let mut member = world.connect(durable("away")).await;
    for number in 0..32 {
        member.subscribe(&format!("$share/g{number}/a"), Qos::AtLeastOnce);
    }
    member.disconnect().await;
    for _ in 0..50 {
        let job = message("a", "x", Qos::AtLeastOnce);
        assert_eq!(world.broker.publish_external(job).await, Ok(()));
    }

    let page = world.broker.groups("", 100).await.expect("upgraded");
    let sizes = page.groups.values().filter_map(|group| group.queue);
    let total: u64 = sizes.map(|queue| queue.used_bytes()).sum();
    assert!((8_000..10_000).contains(&total), "{total}");
}

#[tokio::test(start_paused = true)]
async fn the_acknowledgment_timeout_disconnects_only_a_member_that_makes_no_progress() {
    let net = TestCluster::new(3).await;
    configure(&net, |options| {
        options.ack_timeout = Some(Duration::from_secs(5));
    })
    .await;
    let mut slow = join(&net, 1, durable(&net.name_at(2, "slow")), Qos::AtLeastOnce).await;
    publish_jobs(&net, 0..5, Qos::AtLeastOnce).await;
    sleep(Duration::from_secs(1)).await;

    for job in slow.messages().iter().take(3) {
        sleep(Duration::from_secs(3)).await;
        slow.puback(job.id);
    }
    let mut other = join(&net, 3, durable("other"), Qos::AtLeastOnce).await;
    eventually("the member is disconnected", || slow.try_receive().is_err()).await;
    slow.lose_connection().await;
    assert_eq!(payloads(&take(&mut other, 2).await), ["3", "4"]);
}

#[tokio::test(start_paused = true)]
async fn only_the_message_that_stops_its_workers_becomes_a_dead_letter() {
    let net = offline_group(Qos::AtLeastOnce).await;
    configure(&net, |options| options.max_deliveries = NonZeroU32::new(3)).await;
    publish_jobs(&net, 0..4, Qos::AtLeastOnce).await;
    for node in 1..=3 {
        let mut worker = net.connect(node, durable("away")).await;
        assert_eq!(payloads_of(&mut worker, 4).await, ["0", "1", "2", "3"]);
        worker.lose_connection().await;
        sleep(SETTLE).await;
    }

    let mut worker = net.connect(1, durable("away")).await;
    assert_eq!(payloads(&take(&mut worker, 3).await), ["1", "2", "3"]);
    let letters = net
        .broker(3)
        .group_dead_letters(&filter(), 10)
        .await
        .expect("served");
    assert!(
        matches!(&letters[..], [letter] if letter.message.payload == "0" && letter.reason == DeadLetterReason::MaxDeliveries)
    );

    assert_eq!(run(&net, Command::Retry(None)).await, Ok(1));
    assert_eq!(payloads(&take(&mut worker, 1).await), ["0"]);
    assert_eq!(status(&net).await.used_bytes(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_denied_message_waits_for_an_offline_member_and_is_set_aside_without_one() {
    let document = r#"{"Version":"2012-10-17","Statement":{"Effect":"Deny","Action":"iot:Receive","Resource":"topic/jobs/new"}}"#;
    let limited = || Policy::merge([Policy::open(), Policy::parse(document).expect("a policy")]);
    let net = offline_group(Qos::AtLeastOnce).await;
    let mut other = join(
        &net,
        2,
        durable("other").policy(limited()),
        Qos::AtLeastOnce,
    )
    .await;
    publish_jobs(&net, 0..2, Qos::AtLeastOnce).await;
    let permitted = message("jobs/old", "permitted", Qos::AtLeastOnce);
    assert_eq!(net.broker(1).publish_external(permitted).await, Ok(()));
    assert_eq!(payloads(&take(&mut other, 1).await), ["permitted"]);
    assert_eq!(status(&net).await.backlog.messages, 2);

    let mut worker = net.connect(1, durable("away")).await;
    assert_eq!(payloads(&take(&mut worker, 2).await), ["0", "1"]);

    worker.unsubscribe(GROUP);
    sleep(SETTLE).await;
    publish_jobs(&net, 2..3, Qos::AtLeastOnce).await;
    let queue = status(&net).await;
    assert_eq!(
        (queue.dead_letters.messages, queue.counters.dropped),
        (1, 0)
    );
    let letters = net.broker(3).group_dead_letters(&filter(), 10).await;
    assert_eq!(
        letters.expect("served")[0].reason,
        DeadLetterReason::NotAuthorized
    );
}

#[tokio::test(start_paused = true)]
async fn denied_messages_fill_only_half_of_a_queue_that_is_not_configured() {
    let document = r#"{"Version":"2012-10-17","Statement":{"Effect":"Deny","Action":"iot:Receive","Resource":"topic/jobs/new"}}"#;
    let limited = Policy::merge([Policy::open(), Policy::parse(document).expect("a policy")]);
    let net = TestCluster::with(3, |config| config.group_bytes_max = 1_000).await;
    let hello = durable("worker").policy(limited);
    let _worker = join(&net, 2, hello, Qos::AtLeastOnce).await;
    for number in 0..50 {
        publish_jobs(&net, number..number + 1, Qos::AtLeastOnce).await;
        sleep(SETTLE).await;
    }

    let queue = status(&net).await;
    assert!((500..600).contains(&queue.used_bytes()), "{queue:?}");
    assert_eq!(queue.dead_letters.messages + queue.counters.dropped, 50);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_never_acknowledges_takes_nothing_from_a_configured_queue() {
    let net = TestCluster::new(3).await;
    configure(&net, |_| {}).await;
    publish_jobs(&net, 0..5, Qos::AtLeastOnce).await;

    let mut observer = join(&net, 2, connect_as("observer", V3), Qos::AtMostOnce).await;
    let queue = status(&net).await;
    assert_eq!((queue.backlog.messages, queue.inflight), (5, 0));
    assert!(observer.messages().is_empty());

    let mut worker = join(&net, 2, connect_as("worker", V3), Qos::AtLeastOnce).await;
    assert_eq!(take(&mut worker, 5).await.len(), 5);
}

#[tokio::test(start_paused = true)]
async fn the_acknowledgment_timeout_also_takes_qos_2_messages_back() {
    let net = TestCluster::new(3).await;
    configure(&net, |options| {
        options.ack_timeout = Some(Duration::from_secs(5));
    })
    .await;
    let mut hung = join(&net, 1, durable("hung"), Qos::ExactlyOnce).await;
    publish_jobs(&net, 0..2, Qos::ExactlyOnce).await;
    assert_eq!(status(&net).await.inflight, 2);

    let mut other = join(&net, 3, durable("other"), Qos::ExactlyOnce).await;
    eventually("the member is disconnected", || hung.try_receive().is_err()).await;
    hung.lose_connection().await;
    assert_eq!(payloads(&take(&mut other, 2).await), ["0", "1"]);
}

#[tokio::test(start_paused = true)]
async fn a_clean_member_that_may_receive_nothing_cannot_empty_a_queue() {
    let document = r#"{"Version":"2012-10-17","Statement":{"Effect":"Deny","Action":"iot:Receive","Resource":"topic/jobs/new"}}"#;
    let limited = Policy::merge([Policy::open(), Policy::parse(document).expect("a policy")]);
    let net = offline_group(Qos::AtLeastOnce).await;
    publish_jobs(&net, 0..2, Qos::AtLeastOnce).await;
    net.connect(1, connect_as("away", V5))
        .await
        .disconnect()
        .await;

    let _stranger = join(
        &net,
        2,
        connect_as("stranger", V5).policy(limited),
        Qos::AtLeastOnce,
    )
    .await;

    assert_eq!(status(&net).await.backlog.messages, 2);
}

#[tokio::test(start_paused = true)]
async fn expired_messages_leave_the_queue_without_a_member() {
    let net = offline_group(Qos::AtLeastOnce).await;
    for _ in 0..600 {
        let job = Message {
            expires_at: Some(net.broker(1).now() + Duration::from_secs(5)),
            ..message("jobs/new", "old", Qos::AtLeastOnce)
        };
        assert_eq!(net.broker(1).publish_external(job).await, Ok(()));
    }
    publish_jobs(&net, 0..1, Qos::AtLeastOnce).await;

    net.clock.advance_seconds(6);
    let queue = status(&net).await;
    assert_eq!((queue.backlog.messages, queue.counters.expired), (1, 600));
}

#[tokio::test(start_paused = true)]
async fn a_backlog_outlives_the_last_session_by_an_hour() {
    for (minutes, expected_rows) in [(59, 4), (62, 0)] {
        let net = offline_group(Qos::AtLeastOnce).await;
        publish_jobs(&net, 0..3, Qos::AtLeastOnce).await;
        net.connect(1, connect_as("away", V5))
            .await
            .disconnect()
            .await;

        sleep(Duration::from_mins(minutes)).await;
        assert_eq!(row_count(&net), expected_rows);
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_is_emptied_in_parts_and_deleted_only_without_connected_members() {
    let net = offline_group(Qos::AtLeastOnce).await;
    publish_jobs(&net, 0..5_000, Qos::AtLeastOnce).await;
    assert_eq!(
        run(&net, Command::Purge(Section::Backlog, None)).await,
        Ok(5_000)
    );

    publish_jobs(&net, 7..9, Qos::AtLeastOnce).await;
    let mut worker = net.connect(3, durable("away")).await;
    assert_eq!(payloads_of(&mut worker, 2).await, ["7", "8"]);
    assert_eq!(
        net.broker(3).delete_group(&filter()).await,
        Err(GroupError::HasMembers)
    );

    worker.lose_connection().await;
    sleep(SETTLE).await;
    assert_eq!(net.broker(3).delete_group(&filter()).await, Ok(2));
    net.converged().await;
    publish_jobs(&net, 0..1, Qos::AtLeastOnce).await;
    assert_eq!(row_count(&net), 0);
}

#[tokio::test(start_paused = true)]
async fn a_backlog_from_before_the_upgrade_arrives_beside_the_queue() {
    let net = TestCluster::upgrading(3).await;
    join(&net, 1, durable("away"), Qos::AtLeastOnce)
        .await
        .disconnect()
        .await;
    publish_jobs(&net, 0..2, Qos::AtLeastOnce).await;
    assert_eq!(row_count(&net), 0);

    for site in &net.sites {
        site.nodes.set_upgraded(true);
        site.broker.start_maintenance();
    }
    publish_jobs(&net, 2..4, Qos::AtLeastOnce).await;
    assert_eq!(status(&net).await.backlog.messages, 2);

    let mut worker = net.connect(2, durable("new")).await;
    let mut received = super::fixture::messages(worker.subscribe(GROUP, Qos::AtLeastOnce));
    sleep(SETTLE).await;
    received.extend(worker.messages());
    assert_eq!(
        BTreeSet::from_iter(payloads(&received)),
        ["0", "1", "2", "3"].into()
    );
}

#[tokio::test(start_paused = true)]
async fn a_configured_queue_collects_without_members_until_it_is_deleted() {
    let net = TestCluster::new(3).await;
    let publish_on_each_node = async || {
        for site in &net.sites {
            let job = message("jobs/new", "x", Qos::AtLeastOnce);
            assert_eq!(site.broker.publish_external(job).await, Ok(()));
        }
    };
    configure(&net, |_| {}).await;
    publish_on_each_node().await;

    let shard = umbel_core::ids::ShardId::for_key(GROUP, SHARDS);
    net.move_shard(shard, net.owner(shard).node.0 % 3 + 1);
    sleep(Duration::from_mins(62)).await;
    publish_on_each_node().await;

    let mut worker = join(&net, 2, connect_as("clean", V5), Qos::AtLeastOnce).await;
    assert_eq!(take(&mut worker, 6).await.len(), 6);
    worker.disconnect().await;
    sleep(SETTLE).await;

    assert_eq!(net.broker(3).delete_group(&filter()).await, Ok(0));
    publish_on_each_node().await;
    assert_eq!(row_count(&net), 0);
}

#[tokio::test(start_paused = true)]
async fn a_qos_2_message_that_ends_with_its_session_counts_as_dropped() {
    let net = TestCluster::new(3).await;
    let mut worker = join(&net, 1, durable("worker"), Qos::ExactlyOnce).await;
    publish_jobs(&net, 0..2, Qos::ExactlyOnce).await;
    payloads_of(&mut worker, 2).await;
    worker.lose_connection().await;
    let page = net.broker(3).groups("", 10).await.expect("upgraded");
    let member = page.groups[GROUP].named_members.first().expect("a member");
    assert_eq!(member.held_count.0, 2);

    let _clean_start = net.connect(2, connect_as("worker", V5)).await;

    assert_eq!(status(&net).await.counters.dropped, 2);
}
