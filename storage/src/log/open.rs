//! Log recovery: truncates a torn tail, and fails if acknowledged data is missing.

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use raft_engine::env::FileSystem;
use strum::IntoEnumIterator as _;
use thiserror::Error;

use super::{
    GroupId, Meta,
    disk::{self, Disk, NODE_REGION, Sizes, region_of},
    file_system::MonitoredFileSystem,
    files::{RepairGuard, check_headers, remove_unused},
    high_water::HighWater,
    rewritten::RewriteMarker,
    view::View,
    writer::{KEY_FLUSH, KEY_TRUNCATION, NO_TRUNCATION, key_of},
};
use crate::{
    permissions,
    space::{DiskSpace, is_disk_unwritable},
};

/// A failure to open the log. Nothing was deleted.
#[derive(Debug, Error)]
pub enum OpenError {
    /// Recovery needs disk space. Retry once space is free.
    #[error("log directory {}: the disk is full", path.display())]
    Full { path: PathBuf },
    #[error("log directory {}", path.display())]
    Io { path: PathBuf, source: io::Error },
    /// The files are damaged before their end, or the directory is in use.
    #[error("log in {} cannot be opened: {detail}", path.display())]
    Damaged {
        path: PathBuf,
        /// Description, with file and offset if known.
        detail: String,
    },
    /// The log is readable, but shorter than what was acknowledged.
    #[error(
        "log in {} has lost acknowledged data: it ends at flush {found}, but flush {expected} was durable; restore the \
         directory, or remove its file `high-water` to accept the loss and start with what is left",
        path.display()
    )]
    Lost {
        path: PathBuf,
        /// The last flush known to be durable.
        expected: u64,
        /// The last flush found.
        found: u64,
    },
}

/// The result of recovery.
pub(super) struct Recovered {
    pub(super) disk: Box<dyn Disk>,
    pub(super) high_water: HighWater,
    pub(super) rewrite_marker: RewriteMarker,
    pub(super) flush_number: u64,
    pub(super) views: BTreeMap<GroupId, View>,
    pub(super) truncations: BTreeMap<GroupId, u64>,
    /// There is no high-water mark: the log is new, or the operator removed the file.
    pub(super) is_loss_accepted: bool,
}

/// Opens or creates the log in `dir`. Any failure after a rejected write is reported as a full
/// disk.
pub(super) fn recover<F: FileSystem + 'static>(
    dir: &Path,
    sizes: Sizes,
    file_system: &Arc<F>,
    space: &Arc<DiskSpace>,
) -> Result<Recovered, OpenError> {
    let rejections_before = space.rejected_write_count();
    let file_system = Arc::new(MonitoredFileSystem::new(file_system, space));
    recover_on(dir, sizes, &file_system).map_err(|error| {
        if let OpenError::Io { source, .. } = &error
            && is_disk_unwritable(source)
        {
            space.record_rejected_write(source);
        }
        if space.rejected_write_count() == rejections_before {
            return error;
        }
        tracing::warn!(%error, "cannot open the Raft log on a full disk: free some space");
        OpenError::Full {
            path: dir.to_owned(),
        }
    })
}

fn recover_on<F: FileSystem + 'static>(
    dir: &Path,
    sizes: Sizes,
    file_system: &Arc<F>,
) -> Result<Recovered, OpenError> {
    let io_error = |source| OpenError::Io {
        path: dir.to_owned(),
        source,
    };
    let damage_error = |detail| OpenError::Damaged {
        path: dir.to_owned(),
        detail,
    };

    let engine_dir = dir.join("engine");
    permissions::create_private_dir(&engine_dir)
        .and_then(|()| permissions::create_private_dir(dir))
        .map_err(io_error)?;
    let is_loss_accepted = !dir.join("high-water").exists();
    let (high_water, expected_flush_number) =
        HighWater::open(&dir.join("high-water")).map_err(io_error)?;
    let rewrite_marker = RewriteMarker::open(dir, &engine_dir).map_err(io_error)?;
    let engine_path = engine_dir
        .to_str()
        .ok_or_else(|| damage_error("path is not UTF-8".to_owned()))?;

    remove_unused(&engine_dir).map_err(io_error)?;
    check_headers(&engine_dir)
        .map_err(io_error)?
        .map_err(damage_error)?;

    let mut guard = RepairGuard::unfinished(dir, &engine_dir).map_err(io_error)?;
    let disk = match disk::open(engine_path, sizes, Arc::clone(file_system), true) {
        Ok(disk) => disk,
        Err(reason) => {
            guard = Some(RepairGuard::before_repair(dir, &engine_dir).map_err(io_error)?);
            let disk = disk::open(engine_path, sizes, Arc::clone(file_system), false)
                .map_err(damage_error)?;
            tracing::info!(reason, "the Raft log was not closed: torn end truncated");
            disk
        },
    };
    if let Some(guard) = guard {
        guard.check().map_err(damage_error)?;
        guard.finish().map_err(io_error)?;
    }

    // raft-engine creates its lock file with loose permissions, and its first file without a
    // directory sync.
    permissions::restrict_permissions(&engine_dir).map_err(io_error)?;
    for path in [&engine_dir, dir] {
        File::open(path)
            .and_then(|dir| dir.sync_all())
            .map_err(io_error)?;
    }

    rewrite_marker.check().map_err(damage_error)?;
    let flush_number = decode_u64(disk.value(NODE_REGION, KEY_FLUSH));
    if flush_number < expected_flush_number {
        return Err(OpenError::Lost {
            path: dir.to_owned(),
            expected: expected_flush_number,
            found: flush_number,
        });
    }

    let groups = disk.groups();
    let views = groups
        .iter()
        .map(|group| (*group, load_view(disk.as_ref(), *group)))
        .collect();
    let truncations = groups
        .into_iter()
        .filter_map(|group| Some((group, load_truncation(disk.as_ref(), group)?)))
        .collect();
    Ok(Recovered {
        disk,
        high_water,
        rewrite_marker,
        flush_number,
        views,
        truncations,
        is_loss_accepted,
    })
}

/// Loads a group's view from disk.
pub(super) fn load_view(disk: &dyn Disk, group: GroupId) -> View {
    let mut range = disk.span(group);
    if let Some(from_index) = load_truncation(disk, group) {
        range.end = range.end.min(from_index).max(range.start);
    }
    let metas = Meta::iter().filter_map(|key| {
        let value = disk.value(region_of(group), key_of(key))?;
        Some((key, Bytes::from(value)))
    });
    View::recovered(range, metas.collect())
}

fn load_truncation(disk: &dyn Disk, group: GroupId) -> Option<u64> {
    disk.value(region_of(group), KEY_TRUNCATION)
        .map(|value| decode_u64(Some(value)))
        .filter(|from_index| *from_index != NO_TRUNCATION)
}

fn decode_u64(value: Option<Vec<u8>>) -> u64 {
    let bytes = value.and_then(|value| value.try_into().ok());
    bytes.map_or(0, u64::from_le_bytes)
}
