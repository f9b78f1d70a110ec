//! A file on its way in: one or many attachments of one event, one after the other, so that all of them cost one sync.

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
use umbel_core::events::{Attachment, FileId, Place};

use crate::{Media, MediaError, Pending, folder::cost, metrics::STORED, store::blocking};

/// What is collected of a stream before it is written.
const BUFFER_BYTES: usize = 128 << 10;
/// The disk is looked at again after so many bytes.
const LOOK_EVERY_BYTES: u64 = 1 << 20;

/// A file that is being written. Dropped, it leaves nothing. As a writer it blocks.
#[derive(Debug)]
pub struct Upload {
    media: Media,
    pending: Pending,
    file: File,
    bytes: u64,
    bytes_max: u64,
    /// What it has taken of the quota, and gives back unless it stays.
    reserved_bytes: u64,
    attachments: BTreeMap<String, Attachment>,
    /// The name of the attachment that is being written.
    current: Option<String>,
}

/// A durable file that no event holds yet. Dropped without [`Stored::settle`], its event is asked later whether it does.
#[derive(Debug)]
pub struct Stored {
    /// What is in it, by name.
    pub attachments: BTreeMap<String, Attachment>,
    media: Media,
    pending: Pending,
    is_settled: bool,
}

impl Upload {
    pub(crate) fn create(
        media: Media,
        pending: Pending,
        bytes_max: u64,
    ) -> Result<Self, MediaError> {
        media.0.check_disk(LOOK_EVERY_BYTES)?;
        Ok(Self {
            file: media.0.folder.create(pending.file.id)?,
            media,
            pending,
            bytes: 0,
            bytes_max,
            reserved_bytes: 0,
            attachments: BTreeMap::new(),
            current: None,
        })
    }

    /// What is written from now on is this attachment. Of two with one name the later counts.
    pub fn begin(&mut self, name: &str, content_type: &str) {
        let attachment = Attachment {
            file: self.pending.file,
            offset: self.bytes,
            size: 0,
            content_type: content_type.to_owned(),
        };
        self.attachments.insert(name.to_owned(), attachment);
        self.current = Some(name.to_owned());
    }

    /// How much was written.
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// What was written, from its beginning.
    pub fn reader(&self) -> Result<File, MediaError> {
        let path = self.media.0.folder.incoming(self.pending.file.id);
        Ok(File::open(path)?)
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), MediaError> {
        let (inner, after) = (&self.media.0, self.bytes + bytes.len() as u64);
        if after > self.bytes_max {
            return Err(MediaError::TooLarge(self.bytes_max));
        }
        if after / LOOK_EVERY_BYTES > self.bytes / LOOK_EVERY_BYTES {
            inner.check_disk(LOOK_EVERY_BYTES + bytes.len() as u64)?;
        }
        inner.reserve(cost(after).saturating_sub(self.reserved_bytes))?;
        self.reserved_bytes = self.reserved_bytes.max(cost(after));
        self.file.write_all(bytes)?;
        self.bytes = after;
        let current = self.current.as_ref();
        if let Some(attachment) = current.and_then(|name| self.attachments.get_mut(name)) {
            attachment.size = after - attachment.offset;
        }
        Ok(())
    }

    /// Writes these bytes, without blocking.
    pub async fn put(mut self, bytes: Bytes) -> Result<Self, MediaError> {
        blocking(move || self.append(&bytes).map(|()| self)).await
    }

    /// Writes all that a stream brings, and holds little of it in memory. It waits as long as the stream does.
    pub async fn receive<E>(
        mut self,
        stream: impl Stream<Item = Result<Bytes, E>>,
    ) -> Result<Self, MediaError> {
        let (mut stream, mut buffer) = (pin!(stream), Vec::new());
        while let Some(chunk) = stream.next().await.map(Result::ok) {
            buffer.extend_from_slice(&chunk.ok_or(MediaError::Incomplete)?);
            if buffer.len() >= BUFFER_BYTES {
                self = self.put(std::mem::take(&mut buffer).into()).await?;
            }
        }
        self.put(buffer.into()).await
    }

    /// Makes it durable, on the disk or in the bucket.
    pub async fn finish(self) -> Result<Stored, MediaError> {
        let (upload, stored) = blocking(move || self.keep()).await?;
        if stored.pending.file.place == Place::Bucket {
            let (client, file) = (upload.media.0.client()?, upload.reader()?);
            client.put(stored.id(), file, upload.bytes).await?;
        }
        counter!(STORED).increment(1);
        Ok(stored)
    }

    fn keep(mut self) -> Result<(Self, Stored), MediaError> {
        let folder = &self.media.0.folder;
        folder.mark(self.pending)?;
        let stored = Stored {
            attachments: std::mem::take(&mut self.attachments),
            media: self.media.clone(),
            pending: self.pending,
            is_settled: false,
        };
        if self.pending.file.place != Place::Bucket {
            folder.keep(stored.id(), &self.file)?;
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
        // Not there if it was kept; else the next start deletes what stays.
        drop(fs::remove_file(
            self.media.0.folder.incoming(self.pending.file.id),
        ));
        self.media.0.release(self.reserved_bytes);
    }
}

impl Stored {
    /// Its name.
    pub const fn id(&self) -> FileId {
        self.pending.file.id
    }

    /// Says whether an event holds it now. If none does, it is deleted.
    pub async fn settle(mut self, is_held: bool) {
        self.is_settled = self.media.settle(self.pending, is_held).await.is_ok();
    }
}

impl Drop for Stored {
    fn drop(&mut self) {
        if !self.is_settled {
            let since = (Instant::now(), self.pending);
            self.media.0.abandoned.lock().push(since);
        }
    }
}
