//! How a change becomes durable, and what becomes of one of which nobody can say whether it is.

use std::time::Duration;

use umbel_core::backoff::{Backoff, Jitter};
use umbel_storage::{
    ledger::Refusal,
    table::{Operation, Write},
};

use super::decide::Turn;
use crate::{model::Refused, records};

/// Between two tries to learn whether a change is committed: at first, and later.
const SETTLE_BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(50),
    max: Duration::from_secs(1),
    jitter: Jitter::None,
};

impl Turn<'_> {
    /// Commits a change. As long as nobody can say whether it is committed, nothing else happens to the device: what belongs to
    /// the change is carried out when it is there after all, and its asker does not wait for that.
    pub(super) async fn persist(&self, writes: Vec<Write>, is_asked: bool) -> Result<(), Refused> {
        let mut single = writes.iter().rev();
        let witness = single
            .find(|write| write.operation != Operation::DeletePrefix)
            .cloned();
        let receipt = self
            .shard
            .common
            .ledger
            .propose(self.shard.id, self.term, writes);
        let outcome = receipt.await;
        if outcome == Err(Refusal::Unknown) {
            self.slot.set_doubt(true);
            if let Some(witness) = witness.filter(|_| is_asked) {
                self.asker.tell(Err(Refused::Unknown));
                return self.settled(&witness).await;
            }
        }
        Ok(outcome?)
    }

    /// Waits until a change is known to be committed, or never will be. If the shard moves first, its next owner sees to it.
    async fn settled(&self, witness: &Write) -> Result<(), Refused> {
        let waiting = self.shard.unsettled.wait(self.slot.id());
        for attempt in 0.. {
            tokio::time::sleep(SETTLE_BACKOFF.delay(attempt, 0)).await;
            if self.shard.common.is_stopping() || self.shard.shown() != Some(self.term) {
                return Err(Refused::Unknown);
            }
            match self.settle_doubt().await {
                Ok(()) => break,
                Err(why) => waiting.because(why),
            }
        }
        drop(waiting);
        let stored = self.shard.rows().get(witness.table, &witness.key)?;
        let is_there = match &witness.operation {
            Operation::Put(value) => stored.as_ref() == Some(value),
            Operation::Delete | Operation::DeletePrefix => stored.is_none(),
        };
        if is_there {
            Ok(())
        } else {
            Err(Refused::Unavailable)
        }
    }

    /// A write whose outcome is unknown may still be on its way. What is committed after it settles it.
    pub(super) async fn settle_doubt(&self) -> Result<(), Refused> {
        let barrier = records::barrier(self.slot.id());
        self.shard
            .common
            .ledger
            .propose(self.shard.id, self.term, vec![barrier])
            .await?;
        self.slot.set_doubt(false);
        Ok(())
    }
}
