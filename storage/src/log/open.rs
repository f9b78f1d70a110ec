//! Opening the log: believe what is whole, cut off a torn end, refuse when acknowledged data is gone.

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
    file_system::Watched,
    files::{Closed, check_headers, remove_unused},
    high_water::HighWater,
    rewritten::Rewritten,
    view::View,
    writer::{KEY_CUT, KEY_FLUSH, NO_CUT, key_of},
};
use crate::{
    permissions,
    space::{Space, is_refusal},
};

/// Why the log does not open. Nothing was deleted.
#[derive(Debug, Error)]
pub enum OpenError {
    /// There is no room for what opening has to write. To be tried again when there is.
    #[error("log directory {}: the disk is full", path.display())]
    Full {
        /// What was being opened.
        path: PathBuf,
    },
    /// The file system refused.
    #[error("log directory {}", path.display())]
    Io {
        /// What was being opened.
        path: PathBuf,
        /// Why not.
        source: io::Error,
    },
    /// The files are damaged before their end, or the directory is in use.
    #[error("log in {} cannot be opened: {detail}", path.display())]
    Damaged {
        /// Where.
        path: PathBuf,
        /// What was found, with file and offset where known.
        detail: String,
    },
    /// The log is readable, but shorter than what was acknowledged.
    #[error(
        "log in {} has lost acknowledged data: it ends at flush {found}, but flush {expected} was durable; restore the \
         directory, or remove its file `high-water` to accept the loss and start with what is left",
        path.display()
    )]
    Lost {
        /// Where.
        path: PathBuf,
        /// The last flush known to be durable.
        expected: u64,
        /// The last flush found.
        found: u64,
    },
}

/// What was found.
pub(super) struct Recovered {
    pub(super) disk: Box<dyn Disk>,
    pub(super) high_water: HighWater,
    pub(super) rewritten: Rewritten,
    pub(super) flush: u64,
    pub(super) views: BTreeMap<GroupId, View>,
    pub(super) cuts: BTreeMap<GroupId, u64>,
    /// Nothing says how far the log has to reach: it is new, or somebody removed the mark.
    pub(super) is_loss_accepted: bool,
}

/// Opens or creates the log in `dir`. Whatever goes wrong after the system refused a write goes wrong for want of room.
pub(super) fn recover<F: FileSystem + 'static>(
    dir: &Path,
    sizes: Sizes,
    files: &Arc<F>,
    space: &Arc<Space>,
) -> Result<Recovered, OpenError> {
    let refusals = space.refusals();
    let files = Arc::new(Watched::new(files, space));
    recover_on(dir, sizes, &files).map_err(|error| {
        if let OpenError::Io { source, .. } = &error
            && is_refusal(source)
        {
            space.note_refusal(source);
        }
        if space.refusals() == refusals {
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
    files: &Arc<F>,
) -> Result<Recovered, OpenError> {
    let io_error = |source| OpenError::Io {
        path: dir.to_owned(),
        source,
    };
    let damaged = |detail| OpenError::Damaged {
        path: dir.to_owned(),
        detail,
    };
    let engine_dir = dir.join("engine");
    permissions::dir(&engine_dir)
        .and_then(|()| permissions::dir(dir))
        .map_err(io_error)?;
    let is_loss_accepted = !dir.join("high-water").exists();
    let (high_water, expected) = HighWater::open(&dir.join("high-water")).map_err(io_error)?;
    let rewritten = Rewritten::open(dir, &engine_dir).map_err(io_error)?;
    let name = engine_dir
        .to_str()
        .ok_or_else(|| damaged("path is not UTF-8".to_owned()))?;

    remove_unused(&engine_dir).map_err(io_error)?;
    check_headers(&engine_dir)
        .map_err(io_error)?
        .map_err(damaged)?;
    let mut guard = Closed::unfinished(dir, &engine_dir).map_err(io_error)?;
    let disk = match disk::open(name, sizes, Arc::clone(files), true) {
        Ok(disk) => disk,
        Err(reason) => {
            guard = Some(Closed::before_repair(dir, &engine_dir).map_err(io_error)?);
            let disk = disk::open(name, sizes, Arc::clone(files), false).map_err(damaged)?;
            tracing::info!(reason, "the Raft log was not closed: torn end truncated");
            disk
        },
    };
    if let Some(guard) = guard {
        guard.check().map_err(damaged)?;
        guard.finish().map_err(io_error)?;
    }
    // raft-engine makes its lock open to others, and its first file without a sync of the directory
    permissions::tighten(&engine_dir).map_err(io_error)?;
    for path in [&engine_dir, dir] {
        File::open(path)
            .and_then(|dir| dir.sync_all())
            .map_err(io_error)?;
    }
    rewritten.check().map_err(damaged)?;
    let found = number(disk.value(NODE_REGION, KEY_FLUSH));
    if found < expected {
        return Err(OpenError::Lost {
            path: dir.to_owned(),
            expected,
            found,
        });
    }
    let groups = disk.groups();
    let views = groups
        .iter()
        .map(|group| (*group, view_of(disk.as_ref(), *group)))
        .collect();
    let cuts = groups
        .into_iter()
        .filter_map(|group| Some((group, cut_of(disk.as_ref(), group)?)))
        .collect();
    Ok(Recovered {
        disk,
        high_water,
        rewritten,
        flush: found,
        views,
        cuts,
        is_loss_accepted,
    })
}

/// A group as it is on disk.
pub(super) fn view_of(disk: &dyn Disk, group: GroupId) -> View {
    let mut range = disk.span(group);
    if let Some(since) = cut_of(disk, group) {
        range.end = range.end.min(since).max(range.start);
    }
    let metas = Meta::iter().filter_map(|key| {
        let value = disk.value(region_of(group), key_of(key))?;
        Some((key, Bytes::from(value)))
    });
    View::recovered(range, metas.collect())
}

fn cut_of(disk: &dyn Disk, group: GroupId) -> Option<u64> {
    disk.value(region_of(group), KEY_CUT)
        .map(|value| number(Some(value)))
        .filter(|since| *since != NO_CUT)
}

fn number(value: Option<Vec<u8>>) -> u64 {
    let bytes = value.and_then(|value| value.try_into().ok());
    bytes.map_or(0, u64::from_le_bytes)
}
