//! Messages between nodes.

use umbel_actors::ports::Outbox;
use umbel_core::{ids::ShardId, message::Qos};
use umbel_storage::Reachability;

use super::{
    fixture::{V5, connect_as, messages},
    homes::{durable, publish, subscribe, take},
    net::{SHARDS, TestCluster, eventually, message, payloads_of, sleep_briefly},
};
use crate::broker::PublishError;

const ALL: [Qos; 3] = [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce];

fn shard_of(key: &str) -> ShardId {
    ShardId::for_key(key, SHARDS)
}

#[tokio::test]
async fn a_message_reaches_a_clean_session_of_another_node_at_each_quality_of_service() {
    let net = TestCluster::new(2).await;
    let mut remote = net.connect(2, connect_as("there", V5)).await;
    subscribe(&mut remote, "a/+", Qos::ExactlyOnce).await;
    for qos in ALL {
        let result = net
            .broker(1)
            .publish_external(message("a/b", "x", qos))
            .await;
        assert_eq!(result, Ok(()));
        let received = take(&mut remote, 1).await.remove(0);
        assert_eq!((received.payload.as_str(), received.qos), ("x", qos as u8));
    }
}

#[tokio::test]
async fn a_subscription_is_effective_on_all_nodes_after_suback() {
    let net = TestCluster::new(3).await;
    for round in 0..20 {
        let filter = format!("round/{round}");
        let mut clean_client = net
            .connect(2, connect_as(&format!("there{round}"), V5))
            .await;
        subscribe(&mut clean_client, &filter, Qos::AtLeastOnce).await;
        let name = net.name_at(1 + round % 3, &format!("home{round}-"));
        let mut durable_client = net.connect(3, durable(&name)).await;
        subscribe(&mut durable_client, &filter, Qos::AtLeastOnce).await;
        let result = net
            .broker(1)
            .publish_external(message(&filter, "x", Qos::AtLeastOnce))
            .await;
        assert_eq!(result, Ok(()));
        assert_eq!(payloads_of(&mut clean_client, 1).await, ["x"]);
        assert_eq!(payloads_of(&mut durable_client, 1).await, ["x"]);
    }
}

#[tokio::test]
async fn a_durable_session_gets_what_was_acknowledged_while_it_was_away() {
    let net = TestCluster::new(3).await;
    let name = net.name_at(3, "sleeper");
    let mut sleeper = net.connect(2, durable(&name)).await;
    subscribe(&mut sleeper, "a/#", Qos::ExactlyOnce).await;
    sleeper.disconnect().await;
    for (number, qos) in ALL.into_iter().enumerate() {
        let payload = number.to_string();
        let result = net
            .broker(1)
            .publish_external(message("a", &payload, qos))
            .await;
        assert_eq!(result, Ok(()));
    }
    let mut sleeper = net.connect(1, durable(&name)).await;
    let received = take(&mut sleeper, 2).await;
    let payloads: Vec<_> = received
        .iter()
        .map(|received| received.payload.as_str())
        .collect();
    assert_eq!(payloads, ["1", "2"]);
}

#[tokio::test]
async fn messages_of_one_publisher_keep_their_order_over_the_link() {
    let net = TestCluster::new(2).await;
    let mut remote = net.connect(2, connect_as("there", V5)).await;
    subscribe(&mut remote, "#", Qos::AtMostOnce).await;
    let mut sent = Vec::new();
    for number in 0..200 {
        let payload = format!("{number}");
        // Not awaited.
        let qos = ALL[number % 2];
        drop(net.broker(1).publish(message("a", &payload, qos).into()));
        sent.push(payload);
    }
    assert_eq!(payloads_of(&mut remote, 200).await, sent);
}

