//! Replaces libc's `getrandom` in the program that links this crate. That function seeds hash maps,
//! `rand`, and the branch order of tokio's `select!`. Never link this crate into a node.

use std::{
    hash::{DefaultHasher, Hasher as _},
    sync::atomic::{AtomicU64, Ordering},
};

static SEED: AtomicU64 = AtomicU64::new(0);
static POSITION: AtomicU64 = AtomicU64::new(0);

/// Restarts the stream of bytes. Threads that already have random state keep it.
pub fn seed(seed: u64) {
    SEED.store(seed, Ordering::Relaxed);
    POSITION.store(0, Ordering::Relaxed);
}

/// # Safety
///
/// `buffer` must be valid for writes of `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: u32) -> isize {
    for offset in 0..length {
        let mut hasher = DefaultHasher::new();
        hasher.write_u64(SEED.load(Ordering::Relaxed));
        hasher.write_u64(POSITION.fetch_add(1, Ordering::Relaxed));
        // SAFETY: `offset` is below `length`.
        unsafe { buffer.add(offset).write(hasher.finish().to_le_bytes()[0]) };
    }
    length.cast_signed()
}
