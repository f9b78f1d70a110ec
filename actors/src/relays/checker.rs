//! Compares this node's relayed devices with their relays. Polling needs no state on the relay's
//! owner, so neither a failover nor a lost message can hide the end of a connection.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use umbel_core::{
    backoff::{Backoff, Jitter},
    device::{Input, Presence, Relay, RelayStatus, RelayWatch},
    ids::ClientId,
};

use super::rpc::{CheckRelays, relay_shard};
use crate::{
    device::Work,
    metrics::CommandKind,
    model::Refused,
    router::Inner,
    rpc::client::items_for_shards,
    tasks::{Next, Task, TaskHandle, TaskResult},
};

/// Watches per round. A round sends one request to each owner.
const WATCHES_MAX: usize = 4096;
/// Device updates per round, which bounds the age of the statuses that they apply.
const UPDATES_MAX: usize = 4096;
/// Concurrent updates. Those of one shard share a log entry.
const CONCURRENCY: usize = 128;
/// Rounds per retry interval while a sweep has further pages.
const PAGES_PER_INTERVAL: u32 = 10;

pub(crate) fn spawn(router: Arc<Inner>) -> TaskHandle {
    let wakeup = Arc::clone(&router.fleet.common.relays.wakeup);
    let backoff = Backoff {
        first: router.timing.retry_interval,
        max: router.timing.retry_interval,
        jitter: Jitter::None,
    };
    let checker = Checker {
        router,
        cursor: None,
    };

    Task::new("relay_check")
        .on(wakeup)
        .backoff(backoff)
        .spawn(checker, |checker| Box::pin(checker.run()))
}

fn status_device(watch: &RelayWatch) -> Option<Relay> {
    Some(Relay {
        client: watch.status_device.clone()?,
        epoch: None,
    })
}

fn combined_status(
    watch: &RelayWatch,
    statuses: &BTreeMap<Relay, RelayStatus>,
) -> Option<RelayStatus> {
    match (*statuses.get(&watch.relay)?, status_device(watch)) {
        (RelayStatus::Up(None), Some(device)) => statuses.get(&device).copied(),
        (status, _) => Some(status),
    }
}

struct Checker {
    router: Arc<Inner>,
    cursor: Option<RelayWatch>,
}

impl Checker {
    async fn run(&mut self) -> TaskResult {
        let interval = self.router.timing.retry_interval;
        // Each presence change queues a shadow update, which a full queue would drop.
        if self.router.profiles.queues.is_half_full() {
            return Ok(Next::After(interval));
        }

        let relay_watches = &self.router.fleet.common.relays;
        let start_cursor = self.cursor.take();
        let watches = relay_watches.page(start_cursor.as_ref(), WATCHES_MAX);
        if watches.is_empty() && start_cursor.is_none() {
            return Ok(Next::Scheduled);
        }
        self.cursor = watches.get(WATCHES_MAX - 1).cloned();

        let statuses = self.statuses(&watches).await?;
        let mut updates = Vec::new();
        for watch in &watches {
            if let Some(status) = self
                .unmapped_status(watch)
                .or_else(|| combined_status(watch, &statuses))
                && watch.transition(status).is_some()
            {
                for device in relay_watches.devices(watch, UPDATES_MAX - updates.len()) {
                    let watch = watch.clone();
                    updates.push((device, Input::RelayChecked { watch, status }));
                }
            }
        }

        self.apply(&updates).await?;
        if updates.len() == UPDATES_MAX {
            self.cursor = start_cursor;
            return Ok(Next::After(Duration::ZERO));
        }
        if self.cursor.is_some() {
            return Ok(Next::After(interval / PAGES_PER_INTERVAL));
        }
        Ok(Next::After(interval))
    }

    /// Reports a bridge as gone if it no longer receives the topic of the watch.
    fn unmapped_status(&self, watch: &RelayWatch) -> Option<RelayStatus> {
        let topic = watch.bridged_topic.as_deref()?;
        let sinks = self.router.fleet.common.sinks.get()?;
        let is_mapped = sinks.bridge_maps_to(&watch.relay.client, topic)?;
        (!is_mapped).then_some(RelayStatus::GONE)
    }

    /// Omits a relay whose shard has no owner, so its devices keep their presence.
    async fn statuses(
        &self,
        watches: &[RelayWatch],
    ) -> Result<BTreeMap<Relay, RelayStatus>, Refused> {
        let mut relays = Vec::with_capacity(watches.len());
        let mut offline_relays = Vec::new();
        for watch in watches {
            let list = if watch.presence == Presence::Offline {
                &mut offline_relays
            } else {
                &mut relays
            };
            for relay in std::iter::once(watch.relay.clone()).chain(status_device(watch)) {
                list.push((relay_shard(&self.router.fleet, &relay), relay));
            }
        }

        // Each device behind a bridge has its own watch.
        for list in [&mut relays, &mut offline_relays] {
            list.sort_unstable();
            list.dedup();
        }

        let mut shards: Vec<_> = relays
            .iter()
            .chain(&offline_relays)
            .map(|(shard, _)| *shard)
            .collect();
        shards.sort_unstable();
        shards.dedup();

        let gather_future = self.router.gather_from(shards, |shards| CheckRelays {
            relays: items_for_shards(&relays, &shards),
            offline_device_relays: items_for_shards(&offline_relays, &shards),
        });
        let (replies, _missing) = gather_future.await?;
        Ok(replies.into_iter().flatten().collect())
    }

    /// A device whose update fails keeps its watch, so the next round retries it.
    async fn apply(&self, updates: &[(ClientId, Input)]) -> Result<(), Refused> {
        let mut outcome = Ok(());
        for batch in updates.chunks(CONCURRENCY) {
            let mut calls = Vec::with_capacity(batch.len());
            for (device, input) in batch {
                let work = Work::Input(Box::new(input.clone()));
                calls.push(self.router.fleet.call_actor(
                    device,
                    CommandKind::Disconnect,
                    work,
                    None,
                ));
            }

            let results = join_all(calls).await;
            if let Some(error) = results.into_iter().find_map(Result::err) {
                outcome = Err(error);
            }
        }
        outcome
    }
}
