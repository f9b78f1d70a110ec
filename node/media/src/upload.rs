//! Uploads. The attachments of one event are concatenated into one file, so that they need only one
//! fsync.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write},
    pin::pin,
};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use metrics::counter;
use tokio::time::Instant;
use umbel_core::events::{Attachment, FileId, MediaLocation};

use crate::{
    Media, MediaError, PendingFile, folder::allocated_bytes, metrics::STORED, store::blocking,
};

/// Write buffer size for streams.
const BUFFER_BYTES: usize = 128 << 10;
/// Bytes written between checks of the free disk space.
const DISK_CHECK_INTERVAL_BYTES: u64 = 1 << 20;

/// A file being written. Dropping it deletes the file. The `Write` implementation blocks.
#[derive(Debug)]
pub struct Upload {
    media: Media,
    pending: PendingFile,
    file: File,
    written_bytes: u64,
    bytes_max: u64,
    /// Reserved quota. Released on drop unless the file stays on disk.
    reserved_bytes: u64,
    attachments: BTreeMap<String, Attachment>,
    /// The name of the attachment that is being written.
    current_attachment: Option<String>,
}

/// A durable file that no event references yet. If it is dropped without [`StoredFile::resolve`],
/// the event is checked later for a reference.
#[derive(Debug)]
pub struct StoredFile {
    pub attachments: BTreeMap<String, Attachment>,
    media: Media,
    pending: PendingFile,
    is_settled: bool,
}

impl Upload {
    pub(crate) fn create(
        media: Media,
        pending: PendingFile,
        bytes_max: u64,
    ) -> Result<Self, MediaError> {
        media.0.check_disk(DISK_CHECK_INTERVAL_BYTES)?;
        Ok(Self {
            file: media.0.folder.create(pending.file.id)?,
            media,
            pending,
            written_bytes: 0,
            bytes_max,
            reserved_bytes: 0,
            attachments: BTreeMap::new(),
            current_attachment: None,
        })
    }

    /// Starts a new attachment, which receives all subsequent writes. Replaces an earlier
    /// attachment with the same name.
    pub fn begin(&mut self, name: &str, content_type: &str) {
        let attachment = Attachment {
            file: self.pending.file,
            offset: self.written_bytes,
            size: 0,
            content_type: content_type.to_owned(),
        };
        self.attachments.insert(name.to_owned(), attachment);
        self.current_attachment = Some(name.to_owned());
    }

    /// Returns the number of bytes written.
    pub const fn bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Opens the written data for reading from the start.
    pub fn reader(&self) -> Result<File, MediaError> {
        let path = self.media.0.folder.incoming_path(self.pending.file.id);
        Ok(File::open(path)?)
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), MediaError> {
        let inner = &self.media.0;
        let new_size = self.written_bytes + bytes.len() as u64;
        if new_size > self.bytes_max {
            return Err(MediaError::TooLarge(self.bytes_max));
        }
        if new_size / DISK_CHECK_INTERVAL_BYTES > self.written_bytes / DISK_CHECK_INTERVAL_BYTES {
            inner.check_disk(DISK_CHECK_INTERVAL_BYTES + bytes.len() as u64)?;
        }

        inner.reserve(allocated_bytes(new_size).saturating_sub(self.reserved_bytes))?;
        self.reserved_bytes = self.reserved_bytes.max(allocated_bytes(new_size));
        self.file.write_all(bytes)?;
        self.written_bytes = new_size;

        let current = self.current_attachment.as_ref();
        if let Some(attachment) = current.and_then(|name| self.attachments.get_mut(name)) {
            attachment.size = new_size - attachment.offset;
        }
        Ok(())
    }

    /// Writes these bytes, without blocking.
    pub async fn put(mut self, bytes: Bytes) -> Result<Self, MediaError> {
        blocking(move || self.append(&bytes).map(|()| self)).await
    }

    /// Writes a whole stream with bounded memory. Has no timeout of its own.
    pub async fn receive<E>(
        mut self,
        stream: impl Stream<Item = Result<Bytes, E>>,
    ) -> Result<Self, MediaError> {
        let mut stream = pin!(stream);
        let mut buffer = Vec::new();
        while let Some(chunk) = stream.next().await.map(Result::ok) {
            buffer.extend_from_slice(&chunk.ok_or(MediaError::Incomplete)?);
            if buffer.len() >= BUFFER_BYTES {
                self = self.put(std::mem::take(&mut buffer).into()).await?;
            }
        }
        self.put(buffer.into()).await
    }

    /// Makes the file durable, on disk or in the bucket.
    pub async fn finish(self) -> Result<StoredFile, MediaError> {
        let (upload, stored) = blocking(move || self.persist()).await?;
        if stored.pending.file.location == MediaLocation::Bucket {
            let client = upload.media.0.client()?;
            let file = upload.reader()?;
            client.put(stored.id(), file, upload.written_bytes).await?;
        }
        counter!(STORED).increment(1);
        Ok(stored)
    }

    fn persist(mut self) -> Result<(Self, StoredFile), MediaError> {
        let folder = &self.media.0.folder;
        folder.create_marker(self.pending)?;
        let stored = StoredFile {
            attachments: std::mem::take(&mut self.attachments),
            media: self.media.clone(),
            pending: self.pending,
            is_settled: false,
        };

        // After the marker exists, so that a handover either sees the marker or stops this upload.
        self.media.0.check_not_leaving()?;
        if self.pending.file.location != MediaLocation::Bucket {
            folder.persist(stored.id(), &self.file)?;
            self.reserved_bytes = 0;
        }
        Ok((self, stored))
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.append(bytes).map_err(io::Error::other)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        // A persisted file is already gone from here. After any other failure, the next startup
        // deletes it.
        drop(fs::remove_file(
            self.media.0.folder.incoming_path(self.pending.file.id),
        ));
        self.media.0.release(self.reserved_bytes);
    }
}

impl StoredFile {
    pub const fn id(&self) -> FileId {
        self.pending.file.id
    }

    /// Records whether an event references the file, and deletes the file if none does.
    pub async fn resolve(mut self, is_referenced: bool) {
        self.is_settled = self
            .media
            .resolve_pending(self.pending, is_referenced)
            .await
            .is_ok();
    }
}

impl Drop for StoredFile {
    fn drop(&mut self) {
        if !self.is_settled {
            let entry = (Instant::now(), self.pending);
            self.media.0.abandoned.lock().push(entry);
        }
    }
}
