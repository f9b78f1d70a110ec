//! Qualities of service, windows and the order of acknowledgements.

use std::sync::Arc;

use umbel_core::message::Qos;

use super::fixture::{
    Fixture, ReceivedMessage, ServerPacket, V3, V5, ack, connect_as, messages, only,
};
use crate::{
    packet::{Ack, Packet},
    reason::ReasonCode,
};

#[tokio::test]
async fn a_message_is_delivered_with_the_lower_of_both_qualities() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("reader", V5)).await;
    let mut writer = world.connect(connect_as("writer", V3)).await;
    for (filter, granted) in [
        ("zero", Qos::AtMostOnce),
        ("one", Qos::AtLeastOnce),
        ("two", Qos::ExactlyOnce),
    ] {
        assert!(
            matches!(only(&reader.subscribe(filter, granted)), ServerPacket::SubAck(_, codes) if *codes == [granted as u8])
        );
    }
    for qos in [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce] {
        for topic in ["zero", "one", "two"] {
            writer.publish(topic, "x", qos);
        }
        let received: Vec<_> = reader
            .messages()
            .iter()
            .map(|received| received.qos)
            .collect();
        let sent_qos = qos as u8;
        assert_eq!(received, [0, sent_qos.min(1), sent_qos.min(2)]);
    }
}

#[tokio::test]
async fn a_publish_without_subscribers_is_acknowledged_immediately_without_a_log_write() {
    let world = Fixture::new();
    let mut writer = world.connect(connect_as("writer", V5)).await;
    let proposals = world.ledger.proposals();
    assert_eq!(
        writer.publish("a", "x", Qos::AtLeastOnce),
        [ServerPacket::PubAck(1, 0x10)]
    );
    let mut old = world.connect(connect_as("old", V3)).await;
    assert_eq!(
        old.publish("a", "x", Qos::AtLeastOnce),
        [ServerPacket::PubAck(1, 0)]
    );
    let mut reader = world.connect(connect_as("reader", V5)).await;
    reader.subscribe("a", Qos::AtLeastOnce);
    assert_eq!(
        writer.publish("a", "x", Qos::AtLeastOnce),
        [ServerPacket::PubAck(2, 0)]
    );
    assert_eq!(world.ledger.proposals(), proposals);
}

#[tokio::test]
async fn a_repeated_qos_2_publish_has_one_effect() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("reader", V5)).await;
    reader.subscribe("a", Qos::AtMostOnce);
    let mut writer = world.connect(connect_as("writer", V3)).await;
    let publish = writer.message("a", "once", Qos::ExactlyOnce);
    assert_eq!(
        writer.send(Packet::Publish(publish.clone())),
        [ServerPacket::PubRec(1, 0)]
    );
    let mut duplicate = publish.clone();
    duplicate.dup = true;
    assert_eq!(
        writer.send(Packet::Publish(duplicate)),
        [ServerPacket::PubRec(1, 0)]
    );
    assert_eq!(writer.pubrel(1), [ServerPacket::PubComp(1, 0)]);
    assert_eq!(writer.pubrel(1), [ServerPacket::PubComp(1, 0)]);
    assert_eq!(reader.payloads(), ["once"]);
    // the identifier is free again
    assert_eq!(
        writer.send(Packet::Publish(publish)),
        [ServerPacket::PubRec(1, 0)]
    );
    assert_eq!(reader.payloads(), ["once"]);
}

#[tokio::test]
async fn an_unknown_packet_identifier_gets_a_reason_code_in_v5() {
    let world = Fixture::new();
    let mut five = world.connect(connect_as("five", V5)).await;
    assert_eq!(five.pubrel(9), [ServerPacket::PubComp(9, 0x92)]);
    assert_eq!(five.pubrec(9), [ServerPacket::PubRel(9, 0x92)]);
    assert!(five.puback(9).is_empty());
    assert!(five.pubcomp(9).is_empty());
}

