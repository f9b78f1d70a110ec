//! The `--data` workload: telemetry, a sink, attachments, catalog changes and their audit entries.
//!
//! [`writer`] records what the cluster acknowledges. After the last fault, [`reader`] lists what the
//! cluster still has, and [`check`] compares the two.

mod check;
mod reader;
mod webhook;
mod writer;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use serde_json::json;
use tokio::time::sleep;

pub(super) use self::check::Finding;
use self::{
    check::DataKind,
    reader::Reader,
    webhook::Webhook,
    writer::{Journal, Writer},
};
use super::{
    Options,
    downtime::FaultRecord,
    load::Load,
    nodes::Nodes,
    schedule::{Kind, Step},
};
use crate::history::History;

/// A new sink is guaranteed to get the messages that arrive this long after its creation.
const SINK_START_DELAY: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Faults for which the sink's destination stays up or down. They outlast the sink's backoff.
const FAULTS_PER_PHASE: usize = 3;

pub(super) struct DataLoad {
    journal: Arc<Journal>,
    webhook: Webhook,
    device_count: u16,
    uses_clickhouse: bool,
    heal_timeout: Duration,
}

impl DataLoad {
    /// Creates the devices and the sink, and adds the writers to `load`.
    pub(super) async fn start(
        options: &Options,
        seed: u64,
        nodes: &Nodes,
        history: &Arc<History>,
        load: &mut Load,
    ) -> Result<Self> {
        let device_count = options.devices;
        let heal_timeout = Duration::from_secs(options.heals_within);
        let webhook = Webhook::start(nodes)?;
        let spec = json!({ "type": "webhook", "url": webhook.url(), "streams": ["telemetry"] });
        let sink = json!({ "spec": spec });
        nodes
            .request_with_retry("PUT", "sinks/chaos", &sink, heal_timeout)
            .await?;

        for n in 0..device_count {
            let path = format!("devices/{}", writer::meter(n));
            nodes
                .request_with_retry("PUT", &path, &json!({}), heal_timeout)
                .await?;
        }
        sleep(SINK_START_DELAY).await;

        let journal = Arc::new(Journal::new(Arc::clone(history)));
        for (n, writer) in (0..).zip(Writer::all(device_count, &journal)) {
            load.spawn(|stop| writer.run(seed, n, nodes.handles.clone(), stop));
        }
        Ok(Self {
            journal,
            webhook,
            device_count,
            uses_clickhouse: options.clickhouse.is_some(),
            heal_timeout,
        })
    }

    /// Takes the sink's destination down for some faults, because an empty spool cannot lose a
    /// record. The other faults interrupt deliveries.
    pub(super) fn prepare_for(&self, step_index: usize, step: &Step) {
        let needs_backlog = matches!(step.kind, Kind::ReplaceNode | Kind::Upgrade);
        let is_down = needs_backlog || (step_index / FAULTS_PER_PHASE).is_multiple_of(2);
        self.webhook.set_available(!is_down);
    }

    /// Checks each kind of data. The writers must have stopped.
    pub(super) async fn verify(
        &self,
        nodes: &Nodes,
        faults: &[FaultRecord],
    ) -> Vec<Result<Finding>> {
        self.webhook.set_available(true);
        let reader = Reader { nodes, load: self };
        let mut findings = Vec::new();

        for kind in DataKind::ALL {
            let is_external = self.uses_clickhouse && kind == DataKind::Sample;
            let started_at = Instant::now();
            let finding = loop {
                let stored = reader.read(kind).await;
                let writes = self.journal.writes(kind);
                let finding = stored
                    .map(|stored| check::compare(kind, &writes, &stored, faults, is_external));

                // Spools need time to drain, and an election can interrupt a read.
                let is_complete = finding
                    .as_ref()
                    .is_ok_and(|finding| finding.violations.is_empty());
                if is_complete || started_at.elapsed() > self.heal_timeout {
                    break finding;
                }
                sleep(RETRY_DELAY).await;
            };
            findings.push(finding.with_context(|| format!("cannot read the {}", kind.name())));
        }
        findings
    }
}
