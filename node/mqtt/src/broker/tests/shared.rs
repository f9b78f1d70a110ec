//! Shared subscriptions, in 3.1.1 as in 5.0.

use std::collections::BTreeSet;

use umbel_actors::ports::Outbox;
use umbel_core::message::Qos;

use super::fixture::{Said, V3, V5, World, hello};

#[tokio::test]
async fn each_message_reaches_one_member_and_all_members_get_some() {
    let world = World::new();
    let mut members = Vec::new();
    for (number, version) in [V3, V5, V3].into_iter().enumerate() {
        let mut member = world.connect(hello(&format!("m{number}"), version)).await;
        member.subscribe("$share/group/a/+", Qos::AtLeastOnce);
        members.push(member);
    }
    let mut outside = world.connect(hello("outside", V5)).await;
    outside.subscribe("a/#", Qos::AtMostOnce);
    let mut writer = world.connect(hello("writer", V5)).await;
    for number in 0..60 {
        writer.publish("a/b", &number.to_string(), Qos::AtLeastOnce);
    }
    let shares: Vec<_> = members
        .iter_mut()
        .map(super::fixture::Client::payloads)
        .collect();
    assert!(shares.iter().all(|share| share.len() > 5), "{shares:?}");
    let all: BTreeSet<_> = shares.iter().flatten().collect();
    assert_eq!((all.len(), shares.iter().map(Vec::len).sum()), (60, 60));
    assert_eq!(outside.payloads().len(), 60);
}

#[tokio::test]
async fn a_connected_member_is_preferred_and_an_absent_durable_one_keeps_the_message() {
    let world = World::new();
    let mut durable = world.connect(hello("durable", V3).persistent()).await;
    durable.subscribe("$share/g/a", Qos::AtLeastOnce);
    durable.lose().await;
    let mut writer = world.connect(hello("writer", V5)).await;
    {
        let mut present = world.connect(hello("present", V5)).await;
        present.subscribe("$share/g/a", Qos::AtLeastOnce);
        for _ in 0..20 {
            writer.publish("a", "for those who are here", Qos::AtLeastOnce);
        }
        assert_eq!(present.messages().len(), 20);
        present.disconnect().await;
    }
    writer.publish("a", "kept", Qos::AtLeastOnce);
    writer.publish("a", "not kept", Qos::AtMostOnce);
    let mut durable = world
        .crash()
        .connect(hello("durable", V3).persistent())
        .await;
    assert_eq!(durable.payloads(), ["kept"]);
}

#[tokio::test]
async fn groups_and_own_subscriptions_do_not_mix() {
    let world = World::new();
    let mut one = world.connect(hello("one", V5)).await;
    one.subscribe_with("$share/g/a", Some(1), |_| {});
    one.subscribe_with("$share/h/a", Some(2), |_| {});
    one.subscribe_with("a", Some(3), |_| {});
    let mut writer = world.connect(hello("writer", V5)).await;
    writer.publish("a", "x", Qos::AtMostOnce);
    let mut ids: Vec<_> = one
        .messages()
        .into_iter()
        .map(|got| got.subscription_ids)
        .collect();
    ids.sort();
    assert_eq!(ids, [vec![1], vec![2], vec![3]]);
    one.unsubscribe("$share/g/a");
    writer.publish("a", "x", Qos::AtMostOnce);
    assert_eq!(one.messages().len(), 2);
}

#[tokio::test]
async fn a_shared_subscription_without_own_messages_is_a_protocol_error() {
    let world = World::new();
    let mut one = world.connect(hello("one", V5)).await;
    let packet = one.subscribe_packet("$share/g/a", None, |options| options.no_local = true);
    let close = one.try_send(packet).expect_err("MQTT-3.8.3-4");
    assert_eq!(close.reason, crate::reason::ReasonCode::ProtocolError);
}

/// How a member's session ends.
#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    Lost,
    Disconnected,
    Kicked,
    TakenOver,
}

async fn end(world: &World, member: super::fixture::Client, how: End) {
    match how {
        End::Lost => member.lose().await,
        End::Disconnected => member.disconnect().await,
        End::Kicked => {
            let client = umbel_core::ids::ClientId::parse("hangs").expect("valid");
            let kick = crate::broker::Kick {
                clean_session: true,
                prevent_will: false,
            };
            assert!(world.broker.kick(&client, kick));
            let mut member = member;
            let close = member.try_hear().expect_err("is thrown out");
            member.session.take().expect("there").close(close).await;
        },
        End::TakenOver => {
            let next = world.connect(hello("hangs", V5)).await;
            member.lose().await;
            next.lose().await;
        },
    }
}