#[tokio::test]
async fn exactly_once_to_a_client_goes_through_release_and_completion() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("reader", V5)).await;
    reader.subscribe("a", Qos::ExactlyOnce);
    let mut writer = world.connect(connect_as("writer", V5)).await;
    writer.publish("a", "x", Qos::ExactlyOnce);
    let id = reader.messages()[0].id;
    assert_eq!(reader.pubrec(id), [ServerPacket::PubRel(id, 0)]);
    assert_eq!(reader.pubrec(id), [ServerPacket::PubRel(id, 0)]);
    assert!(
        reader.puback(id).is_empty(),
        "the wrong acknowledgement changes nothing"
    );
    assert_eq!(world.broker.totals().inflight, 1);
    assert!(reader.pubcomp(id).is_empty());
    assert_eq!(world.broker.totals().inflight, 0);
}

#[tokio::test]
async fn an_error_pubrec_completes_the_delivery() {
    let world = Fixture::new();
    let mut reader = world
        .connect(connect_as("reader", V5).receive_maximum(1))
        .await;
    reader.subscribe("a", Qos::ExactlyOnce);
    let mut writer = world.connect(connect_as("writer", V5)).await;
    writer.publish("a", "1", Qos::ExactlyOnce);
    writer.publish("a", "2", Qos::ExactlyOnce);

    let first = reader.messages().remove(0);
    let rejection = Ack {
        reason: ReasonCode::QuotaExceeded,
        ..ack(first.id)
    };
    let packets = reader.send(Packet::PubRec(rejection));
    assert_eq!(
        messages(packets)[0].payload,
        "2",
        "no PUBREL, and the window is free"
    );
}

#[tokio::test]
async fn the_clients_receive_maximum_is_never_exceeded() {
    for qos in [Qos::AtLeastOnce, Qos::ExactlyOnce] {
        let world = Fixture::new();
        let mut reader = world
            .connect(connect_as("reader", V5).receive_maximum(3))
            .await;
        reader.subscribe("a", qos);
        let mut writer = world.connect(connect_as("writer", V5)).await;
        for number in 0..20 {
            writer.publish("a", &number.to_string(), qos);
            writer.pubrel(number + 1);
        }

        let mut unacknowledged: Vec<ReceivedMessage> = reader.messages();
        let mut payloads: Vec<String> = unacknowledged
            .iter()
            .map(|message| message.payload.clone())
            .collect();
        while !unacknowledged.is_empty() {
            assert!(unacknowledged.len() <= 3);
            assert!(reader.receive().is_empty());
            let id = unacknowledged.remove(0).id;
            let packets = if qos == Qos::AtLeastOnce {
                reader.puback(id)
            } else {
                let packets = reader.pubrec(id);
                assert_eq!(
                    packets,
                    [ServerPacket::PubRel(id, 0)],
                    "PUBREC does not open the window"
                );
                reader.pubcomp(id)
            };

            let next_messages = messages(packets);
            payloads.extend(next_messages.iter().map(|message| message.payload.clone()));
            unacknowledged.extend(next_messages);
        }

        let expected: Vec<_> = (0..20).map(|number| number.to_string()).collect();
        assert_eq!(payloads, expected);
    }
}

#[tokio::test]
async fn exceeding_the_receive_maximum_loses_neither_messages_nor_the_connection() {
    for version in [V3, V5] {
        let world = Fixture::with(|config| config.receive_maximum = 2);
        let mut reader = world.connect(connect_as("reader", V5)).await;
        reader.subscribe("a", Qos::AtMostOnce);
        let mut writer = world.connect(connect_as("writer", version)).await;
        let advertised = writer.answer.receive_maximum.map(std::num::NonZero::get);
        assert_eq!(advertised, Some(2));

        // Some libraries resend everything at once after a reconnect.
        for id in 1..=50 {
            let packets = writer.publish("a", &id.to_string(), Qos::ExactlyOnce);
            assert_eq!(packets, [ServerPacket::PubRec(id, 0)]);
        }
        for id in 1..=50 {
            assert_eq!(writer.pubrel(id), [ServerPacket::PubComp(id, 0)]);
        }
        let expected: Vec<_> = (1..=50).map(|id: u16| id.to_string()).collect();
        assert_eq!(reader.payloads(), expected);
    }
}

