//! Going on after a full disk, in the running process.
//!
//! sled does nothing more once a write was refused. So when there is room it is opened again, as after a crash: what it
//! had not written is gone from the rows, and the log has it. A shard whose rows are where they were goes on at once; of
//! the others nothing is shown or taken until their log is applied again from where the rows are.

use std::{fs, thread, time::Duration};

use umbel_core::ids::ShardId;

use super::{
    StateStore,
    open::{Checked, is_in_use, open_rows, set_aside},
    shard::Shard,
};
use crate::{
    metrics::state as names,
    space::Purpose,
    state::{Mark, State as _, StateError},
};

/// How long calls that are under way may hold up the opening; it is tried again.
const FREE_WITHIN: Duration = Duration::from_secs(5);
/// The old store's last threads hold its lock for a moment.
const LOCKED_FOR: Duration = Duration::from_secs(5);
const TRY_EVERY: Duration = Duration::from_millis(100);

impl StateStore {
    /// Opens the rows again if a full disk has stalled them and has room. The shards that are behind.
    pub(super) fn open_again(&self) -> Vec<ShardId> {
        if !self.is_stalled() || !self.space.admits(Purpose::Replication) {
            return Vec::new();
        }
        // From here on no call finds newer rows than it thinks, nor older ones.
        for shard in &self.shards {
            shard.set_behind(true);
        }
        let Some(mut rows) = self.rows.try_write_for(FREE_WITHIN) else {
            tracing::warn!("cannot reopen the state store yet: it is in use");
            return Vec::new();
        };
        drop(rows.take());
        match self.open_unlocked() {
            Ok((opened, found)) => {
                *rows = Some(opened);
                drop(rows);
                self.compare(found)
            },
            Err(error) => {
                tracing::error!(%error, "cannot reopen the state store yet");
                Vec::new()
            },
        }
    }

    fn open_unlocked(&self) -> Result<Checked, StateError> {
        let mut waited = Duration::ZERO;
        loop {
            match open_rows(&self.options, &self.space) {
                Err(StateError::Io(reason)) if is_in_use(&reason) => {
                    if waited >= LOCKED_FOR {
                        // A thread of the old store waits for what was refused, and will for ever: it keeps its files.
                        let dir = self.options.dir.join("sled");
                        let aside = set_aside(&self.options.dir, &dir)
                            .map_err(|error| StateError::Io(error.to_string()))?;
                        tracing::warn!(
                            "the state store is still locked: rebuilding it from snapshots and the Raft log"
                        );
                        if let Err(error) = fs::remove_dir_all(&aside) {
                            let aside = aside.display();
                            tracing::warn!(%error, %aside, "cannot delete the old state store, which still uses disk space");
                        }
                    }
                    waited += TRY_EVERY;
                    thread::park_timeout(TRY_EVERY);
                },
                done => return done,
            }
        }
    }

    /// Takes over what was found, and says which shards lost rows.
    fn compare(&self, found: Vec<Shard>) -> Vec<ShardId> {
        let mut behind = Vec::new();
        for (at, (shard, found)) in self.shards.iter().zip(found).enumerate() {
            let mut applied = shard.applied.lock();
            let mark: Mark = found.applied.lock().mark.clone();
            if let Some(damage) = found.damage() {
                shard.set_damaged(damage);
            } else if applied.mark == mark && !shard.is_damaged() {
                shard.set_behind(false);
                continue;
            } else {
                shard.set_sound();
            }
            applied.reset(mark);
            behind.push(self.id_at(at));
        }
        names::damaged(self.damaged().len());
        tracing::info!(
            behind = behind.len(),
            "reopened the state store after a full disk"
        );
        behind
    }
}