/// Takes so many messages and acknowledges them.
async fn works_off(member: &mut super::fixture::Client, count: usize) -> BTreeSet<String> {
    let got = super::homes::take(member, count).await;
    got.into_iter().map(|got| got.payload).collect()
}

#[tokio::test]
async fn what_a_member_had_not_acknowledged_when_its_session_ended_goes_to_another() {
    for version in [V3, V5] {
        for how in [End::Lost, End::Disconnected, End::Kicked, End::TakenOver] {
            let world = World::new();
            let mut hangs = world
                .connect(hello("hangs", version).receive_maximum(3))
                .await;
            hangs.subscribe("$share/g/a", Qos::AtLeastOnce);
            let mut writer = world.connect(hello("writer", V5)).await;
            for number in 0..6 {
                let said = writer.publish("a", &number.to_string(), Qos::AtLeastOnce);
                assert_eq!(said, [Said::PubAck(number + 1, 0)]);
            }
            let first = hangs.messages();
            hangs.puback(first[0].id);
            let mut works = world.connect(hello("works", V5)).await;
            works.subscribe("$share/g/a", Qos::AtLeastOnce);
            end(&world, hangs, how).await;
            let done = works_off(&mut works, 5).await;
            let left: BTreeSet<_> = (1..6).map(|number| number.to_string()).collect();
            assert_eq!(done, left, "{how:?}");
        }
    }
}

#[tokio::test]
async fn what_a_durable_member_had_goes_to_another_when_its_session_is_over() {
    let world = World::new();
    let mut gone = world.connect(hello("gone", V5).persistent()).await;
    gone.subscribe("$share/g/a", Qos::AtLeastOnce);
    let mut writer = world.connect(hello("writer", V5)).await;
    writer.publish("a", "1", Qos::AtLeastOnce);
    assert_eq!(gone.payloads(), ["1"]);
    gone.lose().await;
    writer.publish("a", "2", Qos::AtLeastOnce);
    let mut works = world.connect(hello("works", V5)).await;
    works.subscribe("$share/g/a", Qos::AtLeastOnce);
    // it comes back as somebody who remembers nothing
    let mut anew = world.connect(hello("gone", V5)).await;
    let done = works_off(&mut works, 2).await;
    assert_eq!(done, ["1", "2"].map(str::to_owned).into());
    assert!(anew.messages().is_empty());
}

#[tokio::test]
async fn an_exactly_once_message_that_was_sent_goes_to_nobody_else() {
    let world = World::new();
    let mut hangs = world.connect(hello("hangs", V5).receive_maximum(1)).await;
    hangs.subscribe("$share/g/a", Qos::ExactlyOnce);
    let mut writer = world.connect(hello("writer", V5)).await;
    for payload in ["sent", "waits"] {
        writer.publish("a", payload, Qos::ExactlyOnce);
    }
    assert_eq!(hangs.payloads(), ["sent"]);
    let mut works = world.connect(hello("works", V5)).await;
    works.subscribe("$share/g/a", Qos::ExactlyOnce);
    hangs.lose().await;
    // MQTT-4.8.2-5
    assert_eq!(works_off(&mut works, 1).await, ["waits".to_owned()].into());
    world.settle().await;
    assert!(works.messages().is_empty());
}

#[tokio::test]
async fn a_member_that_hangs_with_a_full_window_is_passed_over() {
    let world = World::new();
    let mut hangs = world.connect(hello("hangs", V5).receive_maximum(2)).await;
    let mut works = world.connect(hello("works", V3)).await;
    for member in [&mut hangs, &mut works] {
        member.subscribe("$share/g/a", Qos::AtLeastOnce);
    }
    let mut writer = world.connect(hello("writer", V5)).await;
    let mut done = 0;
    for number in 0..50 {
        writer.publish("a", &number.to_string(), Qos::AtLeastOnce);
        hangs.hear();
        done += works_off(&mut works, 0).await.len();
    }
    assert_eq!(done, 48);
}

