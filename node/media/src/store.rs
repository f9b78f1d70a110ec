//! The media store of one node, with its quota and pending files.

use std::{
    fmt, io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use metrics::{counter, gauge};
use parking_lot::Mutex;
use tokio::{task::spawn_blocking, time::Instant};
use umbel_core::{
    events::{FileId, MediaFile, MediaLocation},
    ids::{DeviceId, NodeId, ShardId},
    time::Timestamp,
};

use crate::{
    Bucket, MediaError, Upload,
    bucket::{Client, object_key},
    folder::{Folder, hour_of},
    metrics::{BYTES, FULL},
};

/// Maximum size of one read. The data is buffered in memory and may be sent to another node as one
/// message.
pub const CHUNK_BYTES_MAX: usize = 512 << 10;

/// Time after which the write of a canceled or crashed caller has either reached the event's shard
/// owner or never will.
const PENDING_GRACE_PERIOD: Duration = Duration::from_secs(15);

/// Location and limits of the media store.
#[derive(Clone, Debug)]
pub struct Config {
    /// Local directory. With a bucket, it holds only uploads in progress.
    pub folder: PathBuf,
    /// Retention period of files.
    pub retention: Duration,
    /// Size limit of the directory.
    pub bytes_max: u64,
    pub file_bytes_max: u64,
    /// Disk space that must stay free.
    pub free_bytes_min: u64,
    /// If set, new files are stored in this bucket.
    pub bucket: Option<Bucket>,
}

impl Config {
    /// Returns the path of a file on the local disk.
    pub fn path_of(&self, id: FileId) -> PathBuf {
        Folder(self.folder.clone()).file_path(id)
    }
}

/// Clock and disk information that the node provides.
pub trait Environment: Send + Sync + 'static {
    /// Returns the cluster's wall-clock time.
    fn now(&self) -> Timestamp;
    /// Returns the free space on the disk of the media directory.
    fn free_bytes(&self) -> u64;
}

/// A file that is not yet known to be referenced by an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingFile {
    pub file: MediaFile,
    /// The shard that stores the event.
    pub shard: ShardId,
}

/// The media store of this node. Cheap to clone.
#[derive(Clone)]
pub struct Media(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) config: Config,
    pub(crate) folder: Folder,
    pub(crate) bucket_client: Option<Client>,
    pub(crate) environment: Arc<dyn Environment>,
    pub(crate) node_id: NodeId,
    shard_count: u16,
    opened_at: Timestamp,
    /// Can be negative if files are deleted before [`Media::measure`] has counted them.
    used_bytes: AtomicI64,
    is_leaving: AtomicBool,
    /// Pending files whose uploader is gone, with the time of abandonment.
    pub(crate) abandoned: Mutex<Vec<(Instant, PendingFile)>>,
}

impl fmt::Debug for Media {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Media").finish_non_exhaustive()
    }
}

impl Media {
    /// Opens the store and deletes partial uploads. `shard_count` is the cluster's shard count.
    pub fn open(
        config: Config,
        node_id: NodeId,
        shard_count: u16,
        environment: Arc<dyn Environment>,
    ) -> io::Result<Self> {
        let folder = Folder(config.folder.clone());
        let pending = folder.recover(node_id)?.into_iter();
        Ok(Self(Arc::new(Inner {
            bucket_client: config.bucket.clone().map(Client::new),
            abandoned: Mutex::new(pending.map(|file| (Instant::now(), file)).collect()),
            opened_at: environment.now(),
            used_bytes: AtomicI64::new(0),
            is_leaving: AtomicBool::new(false),
            config,
            folder,
            environment,
            node_id,
            shard_count,
        })))
    }

    /// Counts the files from before startup against the quota. Call it once. It can take minutes,
    /// during which the quota allows too much.
    pub async fn measure(&self) -> Result<(), MediaError> {
        for hour in self.blocking(|inner| Ok(inner.folder.hours()?)).await? {
            let measure = move |inner: &Inner| Ok(inner.folder.measure(hour, inner.opened_at)?);
            self.0
                .add_used_bytes(saturating_i64(self.blocking(measure).await?));
        }
        Ok(())
    }

