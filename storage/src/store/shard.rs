//! In-memory state of a shard in the store.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};

use super::{
    buffer::WriteBuffer, changes::ChangeRows, check::Loaded, pinned::Pinned, rows::RowError,
    scrub::ScrubPass, sections::Sections, segments::Segments,
};
use crate::{
    state::{AppliedMark, Health},
    table::Table,
};

#[derive(Debug)]
pub(super) struct Shard {
    /// Held while the shard changes.
    pub(super) applied: Mutex<Applied>,
    /// Held only while one entry or the buffer is written. Locked after `applied`, before `switch_lock`.
    pub(super) write_lock: Mutex<()>,
    /// Changes after the position in `applied`. Modified only under that lock.
    pub(super) buffer: RwLock<WriteBuffer>,
    /// Held while a snapshot is written, all rows are replaced, or segments are deleted. Locked
    /// before `applied`.
    pub(super) snapshot_lock: Mutex<()>,
    pub(super) changes: ChangeRows,
    /// The [`table_bit`] of each table that was not compared with its digest since the start.
    pub(super) unverified_tables: AtomicU64,
    is_damaged: AtomicBool,
    damage_reason: Mutex<Option<String>>,
    /// The shard lost applied writes when the store was reopened. See [`super::resume`].
    is_behind: AtomicBool,
}

/// The applied position, and the progress of a running scrub or snapshot.
#[derive(Debug, Default)]
pub(super) struct Applied {
    pub(super) mark: AppliedMark,
    pub(super) sections: Sections,
    pub(super) scrub_pass: Option<ScrubPass>,
    pub(super) pinned: Option<Pinned>,
}

pub(super) const fn table_bit(table: Table) -> u64 {
    1 << table as u8
}

impl Applied {
    /// Updates the digests for a changed row.
    pub(super) fn update_digests(
        &mut self,
        row_key: &[u8],
        old_hash: Option<u128>,
        new_hash: Option<u128>,
    ) {
        self.mark.digest = self.mark.digest.replace(old_hash, new_hash);
        self.sections.replace(row_key, old_hash, new_hash);
        if let Some(pass) = self
            .scrub_pass
            .as_mut()
            .filter(|pass| row_key <= pass.last_key.as_slice())
        {
            pass.digest = pass.digest.replace(old_hash, new_hash);
        }
    }
}

impl Shard {
    pub(super) fn new(segments: Segments) -> Self {
        Self {
            applied: Mutex::default(),
            write_lock: Mutex::default(),
            buffer: RwLock::default(),
            snapshot_lock: Mutex::default(),
            changes: ChangeRows::new(segments),
            unverified_tables: AtomicU64::new(Table::ALL.into_iter().map(table_bit).sum()),
            is_damaged: AtomicBool::new(false),
            damage_reason: Mutex::default(),
            is_behind: AtomicBool::new(false),
        }
    }

    /// Starts again from a stored position.
    pub(super) fn reset(&self, applied: &mut Applied, loaded: Loaded) -> Result<(), RowError> {
        self.buffer.write().clear();
        *applied = Applied {
            mark: loaded.mark,
            sections: loaded.sections,
            ..Applied::default()
        };
        if loaded.is_verified {
            self.unverified_tables.store(0, Ordering::Release);
        }
        self.changes.reset(loaded.changes)
    }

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
