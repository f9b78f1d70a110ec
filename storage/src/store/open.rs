//! Opening the state: load every shard, and set the whole store aside when sled itself cannot be trusted.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use umbel_core::ids::ShardId;

use super::{
    StateOptions, StateStore,
    check::{Loaded, load},
    rewrite::{Directories, remove_spare},
    rows::{RowError, Rows},
    shard::Shard,
    snapshots::{Snapshots, to_state_error},
};
use crate::{
    metrics::state as names,
    panic_guard::catch_panic,
    permissions,
    space::{DiskSpace, is_disk_unwritable},
    state::{State as _, StateError},
};

/// Number of damaged stores kept for diagnosis.
const DAMAGED_STORES_MAX: usize = 2;

/// The rows, and the position or the damage of each shard.
pub(super) type CheckedStore = (Rows, Vec<Result<Loaded, String>>);

/// Opens or creates the state.
pub(super) fn open(options: &StateOptions) -> Result<StateStore, StateError> {
    let space = options
        .space
        .clone()
        .unwrap_or_else(|| Arc::new(DiskSpace::for_dir(&options.dir, 0)));
    let record_error = |error: io::Error| {
        if is_disk_unwritable(&error) {
            space.record_rejected_write(&error);
        }
        to_state_error(error)
    };

    permissions::create_private_dir(&options.dir).map_err(record_error)?;
    let snapshots = Snapshots::open(options.snapshot_dir()).map_err(record_error)?;
    if let Err(error) = remove_spare(&options.dir) {
        tracing::warn!(%error, "cannot delete the unused copy of the state store");
    }
    let (rows, shards) = open_rows(options, &space)?;
    let store = StateStore::new(options, space, rows, snapshots);
    for (index, (shard, loaded)) in store.shards.iter().zip(shards).enumerate() {
        store.adopt_loaded(store.id_at(index), shard, loaded);
    }
    Ok(store)
}

impl StateStore {
    /// Continues a shard from its stored position, or marks it as damaged.
    pub(super) fn adopt_loaded(&self, id: ShardId, shard: &Shard, loaded: Result<Loaded, String>) {
        let outcome = loaded.and_then(|loaded| {
            if loaded.is_upgraded {
                self.use_new_formats();
            }
            let outcome = shard.reset(&mut shard.applied.lock(), loaded);
            outcome.map_err(|error| format!("cannot truncate the change log files: {error:?}"))
        });
        match outcome {
            Ok(()) => shard.clear_damage(),
            Err(detail) => self.quarantine(id, &detail),
        }
        names::record_damaged(self.damaged().len());
    }
}

/// Opens the rows. A corrupt store is moved aside and replaced by an empty one. A full disk never
/// counts as corruption.
pub(super) fn open_rows(
    options: &StateOptions,
    space: &Arc<DiskSpace>,
) -> Result<CheckedStore, StateError> {
    let dir = Directories::find(&options.dir)
        .map_err(to_state_error)?
        .active;
    let reason = match open_and_check(&dir, options, space) {
        Ok(opened) => return Ok(opened),
        Err(OpenRowsError::Full) => return Err(StateError::Full),
        Err(OpenRowsError::Broken(reason)) if is_in_use(&reason) => {
            return Err(StateError::Io(reason));
        },
        Err(OpenRowsError::Broken(reason)) => reason,
    };

    let moved_to = move_damaged_store(&options.dir, &dir).map_err(to_state_error)?;
    tracing::error!(
        reason,
        aside = %moved_to.display(),
        "cannot open the state store: moved it aside to rebuild it from snapshots and the Raft log"
    );
    open_and_check(&dir, options, space).map_err(|error| match error {
        OpenRowsError::Full => StateError::Full,
        OpenRowsError::Broken(reason) => StateError::Io(reason),
    })
}

enum OpenRowsError {
    /// Opening needs more disk space.
    Full,
    Broken(String),
}

fn open_and_check(
    dir: &Path,
    options: &StateOptions,
    space: &Arc<DiskSpace>,
) -> Result<CheckedStore, OpenRowsError> {
    let rejections_before = space.rejected_write_count();
    try_to_open(dir, options, space).map_err(|failure| match failure {
        // sled reports arbitrary errors after a rejected write or while the disk fills up.
        Ok(RowError::Full) => {
            space.record_rejected_write(&"not enough disk space to open the state");
            OpenRowsError::Full
        },
        _ if space.rejected_write_count() != rejections_before || space.is_exhausted() => {
            OpenRowsError::Full
        },
        Ok(error) => OpenRowsError::Broken(format!("{error:?}")),
        Err(panic) => OpenRowsError::Broken(panic),
    })
}

/// The error is a sled fault (`Ok`) or a panic message (`Err`).
fn try_to_open(
    dir: &Path,
    options: &StateOptions,
    space: &Arc<DiskSpace>,
) -> Result<CheckedStore, Result<RowError, String>> {
    remove_unfinished(dir).map_err(|error| Ok(RowError::Store(error.to_string())))?;
    let rows = catch_panic("opening sled", || {
        Rows::open(dir, options.cache_bytes, space)
    })
    .map_err(Err)?
    .map_err(Ok)?;
    permissions::restrict_permissions(dir)
        .map_err(|error| Ok(RowError::Store(error.to_string())))?;

    let mut shards = Vec::with_capacity(usize::from(options.shard_count) + 1);
    for id in (0..options.shard_count).map(ShardId).chain([ShardId::META]) {
        // The meta group is read at once, and on threads that must not wait.
        let may_defer = options.defers_verification && id != ShardId::META;
        match catch_panic("reading sled", || load(&rows, id, may_defer)).map_err(Err)? {
            Ok(loaded) => shards.push(Ok(loaded)),
            Err(RowError::Record(detail)) => shards.push(Err(detail)),
            Err(error @ (RowError::Full | RowError::Store(_))) => return Err(Ok(error)),
        }
    }
    Ok((rows, shards))
}

/// Removes page tables that sled started to write but did not rename. Otherwise sled would treat
/// one as the latest and report the whole store as corrupt.
fn remove_unfinished(dir: &Path) -> io::Result<()> {
    let files = match fs::read_dir(dir) {
        Ok(files) => files,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    for file in files {
        let path = file?.path();
        if path
            .extension()
            .is_some_and(|extension| extension == "generating")
        {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Detects that another process holds the lock, which is not corruption.
pub(super) fn is_in_use(reason: &str) -> bool {
    reason.contains("could not acquire lock")
}

pub(super) fn move_damaged_store(state_dir: &Path, dir: &Path) -> io::Result<PathBuf> {
    let mut numbers: Vec<u32> = Vec::new();
    for file in fs::read_dir(state_dir)? {
        let name = file?.file_name();
        let number = name.to_str().and_then(|name| name.strip_prefix("damaged-"));
        numbers.extend(number.and_then(|number| number.parse::<u32>().ok()));
    }
    numbers.sort_unstable();

    let damaged_dir = |number: u32| state_dir.join(format!("damaged-{number}"));
    let excess_count = (numbers.len() + 1).saturating_sub(DAMAGED_STORES_MAX);
    for number in numbers.iter().take(excess_count) {
        fs::remove_dir_all(damaged_dir(*number))?;
    }

    let target = damaged_dir(numbers.last().map_or(1, |last| last + 1));
    fs::rename(dir, &target)?;
    Ok(target)
}
