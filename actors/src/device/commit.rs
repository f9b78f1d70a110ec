//! Commits a change and resolves commits with an unknown outcome.

use std::time::Duration;

use umbel_core::{
    backoff::{Backoff, Jitter},
    changes::ChangeRecord,
    device::RecordWrite,
};
use umbel_storage::{
    ledger::{ProposeError, Receipt},
    simulation::Bug,
    table::{Operation, Table, Write},
};

use super::decide::CommandContext;
use crate::{changes::tail::Append, model::Refused, records};

/// Initial retry delay for resolving an unknown outcome.
const SETTLE_BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(50),
    max: Duration::from_secs(1),
    jitter: Jitter::None,
};

impl CommandContext<'_> {
    /// Commits a change. If the outcome is unknown, the caller gets that error immediately, and the
    /// device is blocked until it is resolved. The effects run if the change turns out to be
    /// committed.
    pub(super) async fn persist(
        &self,
        writes: Vec<Write>,
        resolve_unknown: bool,
    ) -> Result<(), Refused> {
        self.persist_logged(writes, &[], resolve_unknown)
            .await
            .map(drop)
    }

    /// Like [`Self::persist`], with records for the change log in the same commit.
    pub(super) async fn persist_logged(
        &self,
        writes: Vec<Write>,
        records: &[ChangeRecord],
        resolve_unknown: bool,
    ) -> Result<Option<Append>, Refused> {
        let mut reversed = writes.iter().rev();
        let probe_write = reversed
            .find(|write| write.operation != Operation::DeletePrefix)
            .cloned();
        let (receipt, append) = self.shard.propose_logged(self.term, writes, records)?;

        let outcome = self
            .await_commit(receipt, probe_write.filter(|_| resolve_unknown))
            .await;
        let may_be_committed = matches!(
            outcome,
            Ok(()) | Err(Refused::Unknown | Refused::Unreadable)
        );
        if let Some(append) = append.filter(|_| !may_be_committed) {
            append.reject(self.shard);
        }
        outcome.map(|()| append)
    }

    async fn await_commit(
        &self,
        receipt: Receipt,
        probe_write: Option<Write>,
    ) -> Result<(), Refused> {
        let outcome = receipt.await;
        if outcome == Err(ProposeError::Unknown) {
            self.slot.set_in_doubt(true);
            if let Some(probe_write) = probe_write {
                self.responder.respond(Err(Refused::Unknown));
                return self.resolve_outcome(&probe_write).await;
            }
        }
        Ok(outcome?)
    }

    /// Waits until the change is known to be committed or lost. If the shard moves first, the next
    /// owner takes over.
    async fn resolve_outcome(&self, probe_write: &Write) -> Result<(), Refused> {
        let guard = self.shard.in_doubt.wait(self.slot.id());
        for attempt in 0.. {
            tokio::time::sleep(SETTLE_BACKOFF.delay(attempt, 0)).await;
            if self.shard.common.is_stopping() || self.shard.loaded_term() != Some(self.term) {
                return Err(Refused::Unknown);
            }
            match self.commit_barrier().await {
                Ok(()) => break,
                Err(error) => guard.set_cause(error),
            }
        }
        drop(guard);

        let stored = self.shard.rows().get(probe_write.table, &probe_write.key)?;
        let is_committed = match &probe_write.operation {
            Operation::Put(value) => stored.as_ref() == Some(value),
            Operation::Delete | Operation::DeletePrefix => stored.is_none(),
        };
        if is_committed || Bug::LostWriteAdopted.is_planted() {
            Ok(())
        } else {
            Err(Refused::Unavailable)
        }
    }

    /// Stores the record as one row, because a separate registration still has an earlier session.
    pub(super) async fn rewrite_registration(&self) -> Result<(), Refused> {
        let client = self.slot.id();
        let rows = self.shard.rows();
        if rows
            .get(Table::Connection, client.as_str().as_bytes())?
            .is_some()
            && let Some(record) = rows.device(client)?
        {
            let write = RecordWrite::Record(record.into());
            let writes = records::writes(self.shard, client, None, vec![write])?;
            self.persist(writes, true).await?;
        }
        Ok(())
    }

    /// Commits a barrier, after which no earlier write can still be in flight.
    pub(super) async fn commit_barrier(&self) -> Result<(), Refused> {
        if Bug::NoBarrier.is_planted() {
            return Ok(());
        }
        self.shard
            .common
            .ledger
            .propose(self.shard.id, self.term, vec![records::barrier()])
            .await?;
        self.slot.set_in_doubt(false);
        Ok(())
    }
}
