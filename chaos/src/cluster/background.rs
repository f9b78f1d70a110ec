//! Devices that ping continuously, and subscribers to their presence events. During some faults,
//! such a device must be neither reported offline nor disconnected.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use rumqttc::{Event, Packet, QoS};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    sync::watch,
    task::JoinSet,
    time::{interval, sleep},
};
use umbel_testbed::Endpoints;

use crate::{
    history::History,
    site::{NodeHandle, NodeHandles},
    worker::connect,
};

use super::downtime::FaultRecord;

/// Devices at each node.
const DEVICES_PER_NODE: usize = 3;
/// A device times out after 1.5 times this, which is shorter than most faults.
const KEEP_ALIVE_S: u8 = 2;
const PING_INTERVAL: Duration = Duration::from_millis(250);
const RECONNECT_DELAY: Duration = Duration::from_millis(50);
const PREFIX: &str = "steady-";

/// A disconnect or an offline event.
#[derive(Clone, Debug)]
struct Disruption {
    at: Duration,
    description: String,
}

#[derive(Debug, Default)]
struct Observations {
    /// Presence events that all watchers received.
    event_count: usize,
    /// Disconnects and offline events.
    disruptions: Vec<Disruption>,
}

/// The watchers and devices. They run until this is dropped.
pub(super) struct SteadyDevices {
    observations: Arc<Mutex<Observations>>,
    history: Arc<History>,
    tasks: JoinSet<()>,
}

impl SteadyDevices {
    /// Starts watchers and then devices on every node. Returns when those of the running nodes are
    /// connected.
    pub(super) async fn start(nodes: &NodeHandles, history: &Arc<History>) -> Result<Self> {
        let mut devices = Self {
            observations: Arc::default(),
            history: Arc::clone(history),
            tasks: JoinSet::new(),
        };

        let mut pending_receivers = Vec::new();
        for (n, node) in nodes.iter().enumerate() {
            let (ready, ready_receiver) = watch::channel(false);
            let id = format!("watcher-{n}");
            devices.spawn(node, ready, id, watch_presence);
            pending_receivers.extend(node.live().map(|_| ready_receiver));
        }
        for mut ready in pending_receivers.drain(..) {
            ready.wait_for(|ready| *ready).await?;
        }

        for (n, node) in nodes.iter().enumerate() {
            for k in 0..DEVICES_PER_NODE {
                let (ready, ready_receiver) = watch::channel(false);
                devices.spawn(
                    node,
                    ready,
                    format!("{PREFIX}{n}-{k}"),
                    keep_connection_alive,
                );
                pending_receivers.extend(node.live().map(|_| ready_receiver));
            }
        }
        for mut ready in pending_receivers {
            ready.wait_for(|ready| *ready).await?;
        }
        Ok(devices)
    }

    /// Runs `run_session` in a loop, because connections end when their node is killed.
    fn spawn<W, F>(
        &mut self,
        node: &NodeHandle,
        ready: watch::Sender<bool>,
        id: String,
        run_session: W,
    ) where
        W: Fn(Recorder, Endpoints, Arc<watch::Sender<bool>>) -> F + Send + 'static,
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let recorder = Recorder {
            id,
            observations: Arc::clone(&self.observations),
            history: Arc::clone(&self.history),
        };

