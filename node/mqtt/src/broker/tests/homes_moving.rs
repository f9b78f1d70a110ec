//! Durable sessions while nodes die, links break and shards move.

use umbel_core::{ids::ShardId, message::Qos};
use umbel_storage::Reachability;

use super::{
    fixture::{ReceivedMessage, ServerPacket, V5, connect_as},
    homes::{durable, payloads, publish, receive_at_least, subscribe, take},
    net::{SHARDS, TestCluster, eventually, message, sleep_briefly},
};
use crate::close::CloseCause;

#[tokio::test]
async fn an_owner_failure_mid_stream_loses_and_repeats_nothing() {
    let mut net = TestCluster::new(3).await;
    let name = net.name_at(2, "reader");
    let mut reader = net.connect(1, durable(&name).receive_maximum(6)).await;
    subscribe(&mut reader, "a", Qos::ExactlyOnce).await;
    net.converged().await;

    let mut writer = net.connect(3, connect_as("writer", V5)).await;
    for number in 0..12 {
        let qos = [Qos::ExactlyOnce, Qos::AtLeastOnce][number % 2];
        publish(&mut writer, "a", &number.to_string(), qos).await;
    }

    // in every stage: received and not acknowledged, PUBREC sent, PUBREL sent, done
    let mut packets = receive_at_least(&mut reader, 6).await;
    let first: Vec<_> = publishes(&packets);
    packets.extend(reader.pubrec(first[0].id));
    packets.extend(reader.puback(first[1].id));
    eventually("the release comes", || {
        packets.extend(reader.receive());
        packets.contains(&ServerPacket::PubRel(first[0].id, 0))
    })
    .await;
    packets.extend(reader.pubrec(first[2].id));

    net.kill(2, 3);
    for number in 12..16 {
        publish(&mut writer, "a", &number.to_string(), Qos::ExactlyOnce).await;
    }
    packets.extend(reader.pubcomp(first[0].id));
    packets.extend(reader.puback(first[3].id));

    let mut handled = 0;
    let acknowledged: Vec<_> = first[..4]
        .iter()
        .map(|received| received.payload.clone())
        .collect();
    eventually("all comes to its end", || {
        packets.extend(reader.receive());
        while let Some(next) = packets.get(handled).cloned() {
            handled += 1;
            match next {
                ServerPacket::Publish(received) if acknowledged.contains(&received.payload) => {},
                ServerPacket::Publish(received) if received.qos == 1 => {
                    packets.extend(reader.puback(received.id));
                },
                ServerPacket::Publish(received) => packets.extend(reader.pubrec(received.id)),
                ServerPacket::PubRel(id, 0) => packets.extend(reader.pubcomp(id)),
                other => panic!("{other:?}"),
            }
        }
        publishes(&packets).len() >= 16 && net.broker(3).totals().inflight == 0
    })
    .await;

    let received = publishes(&packets);
    let mut numbers: Vec<u32> = received
        .iter()
        .map(|received| received.payload.parse().expect("a number"))
        .collect();
    assert!(numbers.is_sorted(), "{numbers:?}");
    numbers.dedup();
    assert_eq!(numbers, (0..16).collect::<Vec<_>>());
    // In-flight messages are not resent on a live connection.
    assert!(received.len() == 16 && received.iter().all(|received| !received.dup));
}

fn publishes(packets: &[ServerPacket]) -> Vec<ReceivedMessage> {
    let publishes = packets.iter().filter_map(|packets| match packets {
        ServerPacket::Publish(message) => Some(message.clone()),
        _ => None,
    });
    publishes.collect()
}

#[tokio::test]
async fn delivery_resumes_on_the_next_gateway() {
    let mut net = TestCluster::new(3).await;
    let name = net.name_at(2, "reader");
    let mut reader = net.connect(1, durable(&name).receive_maximum(4)).await;
    subscribe(&mut reader, "a", Qos::AtLeastOnce).await;
    net.converged().await;
    let mut writer = net.connect(3, connect_as("writer", V5)).await;
    for number in 0..8 {
        publish(&mut writer, "a", &number.to_string(), Qos::AtLeastOnce).await;
    }
    let mut received: Vec<ReceivedMessage> = Vec::new();
    eventually("four come", || {
        received.extend(reader.messages());
        received.len() == 4
    })
    .await;
    reader.puback(received[0].id);
    eventually("the owner gets the acknowledgment", || {
        net.broker(2).totals().queued == 3
    })
    .await;
    net.kill(1, 3);
    let _kept_open = reader;
    eventually("the owner detaches the proxy", || {
        net.broker(2).totals().offline == 1
    })
    .await;
    publish(&mut writer, "a", "8", Qos::AtLeastOnce).await;
    let mut reader = net.connect(3, durable(&name)).await;
    let received = take(&mut reader, 8).await;
    assert_eq!(
        payloads(&received),
        ["1", "2", "3", "4", "5", "6", "7", "8"]
    );
    assert!(
        received[..3].iter().all(|received| received.dup)
            && received[4..].iter().all(|received| !received.dup)
    );
}

