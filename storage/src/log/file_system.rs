//! File system wrapper that hides disk-full errors from raft-engine.
//!
//! On a full disk, raft-engine creates its next file but keeps writing to the previous one. After a
//! crash, the preallocated tail of that file looks like corruption in the middle of the log. This
//! wrapper reports a generic write error instead, so raft-engine only truncates the partial batch.

use std::{
    fs::{self, Permissions},
    io::{self, Seek, SeekFrom, Write},
    os::unix::fs::PermissionsExt as _,
    path::Path,
    sync::Arc,
};

use raft_engine::env::{FileSystem, Permission, WriteExt};

use crate::{
    permissions::FILE_MODE,
    space::{DiskSpace, is_disk_unwritable},
};

/// A file system that reports rejected writes to the disk space monitor.
pub(super) struct MonitoredFileSystem<F> {
    inner: Arc<F>,
    space: Arc<DiskSpace>,
}

impl<F> MonitoredFileSystem<F> {
    pub(super) fn new(inner: &Arc<F>, space: &Arc<DiskSpace>) -> Self {
        Self {
            inner: Arc::clone(inner),
            space: Arc::clone(space),
        }
    }
}

/// A writer that reports rejected writes.
pub(super) struct Writer<W> {
    inner: W,
    space: Arc<DiskSpace>,
}

/// Records a rejected write and strips the error text that raft-engine matches on.
fn record_and_mask(space: &DiskSpace, error: io::Error) -> io::Error {
    if !is_disk_unwritable(&error) {
        return error;
    }
    let masked = io::Error::from(error.kind());
    space.record_rejected_write(&masked);
    masked
}

impl<F: FileSystem> FileSystem for MonitoredFileSystem<F> {
    type Handle = F::Handle;
    type Reader = F::Reader;
    type Writer = Writer<F::Writer>;

    fn create<P: AsRef<Path>>(&self, path: P) -> io::Result<F::Handle> {
        let path = path.as_ref();
        let handle = self
            .inner
            .create(path)
            .map_err(|error| record_and_mask(&self.space, error))?;
        fs::set_permissions(path, Permissions::from_mode(FILE_MODE))?;
        Ok(handle)
    }

    fn open<P: AsRef<Path>>(&self, path: P, permission: Permission) -> io::Result<F::Handle> {
        self.inner.open(path, permission)
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> io::Result<()> {
        self.inner.delete(path)
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        self.inner.rename(from, to)
    }

    fn new_reader(&self, handle: Arc<F::Handle>) -> io::Result<F::Reader> {
        self.inner.new_reader(handle)
    }

    fn new_writer(&self, handle: Arc<F::Handle>) -> io::Result<Self::Writer> {
        Ok(Writer {
            inner: self.inner.new_writer(handle)?,
            space: Arc::clone(&self.space),
        })
    }
}

impl<W: Write> Write for Writer<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let result = self.inner.write(bytes);
        result.map_err(|error| record_and_mask(&self.space, error))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<W: Seek> Seek for Writer<W> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.inner.seek(to)
    }
}

impl<W: WriteExt> WriteExt for Writer<W> {
    fn truncate(&mut self, offset: usize) -> io::Result<()> {
        self.inner.truncate(offset)
    }

    /// Preallocation is only an optimization, so it must not use the reserve.
    fn allocate(&mut self, offset: usize, size: usize) -> io::Result<()> {
        if self.space.admits(crate::space::WritePurpose::Command) {
            self.inner.allocate(offset, size)
        } else {
            Ok(())
        }
    }
}
