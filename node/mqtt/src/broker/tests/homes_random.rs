//! Property test of a durable session with reconnects, link failures and shard moves. Acknowledged
//! messages must arrive: QoS 1 at least once, QoS 2 exactly once, and first deliveries in publish
//! order.

use std::collections::BTreeMap;

use proptest::prelude::*;
use umbel_core::{ids::ShardId, message::Qos};
use umbel_storage::Reachability;

use super::{
    fixture::{Client, ServerPacket, ack},
    homes::durable,
    net::{SHARDS, TestCluster, eventually, message},
};
use crate::{
    close::{Close, CloseCause},
    packet::Packet,
};

const NODES: u64 = 3;

#[derive(Clone, Debug)]
enum Step {
    Publish(Qos),
    Connect(u64),
    Lose,
    /// The client forgets the connection without closing it.
    Abandon,
    /// Receives pending packets. Each bit selects an immediate acknowledgment for one of them.
    Hear(u8),
    AcknowledgeLate,
    Move(u64),
    Break(u64),
    Heal,
    /// Delays the messages from the owner to a node.
    Hold(u64),
    Arrive,
    Wait,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        6 => prop_oneof![Just(Qos::AtLeastOnce), Just(Qos::ExactlyOnce)].prop_map(Step::Publish),
        3 => (1..=NODES).prop_map(Step::Connect),
        1 => Just(Step::Lose),
        1 => Just(Step::Abandon),
        5 => any::<u8>().prop_map(Step::Hear),
        2 => Just(Step::AcknowledgeLate),
        2 => (1..=NODES).prop_map(Step::Move),
        1 => (1..=NODES).prop_map(Step::Break),
        2 => Just(Step::Heal),
        1 => (1..=NODES).prop_map(Step::Hold),
        2 => Just(Step::Arrive),
        2 => Just(Step::Wait),
    ];
    prop::collection::vec(step, 10..60)
}

/// A conforming MQTT client and the messages that it received.
#[derive(Default)]
struct Reader {
    client: Option<Client>,
    abandoned: Vec<Client>,
    /// QoS 2 messages by their identifiers, until they are released. Part of the session.
    received: BTreeMap<u16, String>,
    late: Vec<Packet>,
    got: Vec<(String, u8)>,
}

impl Reader {
    async fn end(&mut self, close: Close) {
        self.late.clear();
        if let Some(mut client) = self.client.take()
            && let Some(session) = client.session.take()
        {
            session.close(close).await;
        }
    }

    async fn send(&mut self, packet: Packet) -> Vec<ServerPacket> {
        let Some(client) = &mut self.client else {
            return Vec::new();
        };
        match client.try_send(packet) {
            Ok(packets) => packets,
            Err(close) => {
                self.end(close).await;
                Vec::new()
            },
        }
    }

    /// Receives and acknowledges packets. Those without a bit in `immediate_mask` are acknowledged
    /// later.
    async fn receive(&mut self, immediate_mask: u8) {
        let received = match &mut self.client {
            Some(client) => client.try_receive(),
            None => return,
        };
        let mut packets = match received {
            Ok(packets) => packets,
            Err(close) => return self.end(close).await,
        };

        let mut count = 0;
        while !packets.is_empty() {
            let response = self.answer_to(packets.remove(0));
            if immediate_mask >> (count % 8) & 1 == 1 {
                packets.extend(self.send(response).await);
            } else {
                self.late.push(response);
            }
            count += 1;
        }
    }

    async fn acknowledge_late(&mut self) {
        for packet in std::mem::take(&mut self.late) {
            let mut packets = self.send(packet).await;
            while !packets.is_empty() {
                let response = self.answer_to(packets.remove(0));
                packets.extend(self.send(response).await);
            }
        }
    }

    fn answer_to(&mut self, packet: ServerPacket) -> Packet {
        match packet {
            ServerPacket::Publish(message) if message.qos == 1 => {
                self.got.push((message.payload, 1));
                Packet::PubAck(ack(message.id))
            },
            ServerPacket::Publish(message) => {
                if let Some(payload) = self.received.get(&message.id) {
                    assert_eq!(*payload, message.payload, "an identifier in use");
                } else {
                    self.received.insert(message.id, message.payload.clone());
                    self.got.push((message.payload, 2));
                }
                Packet::PubRec(ack(message.id))
            },
            ServerPacket::PubRel(id, _) => {
                self.received.remove(&id);
                Packet::PubComp(ack(id))
            },
            other => panic!("{other:?}"),
        }
    }
}

