//! The inputs and the result of a scrub, which removes erased bytes from the files of the shards.

use std::collections::BTreeSet;

use umbel_core::{ids::ShardId, streams::ScrubProgress, time::Timestamp};
use umbel_storage::{Table, Write, codec};

use super::owner::{put_progress, read_progress};
use crate::{changes::oldest_stored, fleet::LocalFleet, model::Refused, records::Rows};

/// Format of a row.
const FORMAT: u8 = 1;
const SCRUB_KEY: &[u8] = b"s";

impl LocalFleet {
    /// Returns the time of the oldest change in this node's replica of a shard.
    pub fn oldest_stored_change(&self, shard: ShardId) -> Result<Option<Timestamp>, Refused> {
        oldest_stored(Rows::new(self.common.ledger.as_ref(), shard))
    }

    /// Returns the unfinished scrub, or a new one for `target`. This node must own the erasure log.
    pub async fn resume_scrub(&self, target_position: u64) -> Result<ScrubProgress, Refused> {
        let shard = self.erasure_shard()?;
        let guard = shard.erasures.lock(shard).await?;
        let stored = shard.rows().get(Table::Erasure, SCRUB_KEY)?;
        guard.ensure_term()?;
        match stored {
            Some(row) => {
                codec::decode(FORMAT, &row).map_err(|error| shard.rows().unreadable(&error))
            },
            None => Ok(ScrubProgress {
                target: target_position,
                finished: BTreeSet::new(),
            }),
        }
    }

    pub async fn save_scrub(&self, scrub: &ScrubProgress) -> Result<(), Refused> {
        let row = codec::encode(FORMAT, scrub).map_err(|_too_large| Refused::TooLarge)?;
        let shard = self.erasure_shard()?;
        let mut guard = shard.erasures.lock(shard).await?;
        guard
            .commit(vec![Write::put(Table::Erasure, SCRUB_KEY, row)])
            .await
    }

    /// Raises the scrubbed position. This node must own the erasure log.
    pub async fn mark_scrubbed(&self, position: u64) -> Result<(), Refused> {
        let shard = self.erasure_shard()?;
        let mut guard = shard.erasures.lock(shard).await?;
        let mut progress = read_progress(shard.rows())?;
        progress.scrubbed = progress.scrubbed.max(position);
        guard
            .commit(vec![
                put_progress(progress)?,
                Write::delete(Table::Erasure, SCRUB_KEY),
            ])
            .await?;
        self.load_local_erasures()
    }
}
