//! Staging area for snapshots that are received in chunks.

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::{self, BufReader, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use parking_lot::Mutex;
use umbel_core::ids::ShardId;

use super::snapshots::{SYNC_BYTES, to_state_error};
use crate::{
    crash,
    permissions::FILE_MODE,
    snapshot::{self, Snapshot},
    state::StateError,
};

/// File extension of partial transfers. They are removed at startup.
pub(super) const EXTENSION: &str = "incoming";

/// Snapshot transfers in progress.
#[derive(Debug)]
pub(super) struct Incoming {
    dir: PathBuf,
    /// Current transfer ID per shard. The lock is not held during I/O: the caller serializes calls
    /// per shard, and shards must not block each other.
    transfer_ids: Mutex<BTreeMap<ShardId, u64>>,
}

impl Incoming {
    pub(super) fn new(dir: PathBuf) -> Self {
        Self {
            dir,
            transfer_ids: Mutex::default(),
        }
    }

    fn path(&self, shard: ShardId) -> PathBuf {
        self.dir.join(format!("shard-{:05}.{EXTENSION}", shard.0))
    }

    /// Starts or resumes a transfer and returns the number of bytes received.
    pub(super) fn begin(&self, shard: ShardId, transfer_id: u64) -> Result<u64, StateError> {
        let path = self.path(shard);
        let previous_id = self.transfer_ids.lock().insert(shard, transfer_id);
        if previous_id != Some(transfer_id) {
            remove(&path)?;
        }
        match fs::metadata(&path) {
            Ok(metadata) => Ok(metadata.len()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
            Err(error) => Err(to_state_error(error)),
        }
    }

    /// Appends a chunk if `offset` is the current end.
    pub(super) fn add(
        &self,
        shard: ShardId,
        transfer_id: u64,
        offset: u64,
        bytes: &[u8],
    ) -> Result<u64, StateError> {
        let received_bytes = self.begin(shard, transfer_id)?;
        if received_bytes != offset {
            return Ok(received_bytes);
        }

        let path = self.path(shard);
        let mut options = OpenOptions::new();
        let mut file = options
            .append(true)
            .create(true)
            .mode(FILE_MODE)
            .open(&path)
            .map_err(to_state_error)?;

        crash::point("snapshot.piece.before");
        if let Err(error) = file.write_all(bytes) {
            // Roll back a partial write so that the transfer can resume.
            file.set_len(offset).map_err(to_state_error)?;
            return Err(to_state_error(error));
        }
        crash::point("snapshot.piece.after");

        let end = offset + bytes.len() as u64;
        if end / SYNC_BYTES > offset / SYNC_BYTES
            && let Err(error) = file.sync_data()
        {
            // The kernel reports a failed sync only once, so the transfer must not resume.
            remove(&path)?;
            return Err(to_state_error(error));
        }
        Ok(end)
    }

    /// Checks all bytes and makes them durable.
    pub(super) fn check(&self, shard: ShardId, transfer_id: u64) -> Result<Snapshot, StateError> {
        self.begin(shard, transfer_id)?;
        let path = self.path(shard);
        let result = File::open(&path).map_err(to_state_error).and_then(|file| {
            let mark = snapshot::read(&mut BufReader::new(&file), shard, |_, _, _| Ok(()))?;
            file.sync_all().map_err(to_state_error)?;
            Ok(mark)
        });

        // The next transfer starts from scratch, even with the same ID.
        self.transfer_ids.lock().remove(&shard);
        match result {
            Ok(mark) => Ok(Snapshot::in_file(shard, mark, path)),
            Err(error) => {
                remove(&path)?;
                Err(error)
            },
        }
    }
}

fn remove(path: &Path) -> Result<(), StateError> {
    match fs::remove_file(path) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(to_state_error(error)),
    }
}