#[tokio::test(start_paused = true)]
async fn a_message_for_a_group_without_room_is_refused_and_without_members_unwanted() {
    let world = World::with(|config| config.queue_messages_max = 2);
    let mut hangs = world.connect(hello("hangs", V5).receive_maximum(1)).await;
    hangs.subscribe("$share/g/a", Qos::AtLeastOnce);
    let mut writer = world.connect(hello("writer", V5)).await;
    for id in 1..=3 {
        assert_eq!(
            writer.publish("a", "x", Qos::AtLeastOnce),
            [Said::PubAck(id, 0)]
        );
        hangs.hear();
    }
    assert!(writer.publish("a", "x", Qos::AtLeastOnce).is_empty());
    tokio::time::sleep(std::time::Duration::from_secs(5)).await;
    assert_eq!(writer.hear(), [Said::PubAck(4, 0x97)]);
    hangs.unsubscribe("$share/g/a");
    assert_eq!(
        writer.publish("a", "x", Qos::AtLeastOnce),
        [Said::PubAck(5, 0x10)]
    );
}

#[tokio::test(start_paused = true)]
async fn a_full_group_whose_members_are_away_holds_nobody_up() {
    let world = World::with(|config| config.stored_messages_max = 2);
    let mut away = world.connect(hello("away", V5).persistent()).await;
    away.subscribe("$share/g/a", Qos::AtLeastOnce);
    away.lose().await;
    let mut new = world.connect(hello("new", V5)).await;
    let mut old = world.connect(hello("old", V3)).await;
    let begun = tokio::time::Instant::now();
    for id in 1..=4 {
        for writer in [&mut new, &mut old] {
            let mut said = writer.publish("a", &id.to_string(), Qos::AtLeastOnce);
            world.settle().await;
            said.extend(writer.hear());
            assert_eq!(said, [Said::PubAck(id, 0)]);
        }
        let message = super::net::message("a", "of the cluster", Qos::AtLeastOnce);
        world.broker.publish(std::sync::Arc::new(message)).await;
    }
    assert_eq!(begun.elapsed(), std::time::Duration::ZERO);
    let mut away = world.connect(hello("away", V5).persistent()).await;
    assert_eq!(away.payloads(), ["1", "1"]);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_cannot_be_told_of_a_full_group_keeps_its_connection() {
    let world = World::with(|config| config.queue_messages_max = 2);
    let mut hangs = world.connect(hello("hangs", V5).receive_maximum(1)).await;
    hangs.subscribe("$share/g/a", Qos::AtLeastOnce);
    let mut writer = world.connect(hello("writer", V3)).await;
    for id in 1..=3 {
        let said = writer.publish("a", "x", Qos::AtLeastOnce);
        assert_eq!(said, [Said::PubAck(id, 0)]);
        hangs.hear();
    }
    assert!(writer.publish("a", "x", Qos::AtLeastOnce).is_empty());
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    assert_eq!(writer.hear(), [Said::PubAck(4, 0)]);
}

#[tokio::test(start_paused = true)]
async fn a_shard_that_is_busy_is_no_full_group() {
    let world = World::new();
    let mut away = world.connect(hello("away", V5).persistent()).await;
    away.subscribe("$share/g/a", Qos::AtLeastOnce);
    away.lose().await;
    let mut writer = world.connect(hello("writer", V5)).await;
    world.ledger.refuse(Some(umbel_storage::Refusal::Busy));
    assert!(writer.publish("a", "x", Qos::AtLeastOnce).is_empty());
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    assert!(writer.hear().is_empty());
    world.ledger.refuse(None);
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    assert_eq!(writer.hear(), [Said::PubAck(1, 0)]);
    let mut away = world.connect(hello("away", V5).persistent()).await;
    assert_eq!(away.payloads(), ["x"]);
}

#[tokio::test]
async fn a_full_group_keeps_nothing_from_another_that_an_ended_member_was_in() {
    let world = World::with(|config| config.queue_messages_max = 2);
    let mut both = world.connect(hello("both", V5)).await;
    both.subscribe("$share/g/a", Qos::AtLeastOnce);
    both.subscribe("$share/h/b", Qos::AtLeastOnce);
    let mut writer = world.connect(hello("writer", V5)).await;
    for topic in ["a", "b"] {
        writer.publish(topic, topic, Qos::AtLeastOnce);
    }
    let mut hangs = world.connect(hello("hangs", V5).receive_maximum(1)).await;
    hangs.subscribe("$share/g/a", Qos::AtLeastOnce);
    hangs.subscribe("fill", Qos::AtLeastOnce);
    for _ in 0..3 {
        writer.publish("fill", "x", Qos::AtLeastOnce);
        hangs.hear();
    }
    let mut idle = world.connect(hello("idle", V5)).await;
    idle.subscribe("$share/h/b", Qos::AtLeastOnce);
    both.lose().await;
    assert_eq!(works_off(&mut idle, 1).await, ["b".to_owned()].into());
}