#[tokio::test]
async fn a_message_without_remote_subscribers_is_not_forwarded() {
    let net = TestCluster::new(3).await;
    let mut local = net.connect(1, connect_as("here", V5)).await;
    subscribe(&mut local, "mine/#", Qos::AtLeastOnce).await;
    let mut remote = net.connect(2, connect_as("there", V5)).await;
    subscribe(&mut remote, "yours/#", Qos::AtLeastOnce).await;
    let before = net.sent_count();
    for number in 0..50 {
        let topic = format!("mine/{number}");
        let result = net
            .broker(1)
            .publish_external(message(&topic, "x", Qos::AtLeastOnce));
        assert_eq!(result.await, Ok(()));
    }
    assert_eq!(payloads_of(&mut local, 50).await.len(), 50);
    // Allow for advertisement probes.
    assert!(
        net.sent_count() - before < 10,
        "{}",
        net.sent_count() - before
    );
}

#[tokio::test]
async fn a_device_receives_its_own_topics_on_any_node() {
    let net = TestCluster::new(3).await;
    // owner, gateway and publisher on one, two and three nodes
    for (owner, gateway) in [(1, 1), (1, 2), (2, 1), (2, 2), (2, 3), (3, 1)] {
        for is_durable in [false, true] {
            let name = net.name_at(owner, &format!("device-{gateway}-{is_durable}-"));
            let connect = if is_durable {
                durable(&name)
            } else {
                connect_as(&name, V5)
            };
            let mut device = net.connect(gateway, connect).await;
            let filter = format!("$aws/things/{name}/shadow/update/delta");
            subscribe(&mut device, &filter, Qos::AtLeastOnce).await;
            for qos in ALL {
                let result = net
                    .broker(1)
                    .publish_external(message(&filter, "to you", qos))
                    .await;
                assert_eq!(result, Ok(()));
                let received = payloads_of(&mut device, 1).await;
                assert_eq!(received, ["to you"], "owner {owner}, gateway {gateway}");
            }
            let route_count = net.broker(1).routes_len() + net.broker(2).routes_len();
            assert_eq!(route_count, 0, "the filter is not advertised");
        }
    }
}

#[tokio::test]
async fn a_publish_to_own_topics_bypasses_the_owner() {
    let net = TestCluster::new(2).await;
    let name = net.name_at(2, "device");
    let mut device = net.connect(1, connect_as(&name, V5)).await;
    subscribe(
        &mut device,
        &format!("umbel/devices/{name}/#"),
        Qos::AtLeastOnce,
    )
    .await;

    let before = net.sent_count();
    let mut received = 0;
    for number in 0..50 {
        let topic = format!("umbel/devices/{name}/telemetry");
        let packets = device.publish(&topic, &number.to_string(), Qos::AtMostOnce);
        received += messages(packets).len();
    }
    received += device.messages().len();
    assert_eq!(received, 50);
    assert!(
        net.sent_count() - before < 10,
        "{}",
        net.sent_count() - before
    );
}

#[tokio::test]
async fn messages_from_the_owner_arrive_in_order() {
    let net = TestCluster::new(2).await;
    let name = net.name_at(1, "device");
    let mut device = net.connect(2, connect_as(&name, V5)).await;
    let topic = format!("$aws/things/{name}/shadow/update/delta");
    subscribe(&mut device, &topic, Qos::AtMostOnce).await;
    let mut watcher = net.connect(2, connect_as("watcher", V5)).await;
    subscribe(&mut watcher, "$aws/things/+/shadow/#", Qos::AtMostOnce).await;

    let payloads: Vec<_> = (0..100).map(|number| number.to_string()).collect();
    for payload in &payloads {
        drop(
            net.broker(1)
                .publish(message(&topic, payload, Qos::AtLeastOnce).into()),
        );
    }
    assert_eq!(payloads_of(&mut device, 100).await, payloads);
    assert_eq!(payloads_of(&mut watcher, 100).await, payloads);
}

