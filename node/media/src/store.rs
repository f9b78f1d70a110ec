//! The media of one node: its quota, and what is pending.

use std::{
    fmt, io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use metrics::{counter, gauge};
use parking_lot::Mutex;
use tokio::{task::spawn_blocking, time::Instant};
use umbel_core::{
    events::{FileId, MediaFile, Place},
    ids::{DeviceId, NodeId, ShardId},
    time::Timestamp,
};

use crate::{
    Bucket, MediaError, Upload,
    bucket::Client,
    folder::{Folder, hour_of},
    metrics::{BYTES, FULL},
};

/// Most bytes of one read: it is held in memory, and may go to another node as one message.
pub const CHUNK_BYTES_MAX: usize = 512 << 10;

/// A write whose asker gave up, or was killed, has reached the owner of its event by then, or never will.
const SETTLES_WITHIN: Duration = Duration::from_secs(15);

/// Where media go, and how much of them.
#[derive(Clone, Debug)]
pub struct Config {
    /// The folder of this node. With a bucket, files lie there only while they come.
    pub folder: PathBuf,
    /// How long a file is kept.
    pub keep: Duration,
    /// Most bytes in the folder.
    pub bytes_max: u64,
    /// Most bytes of one file.
    pub file_bytes_max: u64,
    /// What has to stay free on its disk.
    pub free_bytes_min: u64,
    /// Where new files go instead.
    pub bucket: Option<Bucket>,
}

/// What the store asks of the node.
pub trait Environment: Send + Sync + 'static {
    /// Wall time, as all nodes have it.
    fn now(&self) -> Timestamp;
    /// What is free on the disk of the folder.
    fn free_bytes(&self) -> u64;
}

/// A file of which it is not known whether an event holds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending {
    /// Which.
    pub file: MediaFile,
    /// Whose owner knows.
    pub shard: ShardId,
}

/// The media of this node. Cheap to clone.
#[derive(Clone)]
pub struct Media(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) config: Config,
    pub(crate) folder: Folder,
    pub(crate) client: Option<Client>,
    pub(crate) environment: Arc<dyn Environment>,
    pub(crate) me: NodeId,
    shards: u16,
    opened_at: Timestamp,
    /// Below zero while files are deleted that [`Media::measure`] has not met yet.
    used_bytes: AtomicI64,
    /// What is pending and in nobody's hands, and since when.
    pub(crate) abandoned: Mutex<Vec<(Instant, Pending)>>,
}

impl fmt::Debug for Media {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Media").finish_non_exhaustive()
    }
}

impl Media {
    /// Takes up the folder of a node in a cluster of so many shards. What was being written is deleted.
    pub fn open(
        config: Config,
        (me, shards): (NodeId, u16),
        environment: Arc<dyn Environment>,
    ) -> io::Result<Self> {
        let folder = Folder(config.folder.clone());
        let pending = folder.recover(me)?.into_iter();
        Ok(Self(Arc::new(Inner {
            client: config.bucket.clone().map(Client::new),
            abandoned: Mutex::new(pending.map(|one| (Instant::now(), one)).collect()),
            opened_at: environment.now(),
            used_bytes: AtomicI64::new(0),
            config,
            folder,
            environment,
            me,
            shards,
        })))
    }

    /// Counts what was there before the start; once. It may take minutes, and until then the quota allows too much.
    pub async fn measure(&self) -> Result<(), MediaError> {
        for hour in self.blocking(|inner| Ok(inner.folder.hours()?)).await? {
            let measure = move |inner: &Inner| Ok(inner.folder.measure(hour, inner.opened_at)?);
            self.0.add(signed(self.blocking(measure).await?));
        }
        Ok(())
    }

    /// What the files in the folder take.
    pub fn used_bytes(&self) -> u64 {
        u64::try_from(self.0.used_bytes.load(Ordering::Relaxed)).unwrap_or_default()
    }

    /// The node whose media these are.
    pub fn node(&self) -> NodeId {
        self.0.me
    }

    /// Where new files go.
    pub fn place(&self) -> Place {
        let bucket = self.0.client.as_ref();
        bucket.map_or(Place::Node(self.0.me), |_| Place::Bucket)
    }

    /// Most bytes of one file.
    pub fn file_bytes_max(&self) -> u64 {
        self.0.config.file_bytes_max
    }

