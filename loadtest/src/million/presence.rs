//! Counts the cluster's offline events.

use std::{
    collections::HashSet,
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, Result};
use rumqttc::mqttbytes::{QoS, v4::Packet};
use serde_json::Value;
use tokio::{
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval, sleep},
};

use super::plan::{PREFIX, SAMPLE_DIVISOR};
use crate::{
    assignment::falls_silent,
    client::{Client, Target},
};

const EVENTS: &str = "$aws/events/presence/disconnected/+";
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_mins(1);
const KEEP_ALIVE: Duration = Duration::from_mins(2);

/// Offline events for the devices selected to go silent, and for all others.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Offline {
    pub(super) silent: u64,
    pub(super) others: u64,
}

#[derive(Default)]
struct OfflineCounters {
    silent: AtomicU64,
    others: AtomicU64,
}

/// Counts the events until it is dropped.
pub(super) struct PresenceMonitor {
    counters: Arc<OfflineCounters>,
    listener: JoinSet<Result<()>>,
}

impl PresenceMonitor {
    pub(super) async fn listen(target: &Target) -> Result<Self> {
        let started_at = Instant::now();
        let client = loop {
            match subscribe(target).await {
                // The cluster may be busy while devices connect.
                Err(_) if started_at.elapsed() < SUBSCRIBE_TIMEOUT => {
                    sleep(Duration::from_secs(1)).await;
                },
                result => break result.context("who listens for offline devices")?,
            }
        };

        let counters = Arc::<OfflineCounters>::default();
        let mut listener = JoinSet::new();
        listener.spawn(count_offline_events(client, Arc::clone(&counters)));
        Ok(Self { counters, listener })
    }

    /// Returns the counts so far.
    pub(super) fn offline(&mut self) -> Result<Offline> {
        // The task ends only if its connection fails, which invalidates the counts.
        if let Some(result) = self.listener.try_join_next() {
            result??;
        }
        Ok(Offline {
            silent: self.counters.silent.load(Ordering::Relaxed),
            others: self.counters.others.load(Ordering::Relaxed),
        })
    }
}

/// Whether an event is about a device that falls silent.
fn is_silent(topic: &str) -> bool {
    let id = topic.rsplit('/').next();
    let index = id.and_then(|id| id.strip_prefix(PREFIX)?.parse().ok());
    index.is_some_and(|index| falls_silent(index, 1.0 / f64::from(SAMPLE_DIVISOR)))
}

async fn subscribe(target: &Target) -> Result<Client> {
    let source = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let mut client = Client::connect(target, source, "presence-listener", KEEP_ALIVE).await?;
    client.subscribe(EVENTS).await?;
    Ok(client)
}

async fn count_offline_events(mut client: Client, counters: Arc<OfflineCounters>) -> Result<()> {
    let mut ping_timer = interval(KEEP_ALIVE / 2);
    ping_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Deduplicate, because events are delivered at least once.
    let mut seen_events = HashSet::new();

    loop {
        let packet = tokio::select! {
            packet = client.next() => packet?,
            _ = ping_timer.tick() => {
                client.ping().await?;
                continue;
            },
        };
        if let Packet::Publish(message) = packet {
            if message.qos == QoS::AtLeastOnce {
                client.acknowledge(message.pkid).await?;
            }

            let event: Value = serde_json::from_slice(&message.payload).unwrap_or_default();
            let connection_version = event.get("versionNumber").and_then(Value::as_u64);
            if !seen_events.insert((message.topic.clone(), connection_version)) {
                continue;
            }

            let is_silent = is_silent(&message.topic);
            let counter = if is_silent {
                &counters.silent
            } else {
                &counters.others
            };
            counter.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_in_a_hundred_device_ids_is_silent() {
        let topic = |id: String| format!("$aws/events/presence/disconnected/{id}");
        let silent = (0..10_000).filter(|nth| is_silent(&topic(format!("{PREFIX}{nth:07}"))));
        assert_eq!(silent.count(), 100);
        assert!(!is_silent(&topic(format!("{PREFIX}checker-0"))));
    }
}