#[tokio::test]
async fn overlapping_durable_subscriptions_deliver_once() {
    let net = TestCluster::new(2).await;
    let name = net.name_at(2, "device");
    let mut device = net.connect(2, durable(&name)).await;
    let topic = format!("umbel/devices/{name}/x");
    subscribe(&mut device, &topic, Qos::AtLeastOnce).await;
    subscribe(&mut device, "umbel/devices/+/x", Qos::AtLeastOnce).await;
    for payload in ["1", "2"] {
        let result = net
            .broker(1)
            .publish_external(message(&topic, payload, Qos::AtLeastOnce));
        assert_eq!(result.await, Ok(()));
    }
    assert_eq!(payloads_of(&mut device, 2).await, ["1", "2"]);
}

#[tokio::test]
async fn subscriptions_are_advertised_after_a_link_heals() {
    let net = TestCluster::new(2).await;
    let mut remote = net.connect(2, connect_as("there", V5)).await;
    subscribe(&mut remote, "old", Qos::AtLeastOnce).await;
    for reachability in [Reachability::Unreachable, Reachability::Gone] {
        net.break_link(1, 2, reachability);
        // The SUBACK does not wait for an unreachable node.
        subscribe(&mut remote, &format!("{reachability:?}"), Qos::AtLeastOnce).await;
        net.heal(1, 2);
        net.converged().await;
        for topic in ["old", &format!("{reachability:?}")] {
            let result = net
                .broker(1)
                .publish_external(message(topic, topic, Qos::AtLeastOnce))
                .await;
            assert_eq!(result, Ok(()));
            assert_eq!(payloads_of(&mut remote, 1).await, [topic]);
        }
    }
}

#[tokio::test]
async fn an_unreachable_node_does_not_block_publishers() {
    let net = TestCluster::new(3).await;
    let mut cut_off = net.connect(2, connect_as("cut off", V5)).await;
    subscribe(&mut cut_off, "a", Qos::AtLeastOnce).await;
    let mut reachable = net.connect(3, connect_as("there", V5)).await;
    subscribe(&mut reachable, "a", Qos::AtLeastOnce).await;
    net.break_link(1, 2, Reachability::Unreachable);
    for qos in ALL {
        let result = net.broker(1).publish_external(message("a", "x", qos)).await;
        assert_eq!(result, Ok(()));
        assert_eq!(payloads_of(&mut reachable, 1).await, ["x"]);
    }
}

#[tokio::test]
async fn clients_of_an_unreachable_node_get_queued_messages_when_it_returns() {
    for reachability in [Reachability::Unreachable, Reachability::Gone] {
        let net = TestCluster::new(2).await;
        let mut remote = net.connect(2, connect_as("there", V5)).await;
        subscribe(&mut remote, "a", Qos::ExactlyOnce).await;
        net.break_link(1, 2, reachability);
        let mut sent = Vec::new();
        for number in 0..600 {
            let payload = number.to_string();
            let qos = ALL[1 + number % 2];
            let result = net.broker(1).publish_external(message("a", &payload, qos));
            assert_eq!(
                result.await,
                Ok(()),
                "the publisher does not wait for the node"
            );
            sent.push(payload);
        }
        net.heal(1, 2);
        let received = take(&mut remote, 600).await;
        let payloads: Vec<_> = received
            .into_iter()
            .map(|received| received.payload)
            .collect();
        assert_eq!(payloads, sent, "{reachability:?}");
        eventually("nothing waits", || net.broker(1).waiting_for_owners() == 0).await;
    }
}

/// G5: a delta is never resent.
#[tokio::test]
async fn a_delta_is_delivered_after_a_gateway_partition() {
    let net = TestCluster::new(2).await;
    let name = net.name_at(1, "device");
    let mut device = net.connect(2, connect_as(&name, V5)).await;
    let topic = format!("$aws/things/{name}/shadow/update/delta");
    subscribe(&mut device, &topic, Qos::AtLeastOnce).await;

    net.break_link(1, 2, Reachability::Unreachable);
    for version in ["1", "2"] {
        let delta = message(&topic, version, Qos::AtLeastOnce);
        assert_eq!(net.broker(1).publish_external(delta).await, Ok(()));
    }
    net.heal(1, 2);
    assert_eq!(payloads_of(&mut device, 2).await, ["1", "2"]);
}

