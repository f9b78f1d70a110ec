//! In-memory state of a shard in the store.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock};

use super::{buffer::WriteBuffer, pinned::Pinned};
use crate::state::{AppliedMark, Digest, Health};

#[derive(Debug, Default)]
pub(super) struct Shard {
    /// Held while the shard changes.
    pub(super) applied: Mutex<Applied>,
    /// Held only while one entry or the buffer is written. Locked after `applied`, before `switch_lock`.
    pub(super) write_lock: Mutex<()>,
    /// Changes after the position in `applied`. Modified only under that lock.
    pub(super) buffer: RwLock<WriteBuffer>,
    /// Held while a snapshot is written or all rows are replaced. Locked before `applied`.
    pub(super) snapshot_lock: Mutex<()>,
    is_damaged: AtomicBool,
    damage_reason: Mutex<Option<String>>,
    /// The shard lost applied writes when the store was reopened. See [`super::resume`].
    is_behind: AtomicBool,
}

/// The applied position, and the progress of a running scrub or snapshot.
#[derive(Debug, Default)]
pub(super) struct Applied {
    pub(super) mark: AppliedMark,
    pub(super) scrub_pass: Option<ScrubPass>,
    pub(super) pinned: Option<Pinned>,
}

/// A scrub pass over one shard. Changes to rows already read also update the sum, so it ends up
/// equal to the current digest.
#[derive(Debug, Default)]
pub(super) struct ScrubPass {
    /// Whole key of the last row read.
    pub(super) last_key: Vec<u8>,
    pub(super) digest: Digest,
}

impl Applied {
    /// Updates the digests for a changed row.
    pub(super) fn update_digests(
        &mut self,
        row_key: &[u8],
        old_hash: Option<u128>,
        new_hash: Option<u128>,
    ) {
        let update_digest = |digest: Digest| {
            let digest = old_hash.map_or(digest, |row_hash| digest.minus(row_hash));
            new_hash.map_or(digest, |row_hash| digest.plus(row_hash))
        };
        self.mark.digest = update_digest(self.mark.digest);
        if let Some(pass) = self
            .scrub_pass
            .as_mut()
            .filter(|pass| row_key <= pass.last_key.as_slice())
        {
            pass.digest = update_digest(pass.digest);
        }
    }

    /// Starts again from a mark.
    pub(super) fn reset(&mut self, mark: AppliedMark) {
        *self = Self {
            mark,
            ..Self::default()
        };
    }
}

impl Shard {
    pub(super) fn is_behind(&self) -> bool {
        self.is_behind.load(Ordering::Acquire)
    }

    pub(super) fn set_behind(&self, is_behind: bool) {
        self.is_behind.store(is_behind, Ordering::Release);
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Acquire)
    }

    pub(super) fn damage(&self) -> Option<String> {
        self.is_damaged()
            .then(|| self.damage_reason.lock().clone().unwrap_or_default())
    }

    pub(super) fn health(&self) -> Health {
        self.damage().map_or(Health::Intact, Health::Damaged)
    }

    pub(super) fn set_damaged(&self, detail: String) {
        let mut damage_reason = self.damage_reason.lock();
        // the first finding is the one that matters
        damage_reason.get_or_insert(detail);
        self.is_damaged.store(true, Ordering::Release);
    }

    pub(super) fn clear_damage(&self) {
        let mut damage_reason = self.damage_reason.lock();
        *damage_reason = None;
        self.is_damaged.store(false, Ordering::Release);
    }
}
