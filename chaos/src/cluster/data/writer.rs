//! Clients that write numbered data. None repeats a write, because a retry could hide a loss.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use anyhow::{Context as _, Result};
use rumqttc::{Packet, QoS};
use serde_json::json;
use tokio::{sync::watch, time::sleep};

use super::check::{Acknowledgment, DataKind, Writes};
use crate::{
    history::History,
    seeds::{RngPurpose, seeded_rng},
    site::{LiveNode, NodeHandles},
    worker::{await_packet, connect},
};

/// Interval between the reports of all devices together.
const REPORT_INTERVAL: Duration = Duration::from_millis(25);
const REPORTS_PER_CONNECTION: u32 = 10;
/// Pause between two rounds of a writer. Each round picks a node.
const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// Failed rounds after the last fault that make a writer give up.
const FINAL_ATTEMPTS: u32 = 40;
/// The `description` of a site after its second change.
pub(super) const CHANGED: &str = "changed";

pub(super) fn meter(index: u16) -> String {
    format!("chaos-meter-{index}")
}

/// The key of a device's `number`th report, or of a site's `number`th change.
pub(super) fn key(name: &str, number: impl std::fmt::Display) -> String {
    format!("{name}#{number}")
}

/// The content of an attachment. Every hundredth is larger than one chunk between nodes.
pub(super) fn content(path: &str) -> String {
    path.repeat(if path.contains("01/") { 10_000 } else { 20 })
}

/// Whether the second change of a site deletes it.
pub(super) fn is_temporary(site: &str) -> bool {
    site.ends_with(['0', '3', '6'])
}

/// The acknowledged writes of all writers.
pub(super) struct Journal {
    history: Arc<History>,
    writes: Mutex<BTreeMap<DataKind, Writes>>,
}

impl Journal {
    pub(super) fn new(history: Arc<History>) -> Self {
        Self {
            history,
            writes: Mutex::default(),
        }
    }

    pub(super) fn record(&self, kinds: &[DataKind], key: &str, live_node: &LiveNode) {
        let at = self.history.now();
        let node = live_node.node;
        let mut writes = self.writes.lock().unwrap_or_else(PoisonError::into_inner);
        for kind in kinds {
            let write = writes.entry(*kind).or_default().entry(key.to_owned());
            write.or_insert(Acknowledgment { at, node });
        }
    }

    pub(super) fn writes(&self, kind: DataKind) -> Writes {
        let writes = self.writes.lock().unwrap_or_else(PoisonError::into_inner);
        writes.get(&kind).cloned().unwrap_or_default()
    }
}

#[derive(Clone, Copy, Debug)]
enum Role {
    /// Publishes the telemetry of one device.
    Meter(u16),
    Uploader,
    CatalogEditor,
}

#[derive(Clone)]
pub(super) struct Writer {
    role: Role,
    device_count: u16,
    journal: Arc<Journal>,
}

impl Writer {
    pub(super) fn all(device_count: u16, journal: &Arc<Journal>) -> impl Iterator<Item = Self> {
        let roles = (0..device_count).map(Role::Meter);
        let roles = roles.chain([Role::Uploader, Role::CatalogEditor]);
        roles.map(move |role| Self {
            role,
            device_count,
            journal: Arc::clone(journal),
        })
    }

    /// Runs until stopped. The last round must succeed, which shows that the cluster has recovered.
    pub(super) async fn run(
        self,
        seed: u64,
        index: u16,
        nodes: NodeHandles,
        stop: watch::Receiver<bool>,
    ) -> Result<()> {
        let mut rng = seeded_rng(seed, RngPurpose::Data(index));
        let mut round = 0;
        let mut final_attempts = 0;
        loop {
            round += 1;
            let node = nodes.random_live_node(&mut rng).await?;
            let result = node
                .run(Box::pin(self.clone().write(node.clone(), round)))
                .await?;

            if *stop.borrow() {
                final_attempts += 1;
                if result.is_ok() || final_attempts == FINAL_ATTEMPTS {
                    return result.with_context(|| format!("{:?}", self.role));
                }
            }
            sleep(ROUND_INTERVAL).await;
        }
    }

    async fn write(self, node: LiveNode, round: u32) -> Result<()> {
        match self.role {
            Role::Meter(n) => Box::pin(self.report(&node, &meter(n), round)).await,
            Role::Uploader => self.upload(&node, round).await,
            Role::CatalogEditor => self.edit_site(&node, round).await,
        }
    }

    async fn report(&self, node: &LiveNode, device: &str, round: u32) -> Result<()> {
        let (client, mut events) = connect(device, node.endpoints, true).await?;
        let topic = format!("umbel/devices/{device}/telemetry");

        for n in round * REPORTS_PER_CONNECTION..(round + 1) * REPORTS_PER_CONNECTION {
            let report = json!({ "n": n }).to_string();
            client
                .publish(&topic, QoS::AtLeastOnce, false, report)
                .await?;
            await_packet(&mut events, "PUBACK", |packet| {
                matches!(packet, Packet::PubAck(_))
            })
            .await?;

            let kinds = [DataKind::Sample, DataKind::SinkRecord];
            self.journal.record(&kinds, &key(device, n), node);
            sleep(REPORT_INTERVAL * u32::from(self.device_count)).await;
        }
        Ok(())
    }

    async fn upload(&self, node: &LiveNode, round: u32) -> Result<()> {
        let device = meter(u16::try_from(round % u32::from(self.device_count.max(1)))?);
        let path = format!("devices/{device}/events/e-{round:02}/attachments/file");
        node.request_ok("PUT", &path, None, content(&path)).await?;
        self.journal.record(&[DataKind::Attachment], &path, node);
        Ok(())
    }

    /// Creates a site, and then changes or deletes it.
    async fn edit_site(&self, node: &LiveNode, round: u32) -> Result<()> {
        let site = format!("chaos-{round}");
        let put_request = |description| {
            (
                "PUT",
                json!({ "spec": { "description": description } }).to_string(),
            )
        };
        let second_change = if is_temporary(&site) {
            ("DELETE", String::new())
        } else {
            put_request(CHANGED)
        };

        for (n, (method, body)) in [(1, put_request("created")), (2, second_change)] {
            node.request_ok(method, &format!("sites/{site}"), None, body)
                .await?;
            let kinds = [DataKind::CatalogChange, DataKind::AuditEntry];
            self.journal.record(&kinds, &key(&site, n), node);
        }
        Ok(())
    }
}