        let node = node.clone();
        let ready = Arc::new(ready);
        self.tasks.spawn(async move {
            loop {
                if let Some(live_node) = node.live() {
                    let work =
                        run_session(recorder.clone(), live_node.endpoints, Arc::clone(&ready));
                    let result = live_node.run(work).await;
                    let was_ready = *ready.borrow();
                    if let (true, Ok(Err(error))) = (was_ready, result) {
                        recorder.record_disruption(format!("{}: {error:#}", recorder.id));
                    }
                }
                sleep(RECONNECT_DELAY).await;
            }
        });
    }

    /// Returns the violations during faults that must not affect devices. Fails if the watchers
    /// received no events.
    pub(super) fn violations(&self, faults: &[FaultRecord]) -> Result<Vec<String>> {
        let observed = self.observations.lock().expect("the lock is not poisoned");
        ensure!(
            observed.event_count > 0,
            "the watchers of devices saw nothing"
        );

        let mut violations = Vec::new();
        for fault in faults
            .iter()
            .filter(|fault| fault.kind.must_keep_devices_online())
        {
            let is_during_fault = |observed: &&Disruption| {
                observed.at >= fault.started_at && observed.at <= fault.ended_at + fault.heal_time
            };
            for Disruption { description, at } in
                observed.disruptions.iter().filter(is_during_fault)
            {
                let offset = at.saturating_sub(fault.started_at);
                violations.push(format!(
                    "{offset:?} after the beginning of {}: {description}",
                    fault.description
                ));
            }
        }
        Ok(violations)
    }
}

/// Records the observations of one watcher or device.
#[derive(Clone)]
struct Recorder {
    id: String,
    observations: Arc<Mutex<Observations>>,
    history: Arc<History>,
}

impl Recorder {
    fn record_disruption(&self, description: String) {
        let at = self.history.now();
        self.edit(|observations| {
            observations
                .disruptions
                .push(Disruption { at, description });
        });
    }

    fn edit(&self, change: impl FnOnce(&mut Observations)) {
        change(&mut self.observations.lock().expect("the lock is not poisoned"));
    }
}

async fn watch_presence(
    recorder: Recorder,
    endpoints: Endpoints,
    ready: Arc<watch::Sender<bool>>,
) -> Result<()> {
    let (client, mut events) = connect(&recorder.id, endpoints, true).await?;
    let filter = "$aws/events/presence/+/+";
    client.subscribe(filter, QoS::AtLeastOnce).await?;

    loop {
        // The guarantee does not cover the watcher's own connection.
        let Ok(event) = events.poll().await else {
            return Ok(());
        };
        match event {
            Event::Incoming(Packet::SubAck(_)) => {
                ready.send_replace(true);
            },
            Event::Incoming(Packet::Publish(message)) => {
                recorder.edit(|observations| observations.event_count += 1);
                let name = message.topic.rsplit('/').next().unwrap_or_default();
                if message.topic.contains("/disconnected/") && name.starts_with(PREFIX) {
                    let body = String::from_utf8_lossy(&message.payload);
                    recorder.record_disruption(format!(
                        "{} was told that {name} is gone: {body}",
                        recorder.id
                    ));
                }
            },
            _ => {},
        }
    }
}

/// Connects and pings without a client-side timeout, so that only the node can end the connection.
async fn keep_connection_alive(
    recorder: Recorder,
    endpoints: Endpoints,
    ready: Arc<watch::Sender<bool>>,
) -> Result<()> {
    let mut stream = TcpStream::connect(endpoints.mqtt).await?;
    stream.set_nodelay(true)?;

    let id = recorder.id.as_bytes();
    let id_length = u8::try_from(id.len())?;
    let header = [
        0x10,
        12 + id_length,
        0,
        4,
        b'M',
        b'Q',
        b'T',
        b'T',
        4,
        2,
        0,
        KEEP_ALIVE_S,
        0,
        id_length,
    ];
    stream.write_all(&[&header[..], id].concat()).await?;

    let mut connack = [0; 4];
    stream.read_exact(&mut connack).await?;
    ensure!(connack == [0x20, 2, 0, 0], "CONNACK {connack:?}");
    ready.send_replace(true);

    let (mut reader, mut writer) = stream.split();
    let mut ping_timer = interval(PING_INTERVAL);
    let mut buffer = [0; 64];
    loop {
        tokio::select! {
            _ = ping_timer.tick() => writer.write_all(&[0xc0, 0]).await.context("a ping could not be sent")?,
            read = reader.read(&mut buffer) => {
                ensure!(read.context("the connection broke")? > 0, "the node closed the connection");
            },
        }
    }
}