#[tokio::test]
async fn completed_messages_free_the_receive_maximum() {
    let world = Fixture::with(|config| config.receive_maximum = 1);
    let mut writer = world.connect(connect_as("writer", V5)).await;
    for round in 0..5 {
        let id = round * 2 + 1;
        assert_eq!(
            writer.publish("a", "x", Qos::ExactlyOnce),
            [ServerPacket::PubRec(id, 0x10)]
        );
        assert_eq!(writer.pubrel(id), [ServerPacket::PubComp(id, 0)]);
        assert_eq!(
            writer.publish("a", "x", Qos::AtLeastOnce),
            [ServerPacket::PubAck(id + 1, 0x10)]
        );
    }
}

#[tokio::test]
async fn acknowledgements_leave_in_the_order_of_the_messages() {
    let gate = Arc::new(tokio::sync::Semaphore::new(0));
    let world = Fixture::with_gate(&gate);
    let mut device = world.connect(connect_as("d1", V5)).await;
    let update = "$aws/things/d1/shadow/update";
    assert!(device.publish(update, "{}", Qos::AtLeastOnce).is_empty());
    assert!(
        device.publish("a", "x", Qos::AtLeastOnce).is_empty(),
        "quick, and behind a slow one"
    );
    assert!(device.publish(update, "{}", Qos::AtLeastOnce).is_empty());
    assert!(device.subscribe("b", Qos::AtLeastOnce).is_empty());
    gate.add_permits(1);
    world.settle().await;
    assert_eq!(
        device.receive(),
        [ServerPacket::PubAck(1, 0), ServerPacket::PubAck(2, 0x10)]
    );
    gate.add_permits(1);
    world.settle().await;
    assert_eq!(
        device.receive(),
        [ServerPacket::PubAck(3, 0), ServerPacket::SubAck(4, vec![1])]
    );
    let verbs: Vec<_> = world
        .fleet
        .requests
        .lock()
        .iter()
        .map(|request| request.verb)
        .collect();
    assert_eq!(verbs.len(), 2);
}

#[tokio::test]
async fn a_connection_with_much_to_acknowledge_is_not_read() {
    let gate = Arc::new(tokio::sync::Semaphore::new(0));
    let world = Fixture::with_gate(&gate);
    let mut device = world.connect(connect_as("d1", V3)).await;
    device.publish("$aws/things/d1/shadow/update", "{}", Qos::AtLeastOnce);
    for _ in 1..200 {
        assert!(
            device
                .session
                .as_ref()
                .is_some_and(crate::session::Session::wants_input)
        );
        device.publish("behind/it", "", Qos::AtLeastOnce);
    }
    assert!(
        !device
            .session
            .as_ref()
            .is_some_and(crate::session::Session::wants_input)
    );
    gate.add_permits(200);
    world.settle().await;
    assert_eq!(device.receive().len(), 200);
    assert!(
        device
            .session
            .as_ref()
            .is_some_and(crate::session::Session::wants_input)
    );
}

#[tokio::test]
async fn a_burst_of_shadow_requests_is_read_as_the_owners_answer() {
    let gate = Arc::new(tokio::sync::Semaphore::new(0));
    let world = Fixture::with_gate(&gate);
    let mut device = world.connect(connect_as("d1", V3)).await;
    let mut bursts = Vec::new();
    for _ in 0..2 {
        let mut read = 0;
        let wants_input = crate::session::Session::wants_input;
        while device.session.as_ref().is_some_and(wants_input) {
            device.publish("$aws/things/d1/shadow/update", "{}", Qos::AtLeastOnce);
            read += 1;
        }
        gate.add_permits(read);
        world.settle().await;
        assert_eq!(device.receive().len(), read);
        bursts.push(read);
    }
    assert!(bursts[0] == 32 && bursts[1] > 32, "{bursts:?}");
}

#[tokio::test]
async fn messages_of_one_publisher_stay_in_order() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("reader", V3)).await;
    reader.subscribe("#", Qos::AtLeastOnce);
    let mut writer = world.connect(connect_as("writer", V3)).await;
    let mut sent = Vec::new();
    for number in 0..100 {
        let qos = if number % 2 == 0 {
            Qos::AtLeastOnce
        } else {
            Qos::AtMostOnce
        };
        writer.publish(&format!("t/{}", number % 7), &number.to_string(), qos);
        sent.push(number.to_string());
    }
    let mut payloads = Vec::new();
    loop {
        let received = reader.messages();
        if received.is_empty() {
            break;
        }
        for message in received {
            payloads.push(message.payload);
            if message.id > 0 {
                payloads.extend(
                    messages(reader.puback(message.id))
                        .into_iter()
                        .map(|received| received.payload),
                );
            }
        }
    }
    assert_eq!(payloads, sent);
}