    /// Begins a file for an event of a device. It may have so many bytes, and no more than the configuration allows.
    pub async fn upload(&self, device: &DeviceId, bytes_max: u64) -> Result<Upload, MediaError> {
        let id = FileId {
            at: self.0.environment.now(),
            nonce: rand::random(),
        };
        let pending = Pending {
            file: MediaFile {
                id,
                place: self.place(),
            },
            shard: ShardId::of(device.as_str(), self.0.shards),
        };
        let (media, bytes_max) = (self.clone(), bytes_max.min(self.file_bytes_max()));
        self.blocking(move |_| Upload::create(media, pending, bytes_max))
            .await
    }

    /// At most [`CHUNK_BYTES_MAX`] of a file that lies on this node or in the bucket.
    pub async fn read(
        &self,
        file: MediaFile,
        offset: u64,
        bytes: usize,
    ) -> Result<Bytes, MediaError> {
        if bytes > CHUNK_BYTES_MAX {
            return Err(MediaError::TooLarge(CHUNK_BYTES_MAX as u64));
        }
        match file.place {
            Place::Bucket => self.0.client()?.read(file.id, offset, bytes).await,
            Place::Node(node) if node != self.0.me => Err(MediaError::Away(node)),
            Place::Node(_) => {
                let read = move |inner: &Inner| inner.folder.read(file.id, offset, bytes);
                self.blocking(read).await.map(Bytes::from)
            },
        }
    }

    /// Deletes a file that lies on this node or in the bucket, if it is there.
    pub async fn delete(&self, file: MediaFile) -> Result<(), MediaError> {
        if file.place == Place::Bucket {
            return self.0.client()?.delete(file.id).await;
        }
        let delete = move |inner: &Inner| {
            inner.release(inner.folder.delete(file.id)?);
            Ok(())
        };
        self.blocking(delete).await
    }

    /// Deletes from the folder, by whole hours, what is over by an hour. Files are deleted one by one before that, when their
    /// events let them go: this is for those of which no event knows, as after a restore.
    pub async fn delete_expired(&self) -> Result<(), MediaError> {
        let keep = u64::try_from(self.0.config.keep.as_millis()).unwrap_or(u64::MAX);
        let oldest = self.0.environment.now().millis().saturating_sub(keep);
        let hour = hour_of(Timestamp::from_millis(oldest)).saturating_sub(1);
        let delete = move |inner: &Inner| {
            inner.release(inner.folder.delete_before(hour)?);
            Ok(())
        };
        self.blocking(delete).await
    }

    /// Files whose writers never learnt whether an event holds them, long enough ago for its owner to know.
    pub fn abandoned(&self) -> Vec<Pending> {
        let all = self.0.abandoned.lock();
        let due = all.iter().filter(|(at, _)| at.elapsed() >= SETTLES_WITHIN);
        due.map(|(_, pending)| *pending).collect()
    }

    /// Ends the doubt about a file: it stays if an event holds it.
    pub async fn settle(&self, pending: Pending, is_held: bool) -> Result<(), MediaError> {
        if !is_held {
            self.delete(pending.file).await?;
        }
        self.blocking(move |inner| Ok(inner.folder.unmark(pending)?))
            .await?;
        self.0.abandoned.lock().retain(|(_, one)| *one != pending);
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
    let done = spawn_blocking(work).await;
    done.unwrap_or_else(|ended| Err(MediaError::Io(ended.to_string())))
}

impl Inner {
    pub(crate) fn client(&self) -> Result<&Client, MediaError> {
        let unknown = || MediaError::Store("this node has no `media.s3_bucket`".to_owned());
        self.client.as_ref().ok_or_else(unknown)
    }

    /// Takes bytes of the quota.
    pub(crate) fn reserve(&self, bytes: u64) -> Result<(), MediaError> {
        if self.add(signed(bytes)) <= signed(self.config.bytes_max) {
            return Ok(());
        }
        self.release(bytes);
        Err(full("media files have reached `media.max_size`"))
    }

    pub(crate) fn release(&self, bytes: u64) {
        self.add(-signed(bytes));
    }

    /// Whether the disk has room for so many bytes more.
    pub(crate) fn check_disk(&self, bytes: u64) -> Result<(), MediaError> {
        if self.environment.free_bytes() >= self.config.free_bytes_min.saturating_add(bytes) {
            return Ok(());
        }
        Err(full(
            "the remaining disk space is reserved for devices and their shadows",
        ))
    }

    fn add(&self, bytes: i64) -> i64 {
        let used = self.used_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        #[expect(clippy::cast_precision_loss, reason = "exact up to petabytes")]
        gauge!(BYTES).set(used.max(0) as f64);
        used
    }
}

fn full(why: &'static str) -> MediaError {
    counter!(FULL).increment(1);
    MediaError::Full(why)
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
