//! Finds the pending deltas of a shard once per term. The previous owner may have failed after a
//! commit and before the delivery. The executor does the same for commands and jobs.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::sleep;
use umbel_core::{
    ids::{ShardId, Term},
    shadow::{Document, Shadow},
};
use umbel_storage::table::Table;

use super::{
    owner::{PAGE, has_session},
    rpc::Missed,
};
use crate::{
    fleet::LocalFleet,
    model::Refused,
    records,
    shard::Shard,
    tasks::{Next, Task, TaskHandle, TaskResult},
};

/// Limits a node to 6,400 shadows per second.
const PAUSE_PER_PAGE: Duration = Duration::from_millis(20);
/// Keeps the scan below the rate at which the broker resends.
const PAUSE_PER_DELTA: Duration = Duration::from_millis(1);

struct DeltaScan {
    fleet: LocalFleet,
    /// The term in which each shard was last scanned.
    scanned_terms: BTreeMap<ShardId, Term>,
}

impl LocalFleet {
    /// Starts the task that resends the pending deltas of each shard that this node acquires.
    pub fn spawn_delta_scan(&self) -> TaskHandle {
        let scan = DeltaScan {
            fleet: self.clone(),
            scanned_terms: BTreeMap::new(),
        };
        Task::new("delta_scan")
            .on(self.common.owner_changes.subscribe())
            .spawn(scan, |scan| Box::pin(scan.run()))
    }
}

impl DeltaScan {
    async fn run(&mut self) -> TaskResult {
        for shard in self.fleet.shards.iter() {
            if let Some(term) = shard.recovered_term()
                && self.scanned_terms.insert(shard.id, term) != Some(term)
            {
                scan_shard(shard, term).await;
            }
        }
        Ok(Next::Scheduled)
    }
}

/// Needs no lease, because the resend reads the shadow again. A failed read is logged, and
/// quarantines a damaged shard.
async fn scan_shard(shard: &Shard, term: Term) {
    let mut after: Option<Vec<u8>> = None;
    while shard.is_recovered(term)
        && let Ok(rows) = shard
            .rows()
            .scan(Table::Shadow, &[], after.as_deref(), PAGE)
    {
        let mut pause = PAUSE_PER_PAGE;
        for (key, value) in &rows {
            if let Some((client, kind)) = records::parse_shadow_key(key)
                && has_delta(shard, value) == Ok(true)
                && has_session(shard, &client) == Ok(true)
                && let Some(device) = client.as_device()
            {
                shard
                    .common
                    .outbox
                    .schedule_resend(device, Missed::Delta(kind));
                pause += PAUSE_PER_DELTA;
            }
        }

        after = rows.get(PAGE - 1).map(|(key, _)| key.clone());
        if after.is_none() {
            return;
        }
        sleep(pause).await;
    }
}

fn has_delta(shard: &Shard, row: &[u8]) -> Result<bool, Refused> {
    let stored = shard.rows().decode_shadow(row)?;
    if stored
        .document
        .as_ref()
        .is_none_or(|document| document.desired.is_none())
    {
        return Ok(false);
    }
    let shadow = Shadow::from_stored(&stored).map_err(|error| shard.rows().unreadable(&error))?;
    Ok(shadow.document().and_then(Document::delta).is_some())
}
