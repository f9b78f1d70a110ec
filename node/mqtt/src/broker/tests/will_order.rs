//! A will follows the messages of its connection. Node 1 is the owner, node 2 is the gateway, and
//! node 3 has the subscriber and the retained topic.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;
use umbel_actors::ports::{BoxFuture, EvictReason, Outbox as _};
use umbel_core::{
    ids::{ClientId, NodeId, SessionEpoch},
    message::{Message, Qos},
};
use umbel_storage::Reachability;

use super::{
    fixture::{Client, V5, connect_as},
    homes::subscribe,
    lost_responses::retained_payload,
    net::{TestCluster, message, payloads_of, sleep_briefly},
};
use crate::packet::Packet;

const EPOCH: SessionEpoch = SessionEpoch(1);

async fn connect_reader(net: &TestCluster, topic: &str) -> Client {
    let mut reader = net.connect(3, connect_as("reader", V5)).await;
    subscribe(&mut reader, topic, Qos::AtLeastOnce).await;
    net.converged().await;
    reader
}

async fn publish_online(net: &TestCluster, topic: &str, qos: Qos, retain: bool) -> Client {
    // The test fleet publishes this will as an ordinary message.
    let connect = connect_as("publisher", V5).will("unused", false);
    let mut device = net.connect(2, connect).await;
    let mut publish = device.message(topic, "online", qos);
    publish.retain = retain;
    device.send(Packet::Publish(publish));
    device
}

fn publish_will(net: &TestCluster, topic: &str) -> BoxFuture<'static, ()> {
    let will = Message {
        retain: true,
        ..message(topic, "offline", Qos::AtLeastOnce)
    };
    net.broker(1).publish_will(EPOCH, Arc::new(will))
}

#[tokio::test(start_paused = true)]
async fn a_will_follows_a_message_on_a_slow_link() {
    for qos in [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce] {
        for retain in [false, true] {
            let net = TestCluster::new(3).await;
            let topic = net.name_at(3, "state");
            let mut reader = connect_reader(&net, &topic).await;
            net.hold(2, 3);
            let device = publish_online(&net, &topic, qos, retain).await;
            device.lose_connection().await;

            let will = publish_will(&net, &topic);
            sleep(Duration::from_secs(1)).await;
            net.release(2, 3);
            will.await;
            assert_eq!(payloads_of(&mut reader, 2).await, ["online", "offline"]);
            assert_eq!(retained_payload(&net, &topic).await, "offline");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_will_of_a_takeover_follows_a_retried_retained_write() {
    let net = TestCluster::new(3).await;
    let topic = net.name_at(3, "state");
    let mut reader = connect_reader(&net, &topic).await;
    net.set_link_full(2, 3, true);
    let device = publish_online(&net, &topic, Qos::AtLeastOnce, true).await;

    let client = ClientId::parse("publisher").unwrap();
    net.broker(1)
        .evict(&client, EPOCH, NodeId(2), EvictReason::TakenOver);
    let will = publish_will(&net, &topic);
    sleep_briefly().await;
    device.lose_connection().await;
    sleep(Duration::from_secs(1)).await;

    net.set_link_full(2, 3, false);
    will.await;
    assert_eq!(payloads_of(&mut reader, 2).await, ["online", "offline"]);
    assert_eq!(retained_payload(&net, &topic).await, "offline");
}

#[tokio::test(start_paused = true)]
async fn a_will_waits_a_limited_time_for_a_message_to_an_unreachable_node() {
    for (outage_seconds, expected) in [(4, ["online", "offline"]), (10, ["offline", "online"])] {
        let net = TestCluster::new(3).await;
        let mut reader = connect_reader(&net, "state").await;
        net.break_link(2, 3, Reachability::Unreachable);
        let device = publish_online(&net, "state", Qos::AtLeastOnce, false).await;
        device.lose_connection().await;

        let will = publish_will(&net, "state");
        sleep(Duration::from_secs(outage_seconds)).await;
        net.heal(2, 3);
        will.await;
        assert_eq!(payloads_of(&mut reader, 2).await, expected);
    }
}
