//! A shared suite for the disk and in-memory state stores, and disk-only tests.

mod buffer;
mod changes;
mod damage;
mod deferred;
mod full;
mod pinned;
mod rewrite;
mod suite;
mod tidy;

use std::path::{Path, PathBuf};

use parking_lot::{MappedRwLockReadGuard, RwLockReadGuard};

use super::{progress::Progress, rows::PROGRESS_TABLE, *};
use crate::{digest, memory::MemoryState};

const S: ShardId = ShardId(1);
const SHARDS: u16 = 4;

/// A state store that can simulate a crash.
trait CrashableState {
    fn state(&self) -> &dyn State;
    /// Simulates a crash and reopens the store.
    fn crash(&mut self);
}

struct Memory(MemoryState);

impl CrashableState for Memory {
    fn state(&self) -> &dyn State {
        &self.0
    }

    fn crash(&mut self) {
        self.0 = self.0.crash_copy();
    }
}

struct Disk {
    store: Option<StateStore>,
    home: tempfile::TempDir,
    boot_count: u32,
}

impl Disk {
    fn new() -> Self {
        let home = tempfile::tempdir().expect("temporary directory");
        let store = Some(open(&home.path().join("0")));
        Self {
            store,
            home,
            boot_count: 0,
        }
    }

    fn dir(&self) -> PathBuf {
        self.home.path().join(self.boot_count.to_string())
    }
}

impl CrashableState for Disk {
    fn state(&self) -> &dyn State {
        self.store.as_ref().expect("open")
    }

    fn crash(&mut self) {
        let old = self.dir();
        self.boot_count += 1;
        copy(&old, &self.dir());
        self.store = Some(open(&self.dir()));
        std::fs::remove_dir_all(&old).expect("removed");
    }
}

fn all_stores() -> Vec<Box<dyn CrashableState>> {
    vec![Box::new(Memory(MemoryState::new())), Box::new(Disk::new())]
}

fn options(dir: &Path) -> StateOptions {
    StateOptions {
        cache_bytes: 1 << 20,
        ..StateOptions::new(dir, SHARDS)
    }
}

fn open(dir: &Path) -> StateStore {
    let store = open_when_unlocked(&options(dir));
    store.use_new_formats();
    store
}

fn open_deferred(dir: &Path) -> StateStore {
    let options = StateOptions {
        defers_verification: true,
        ..options(dir)
    };
    open_when_unlocked(&options)
}

/// The threads of a closed sled can hold its lock for a moment.
fn open_when_unlocked(options: &StateOptions) -> StateStore {
    let started_at = std::time::Instant::now();
    loop {
        match StateStore::open(options) {
            Err(StateError::Io(reason)) if open::is_in_use(&reason) => {
                assert!(started_at.elapsed().as_secs() < 30, "{reason}");
                std::thread::yield_now();
            },
            store => return store.expect("opens"),
        }
    }
}

/// Gives direct row access, to simulate a crash between two sled operations.
fn raw(store: &StateStore) -> MappedRwLockReadGuard<'_, Rows> {
    RwLockReadGuard::map(store.rows.read(), |rows| rows.as_ref().expect("open"))
}

/// Unlike the memory of the process, this number does not depend on parallel tests.
fn bytes_read_by_thread() -> u64 {
    let text = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    text.split_whitespace().nth(1).unwrap().parse().unwrap()
}

fn put(key: &str, value: &str) -> Write {
    Write::put(Table::Shadow, key, value.into())
}

fn value(state: &dyn State, shard: ShardId, key: &str) -> Option<String> {
    let value = state
        .get(shard, Table::Shadow, key.as_bytes())
        .expect("sound");
    value.map(|value| String::from_utf8(value).expect("text"))
}

/// Every row of a shard.
fn all(state: &dyn State, shard: ShardId) -> Result<Vec<(Table, Pairs)>, ReadError> {
    let pairs = |table| {
        state
            .scan(shard, table, b"", None, usize::MAX)
            .map(|pairs| (table, pairs))
    };
    Table::ALL.into_iter().map(pairs).collect()
}

/// The digest of a shard, from its rows.
fn recomputed(state: &dyn State, shard: ShardId) -> crate::state::Digest {
    let mut sum = crate::state::Digest::default();
    for (table, pairs) in all(state, shard).expect("sound") {
        for (key, value) in pairs {
            sum = sum.plus(digest::hash_row(table as u8, &key, &value));
        }
    }
    sum
}

/// Copies a directory tree, as a crash now would leave it.
fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("created");
    for file in std::fs::read_dir(from).expect("readable") {
        let path = file.expect("readable").path();
        let target = to.join(path.file_name().expect("has a name"));
        if path.is_dir() {
            copy(&path, &target);
        } else {
            // sled may have renamed a temporary file meanwhile.
            match std::fs::copy(&path, &target) {
                Err(gone) if gone.kind() == std::io::ErrorKind::NotFound => {},
                copied => drop(copied.expect("copied")),
            }
        }
    }
}
