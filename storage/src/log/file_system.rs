//! The file system as raft-engine is to see it.
//!
//! raft-engine answers a full disk by beginning its next file, which then lies there empty while the writer goes on with
//! the one before. A crash later, what was allocated behind the end of that one is taken for damage in the middle of the
//! log. So it gets to hear of a full disk as of any other failed write: it cuts off what it wrote of the batch, and that
//! is all.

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
    space::{Space, is_refusal},
};

/// A file system under watch.
pub(super) struct Watched<F> {
    inner: Arc<F>,
    space: Arc<Space>,
}

impl<F> Watched<F> {
    pub(super) fn new(inner: &Arc<F>, space: &Arc<Space>) -> Self {
        Self {
            inner: Arc::clone(inner),
            space: Arc::clone(space),
        }
    }
}

/// A writer that notes refusals.
pub(super) struct Writer<W> {
    inner: W,
    space: Arc<Space>,
}

/// Notes a refused write, and keeps no word of it that raft-engine looks for.
fn noted(space: &Space, error: io::Error) -> io::Error {
    if !is_refusal(&error) {
        return error;
    }
    let plain = io::Error::from(error.kind());
    space.note_refusal(&plain);
    plain
}

impl<F: FileSystem> FileSystem for Watched<F> {
    type Handle = F::Handle;
    type Reader = F::Reader;
    type Writer = Writer<F::Writer>;

    fn create<P: AsRef<Path>>(&self, path: P) -> io::Result<F::Handle> {
        let path = path.as_ref();
        let handle = self
            .inner
            .create(path)
            .map_err(|error| noted(&self.space, error))?;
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
        let written = self.inner.write(bytes);
        written.map_err(|error| noted(&self.space, error))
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

    /// Allocates ahead, for speed only: not from the reserve.
    fn allocate(&mut self, offset: usize, size: usize) -> io::Result<()> {
        if self.space.admits(crate::space::Purpose::Command) {
            self.inner.allocate(offset, size)
        } else {
            Ok(())
        }
    }
}
