//! Property test with publishers on every node, link failures and shard moves. Every acknowledged
//! message must be delivered.

use std::{collections::BTreeMap, sync::Arc, task::Poll};

use proptest::prelude::*;
use tokio::task::JoinHandle;
use umbel_core::{ids::ShardId, message::Qos};
use umbel_storage::Reachability;

use super::{
    device_topics::config_with,
    fixture::{Client, ServerPacket, V5, ack, connect_as},
    homes::{durable, subscribe},
    net::{SHARDS, TestCluster, message},
};
use crate::{close::Close, packet::Packet};

const NODES: u64 = 3;
const TOPIC: &str = "a/b/c";
/// Each makes [`TOPIC`] the device topic of another client.
const PATTERNS: &[&str] = &["{client}/#", "a/{client}/#", "a/+/{client}/#"];

#[derive(Clone, Debug)]
struct Setup {
    /// The device topics of each node.
    patterns: [Vec<&'static str>; 3],
    /// For each client that [`TOPIC`] names: its gateway, and whether its session is durable.
    devices: [(u64, bool); 3],
}

fn setup() -> impl Strategy<Value = Setup> {
    let patterns = prop::array::uniform3(prop::sample::subsequence(PATTERNS, 0..=3));
    let devices = prop::array::uniform3((1..=NODES, any::<bool>()));
    (patterns, devices).prop_map(|(patterns, devices)| Setup { patterns, devices })
}

#[derive(Clone, Debug)]
enum Step {
    Publish(u64, Qos, bool),
    Move(u16, u64),
    Break(u64, bool),
    Heal,
    Hear,
    Wait,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let qos = prop::sample::select(vec![Qos::AtLeastOnce, Qos::ExactlyOnce]);
    let step = prop_oneof![
        8 => (1..=NODES, qos, any::<bool>()).prop_map(|(node, qos, kept)| Step::Publish(node, qos, kept)),
        2 => (0..SHARDS, 1..=NODES).prop_map(|(shard, to)| Step::Move(shard, to)),
        1 => (1..=NODES, any::<bool>()).prop_map(|(node, is_gone)| Step::Break(node, is_gone)),
        2 => Just(Step::Heal),
        3 => Just(Step::Hear),
        1 => Just(Step::Wait),
    ];
    prop::collection::vec(step, 10..80)
}

/// A subscriber to all messages, and the payloads that it received.
struct Reader {
    /// `None` while disconnected by a shard move.
    client: Option<Client>,
    name: String,
    node: u64,
    got: Vec<String>,
    /// Payloads from the retained store. The broker skips their live delivery if it comes later.
    backfilled: Vec<String>,
    is_durable: bool,
}

impl Reader {
    fn receive(&mut self) {
        if self.try_receive().is_err() {
            assert!(self.is_durable, "a clean session is not disconnected");
            self.client = None;
        }
    }

    fn try_receive(&mut self) -> Result<(), Close> {
        let Some(client) = &mut self.client else {
            return Ok(());
        };

        let mut packets = client.try_receive()?;
        while !packets.is_empty() {
            match packets.remove(0) {
                ServerPacket::Publish(message) => {
                    if message.retain {
                        self.backfilled.push(message.payload);
                    } else {
                        self.got.push(message.payload);
                    }
                    let response = match message.qos {
                        1 => Packet::PubAck(ack(message.id)),
                        2 => Packet::PubRec(ack(message.id)),
                        _ => continue,
                    };
                    packets.extend(client.try_send(response)?);
                },
                ServerPacket::PubRel(id, _) => {
                    packets.extend(client.try_send(Packet::PubComp(ack(id)))?);
                },
                other => panic!("{other:?}"),
            }
        }
        Ok(())
    }

    async fn reconnect(&mut self, net: &TestCluster) {
        if self.client.is_none() {
            self.client = net.try_connect(self.node, durable(&self.name)).await.ok();
        }
    }
}

struct Run {
    net: TestCluster,
    readers: Vec<Reader>,
    published: Vec<(String, JoinHandle<bool>)>,
    sent: BTreeMap<u64, u32>,
    broken: Vec<(u64, u64)>,
    was_broken: bool,
    has_moved: bool,
}

impl Run {
    async fn new(setup: &Setup) -> Self {
        let patterns: BTreeMap<_, _> = (1..).zip(&setup.patterns).collect();
        let net = TestCluster::with_each(NODES, |node| config_with(patterns[&node])).await;
        let mut clients = Vec::new();
        for node in 1..=NODES {
            clients.push((net.name_at(node % NODES + 1, "durable"), node, true, "a/#"));
            clients.push((format!("clean{node}"), node, false, "a/#"));
        }
        for (name, (node, is_durable)) in TOPIC.split('/').zip(setup.devices) {
            clients.push((name.to_owned(), node, is_durable, TOPIC));
        }

        let mut readers = Vec::new();
        for (name, node, is_durable, filter) in clients {
            let connect = if is_durable {
                durable(&name)
            } else {
                connect_as(&name, V5)
            };
            let mut client = net.connect(node, connect).await;
            subscribe(&mut client, filter, Qos::ExactlyOnce).await;
            readers.push(Reader {
                client: Some(client),
                name,
                node,
                got: Vec::new(),
                backfilled: Vec::new(),
                is_durable,
            });
        }
        net.converged().await;
        Self {
            net,
            readers,
            published: Vec::new(),
            sent: BTreeMap::new(),
            broken: Vec::new(),
            was_broken: false,
            has_moved: false,
        }
    }