async fn run(steps: Vec<Step>) {
    let net = TestCluster::new(NODES).await;
    let name = "reader";
    let shard = ShardId::for_key(name, SHARDS);
    let mut reader = Reader::default();
    let mut first = net.connect(1, durable(name).receive_maximum(5)).await;
    super::homes::subscribe(&mut first, "a", Qos::ExactlyOnce).await;
    reader.client = Some(first);
    let mut sent: Vec<(String, u8)> = Vec::new();
    for (number, step) in steps.into_iter().enumerate() {
        match step {
            Step::Publish(qos) => {
                let payload = number.to_string();
                let owner = net.owner(shard).node.0;
                let result = net
                    .broker(owner)
                    .publish_external(message("a", &payload, qos))
                    .await;
                if result.is_ok() {
                    sent.push((payload, qos as u8));
                }
            },
            Step::Connect(node) => {
                if let Some(older) = reader.client.take() {
                    reader.abandoned.push(older); // taken over
                    reader.late.clear();
                }
                let connect = durable(name).receive_maximum(5);
                reader.client = net.try_connect(node, connect).await.ok();
            },
            Step::Lose => reader.end(Close::silent(CloseCause::ConnectionLost)).await,
            Step::Abandon => {
                reader.abandoned.extend(reader.client.take());
                reader.late.clear();
            },
            Step::Hear(ack_mask) => reader.receive(ack_mask).await,
            Step::AcknowledgeLate => reader.acknowledge_late().await,
            Step::Move(node) => {
                net.move_shard(shard, node);
                eventually("the new owner has loaded the shard", || {
                    net.broker(node).is_shard_ready(shard)
                })
                .await;
            },
            Step::Break(node) => {
                let other = node % NODES + 1;
                net.break_link(node, other, Reachability::Unreachable);
            },
            Step::Heal => heal(&net),
            Step::Hold(node) => net.hold(net.owner(shard).node.0, node),
            Step::Arrive => release(&net),
            Step::Wait => tokio::time::sleep(std::time::Duration::from_millis(300)).await,
        }
    }
    release(&net);
    heal(&net);
    finish(&net, &mut reader, &sent).await;
}

fn heal(net: &TestCluster) {
    for node in 1..=NODES {
        net.heal(node, node % NODES + 1);
    }
}

fn release(net: &TestCluster) {
    for from in 1..=NODES {
        for to in 1..=NODES {
            net.release(from, to);
        }
    }
}

async fn finish(net: &TestCluster, reader: &mut Reader, sent: &[(String, u8)]) {
    reader.late.clear();
    reader.abandoned.extend(reader.client.take());
    let last = net.connect(2, durable("reader").receive_maximum(5)).await;
    reader.client = Some(last);
    let is_done = |net: &TestCluster| {
        (1..=NODES).all(|node| {
            let totals = net.broker(node).totals();
            totals.queued == 0 && totals.inflight == 0
        })
    };
    let deadline = tokio::time::Instant::now() + std::time::Duration::from_mins(1);
    loop {
        reader.receive(0xff).await;
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        let has_all = sent.iter().all(|delivery| reader.got.contains(delivery));
        if has_all && is_done(net) {
            break;
        }
        assert!(
            tokio::time::Instant::now() < deadline,
            "sent {sent:?}, got {:?}, done {}",
            reader.got,
            is_done(net)
        );
    }
    let mut distinct: Vec<&(String, u8)> = Vec::new();
    for delivery in &reader.got {
        if distinct.contains(&delivery) {
            assert_eq!(delivery.1, 1, "{} came twice: {:?}", delivery.0, reader.got);
        } else {
            distinct.push(delivery);
        }
    }
    let numbers: Vec<u32> = distinct
        .iter()
        .map(|(payload, _)| payload.parse().expect("a number"))
        .collect();
    assert!(numbers.is_sorted(), "{:?}", reader.got);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn acknowledged_messages_are_never_lost_and_qos_2_is_never_duplicated(steps in steps()) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime");
        runtime.block_on(run(steps));
    }
}
