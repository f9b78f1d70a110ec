//! Queue workload: a publisher of numbered QoS 1 messages, and an intermittently connected reader
//! with a persistent session.

use std::{sync::Arc, time::Duration};

use anyhow::Result;
use rand::RngExt;
use rumqttc::{Event, Outgoing, Packet, QoS};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep, timeout_at},
};
use umbel_testbed::Endpoints;

use crate::{
    history::History,
    pool::Pool,
    seeds::{RngPurpose, seeded_rng},
    site::NodeHandles,
    worker::{await_packet, connect},
};

/// Time for the reader to receive everything after the last fault.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_mins(1);
/// Limits the rate, because the reader is sometimes offline and its queue is bounded.
pub(crate) const PUBLISH_INTERVAL: Duration = Duration::from_millis(5);

/// One queue: the name is its topic and part of both client ids.
#[derive(Clone)]
pub(crate) struct Queue {
    index: u16,
    seed: u64,
    name: String,
    history: Arc<History>,
    pause: Duration,
}

impl Queue {
    /// Queue `index` of a run.
    pub(crate) fn new(index: u16, seed: u64, history: Arc<History>) -> Self {
        let name = format!("chaos/queue/{index}");
        history.register_queue(&name);
        Self {
            index,
            seed,
            name,
            history,
            pause: PUBLISH_INTERVAL,
        }
    }

    /// Sets the minimum pause between two operations.
    pub(crate) fn with_pause(mut self, pause: Duration) -> Self {
        self.pause = self.pause.max(pause);
        self
    }

    /// Opens the reader's session; nothing may be published before.
    pub(crate) async fn prepare(&self, nodes: &NodeHandles) -> Result<()> {
        let node = nodes
            .random_live_node(&mut seeded_rng(self.seed, RngPurpose::Queue(self.index)))
            .await?;
        let queue = self.clone();
        let endpoints = node.endpoints;
        node.run(async move { queue.prepare_on(endpoints).await })
            .await?
    }

    async fn prepare_on(&self, endpoints: Endpoints) -> Result<()> {
        let (client, mut events) = connect(&self.reader(), endpoints, false).await?;
        client.subscribe(&self.name, QoS::AtLeastOnce).await?;
        await_packet(&mut events, "SUBACK", |packet| {
            matches!(packet, Packet::SubAck(_))
        })
        .await
    }

    fn reader(&self) -> String {
        format!("chaos-reader-{}", self.index)
    }

    /// Publishes numbers until stopped, each after the previous PUBACK.
    pub(crate) async fn publish(
        self,
        nodes: NodeHandles,
        stop: watch::Receiver<bool>,
    ) -> Result<()> {
        let mut rng = seeded_rng(self.seed, RngPurpose::Publisher(self.index));
        let mut message_number = 0;
        while !*stop.borrow() {
            let node = nodes.random_live_node(&mut rng).await?;
            let queue = self.clone();
            let endpoints = node.endpoints;
            let stop = stop.clone();
            let session = async move {
                let result = queue
                    .publish_on(endpoints, &mut message_number, &stop)
                    .await;
                (message_number, result)
            };

            let result;
            (message_number, result) = node.run(session).await?;
            if result.is_err() {
                sleep(self.pause).await;
            }
        }
        Ok(())
    }

    async fn publish_on(
        &self,
        endpoints: Endpoints,
        message_number: &mut u64,
        stop: &watch::Receiver<bool>,
    ) -> Result<()> {
        let id = format!("chaos-publisher-{}", self.index);
        let (client, mut events) = connect(&id, endpoints, true).await?;

        while !*stop.borrow() {
            *message_number += 1;
            client
                .publish(
                    &self.name,
                    QoS::AtLeastOnce,
                    false,
                    message_number.to_string(),
                )
                .await?;
            await_packet(&mut events, "PUBACK", |packet| {
                matches!(packet, Packet::PubAck(_))
            })
            .await?;

            let port = endpoints.mqtt.port();
            self.history.acknowledged(&self.name, *message_number, port);
            sleep(self.pause).await;
        }
        Ok(())
    }