    /// Returns the disk usage of the local files.
    pub fn used_bytes(&self) -> u64 {
        u64::try_from(self.0.used_bytes.load(Ordering::Relaxed)).unwrap_or_default()
    }

    pub fn node(&self) -> NodeId {
        self.0.node_id
    }

    /// Returns the storage location for new files.
    pub fn storage_location(&self) -> MediaLocation {
        let bucket = self.0.bucket_client.as_ref();
        bucket.map_or(MediaLocation::Node(self.0.node_id), |_| {
            MediaLocation::Bucket
        })
    }

    pub fn file_bytes_max(&self) -> u64 {
        self.0.config.file_bytes_max
    }

    /// Starts an upload for an event of `device`. Both `bytes_max` and the configured limit bound
    /// its size.
    pub async fn upload(&self, device: &DeviceId, bytes_max: u64) -> Result<Upload, MediaError> {
        let now = self.0.environment.now();
        let bytes_max = bytes_max.min(self.file_bytes_max());
        self.create(device, now, bytes_max).await
    }

    /// Starts a copy of another node's file. The copy expires at the same time as the original.
    pub async fn upload_copy(
        &self,
        device: &DeviceId,
        source: FileId,
    ) -> Result<Upload, MediaError> {
        self.create(device, source.at, u64::MAX).await
    }

    async fn create(
        &self,
        device: &DeviceId,
        created_at: Timestamp,
        bytes_max: u64,
    ) -> Result<Upload, MediaError> {
        self.0.check_not_leaving()?;

        let id = FileId {
            at: created_at,
            nonce: rand::random(),
        };
        let pending = PendingFile {
            file: MediaFile {
                id,
                location: self.storage_location(),
            },
            shard: ShardId::for_key(device.as_str(), self.0.shard_count),
        };

        let media = self.clone();
        self.blocking(move |_| Upload::create(media, pending, bytes_max))
            .await
    }

    /// Rejects or accepts new files. If [`Self::has_pending`] is false afterwards, no event can get
    /// another reference to a file of this node.
    pub fn set_leaving(&self, is_leaving: bool) {
        self.0.is_leaving.store(is_leaving, Ordering::SeqCst);
    }

    /// Returns whether the outcome of an upload is still unknown.
    pub async fn has_pending(&self) -> Result<bool, MediaError> {
        self.blocking(|inner| Ok(inner.folder.has_pending()?)).await
    }

    /// Returns whether the local disk may have files. It is reliable before [`Self::measure`] ends.
    pub async fn has_files(&self) -> Result<bool, MediaError> {
        self.blocking(|inner| Ok(!inner.folder.hours()?.is_empty()))
            .await
    }

    /// Lists the next local files with their sizes, oldest first. The list is empty at the end.
    pub async fn list(
        &self,
        after: Option<FileId>,
        limit: usize,
    ) -> Result<Vec<(FileId, u64)>, MediaError> {
        self.blocking(move |inner| Ok(inner.folder.list(after, limit)?))
            .await
    }

    /// Reads at most [`CHUNK_BYTES_MAX`] bytes of a file on this node or in the bucket.
    pub async fn read(
        &self,
        file: MediaFile,
        offset: u64,
        length: usize,
    ) -> Result<Bytes, MediaError> {
        if length > CHUNK_BYTES_MAX {
            return Err(MediaError::TooLarge(CHUNK_BYTES_MAX as u64));
        }
        match file.location {
            MediaLocation::Bucket => self.0.client()?.read(file.id, offset, length).await,
            MediaLocation::Node(node) if node != self.0.node_id => {
                Err(MediaError::NodeUnreachable(node))
            },
            MediaLocation::Node(_) => {
                let read = move |inner: &Inner| inner.folder.read(file.id, offset, length);
                self.blocking(read).await.map(Bytes::from)
            },
        }
    }

    /// Deletes a file from this node or the bucket. Idempotent.
    pub async fn delete(&self, file: MediaFile) -> Result<(), MediaError> {
        if file.location == MediaLocation::Bucket {
            return self.0.client()?.delete(&object_key(file.id)).await;
        }
        let delete = move |inner: &Inner| {
            inner.release(inner.folder.delete(file.id)?);
            Ok(())
        };
        self.blocking(delete).await
    }

