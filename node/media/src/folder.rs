//! Layout of the media directory: `incoming/` while a file is written, then `files/HOUR/`. An empty
//! marker stays in `pending/` until an event is known to reference the file. All I/O here is
//! blocking.

use std::{
    collections::BTreeSet,
    fs::{self, DirEntry, File},
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use umbel_core::{
    events::{FileId, MediaFile, MediaLocation},
    ids::{NodeId, ShardId},
    time::Timestamp,
};

use crate::{MediaError, PendingFile};

const HOUR_MILLIS: u64 = 3_600_000;
/// Allocation unit of most file systems.
const BLOCK_BYTES: u64 = 4_096;

/// Returns the quota usage of a file of this length.
pub(crate) const fn allocated_bytes(bytes: u64) -> u64 {
    bytes.next_multiple_of(BLOCK_BYTES)
}

pub(crate) const fn hour_of(at: Timestamp) -> u64 {
    at.millis() / HOUR_MILLIS
}

pub(crate) struct Folder(pub(crate) PathBuf);

impl Folder {
    pub(crate) fn incoming_path(&self, id: FileId) -> PathBuf {
        self.0.join(format!("incoming/{id}"))
    }

    fn hour_dir(&self, hour: u64) -> PathBuf {
        self.0.join(format!("files/{hour}"))
    }

    pub(crate) fn file_path(&self, id: FileId) -> PathBuf {
        self.hour_dir(hour_of(id.at)).join(id.to_string())
    }

    fn marker_path(&self, pending: PendingFile) -> PathBuf {
        let location = match pending.file.location {
            MediaLocation::Node(_) => "disk",
            MediaLocation::Bucket => "s3",
        };
        let id = pending.file.id;
        let shard = pending.shard.0;
        self.0.join(format!("pending/{id}.{shard}.{location}"))
    }

    pub(crate) fn create(&self, id: FileId) -> io::Result<File> {
        create(&self.incoming_path(id))
    }

    pub(crate) fn create_marker(&self, pending: PendingFile) -> io::Result<()> {
        create(&self.marker_path(pending)).map(drop)
    }

    pub(crate) fn remove_marker(&self, pending: PendingFile) -> io::Result<()> {
        ignore_not_found(fs::remove_file(self.marker_path(pending)))
    }

    pub(crate) fn has_pending(&self) -> io::Result<bool> {
        Ok(!entries(&self.0.join("pending"))?.is_empty())
    }

    /// Syncs a file and durably renames it to its final path.
    pub(crate) fn persist(&self, id: FileId, file: &File) -> io::Result<()> {
        file.sync_all()?;
        let dir = self.hour_dir(hour_of(id.at));
        if !dir.is_dir() {
            fs::create_dir_all(&dir)?;
            for parent in dir.ancestors().skip(1).take(3) {
                File::open(parent)?.sync_all()?;
            }
        }
        fs::rename(self.incoming_path(id), self.file_path(id))?;
        File::open(dir)?.sync_all()
    }

    pub(crate) fn read(
        &self,
        id: FileId,
        offset: u64,
        length: usize,
    ) -> Result<Vec<u8>, MediaError> {
        let mut chunk = vec![0; length];
        let file = File::open(self.file_path(id));
        match file.and_then(|file| file.read_exact_at(&mut chunk, offset)) {
            Ok(()) => Ok(chunk),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(MediaError::Gone),
            Err(error) => Err(error.into()),
        }
    }

    /// Deletes a file and returns the bytes freed.
    pub(crate) fn delete(&self, id: FileId) -> io::Result<u64> {
        let path = self.file_path(id);
        let freed_bytes = fs::metadata(&path).and_then(|metadata| {
            fs::remove_file(&path)?;
            Ok(allocated_bytes(metadata.len()))
        });
        ignore_not_found(freed_bytes)
    }

    /// Deletes the files of all earlier hours and returns the bytes freed.
    pub(crate) fn delete_before(&self, hour: u64) -> io::Result<u64> {
        let mut freed_bytes = 0;
        for expired_hour in self
            .hours()?
            .into_iter()
            .filter(|expired_hour| *expired_hour < hour)
        {
            freed_bytes += self.measure(expired_hour, Timestamp::from_millis(u64::MAX))?;
            fs::remove_dir_all(self.hour_dir(expired_hour))?;
        }
        Ok(freed_bytes)
    }

    pub(crate) fn hours(&self) -> io::Result<Vec<u64>> {
        let dir_entries = entries(&self.0.join("files"))?.into_iter();
        let hours = dir_entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        Ok(hours.collect())
    }

    /// Lists the files that follow `after`, with their sizes.
    pub(crate) fn list(
        &self,
        after: Option<FileId>,
        limit: usize,
    ) -> io::Result<Vec<(FileId, u64)>> {
        let mut hours = self.hours()?;
        let mut files = Vec::new();
        hours.retain(|hour| Some(*hour) >= after.map(|id| hour_of(id.at)));
        hours.sort_unstable();

        for hour in hours {
            let entries = entries(&self.hour_dir(hour))?.into_iter();
            let ids = entries.filter_map(|entry| FileId::parse(entry.file_name().to_str()?));
            for id in ids.filter(|id| Some(*id) > after).collect::<BTreeSet<_>>() {
                let metadata = ignore_not_found(fs::metadata(self.file_path(id)).map(Some))?;
                files.extend(metadata.map(|metadata| (id, metadata.len())));
                if files.len() >= limit {
                    return Ok(files);
                }
            }
        }
        Ok(files)
    }

    /// Returns the quota usage of an hour's files that are older than `before`.
    pub(crate) fn measure(&self, hour: u64, before: Timestamp) -> io::Result<u64> {
        let allocated_size = |entry: &DirEntry| {
            let id = FileId::parse(entry.file_name().to_str()?)?;
            let bytes = entry.metadata().ok()?.len();
            (id.at < before).then(|| allocated_bytes(bytes))
        };
        Ok(entries(&self.hour_dir(hour))?
            .iter()
            .filter_map(allocated_size)
            .sum())
    }

    /// Deletes the partial uploads of the previous run and returns its pending files.
    pub(crate) fn recover(&self, node_id: NodeId) -> io::Result<Vec<PendingFile>> {
        ignore_not_found(fs::remove_dir_all(self.0.join("incoming")))?;

        let parse_marker = |entry: &DirEntry| {
            let name = entry.file_name();
            let mut parts = name.to_str()?.split('.');
            let id = FileId::parse(parts.next()?)?;
            let shard = ShardId(parts.next()?.parse().ok()?);
            let location = match parts.next()? {
                "s3" => MediaLocation::Bucket,
                _ => MediaLocation::Node(node_id),
            };
            let file = MediaFile { id, location };
            Some(PendingFile { file, shard })
        };

        let markers = entries(&self.0.join("pending"))?;
        Ok(markers.iter().filter_map(parse_marker).collect())
    }
}

/// Creates a file, and its directory on demand, so that a node without media has no media
/// directory.
fn create(path: &Path) -> io::Result<File> {
    File::create(path).or_else(|error| {
        fs::create_dir_all(path.parent().ok_or(error)?)?;
        File::create(path)
    })
}

fn entries(folder: &Path) -> io::Result<Vec<DirEntry>> {
    ignore_not_found(fs::read_dir(folder).and_then(Iterator::collect))
}

fn ignore_not_found<T: Default>(outcome: io::Result<T>) -> io::Result<T> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        other => other,
    }
}