    /// Reads intermittently. At the end, stays connected until all acknowledged messages have
    /// arrived.
    pub(crate) async fn read(self, nodes: NodeHandles, stop: watch::Receiver<bool>) -> Result<()> {
        let mut rng = seeded_rng(self.seed, RngPurpose::Queue(self.index));
        while !*stop.borrow() {
            let node = nodes.random_live_node(&mut rng).await?;
            let stay_until = Instant::now() + Duration::from_millis(rng.random_range(50..1000));
            let queue = self.clone();
            let endpoints = node.endpoints;
            let stop = stop.clone();
            let session = async move {
                queue
                    .receive(endpoints, stay_until, || *stop.borrow())
                    .await
                    .is_ok()
            };
            // Connection errors are expected.
            node.run(session).await?;
            sleep(Duration::from_millis(rng.random_range(0..300))).await;
        }

        let deadline = Instant::now() + DRAIN_TIMEOUT;
        while Instant::now() < deadline && !self.drained() {
            let node = nodes.random_live_node(&mut rng).await?;
            let queue = self.clone();
            let endpoints = node.endpoints;
            let session = async move {
                let is_drained = || queue.drained();
                queue.receive(endpoints, deadline, is_drained).await.is_ok()
            };
            node.run(session).await?;
        }
        Ok(())
    }

    /// Receives messages, then drops the connection without a DISCONNECT. Flushes all
    /// acknowledgments first, so that the cluster is responsible for any redelivery.
    async fn receive(
        &self,
        endpoints: Endpoints,
        deadline: Instant,
        is_done: impl Fn() -> bool + Send,
    ) -> Result<()> {
        let (client, mut events) = connect(&self.reader(), endpoints, false).await?;

        let mut unsent_acks = 0_u32;
        while unsent_acks > 0 || !is_done() && Instant::now() < deadline {
            let Ok(event) = timeout_at(deadline, events.poll()).await else {
                continue;
            };
            match event? {
                Event::Incoming(Packet::Publish(message)) => {
                    let number = std::str::from_utf8(&message.payload)?.parse()?;
                    let port = endpoints.mqtt.port();
                    self.history.received(&self.name, number, port);
                    client.try_ack(&message)?;
                    unsent_acks += 1;
                },
                Event::Outgoing(Outgoing::PubAck(_)) => unsent_acks = unsent_acks.saturating_sub(1),
                _ => {},
            }
        }
        Ok(())
    }

    fn drained(&self) -> bool {
        self.history.is_drained(&self.name)
    }
}

/// The readers of all queues. They stop last, because a queue is not drained while its publisher
/// can still get a PUBACK.
pub(crate) struct Readers {
    stop: watch::Sender<bool>,
    tasks: JoinSet<Result<()>>,
}

impl Readers {
    pub(crate) fn new() -> Self {
        Self {
            stop: watch::Sender::new(false),
            tasks: JoinSet::new(),
        }
    }

    /// Begins to read a queue.
    pub(crate) fn spawn(&mut self, queue: Queue, nodes: NodeHandles) {
        self.tasks.spawn(queue.read(nodes, self.stop.subscribe()));
    }

    /// Starts the workers of a pool.
    pub(crate) fn spawn_pool(&mut self, pool: &Pool, nodes: &NodeHandles) {
        for worker in 1..=Pool::WORKERS {
            self.tasks.spawn(
                pool.clone()
                    .work(worker, nodes.clone(), self.stop.subscribe()),
            );
        }
    }

    /// Waits for the readers to drain their queues. Returns the first error.
    pub(crate) async fn finish(&mut self) -> Result<()> {
        self.stop.send_replace(true);
        let mut outcome = Ok(());
        while let Some(reader) = self.tasks.join_next().await {
            let result = reader.map_err(anyhow::Error::from).flatten();
            outcome = outcome.and(result);
        }
        outcome
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    #[tokio::test]
    async fn a_reader_leaves_only_after_its_acknowledgements() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mqtt = listener.local_addr().unwrap();
        let node = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let connect_len = stream.read(&mut [0; 1024]).await.unwrap();
            assert!(connect_len > 0, "no CONNECT");
            stream.write_all(&[0x20, 2, 1, 0]).await.unwrap();
            let publish = |n| [0x32, 6, 0, 1, b'q', 0, n, b'0' + n];
            stream
                .write_all(&[1, 2, 3, 4, 5].map(publish).concat())
                .await
                .unwrap();
            let mut received = Vec::new();
            stream.read_to_end(&mut received).await.unwrap();
            received
        });
        let history = Arc::new(History::new());
        let queue = Queue::new(0, 1, Arc::clone(&history));
        let endpoints = Endpoints { mqtt, http: mqtt };
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        let has_all = || {
            let events = history.events();
            events.received.values().map(Vec::len).sum::<usize>() == 5
        };
        queue.receive(endpoints, deadline, has_all).await.unwrap();
        let acknowledgements = [1, 2, 3, 4, 5].map(|n| [0x40, 2, 0, n]).concat();
        assert_eq!(node.await.unwrap(), acknowledgements);
    }
}
