//! Thread-local buffers, lent to the connection that is being polled.

use std::cell::{Cell, RefCell};

use bytes::BytesMut;

/// Size of the per-thread read buffer, independent of the number of connections.
const READ_BYTES: usize = 64 * 1024;

/// A larger write buffer is freed instead of reused, so that one huge message does not pin memory.
const WRITE_KEEP_BYTES: usize = 256 * 1024;

thread_local! {
    static READ: RefCell<Option<Box<[u8]>>> = const { RefCell::new(None) };
    static WRITE: Cell<Option<BytesMut>> = const { Cell::new(None) };
}

/// The thread's read buffer, for the length of a call; a nested borrower gets one of its own.
pub(super) fn with_read_buffer<R>(run: impl FnOnce(&mut [u8]) -> R) -> R {
    let mut buffer = READ
        .with(|read| read.borrow_mut().take())
        .unwrap_or_else(|| vec![0; READ_BYTES].into_boxed_slice());
    let result = run(&mut buffer);
    READ.with(|read| *read.borrow_mut() = Some(buffer));
    result
}

/// Gives `buffer` the thread's memory if it has none of its own.
pub(super) fn lend_write_buffer(buffer: &mut BytesMut) {
    if buffer.capacity() == 0
        && let Some(spare_buffer) = WRITE.take()
    {
        *buffer = spare_buffer;
    }
}

/// Returns the buffer to the thread. Unwritten bytes move into an exactly sized buffer.
pub(super) fn reclaim_write_buffer(buffer: &mut BytesMut, written_bytes: &mut usize) {
    let unwritten = buffer.get(*written_bytes..).unwrap_or_default();
    let rest = if unwritten.is_empty() {
        BytesMut::new()
    } else {
        BytesMut::from(unwritten)
    };
    let mut thread_owned = std::mem::replace(buffer, rest);
    *written_bytes = 0;
    if thread_owned.capacity() <= WRITE_KEEP_BYTES {
        thread_owned.clear();
        WRITE.set(Some(thread_owned));
    }
}
