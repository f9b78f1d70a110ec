//! Batches row writes into shard commands of bounded size.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, Result};
use tokio::time::timeout;
use umbel_core::ids::ShardId;
use umbel_storage::{Ledger, Operation, Write};

/// Size limit of one batch, well below that of a log entry.
const BATCH_BYTES_MAX: usize = 256 << 10;
/// Allows for a slow disk.
const COMMIT_TIMEOUT: Duration = Duration::from_mins(1);

/// Rows that are written together.
#[derive(Default)]
pub(super) struct RowBatch {
    pub(super) writes: Vec<Write>,
    bytes: usize,
}

impl RowBatch {
    /// Adds a row. Returns the previous batch if the row does not fit into it.
    pub(super) fn push(&mut self, write: Write) -> Option<Vec<Write>> {
        let value_bytes = match &write.operation {
            Operation::Put(value_bytes) => value_bytes.len(),
            Operation::Delete | Operation::DeletePrefix => 0,
        };
        let bytes = write.key.len() + value_bytes;
        let is_full = self.bytes + bytes > BATCH_BYTES_MAX && !self.writes.is_empty();
        let full_batch = is_full.then(|| std::mem::take(self).writes);
        self.bytes += bytes;
        self.writes.push(write);
        full_batch
    }
}

/// Writes a command and waits until it is durable.
pub(super) async fn commit(
    ledger: &Arc<dyn Ledger>,
    shard: ShardId,
    writes: Vec<Write>,
) -> Result<()> {
    if writes.is_empty() {
        return Ok(());
    }
    let term = ledger.term(shard);
    let term = term.with_context(|| format!("shard {shard} does not start"))?;
    timeout(COMMIT_TIMEOUT, ledger.propose(shard, term, writes))
        .await
        .with_context(|| format!("shard {shard}: the disk does not answer"))?
        .with_context(|| format!("shard {shard}"))
}