#[tokio::test]
async fn lost_pushes_are_resent_after_a_link_heals() {
    let net = TestCluster::new(3).await;
    let name = net.name_at(2, "reader");
    let mut reader = net.connect(1, durable(&name)).await;
    subscribe(&mut reader, "a", Qos::ExactlyOnce).await;
    net.converged().await;
    let mut writer = net.connect(3, connect_as("writer", V5)).await;
    publish(&mut writer, "a", "0", Qos::AtLeastOnce).await;
    assert_eq!(payloads(&take(&mut reader, 1).await), ["0"]);
    // The push is lost in transit without an error.
    net.hold(2, 1);
    publish(&mut writer, "a", "1", Qos::ExactlyOnce).await;
    net.break_link(1, 2, Reachability::Unreachable);
    publish(&mut writer, "a", "2", Qos::AtLeastOnce).await;
    net.release(2, 1);
    net.heal(1, 2);
    publish(&mut writer, "a", "3", Qos::ExactlyOnce).await;
    let received = take(&mut reader, 3).await;
    assert_eq!(payloads(&received), ["1", "2", "3"]);
}

#[tokio::test]
async fn a_returning_shard_reuses_no_sequence_number() {
    let net = TestCluster::new(2).await;
    let name = net.name_at(2, "reader");
    let shard = ShardId::for_key(&name, SHARDS);
    let mut reader = net.connect(1, durable(&name)).await;
    subscribe(&mut reader, "a", Qos::AtLeastOnce).await;
    let mut sent = Vec::new();
    let mut received = Vec::new();
    for round in 0..6_u64 {
        net.move_shard(shard, round % 2 + 1);
        for number in 0..5 {
            let payload = format!("{round}.{number}");
            let result = net
                .broker(1)
                .publish_external(message("a", &payload, Qos::AtLeastOnce));
            assert_eq!(result.await, Ok(()));
            sent.push(payload);
        }
        received.extend(take(&mut reader, 5).await);
    }
    assert_eq!(payloads(&received), sent);
    assert!(
        received.iter().all(|received| !received.dup),
        "{received:?}"
    );
}

#[tokio::test]
async fn subscriptions_and_sessions_survive_owner_failures() {
    let mut net = TestCluster::new(3).await;
    let name = net.name_at(2, "reader");
    let mut reader = net.connect(1, durable(&name)).await;
    subscribe(&mut reader, "a", Qos::AtLeastOnce).await;
    net.kill(2, 3);
    subscribe(&mut reader, "b", Qos::AtLeastOnce).await;
    net.converged().await;
    let view = net
        .broker(3)
        .subscriptions(&umbel_core::ids::ClientId::parse(&name).expect("valid"));
    assert_eq!(view.map(|view| view.len()), Some(2));
}

#[tokio::test]
async fn an_eviction_is_retried_while_the_link_is_full() {
    let net = TestCluster::new(3).await;
    let name = net.name_at(2, "twice");
    let mut older = net.connect(1, connect_as(&name, V5)).await;
    net.set_link_full(2, 1, true);
    let _newer = net.connect(3, connect_as(&name, V5)).await;
    net.set_link_full(2, 1, false);
    eventually("the older connection is evicted", || {
        let closed = older.try_receive().err();
        closed.is_some_and(|close| close.cause == CloseCause::TakenOver)
    })
    .await;
}

#[tokio::test]
async fn a_clean_start_gets_no_old_messages_despite_an_owner_failure() {
    for gateway in [1, 2] {
        let net = TestCluster::new(3).await;
        let name = net.name_at(2, "reader");
        let shard = ShardId::for_key(&name, SHARDS);
        let mut reader = net.connect(1, durable(&name)).await;
        subscribe(&mut reader, "a", Qos::AtLeastOnce).await;
        reader.lose_connection().await;
        net.converged().await;
        let old = net
            .broker(3)
            .publish_external(message("a", "old", Qos::AtLeastOnce));
        assert_eq!(old.await, Ok(()));
        // Stall commits, so that the next owner does not see the deletions.
        let term = net.owner(shard).term;
        net.stall(shard, term);
        let anew = durable(&name).change(|connect| connect.clean_start = true);
        let dies = async {
            while net.stalled(shard, term) == 0 {
                tokio::task::yield_now().await;
            }
            sleep_briefly().await;
            net.move_shard(shard, 3);
            net.refuse(shard, term);
        };
        let (mut reader, ()) = tokio::join!(net.connect(gateway, anew), dies);
        net.converged().await;
        subscribe(&mut reader, "b", Qos::AtLeastOnce).await;
        net.converged().await;
        let new = net
            .broker(3)
            .publish_external(message("b", "new", Qos::AtLeastOnce));
        assert_eq!(new.await, Ok(()));
        assert_eq!(payloads(&take(&mut reader, 1).await), ["new"]);
    }
}
