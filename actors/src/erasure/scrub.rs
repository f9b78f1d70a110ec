//! The inputs and the result of a scrub, which removes erased bytes from the files of the shards.

use umbel_core::{ids::ShardId, time::Timestamp};

use super::owner::{put_progress, read_progress};
use crate::{changes::oldest_stored, fleet::LocalFleet, model::Refused, records::Rows};

impl LocalFleet {
    /// Returns the time of the oldest change in this node's replica of a shard.
    pub fn oldest_stored_change(&self, shard: ShardId) -> Result<Option<Timestamp>, Refused> {
        oldest_stored(Rows::new(self.common.ledger.as_ref(), shard))
    }

    /// Raises the scrubbed position. This node must own the erasure log.
    pub async fn mark_scrubbed(&self, position: u64) -> Result<(), Refused> {
        let shard = self.erasure_shard()?;
        let mut guard = shard.erasures.lock(shard).await?;
        let mut progress = read_progress(shard.rows())?;
        progress.scrubbed = progress.scrubbed.max(position);
        guard.commit(vec![put_progress(progress)?]).await?;
        self.load_local_erasures()
    }
}
