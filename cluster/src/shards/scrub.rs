//! Removes the bytes of deleted rows from this node's files, while the shards keep serving.

use std::sync::Arc;

use umbel_core::ids::ShardId;
use umbel_storage::crash;

use super::Shards;

impl Shards {
    /// Replaces the snapshot of each replica, and purges the log entries that it covers.
    pub async fn compact_logs(&self) -> Result<(), String> {
        let hosted = self.replicas.all();
        for shard in hosted.values() {
            let id = shard.id;
            let Some(group) = shard.group().filter(|group| !group.is_quarantined()) else {
                return Err(format!("the replica of shard {id} does not run"));
            };
            if id != ShardId::META && !group.compact_log().await {
                return Err(format!(
                    "cannot take a snapshot of shard {id} and purge its log"
                ));
            }
        }
        Ok(())
    }

    /// Rewrites the files of the log and the state. Call [`Self::compact_logs`] first.
    pub async fn rewrite_files(&self) -> Result<(), String> {
        let log = Arc::clone(&self.log);
        let state = Arc::clone(&self.state);
        // Dropped with this future, so that a long copy does not delay a shutdown.
        let alive_token = Arc::new(());
        let weak_token = Arc::downgrade(&alive_token);

        let rewritten = umbel_storage::spawn_blocking(move || {
            log.rewrite()
                .map_err(|error| format!("cannot rewrite the Raft log: {error}"))?;
            crash::point("log.rewrite.after");
            let outcome = state.rewrite(&|| weak_token.strong_count() == 0);
            outcome.map_err(|error| format!("cannot rewrite the state: {error}"))
        });
        rewritten.await.map_err(|error| error.to_string())?
    }
}
