//! Worker pool workload: a publisher of numbered QoS 1 jobs, and persistent members of a shared
//! subscription that restart, hang and come back under new client IDs.

use std::{sync::Arc, time::Duration};

use anyhow::Result;
use rand::RngExt;
use rumqttc::{Event, Packet, QoS};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout_at},
};
use umbel_testbed::Endpoints;

use crate::{
    history::{Deliveries, History},
    queue::{DRAIN_TIMEOUT, PUBLISH_INTERVAL},
    seeds::{RngPurpose, seeded_rng},
    site::NodeHandles,
    worker::{await_packet, connect},
};

const TOPIC: &str = "chaos/pool";
const FILTER: &str = "$share/workers/chaos/pool";

#[derive(Clone)]
pub(crate) struct Pool {
    seed: u64,
    history: Arc<History>,
    pause: Duration,
}

impl Pool {
    pub(crate) const WORKERS: u16 = 3;

    pub(crate) fn new(seed: u64, history: Arc<History>, pause: Duration) -> Self {
        Self {
            seed,
            history,
            pause: pause.max(PUBLISH_INTERVAL),
        }
    }

    fn jobs<T>(&self, access: impl FnOnce(&mut Deliveries) -> T) -> T {
        self.history.edit(|events| access(events.deliveries(TOPIC)))
    }

    /// Creates the group with a member that never returns. Nothing may be published before.
    pub(crate) async fn prepare(&self, nodes: &NodeHandles) -> Result<()> {
        let mut rng = seeded_rng(self.seed, RngPurpose::Pool(0));
        let node = nodes.random_live_node(&mut rng).await?;
        let endpoints = node.endpoints;
        let subscribe = async move {
            let (client, mut events) = connect("chaos-pool-retired", endpoints, false).await?;
            client.subscribe(FILTER, QoS::AtLeastOnce).await?;
            await_packet(&mut events, "SUBACK", |packet| {
                matches!(packet, Packet::SubAck(_))
            })
            .await
        };
        node.run(subscribe).await?
    }

    /// Publishes numbers until stopped, each after the previous PUBACK.
    pub(crate) async fn publish(
        self,
        nodes: NodeHandles,
        stop: watch::Receiver<bool>,
    ) -> Result<()> {
        let mut rng = seeded_rng(self.seed, RngPurpose::Pool(0));
        let mut first_number = 0;
        while !*stop.borrow() {
            let node = nodes.random_live_node(&mut rng).await?;
            let pool = self.clone();
            let endpoints = node.endpoints;
            let stop = stop.clone();
            // Connection errors are expected.
            let session = async move {
                pool.publish_on(endpoints, first_number, &stop)
                    .await
                    .is_ok()
            };
            node.run(session).await?;
            first_number += 1 << 32;
            sleep(self.pause).await;
        }
        Ok(())
    }

    async fn publish_on(
        &self,
        endpoints: Endpoints,
        mut number: u64,
        stop: &watch::Receiver<bool>,
    ) -> Result<()> {
        let (client, mut events) = connect("chaos-pool-publisher", endpoints, true).await?;
        while !*stop.borrow() {
            number += 1;
            client
                .publish(TOPIC, QoS::AtLeastOnce, false, number.to_string())
                .await?;
            await_packet(&mut events, "PUBACK", |packet| {
                matches!(packet, Packet::PubAck(_))
            })
            .await?;
            self.jobs(|jobs| jobs.acknowledged.push(number));
            sleep(self.pause).await;
        }
        Ok(())
    }

    /// Works in short shifts. After the stop, it works until all acknowledged jobs are done.
    pub(crate) async fn work(
        self,
        worker: u16,
        nodes: NodeHandles,
        stop: watch::Receiver<bool>,
    ) -> Result<()> {
        let mut rng = seeded_rng(self.seed, RngPurpose::Pool(worker));
        let mut deploy_count = 0;
        let mut drain_deadline = None;
        loop {
            if *stop.borrow() {
                let deadline =
                    *drain_deadline.get_or_insert_with(|| Instant::now() + DRAIN_TIMEOUT);
                if Instant::now() >= deadline || self.jobs(|jobs| jobs.is_drained()) {
                    return Ok(());
                }
            }

            deploy_count += u32::from(rng.random_bool(0.1));
            let client_id = format!("chaos-pool-{worker}-{deploy_count}");
            let is_hung = drain_deadline.is_none() && rng.random_bool(0.2);
            let until = Instant::now() + Duration::from_millis(rng.random_range(200..2_000));
            let node = nodes.random_live_node(&mut rng).await?;
            let pool = self.clone();
            let endpoints = node.endpoints;
            let shift = async move {
                pool.run_shift(&client_id, endpoints, until, is_hung)
                    .await
                    .is_ok()
            };
            node.run(shift).await?;
            sleep(Duration::from_millis(rng.random_range(0..500))).await;
        }
    }

    /// Ends without a DISCONNECT. A hung worker neither does nor acknowledges its jobs.
    async fn run_shift(
        &self,
        client_id: &str,
        endpoints: Endpoints,
        until: Instant,
        is_hung: bool,
    ) -> Result<()> {
        let (client, mut events) = connect(client_id, endpoints, false).await?;
        client.subscribe(FILTER, QoS::AtLeastOnce).await?;
        while let Ok(event) = timeout_at(until, events.poll()).await {
            if let Event::Incoming(Packet::Publish(job)) = event?
                && !is_hung
            {
                let number = std::str::from_utf8(&job.payload)?.parse()?;
                self.jobs(|jobs| jobs.received.push(number));
                client.try_ack(&job)?;
            }
        }
        Ok(())
    }
}
