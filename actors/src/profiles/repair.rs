//! Corrects `connected` in a shadow whose update was lost in a failover, or has failed.

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::{sync::Notify, time::sleep};
use umbel_core::{
    device::Presence, ids::ClientId, json::Json, profiles::CONNECTED, time::Timestamp,
};

use super::apply::Job;
use crate::{
    model::Refused,
    router::{FleetRouter, Inner},
};

/// The capacity of a node's job queues. A failover loses only the updates of the latest changes.
const DEVICES_MAX: usize = 65_536;
const BATCH_SIZE: usize = 64;
const BATCH_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The devices to check, by the time of their last presence change.
#[derive(Default)]
pub(crate) struct ShadowRepairs {
    devices: Mutex<BTreeSet<(Timestamp, ClientId)>>,
    added: Notify,
}

impl ShadowRepairs {
    pub(crate) fn add(&self, client: ClientId, changed_at: Timestamp) {
        let mut devices = self.devices.lock();
        devices.insert((changed_at, client));
        if devices.len() > DEVICES_MAX {
            devices.pop_first();
        }
        self.added.notify_one();
    }

    fn take_batch(&self) -> Vec<(Timestamp, ClientId)> {
        let mut devices = self.devices.lock();
        std::iter::from_fn(|| devices.pop_last())
            .take(BATCH_SIZE)
            .collect()
    }

    /// Returns when the router is gone.
    pub(super) async fn run(self: Arc<Self>, router: Weak<Inner>) {
        loop {
            let batch = self.take_batch();
            if batch.is_empty() {
                self.added.notified().await;
                continue;
            }
            let Some(router) = router.upgrade().map(FleetRouter) else {
                return;
            };
            let mut repairs = Vec::new();
            for (_, client) in &batch {
                repairs.push(Box::pin(router.repair_shadow(client)));
            }
            let results = join_all(repairs).await;
            drop(router);

            let mut pause = BATCH_INTERVAL;
            for ((changed_at, client), result) in batch.into_iter().zip(results) {
                if !matches!(
                    result,
                    Ok(()) | Err(Refused::Quarantined | Refused::Unreadable)
                ) {
                    self.add(client, changed_at);
                    pause = RETRY_DELAY;
                }
            }
            sleep(pause).await;
        }
    }
}

impl FleetRouter {
    /// A job without a message has no publisher that would retry it.
    pub(super) fn repair_later(&self, job: &Job) {
        if job.message.is_none() {
            let repairs = &self.0.fleet.common.shadow_repairs;
            // A fixed time keeps one entry for repeated failures.
            repairs.add(job.device.clone().into(), Timestamp::default());
        }
    }

    async fn repair_shadow(&self, client: &ClientId) -> Result<(), Refused> {
        let fleet = &self.0.fleet;
        if fleet.common.ledger.term(fleet.shard(client).id).is_none() {
            return Ok(());
        }
        let presence = fleet.client_view(client)?.map(|view| view.record.presence);
        let is_online = presence != Some(Presence::Offline);
        let Some(job) = self.unannounced_job(client, is_online) else {
            return Ok(());
        };

        let reported = self.read_shadow_section(&job.device, "reported").await?;
        if reported.get(CONNECTED) == Some(&Json::Bool(!is_online)) {
            self.submit_profile_job(job).await?;
        }
        Ok(())
    }
}
