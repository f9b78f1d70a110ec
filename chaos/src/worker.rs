//! Workers: real MQTT clients that update and read shadows, several to a device so that they race.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use rand::{RngExt, rngs::StdRng};
use rumqttc::{
    AsyncClient, Event, EventLoop, MqttOptions, NetworkOptions, Packet, QoS, SubscribeFilter,
};
use serde_json::Value;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use umbel_testbed::{Endpoints, http};

use crate::{
    history::{Action, History, Operation, Outcome},
    seeds::{RngPurpose, seeded_rng},
    site::NodeHandles,
};

/// After this time the outcome is unknown.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Attempts and retry delay of the final check.
const FINAL_CHECK_ATTEMPTS: u32 = 30;
const FINAL_CHECK_RETRY_DELAY: Duration = Duration::from_millis(300);
/// Pause before connecting again.
const RECONNECT_DELAY: Duration = Duration::from_millis(10);

/// The id of the device that worker `index` works on.
pub(crate) fn device(index: u16, device_count: u16) -> String {
    format!("chaos-device-{}", index % device_count.max(1))
}

/// Exceeds a node's in-flight window (`mqtt.inflight_max`, 100). A reader may acknowledge a full
/// window at once. With a smaller queue it would disconnect, receive everything again, and never
/// catch up.
const REQUESTS_MAX: usize = 1_024;

/// Connects an MQTT client without reconnects or resends, so that every outcome is recorded. With a
/// persistent session (`clean_session` is false), the caller must acknowledge messages.
pub(crate) async fn connect(
    id: &str,
    endpoints: Endpoints,
    clean_session: bool,
) -> Result<(AsyncClient, EventLoop)> {
    let mut options = MqttOptions::new(id, endpoints.mqtt.ip().to_string(), endpoints.mqtt.port());
    options
        .set_keep_alive(Duration::from_secs(30))
        .set_clean_session(clean_session)
        // The library acknowledges up to ten messages before it yields them. A reader that
        // disconnects would lose them, and the node would be blamed.
        .set_manual_acks(!clean_session);
    let (client, mut events) = AsyncClient::new(options, REQUESTS_MAX);

    let mut network = NetworkOptions::new();
    network.set_connection_timeout(5).set_tcp_nodelay(true);
    events.set_network_options(network);

    await_packet(&mut events, "CONNACK", |packet| {
        matches!(packet, Packet::ConnAck(_))
    })
    .await?;
    Ok((client, events))
}

/// Skips packets until one satisfies `is_expected`.
pub(crate) async fn await_packet(
    events: &mut EventLoop,
    name: &'static str,
    is_expected: impl Fn(&Packet) -> bool,
) -> Result<()> {
    let received = async {
        loop {
            if let Event::Incoming(packet) = events.poll().await?
                && is_expected(&packet)
            {
                return anyhow::Ok(());
            }
        }
    };
    timeout(RESPONSE_TIMEOUT, received)
        .await
        .with_context(|| format!("no {name}"))?
}

/// One worker.
pub(crate) struct Worker {
    id: String,
    device: String,
    history: Arc<History>,
    rng: StdRng,
    /// High half of every marker of this worker, which makes markers unique.
    marker_base: u64,
    update_count: u64,
    last_version: u64,
    /// Index of the connected node.
    node: usize,
    pause: Duration,
}

impl Worker {
    /// Worker `index` of a run.
    pub(crate) fn new(index: u16, device_count: u16, seed: u64, history: Arc<History>) -> Self {
        Self {
            id: format!("chaos-worker-{index}"),
            device: device(index, device_count),
            history,
            rng: seeded_rng(seed, RngPurpose::Worker(index)),
            marker_base: (u64::from(index) + 1) << 32,
            update_count: 0,
            last_version: 0,
            node: 0,
            pause: Duration::ZERO,
        }
    }

    /// Sets the minimum pause between two operations.
    pub(crate) fn with_pause(mut self, pause: Duration) -> Self {
        self.pause = self.pause.max(pause);
        self
    }

    /// Runs until stopped, then checks that the device is still served.
    pub(crate) async fn work(
        mut self,
        nodes: NodeHandles,
        stop: watch::Receiver<bool>,
    ) -> Result<()> {
        while !*stop.borrow() {
            let node = nodes.random_live_node(&mut self.rng).await?;
            self.node = node.node;
            let endpoints = node.endpoints;
            let stop = stop.clone();
            let session = async move {
                let result = self.run_connection(endpoints, &stop).await;
                (self, result)
            };
            let result;
            (self, result) = node.run(session).await?;
            // The error is already in the history as an unknown outcome.
            if result.is_err() {
                sleep(RECONNECT_DELAY).await;
            }
        }

        // The faults are over, but an election may still be in progress.
        let mut attempts = 0;
        loop {
            let node = nodes.random_live_node(&mut self.rng).await?;
            self.node = node.node;
            let endpoints = node.endpoints;
            let check = async move {
                let result = self.final_check(endpoints).await;
                (self, result)
            };
            let result;
            (self, result) = node.run(check).await?;

            attempts += 1;
            if result.is_ok() || attempts == FINAL_CHECK_ATTEMPTS {
                return result;
            }
            sleep(FINAL_CHECK_RETRY_DELAY).await;
        }
    }

