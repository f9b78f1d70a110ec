//! Snapshots as files: one per shard, replaced as a whole.

use std::{
    fs::{self, File},
    io::{self, BufReader, BufWriter, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};

use umbel_core::ids::ShardId;

use super::incoming::{self, Incoming};
use crate::{
    crash, permissions,
    snapshot::{self, Snapshot},
    space::is_disk_unwritable,
    state::{AppliedMark, StateError},
};

/// Bytes of a snapshot between two syncs. One sync of a whole large file would keep the disk busy
/// for seconds, and the Raft log of all shards would wait for it.
pub(super) const SYNC_BYTES: u64 = 8 << 20;

/// A transfer without progress for this time has ended.
const ABANDONED_AFTER: Duration = Duration::from_hours(1);

/// The directory of the snapshots.
#[derive(Debug)]
pub(super) struct Snapshots {
    dir: PathBuf,
    pub(super) incoming: Incoming,
}

impl Snapshots {
    pub(super) fn open(dir: PathBuf) -> io::Result<Self> {
        permissions::create_private_dir(&dir)?;
        for file in fs::read_dir(&dir)? {
            let path = file?.path();
            let extension = path.extension().unwrap_or_default();
            if extension == "tmp" || extension == incoming::EXTENSION {
                // Left by a crash before the rename, so it was never acknowledged.
                fs::remove_file(path)?;
            }
        }
        Ok(Self {
            incoming: Incoming::new(dir.clone()),
            dir,
        })
    }

    /// Deletes the files of abandoned transfers. Fails if a transfer may still run.
    pub(super) fn remove_abandoned(&self) -> io::Result<()> {
        for file in fs::read_dir(&self.dir)? {
            let path = file?.path();
            if path.extension().unwrap_or_default() == incoming::EXTENSION {
                let age = fs::metadata(&path)?.modified()?.elapsed();
                if age.unwrap_or_default() < ABANDONED_AFTER {
                    return Err(io::Error::other("a snapshot transfer is in progress"));
                }
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    fn path(&self, shard: ShardId) -> PathBuf {
        self.dir.join(format!("shard-{:05}.snapshot", shard.0))
    }

    /// Writes a snapshot through `fill` and replaces the old one atomically and durably.
    pub(super) fn replace(
        &self,
        shard: ShardId,
        mark: &AppliedMark,
        fill: impl FnOnce(&mut BufWriter<File>) -> Result<(), StateError>,
    ) -> Result<Snapshot, StateError> {
        let temp_path = self.dir.join(format!("shard-{:05}.tmp", shard.0));
        let outcome = self.write_and_rename(shard, &temp_path, fill);
        if outcome.is_err() {
            remove(&temp_path);
        }
        outcome.map(|path| Snapshot::in_file(shard, mark.clone(), path))
    }

    fn write_and_rename(
        &self,
        shard: ShardId,
        temp_path: &Path,
        fill: impl FnOnce(&mut BufWriter<File>) -> Result<(), StateError>,
    ) -> Result<PathBuf, StateError> {
        let mut out = BufWriter::new(permissions::create(temp_path).map_err(to_state_error)?);
        crash::point("snapshot.created");
        fill(&mut out)?;
        out.flush().map_err(to_state_error)?;
        crash::point("snapshot.written");
        out.get_ref().sync_all().map_err(to_state_error)?;

        let path = self.path(shard);
        crash::point("snapshot.synced");
        fs::rename(temp_path, &path).map_err(to_state_error)?;
        crash::point("snapshot.renamed");
        File::open(&self.dir)
            .and_then(|dir| dir.sync_all())
            .map_err(to_state_error)?;
        Ok(path)
    }

    /// Durably replaces the current snapshot with a received one.
    pub(super) fn adopt(&self, received: &Snapshot) -> Result<Snapshot, StateError> {
        let shard = received.shard;
        let received_path = received.path().ok_or_else(|| StateError::Snapshot {
            shard,
            detail: "the snapshot belongs to another store".to_owned(),
        })?;

        let path = self.path(shard);
        if received_path != path {
            crash::point("snapshot.received");
            fs::rename(received_path, &path).map_err(to_state_error)?;
            crash::point("snapshot.adopted");
            File::open(&self.dir)
                .and_then(|dir| dir.sync_all())
                .map_err(to_state_error)?;
        }
        Ok(Snapshot::in_file(shard, received.mark.clone(), path))
    }

    /// The shard's snapshot; only its header is checked here.
    pub(super) fn latest(&self, shard: ShardId) -> Result<Option<Snapshot>, StateError> {
        let path = self.path(shard);
        let file = match File::open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(to_state_error(error)),
        };
        let mark = snapshot::read_mark(&mut BufReader::new(file), shard)?;
        Ok(Some(Snapshot::in_file(shard, mark, path)))
    }

    /// Returns `true` if the stored snapshot is newer than `mark`. A corrupt snapshot is useless
    /// and never counts as newer.
    pub(super) fn is_newer(&self, shard: ShardId, mark: &AppliedMark) -> Result<bool, StateError> {
        match self.latest(shard) {
            Err(StateError::Snapshot { detail, .. }) => {
                tracing::warn!(%shard, detail, "replacing a damaged snapshot");
                Ok(false)
            },
            latest => Ok(latest?.is_some_and(|latest| latest.mark.index > mark.index)),
        }
    }

    /// Removes the shard's snapshot, durably.
    pub(super) fn remove(&self, shard: ShardId) -> Result<(), StateError> {
        match fs::remove_file(self.path(shard)) {
            Ok(()) => File::open(&self.dir)
                .and_then(|dir| dir.sync_all())
                .map_err(to_state_error),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(to_state_error(error)),
        }
    }

    /// Size of the shard's latest snapshot: about what the next one will need.
    pub(super) fn bytes_of(&self, shard: ShardId) -> u64 {
        fs::metadata(self.path(shard)).map_or(0, |metadata| metadata.len())
    }
}

/// Adds up the files in a directory. A missing directory is empty.
pub(super) fn dir_bytes(dir: &Path) -> u64 {
    let files = fs::read_dir(dir).into_iter().flatten().flatten();
    files
        .filter_map(|file| Some(file.metadata().ok()?.len()))
        .sum()
}

fn remove(path: &Path) {
    if let Err(error) = fs::remove_file(path) {
        tracing::debug!(path = %path.display(), %error, "cannot delete an unfinished snapshot");
    }
}

#[expect(
    clippy::needless_pass_by_value,
    reason = "signature required by `map_err`"
)]
pub(super) fn to_state_error(error: io::Error) -> StateError {
    if is_disk_unwritable(&error) {
        StateError::Full
    } else {
        StateError::Io(error.to_string())
    }
}