#[tokio::test]
async fn a_retry_queue_overflow_disconnects_affected_clients() {
    let net = TestCluster::new(2).await;
    let mut affected = net.connect(2, connect_as("there", V5)).await;
    subscribe(&mut affected, "a", Qos::AtLeastOnce).await;
    let mut unaffected = net.connect(2, connect_as("own", V5)).await;
    subscribe(&mut unaffected, "umbel/devices/own/x", Qos::AtLeastOnce).await;
    net.break_link(1, 2, Reachability::Gone);
    for number in 0..10_001 {
        let payload = number.to_string();
        let result = net
            .broker(1)
            .publish_external(message("a", &payload, Qos::AtLeastOnce));
        assert_eq!(result.await, Ok(()));
    }
    assert_eq!(net.broker(1).waiting_for_owners(), 0);
    net.heal(1, 2);
    let mut close = None;
    eventually("its connection ends", || {
        close = affected.try_receive().err();
        close.is_some()
    })
    .await;
    assert_eq!(
        close.expect("it ended").cause,
        crate::close::CloseCause::Moved
    );
    net.converged().await;
    assert!(unaffected.try_receive().is_ok(), "it missed nothing");
}

#[tokio::test]
async fn a_message_waits_for_the_next_owner_and_later_ones_wait_behind_it() {
    let net = TestCluster::new(3).await;
    let name = net.name_at(2, "reader");
    let mut reader = net.connect(3, durable(&name)).await;
    subscribe(&mut reader, "a", Qos::AtLeastOnce).await;
    let mut writer = net.connect(1, connect_as("writer", V5)).await;
    let shard = shard_of(&name);
    for node in &net.sites {
        node.nodes.set_owner(shard, None);
    }
    for payload in ["1", "2", "3"] {
        assert_eq!(writer.publish("a", payload, Qos::AtLeastOnce), []);
    }
    sleep_briefly().await;
    assert_eq!(writer.receive(), [], "not acknowledged before the commit");
    net.move_shard(shard, 3);
    let mut acknowledged = Vec::new();
    eventually("the messages are acknowledged", || {
        acknowledged.extend(writer.receive());
        acknowledged.len() == 3
    })
    .await;
    let received = take(&mut reader, 3).await;
    let payloads: Vec<_> = received
        .iter()
        .map(|received| received.payload.as_str())
        .collect();
    assert_eq!(payloads, ["1", "2", "3"]);
}

#[tokio::test(start_paused = true)]
async fn a_publish_to_a_leaderless_shard_times_out() {
    let net = TestCluster::new(2).await;
    let name = net.name_at(2, "reader");
    let mut reader = net.connect(2, durable(&name)).await;
    subscribe(&mut reader, "a", Qos::AtLeastOnce).await;
    net.node(1).nodes.set_owner(shard_of(&name), None);
    let started_at = tokio::time::Instant::now();
    let result = net
        .broker(1)
        .publish_external(message("a", "x", Qos::AtLeastOnce))
        .await;
    assert_eq!(result, Err(PublishError::Unavailable));
    assert!(started_at.elapsed() < std::time::Duration::from_secs(5));
    let other_result = net
        .broker(1)
        .publish_external(message("b", "x", Qos::AtLeastOnce))
        .await;
    assert_eq!(
        other_result,
        Ok(()),
        "the topic has no subscriber in that shard"
    );
}