    /// Reads, updates and reads. All three must succeed.
    async fn final_check(&mut self, endpoints: Endpoints) -> Result<()> {
        let mut connection = Connection::open(self, endpoints).await?;
        let update = Action::Update {
            marker: self.marker(),
            expected: None,
        };
        for action in [Action::Read, update, Action::Read] {
            let outcome = self.step(&mut connection, action).await?;
            let is_served = matches!(outcome, Outcome::Ok { .. } | Outcome::Missing);
            ensure!(is_served, "{} is not served: {outcome:?}", self.device);
        }
        Ok(())
    }

    const fn marker(&mut self) -> u64 {
        self.update_count += 1;
        self.marker_base | self.update_count
    }

    async fn run_connection(
        &mut self,
        endpoints: Endpoints,
        stop: &watch::Receiver<bool>,
    ) -> Result<()> {
        let mut connection = Connection::open(self, endpoints).await?;
        let path = format!("/api/v1/clients/{}", self.id);
        let client = http::get(endpoints.http, &path).await?.json();
        let epoch = client.pointer("/epoch").and_then(Value::as_u64);
        self.history
            .record_epoch(&self.id, epoch.context("epoch of a client")?);

        while !*stop.borrow() {
            let action = self.choose_action();
            self.step(&mut connection, action).await?;
            // Even a sleep of zero waits for the next timer tick.
            if !self.pause.is_zero() {
                sleep(self.pause).await;
            }
        }
        Ok(())
    }

    fn choose_action(&mut self) -> Action {
        match self.rng.random_range(0..10) {
            0..2 => Action::Read,
            random_value => {
                let expected = (random_value < 4).then_some(self.last_version);
                Action::Update {
                    marker: self.marker(),
                    expected,
                }
            },
        }
    }

    /// An error means that the connection is lost, and with it the outcome.
    async fn step(&mut self, connection: &mut Connection, action: Action) -> Result<Outcome> {
        let started_at = self.history.now();
        let result = connection
            .request(
                &self.device,
                &action,
                &format!("{}-{started_at:?}", self.id),
            )
            .await;
        let failure = result.as_ref().err().map(ToString::to_string);
        let outcome = result.unwrap_or(Outcome::Unknown);
        if let Outcome::Ok { version, .. } = outcome {
            self.last_version = version;
        }

        let ended_at = self.history.now();
        self.history.record_operation(
            &self.device,
            Operation {
                action,
                started_at,
                ended_at,
                outcome: outcome.clone(),
                node: self.node,
            },
        );

        match failure {
            Some(error) => bail!(error),
            None => Ok(outcome),
        }
    }
}

/// A connection that is subscribed to the answers of one device.
struct Connection {
    client: AsyncClient,
    events: EventLoop,
}

impl Connection {
    async fn open(worker: &Worker, endpoints: Endpoints) -> Result<Self> {
        let (client, mut events) = connect(&worker.id, endpoints, true).await?;
        let filters = [
            "update/accepted",
            "update/rejected",
            "get/accepted",
            "get/rejected",
        ]
        .map(|suffix| SubscribeFilter::new(shadow(&worker.device, suffix), QoS::AtLeastOnce));

        client.subscribe_many(filters).await?;
        await_packet(&mut events, "SUBACK", |packet| {
            matches!(packet, Packet::SubAck(_))
        })
        .await?;
        Ok(Self { client, events })
    }

    /// Sends a request and waits for the response with its token. An error means that the outcome
    /// is unknown.
    async fn request(&mut self, device: &str, action: &Action, token: &str) -> Result<Outcome> {
        let (verb, body) = action.request("reported", token);
        self.client
            .publish(
                shadow(device, verb),
                QoS::AtLeastOnce,
                false,
                body.to_string(),
            )
            .await?;

        let response = async {
            loop {
                if let Event::Incoming(Packet::Publish(message)) = self.events.poll().await?
                    && let Some(outcome) =
                        Outcome::from_response(&message.payload, "reported", token)
                {
                    return anyhow::Ok(outcome);
                }
            }
        };
        timeout(RESPONSE_TIMEOUT, response)
            .await
            .context("no answer")?
    }
}

fn shadow(device: &str, suffix: &str) -> String {
    format!("$aws/things/{device}/shadow/{suffix}")
}