    /// Deletes the hour directories that expired at least an hour ago. Files are normally deleted
    /// earlier, when their events release them. This sweep catches orphans, for example after a
    /// restore.
    pub async fn delete_expired(&self) -> Result<(), MediaError> {
        let retention_millis =
            u64::try_from(self.0.config.retention.as_millis()).unwrap_or(u64::MAX);
        let cutoff_millis = self
            .0
            .environment
            .now()
            .millis()
            .saturating_sub(retention_millis);
        let cutoff_hour = hour_of(Timestamp::from_millis(cutoff_millis)).saturating_sub(1);
        let delete = move |inner: &Inner| {
            inner.release(inner.folder.delete_before(cutoff_hour)?);
            Ok(())
        };
        self.blocking(delete).await
    }

    /// Returns the pending files that were abandoned long enough ago for the shard owner to know
    /// whether an event references them.
    pub fn abandoned(&self) -> Vec<PendingFile> {
        let abandoned = self.0.abandoned.lock();
        let due = abandoned
            .iter()
            .filter(|(abandoned_at, _)| abandoned_at.elapsed() >= PENDING_GRACE_PERIOD);
        due.map(|(_, pending)| *pending).collect()
    }

    /// Resolves a pending file: keeps it if an event references it, otherwise deletes it.
    pub async fn resolve_pending(
        &self,
        pending: PendingFile,
        is_referenced: bool,
    ) -> Result<(), MediaError> {
        if !is_referenced {
            self.delete(pending.file).await?;
        }
        self.blocking(move |inner| Ok(inner.folder.remove_marker(pending)?))
            .await?;
        self.0.abandoned.lock().retain(|(_, file)| *file != pending);
        Ok(())
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Inner) -> Result<T, MediaError> + Send + 'static,
    ) -> Result<T, MediaError> {
        let inner = Arc::clone(&self.0);
        blocking(move || work(&inner)).await
    }
}

pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, MediaError> + Send + 'static,
) -> Result<T, MediaError> {
    let result = spawn_blocking(work).await;
    result.unwrap_or_else(|error| Err(MediaError::Io(error.to_string())))
}

impl Inner {
    pub(crate) fn client(&self) -> Result<&Client, MediaError> {
        let no_bucket = || MediaError::Store("this node has no `media.s3_bucket`".to_owned());
        self.bucket_client.as_ref().ok_or_else(no_bucket)
    }

    pub(crate) fn check_not_leaving(&self) -> Result<(), MediaError> {
        if self.is_leaving.load(Ordering::SeqCst) {
            return Err(MediaError::Leaving(self.node_id));
        }
        Ok(())
    }

    /// Reserves quota.
    pub(crate) fn reserve(&self, bytes: u64) -> Result<(), MediaError> {
        if self.add_used_bytes(saturating_i64(bytes)) <= saturating_i64(self.config.bytes_max) {
            return Ok(());
        }
        self.release(bytes);
        Err(storage_full_error(
            "media files have reached `media.max_size`",
        ))
    }

    pub(crate) fn release(&self, bytes: u64) {
        self.add_used_bytes(-saturating_i64(bytes));
    }

    /// Checks that the disk has space for `bytes` more.
    pub(crate) fn check_disk(&self, bytes: u64) -> Result<(), MediaError> {
        if self.environment.free_bytes() >= self.config.free_bytes_min.saturating_add(bytes) {
            return Ok(());
        }
        Err(storage_full_error(
            "the remaining disk space is reserved for devices and their shadows",
        ))
    }

    fn add_used_bytes(&self, bytes: i64) -> i64 {
        let used = self.used_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        #[expect(clippy::cast_precision_loss, reason = "exact up to petabytes")]
        gauge!(BYTES).set(used.max(0) as f64);
        used
    }
}

fn storage_full_error(reason: &'static str) -> MediaError {
    counter!(FULL).increment(1);
    MediaError::Full(reason)
}

fn saturating_i64(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