    async fn step(&mut self, step: &Step) {
        match step {
            Step::Publish(node, qos, is_kept) => self.publish(*node, *qos, *is_kept).await,
            Step::Move(shard, to) => {
                self.net.move_shard(ShardId(*shard), *to);
                self.has_moved = true;
            },
            Step::Break(node, is_gone) => {
                let (from, to) = (*node, node % NODES + 1);
                let reachability = if *is_gone {
                    Reachability::Gone
                } else {
                    Reachability::Unreachable
                };
                self.net.break_link(from, to, reachability);
                self.broken.push((from, to));
                self.was_broken = true;
            },
            Step::Heal => self.heal(),
            Step::Hear => self.readers.iter_mut().for_each(Reader::receive),
            Step::Wait => tokio::time::sleep(std::time::Duration::from_millis(20)).await,
        }
    }

    fn heal(&mut self) {
        for (from, to) in std::mem::take(&mut self.broken) {
            self.net.heal(from, to);
        }
    }

    /// Publishes without waiting for the result.
    async fn publish(&mut self, node: u64, qos: Qos, retain: bool) {
        let number = self.sent.entry(node).or_default();
        *number += 1;
        let payload = format!("{node}-{number:04}");
        let mut outgoing = message(TOPIC, &payload, qos);
        outgoing.retain = retain;

        let broker = Arc::clone(self.net.broker(node));
        let mut publishing =
            Box::pin(async move { broker.publish_external(outgoing).await.is_ok() });
        let first_poll = futures_util::poll!(&mut publishing);
        let task = tokio::spawn(async move {
            match first_poll {
                Poll::Ready(is_ok) => is_ok,
                Poll::Pending => publishing.await,
            }
        });
        self.published.push((payload, task));
    }

    async fn check(mut self) {
        self.heal();
        let mut acknowledged = Vec::new();
        for (payload, task) in std::mem::take(&mut self.published) {
            if task.await.expect("no panic") {
                acknowledged.push(payload);
            }
        }
        let deadline = tokio::time::Instant::now() + std::time::Duration::from_secs(30);
        for reader in &mut self.readers {
            loop {
                reader.receive();
                let missing = acknowledged.iter().find(|payload| {
                    !reader.got.contains(payload) && !reader.backfilled.contains(payload)
                });
                if missing.is_none() {
                    break;
                }
                let is_late = tokio::time::Instant::now() > deadline;
                assert!(
                    !is_late,
                    "{} never got {missing:?}: {:?}",
                    reader.name, reader.got
                );
                tokio::time::sleep(std::time::Duration::from_millis(5)).await;
                reader.reconnect(&self.net).await;
            }
        }
        // A message in flight on a breaking link may be overtaken. So may one that passes a moving shard.
        let in_order = self
            .readers
            .iter()
            .filter(|reader| !reader.is_durable && !self.was_broken)
            .filter(|reader| reader.name.starts_with("clean") || !self.has_moved);
        for reader in in_order {
            let mut last = BTreeMap::new();
            for payload in &reader.got {
                let (node, number) = payload.split_once('-').expect("node and number");
                let before = last.insert(node, number);
                assert!(
                    before.is_none_or(|before| before < number),
                    "order: {:?}",
                    reader.got
                );
            }
        }
        self.net.converged().await;
    }
}

/// Returns a twentieth of `PROPTEST_CASES`, because each case is slow.
fn cases() -> u32 {
    ProptestConfig::default().cases / 20
}

proptest! {
    #![proptest_config(ProptestConfig { cases: cases(), max_shrink_iters: 64, ..ProptestConfig::default() })]
    #[test]
    fn every_acknowledged_message_reaches_every_session(setup in setup(), steps in steps()) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime");
        runtime.block_on(async {
            let mut run = Run::new(&setup).await;
            for step in &steps {
                run.step(step).await;
            }
            run.check().await;
        });
    }
}
