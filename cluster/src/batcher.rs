//! Per-shard task that batches queued commands into one log entry and resolves their receipts once
//! it is applied.
//!
//! Exactly one entry is in flight. An idle shard proposes immediately. The next batch accumulates
//! during a flush, so batches grow with load without a timer. openraft 0.9 awaits each flush in its
//! core, so more entries in flight would not help.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;
use umbel_storage::{ProposeError, change_log, log::GroupLog};

use crate::{codec::Batch, metrics::ShardMetrics, queue::Proposal, shard::Shard};

/// Serves a shard's queue until it is closed and empty.
pub(crate) async fn run(shard: Arc<Shard>, log: Arc<dyn GroupLog>, meters: Arc<ShardMetrics>) {
    while let Some(mut batch) = shard.queue.take().await {
        let started_at = Instant::now();
        let outcome = commit(&shard, log.as_ref(), &mut batch).await;
        log.observe_commit(started_at.elapsed());
        meters.record_batch(batch.len(), started_at.elapsed(), outcome);

        for proposal in batch {
            meters.record_proposal(outcome, proposal.proposed_at.elapsed());
            if proposal.result_tx.send(outcome).is_err() {
                tracing::trace!("the proposer no longer waits for the outcome");
            }
        }
    }
}

async fn commit(
    shard: &Shard,
    log: &dyn GroupLog,
    batch: &mut [Proposal],
) -> Result<(), ProposeError> {
    let Some(term) = batch.first().map(|first| first.term) else {
        return Ok(());
    };
    let group = shard.group().ok_or(ProposeError::Quarantined)?;
    if group.is_quarantined() {
        return Err(ProposeError::Quarantined);
    }

    // Check again: the disk may have filled since `propose`, and openraft treats a failed append as
    // fatal.
    if log.admit().is_err() {
        return Err(ProposeError::StorageFull);
    }
    if group.term() != Some(term) {
        return Err(ProposeError::NotOwner);
    }

    let records = change_log::coalesce(batch.iter_mut().map(|proposal| &mut proposal.writes));
    let commands = batch.iter().map(|proposal| proposal.writes.as_slice());
    let commands = commands.chain((!records.is_empty()).then_some(records.as_slice()));
    // Each command passed the size limit, so an encoding failure is a bug and must not be retried.
    let bytes = Batch::encode(term.0, commands).map_err(|error| {
        tracing::error!(shard = %shard.id, %error, "cannot encode a write batch");
        ProposeError::TooLarge
    })?;
    group.commit(Bytes::from(bytes)).await
}
