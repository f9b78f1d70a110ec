//! The in-memory stores, with syncs that take time and crashes that lose unsynced writes.

use std::{
    collections::VecDeque,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{sync::Notify, time::sleep};
use umbel_core::ids::ShardId;
use umbel_storage::{
    State as _,
    log::{GroupId, GroupLog, LogError, Meta, SyncStats, WriteCallback},
    memory::{MemoryLog, MemoryState},
    space::WritePurpose,
};

use crate::trace;

type Change = Box<dyn Fn(&MemoryLog, WriteCallback) + Send>;

#[derive(Default)]
pub(crate) struct Disk {
    pub(crate) state: MemoryState,
    /// The log as readers see it. Its sync statistics set the duration of a sync.
    pub(crate) visible: MemoryLog,
    durable: MemoryLog,
    unsynced: Mutex<VecDeque<(Change, WriteCallback)>>,
    written: Notify,
    has_writer: AtomicBool,
}

impl Disk {
    /// Does the work of the log's writer thread. Until it runs, writes are durable immediately,
    /// because start-up blocks its thread on them.
    pub(crate) async fn sync_forever(self: Arc<Self>) {
        self.has_writer.store(true, Ordering::Relaxed);
        loop {
            self.written.notified().await;
            let count = self.unsynced.lock().len();
            if count > 0 {
                sleep(self.sync_stats().average + trace::random_millis(1..8)).await;
            }
            let synced: Vec<_> = self.unsynced.lock().drain(..count).collect();
            for (change, callback) in synced {
                change(&self.durable, callback);
            }
        }
    }

    pub(crate) fn set_sync_delay(&self, usual: Duration) {
        let is_slow = usual > Duration::from_secs(1);
        self.visible.set_sync_stats(SyncStats {
            average: usual,
            is_slow,
        });
    }

    /// Keeps a random prefix of the unsynced writes, and either the current state or its checkpoint.
    pub(crate) fn after_crash(&self) -> Arc<Self> {
        let (durable, unsynced) = (self.durable.crash_copy(), self.unsynced.lock());
        let surviving_writes = rand::random_range(0..=unsynced.len());
        for (change, _) in unsynced.iter().take(surviving_writes) {
            change(&durable, Box::new(drop));
        }
        trace::count(
            "fault: lost unsynced write",
            (unsynced.len() - surviving_writes) as u64,
        );
        if rand::random() {
            // A checkpoint of the memory store covers all shards.
            drop(self.state.checkpoint(ShardId::META));
        }
        Arc::new(Self {
            state: self.state.crash_copy(),
            visible: durable.crash_copy(),
            durable,
            ..Self::default()
        })
    }

    fn write(
        &self,
        callback: WriteCallback,
        change: impl Fn(&MemoryLog, WriteCallback) + Send + 'static,
    ) {
        let (sender, mut outcome) = tokio::sync::oneshot::channel();
        change(
            &self.visible,
            Box::new(|outcome| drop(sender.send(outcome))),
        );
        if let Ok(Err(error)) = outcome.try_recv() {
            return callback(Err(error));
        }
        if !self.has_writer.load(Ordering::Relaxed) {
            return change(&self.durable, callback);
        }
        self.unsynced.lock().push_back((Box::new(change), callback));
        self.written.notify_one();
    }
}

impl GroupLog for Disk {
    fn range(&self, group: GroupId) -> Range<u64> {
        self.visible.range(group)
    }

    fn read(
        &self,
        group: GroupId,
        range: Range<u64>,
        bytes_max: usize,
    ) -> Result<Vec<(u64, Bytes)>, LogError> {
        self.visible.read(group, range, bytes_max)
    }

    fn append(&self, group: GroupId, entries: Vec<(u64, Bytes)>, callback: WriteCallback) {
        self.write(callback, move |log, callback| {
            log.append(group, entries.clone(), callback);
        });
    }

    fn truncate(&self, group: GroupId, since: u64, callback: WriteCallback) {
        self.write(callback, move |log, callback| {
            log.truncate(group, since, callback);
        });
    }

    fn purge(&self, group: GroupId, last_index: u64, purged: Bytes, callback: WriteCallback) {
        self.write(callback, move |log, callback| {
            log.purge(group, last_index, purged.clone(), callback);
        });
    }

    fn meta(&self, group: GroupId, key: Meta) -> Option<Bytes> {
        self.visible.meta(group, key)
    }

    fn set_meta(&self, group: GroupId, key: Meta, value: Bytes, callback: WriteCallback) {
        self.write(callback, move |log, callback| {
            log.set_meta(group, key, value.clone(), callback);
        });
    }

    fn remove(&self, group: GroupId, callback: WriteCallback) {
        self.write(callback, move |log, callback| log.remove(group, callback));
    }

    fn admits(&self, purpose: WritePurpose) -> Result<(), LogError> {
        self.visible.admits(purpose)
    }

    fn sync_stats(&self) -> SyncStats {
        self.visible.sync_stats()
    }

    fn groups_to_purge(&self) -> Vec<GroupId> {
        Vec::new()
    }
}