#[tokio::test]
async fn a_message_whose_answer_was_lost_is_delivered_once() {
    let net = TestCluster::new(2).await;
    let name = net.name_at(2, "reader");
    let mut reader = net.connect(2, durable(&name)).await;
    subscribe(&mut reader, "a", Qos::ExactlyOnce).await;
    let mut writer = net.connect(1, connect_as("writer", V5)).await;

    // the message arrives, its answer does not
    net.ledger.hold();
    writer.publish("a", "once", Qos::ExactlyOnce);
    eventually("the message is proposed", || {
        net.ledger.held_proposal_count() > 0
    })
    .await;
    net.break_link(1, 2, Reachability::Unreachable);
    net.ledger.release();
    net.heal(1, 2);

    let mut packets = Vec::new();
    eventually("the message is received", || {
        packets.extend(writer.receive());
        !packets.is_empty()
    })
    .await;

    net.broker(1)
        .publish_external(message("a", "end", Qos::AtLeastOnce))
        .await
        .expect("published");
    let received = take(&mut reader, 2).await;
    let payloads: Vec<_> = received
        .iter()
        .map(|received| received.payload.as_str())
        .collect();
    assert_eq!(payloads, ["once", "end"]);
}

#[tokio::test]
async fn a_client_that_connects_elsewhere_ends_its_older_connection() {
    let net = TestCluster::new(3).await;
    let name = net.name_at(3, "wanderer");
    let mut older = net.connect(1, connect_as(&name, V5)).await;
    let _newer = net.connect(2, connect_as(&name, V5)).await;
    let mut end = None;
    eventually("the older connection ends", || {
        end = older.try_receive().err();
        end.is_some()
    })
    .await;
    let close = end.expect("it ended");
    assert_eq!(close.cause, crate::close::CloseCause::TakenOver);
}

#[tokio::test]
async fn events_are_published_for_remote_subscribers() {
    let net = TestCluster::new(2).await;
    let mut watcher = net.connect(2, connect_as("watcher", V5)).await;
    let mut received = messages(watcher.subscribe("$aws/events/subscriptions/#", Qos::AtMostOnce));
    eventually("the watcher's own subscription event arrives", || {
        received.extend(watcher.messages());
        !received.is_empty()
    })
    .await;
    net.converged().await;

    let mut client = net.connect(1, connect_as("client", V5)).await;
    subscribe(&mut client, "x", Qos::AtMostOnce).await;
    let event = take(&mut watcher, 1).await.remove(0);
    assert_eq!(event.topic, "$aws/events/subscriptions/subscribed/client");
}

#[tokio::test]
async fn acknowledged_publishes_survive_session_moves() {
    let net = TestCluster::new(3).await;
    let name = net.name_at(2, "reader");
    let mut reader = net.connect(1, durable(&name)).await;
    subscribe(&mut reader, "a", Qos::AtLeastOnce).await;
    let mut writer = net.connect(3, connect_as("writer", V5)).await;
    let mut sent = Vec::new();
    for number in 0..30 {
        if number % 10 == 5 {
            let to = 1 + (number / 10) % 3;
            net.move_shard(shard_of(&name), to);
        }
        let payload = number.to_string();
        publish(&mut writer, "a", &payload, Qos::AtLeastOnce).await;
        sent.push(payload);
    }
    let received = take(&mut reader, 30).await;
    let payloads: Vec<_> = received
        .into_iter()
        .map(|received| received.payload)
        .collect();
    assert_eq!(payloads, sent);
}

/// Prints the cost of a publish without subscribers, standalone and in a cluster of three. Run with
/// `--run-ignored all --no-capture`.
#[tokio::test]
#[ignore = "prints a figure"]
#[expect(clippy::print_stdout, reason = "the test prints a measurement")]
async fn measure_cluster_overhead_of_a_local_publish() {
    let world = super::fixture::Fixture::new();
    let net = TestCluster::new(3).await;
    for (label, broker) in [("alone", &world.broker), ("one of three", net.broker(1))] {
        for topic in ["a/b/c", "umbel/devices/d/telemetry"] {
            let started_at = std::time::Instant::now();
            let rounds = 50_000;
            for _ in 0..rounds {
                let result = broker.publish_external(message(topic, "x", Qos::AtMostOnce));
                assert_eq!(result.await, Ok(()));
            }
            println!("{label}, {topic}: {:?} each", started_at.elapsed() / rounds);
        }
    }
}
