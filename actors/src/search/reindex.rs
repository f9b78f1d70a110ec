//! Backfill of indexed shadow fields. Every shadow change updates the device record. Values from
//! before a field was indexed are found by this scan, which each owner runs once.

use std::{sync::Arc, time::Duration};

use futures_util::future::try_join_all;
use tokio::time::sleep;
use umbel_core::ids::{ClientId, Term};
use umbel_storage::table::Table;

use crate::{
    device::{Expired, Work},
    fleet::LocalFleet,
    metrics::CommandKind,
    model::Refused,
    records,
    shard::Shard,
    tasks::{Next, Task, TaskHandle, TaskResult},
};

/// Shadows read per `PAUSE`: up to 3,000 per second.
const SCAN_BATCH_SIZE: usize = 64;
const PAUSE: Duration = Duration::from_millis(20);
/// Interval of the check for newly acquired shards.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl LocalFleet {
    /// Starts the task that reindexes each shard once per term.
    pub fn spawn_reindex(&self) -> TaskHandle {
        let state = (self.clone(), vec![None; self.shards.len()]);
        Task::new("shadow_reindex")
            .every(POLL_INTERVAL)
            .spawn(state, |(fleet, indexed_terms)| {
                Box::pin(fleet.reindex(indexed_terms))
            })
    }

    async fn reindex(&self, indexed: &mut [Option<Term>]) -> TaskResult {
        if self.common.config.rules.shadow_fields.is_empty() {
            return Ok(Next::Stop);
        }

        let mut result = Ok(Next::Scheduled);
        for (shard, indexed) in self.shards.iter().zip(indexed) {
            if shard.term().is_ok_and(|term| Some(term) != *indexed) {
                match self.reindex_shard(shard).await {
                    Ok(term) => *indexed = Some(term),
                    Err(error) => result = Err(error.into()),
                }
            }
        }
        result
    }

    async fn reindex_shard(&self, shard: &Arc<Shard>) -> Result<Term, Refused> {
        let term = shard.term()?;
        let mut after: Option<Vec<u8>> = None;
        loop {
            let mut rows =
                shard
                    .rows()
                    .scan(Table::Shadow, &[], after.as_deref(), SCAN_BATCH_SIZE)?;

            let mut updates = Vec::new();
            for (key, _) in &rows {
                if let Ok(Some((client, shadow))) = outdated_shadow(shard, key) {
                    updates.push(async move {
                        match self
                            .call_actor(&client, CommandKind::Timer, Work::Expire(shadow), None)
                            .await
                        {
                            Err(error) if shard.may_retry(error) => Err(error),
                            // A failing device does not block the others.
                            Ok(_) | Err(_) => Ok(()),
                        }
                    });
                }
            }
            try_join_all(updates).await?;
            shard.ensure_term(term)?;

            if rows.len() < SCAN_BATCH_SIZE {
                return Ok(term);
            }
            after = rows.pop().map(|(key, _)| key);
            sleep(PAUSE).await;
        }
    }
}

/// Returns the shadow at `key` if the indexed fields in its device's record are outdated.
pub(crate) fn outdated_shadow(
    shard: &Shard,
    key: &[u8],
) -> Result<Option<(ClientId, Expired)>, Refused> {
    let rules = &shard.common.config.rules;
    if let Some((client, kind)) = records::parse_shadow_key(key)
        && rules.shadow_fields.indexes_shadow(&kind)
        && let Some(record) = shard.load_device(&client)?
        && record
            .updated_from_shadow(&kind, &shard.rows().shadow(&client, &kind)?, rules)
            .is_some()
    {
        return Ok(Some((client, Expired::Shadow(kind))));
    }
    Ok(None)
}
