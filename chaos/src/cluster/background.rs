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
    what: String,
}

#[derive(Debug, Default)]
struct Observations {
    /// Presence events that all watchers received.
    events: usize,
    /// Disconnects and offline events.
    gone: Vec<Disruption>,
}

/// The watchers and devices. They run until this is dropped.
pub(super) struct SteadyDevices {
    seen: Arc<Mutex<Observations>>,
    history: Arc<History>,
    tasks: JoinSet<()>,
}

impl SteadyDevices {
    /// Starts watchers and then devices on every node. Returns when those of the running nodes are
    /// connected.
    pub(super) async fn start(sites: &NodeHandles, history: &Arc<History>) -> Result<Self> {
        let mut this = Self {
            seen: Arc::default(),
            history: Arc::clone(history),
            tasks: JoinSet::new(),
        };
        let mut all = Vec::new();
        for (n, site) in sites.iter().enumerate() {
            let (ready, is_ready) = watch::channel(false);
            let id = format!("watcher-{n}");
            this.spawn(site, ready, id, watch_once);
            all.extend(site.live().map(|_| is_ready));
        }
        for mut ready in all.drain(..) {
            ready.wait_for(|ready| *ready).await?;
        }
        for (n, site) in sites.iter().enumerate() {
            for k in 0..DEVICES_PER_NODE {
                let (ready, is_ready) = watch::channel(false);
                this.spawn(site, ready, format!("{PREFIX}{n}-{k}"), send_once);
                all.extend(site.live().map(|_| is_ready));
            }
        }
        for mut ready in all {
            ready.wait_for(|ready| *ready).await?;
        }
        Ok(this)
    }

    /// Runs `once` in a loop, because connections end when their node is killed.
    fn spawn<W, F>(&mut self, site: &NodeHandle, ready: watch::Sender<bool>, id: String, once: W)
    where
        W: Fn(Recorder, Endpoints, Arc<watch::Sender<bool>>) -> F + Send + 'static,
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let sight = Recorder {
            id,
            seen: Arc::clone(&self.seen),
            history: Arc::clone(&self.history),
        };
        let (site, ready) = (site.clone(), Arc::new(ready));
        self.tasks.spawn(async move {
            loop {
                if let Some(up) = site.live() {
                    let work = once(sight.clone(), up.endpoints, Arc::clone(&ready));
                    let ended = up.run(work).await;
                    let was_ready = *ready.borrow();
                    if let (true, Ok(Err(error))) = (was_ready, ended) {
                        sight.record_disruption(format!("{}: {error:#}", sight.id));
                    }
                }
                sleep(RECONNECT_DELAY).await;
            }
        });
    }

    /// Returns the violations during faults that must not affect devices. Fails if the watchers
    /// received no events.
    pub(super) fn violations(&self, happened: &[FaultRecord]) -> Result<Vec<String>> {
        let seen = self.seen.lock().expect("the lock is not poisoned");
        ensure!(seen.events > 0, "the watchers of devices saw nothing");
        let mut breaches = Vec::new();
        for fault in happened
            .iter()
            .filter(|fault| fault.kind.must_keep_devices_online())
        {
            let inside =
                |seen: &&Disruption| seen.at >= fault.at && seen.at <= fault.until + fault.healed;
            for Disruption { what, at } in seen.gone.iter().filter(inside) {
                let after = at.saturating_sub(fault.at);
                breaches.push(format!(
                    "{after:?} after the beginning of {}: {what}",
                    fault.what
                ));
            }
        }
        Ok(breaches)
    }
}

/// Records the observations of one watcher or device.
#[derive(Clone)]
struct Recorder {
    id: String,
    seen: Arc<Mutex<Observations>>,
    history: Arc<History>,
}

impl Recorder {
    fn record_disruption(&self, what: String) {
        let at = self.history.now();
        self.edit(|seen| seen.gone.push(Disruption { at, what }));
    }

    fn edit(&self, change: impl FnOnce(&mut Observations)) {
        change(&mut self.seen.lock().expect("the lock is not poisoned"));
    }
}

async fn watch_once(
    sight: Recorder,
    endpoints: Endpoints,
    ready: Arc<watch::Sender<bool>>,
) -> Result<()> {
    let (client, mut events) = connect(&sight.id, endpoints, true).await?;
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
                sight.edit(|seen| seen.events += 1);
                let name = message.topic.rsplit('/').next().unwrap_or_default();
                if message.topic.contains("/disconnected/") && name.starts_with(PREFIX) {
                    let body = String::from_utf8_lossy(&message.payload);
                    sight.record_disruption(format!(
                        "{} was told that {name} is gone: {body}",
                        sight.id
                    ));
                }
            },
            _ => {},
        }
    }
}

/// Connects and pings without a client-side timeout, so that only the node can end the connection.
async fn send_once(
    sight: Recorder,
    endpoints: Endpoints,
    ready: Arc<watch::Sender<bool>>,
) -> Result<()> {
    let mut stream = TcpStream::connect(endpoints.mqtt).await?;
    stream.set_nodelay(true)?;
    let id = sight.id.as_bytes();
    let length = u8::try_from(id.len())?;
    let head = [
        0x10,
        12 + length,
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
        length,
    ];
    stream.write_all(&[&head[..], id].concat()).await?;
    let mut answer = [0; 4];
    stream.read_exact(&mut answer).await?;
    ensure!(answer == [0x20, 2, 0, 0], "CONNACK {answer:?}");
    ready.send_replace(true);
    let (mut from, mut to) = stream.split();
    let mut every = interval(PING_INTERVAL);
    let mut bytes = [0; 64];
    loop {
        tokio::select! {
            _ = every.tick() => to.write_all(&[0xc0, 0]).await.context("a ping could not be sent")?,
            read = from.read(&mut bytes) => {
                ensure!(read.context("the connection broke")? > 0, "the node closed the connection");
            },
        }
    }
}