#[tokio::test]
async fn an_alias_stands_for_the_topic_it_was_given_with() {
    let world = Fixture::with(|config| config.topic_alias_max = 2);
    let mut reader = world.connect(connect_as("reader", V5)).await;
    reader.subscribe("#", Qos::AtMostOnce);
    let mut writer = world.connect(connect_as("writer", V5)).await;
    assert_eq!(writer.answer.topic_alias_maximum, 2);

    let alias = |number| std::num::NonZeroU16::new(number);
    for (topic, number) in [
        ("first", 1),
        ("second", 2),
        ("", 1),
        ("third", 1),
        ("", 1),
        ("", 2),
    ] {
        let publish = writer.message_with(topic, "x", Qos::AtMostOnce, |properties| {
            properties.topic_alias = alias(number);
        });
        writer.send(Packet::Publish(publish));
    }

    let topics: Vec<_> = reader
        .messages()
        .into_iter()
        .map(|message| message.topic)
        .collect();
    assert_eq!(
        topics,
        ["first", "second", "first", "third", "third", "second"]
    );
}

#[tokio::test]
async fn an_alias_above_the_maximum_or_unknown_ends_the_connection() {
    let world = Fixture::with(|config| config.topic_alias_max = 2);
    for (topic, number, reason) in [
        ("a", 3, ReasonCode::TopicAliasInvalid),
        ("", 3, ReasonCode::TopicAliasInvalid),
        ("", 2, ReasonCode::ProtocolError),
    ] {
        let mut writer = world.connect(connect_as("writer", V5)).await;
        let publish = writer.message_with(topic, "x", Qos::AtMostOnce, |properties| {
            properties.topic_alias = std::num::NonZeroU16::new(number);
        });
        let close = writer
            .try_send(Packet::Publish(publish))
            .expect_err("closes");
        assert_eq!(close.reason, reason, "{topic} {number}");
    }
}

#[tokio::test]
async fn the_server_uses_aliases_up_to_what_the_client_takes() {
    let world = Fixture::new();
    let reader = connect_as("reader", V5).change(|connect| connect.topic_alias_maximum = 1);
    let mut reader = world.connect(reader).await;
    reader.subscribe("#", Qos::AtMostOnce);
    let mut writer = world.connect(connect_as("writer", V5)).await;
    for topic in ["long/one", "long/one", "long/two", "long/one"] {
        writer.publish(topic, "x", Qos::AtMostOnce);
    }
    let topic_aliases: Vec<_> = reader
        .messages()
        .into_iter()
        .map(|received| (received.topic, received.alias))
        .collect();
    let topic_aliases: Vec<_> = topic_aliases
        .iter()
        .map(|(topic, alias)| (topic.as_str(), *alias))
        .collect();
    assert_eq!(
        topic_aliases,
        [
            ("long/one", Some(1)),
            ("", Some(1)),
            ("long/two", None),
            ("", Some(1))
        ]
    );
}

#[tokio::test]
async fn a_quality_above_the_maximum_ends_the_connection() {
    let world = Fixture::with(|config| config.maximum_qos = Qos::AtLeastOnce);
    let mut client = world.connect(connect_as("client", V5)).await;
    assert_eq!(client.answer.maximum_qos, Qos::AtLeastOnce);
    assert_eq!(
        client.subscribe("a", Qos::ExactlyOnce),
        [ServerPacket::SubAck(1, vec![1])]
    );
    let publish = client.message("a", "x", Qos::ExactlyOnce);
    let close = client
        .try_send(Packet::Publish(publish))
        .expect_err("closes");
    assert_eq!(close.reason, ReasonCode::QosNotSupported);
}

#[tokio::test]
async fn a_server_only_packet_closes_the_connection() {
    let world = Fixture::new();
    let mut client = world.connect(connect_as("client", V5)).await;
    let close = client.try_send(Packet::PingResp).expect_err("closes");
    assert_eq!(close.reason, ReasonCode::ProtocolError);
    let mut client = world.connect(connect_as("client", V5)).await;
    assert_eq!(client.send(Packet::PingReq), [ServerPacket::Pong]);
}
