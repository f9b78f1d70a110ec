//! State shared by the log's threads: the group views and the write queue.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

use super::{
    GroupId, LogError, Meta, WriteCallback,
    disk::Disk,
    open::load_view,
    sync_latency::{self, SyncMonitor},
    view::View,
};
use crate::space::DiskSpace;

/// Maximum bytes per flush, so that one large append does not delay all others for long.
const FLUSH_BYTES_MAX: usize = 8 << 20;
/// Queue limit in bytes. Above it, appends block.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// Accounted overhead per request.
const REQUEST_BYTES: usize = 64;
/// Flushes start at least the commit latency divided by this number apart. A sync costs as much CPU
/// time as a connect, and a fast disk would otherwise get one for almost every entry.
const FLUSH_INTERVAL_DIVISOR: u32 = 10;
const FLUSH_INTERVAL_MAX: Duration = Duration::from_millis(8);

/// Handler for a permanent log failure. In production it exits the process.
pub type FatalHandler = Arc<dyn Fn(&str) + Send + Sync>;

pub(super) enum Change {
    Append(Vec<(u64, Bytes)>),
    Truncate(u64),
    Purge(u64, Bytes),
    Meta(Meta, Bytes),
    Remove,
}

impl Change {
    pub(super) fn bytes(&self) -> usize {
        REQUEST_BYTES
            + match self {
                Self::Append(entries) => entries.iter().map(|(_, data)| data.len()).sum(),
                Self::Purge(_, value) | Self::Meta(_, value) => value.len(),
                Self::Truncate(_) | Self::Remove => 0,
            }
    }
}

pub(super) struct Request {
    pub(super) group: GroupId,
    pub(super) change: Change,
    /// The view's truncation count at request time. If it has changed, the entries may have been
    /// replaced.
    pub(super) truncation_count: u64,
    pub(super) callback: WriteCallback,
}

#[derive(Default)]
struct Inner {
    views: BTreeMap<GroupId, View>,
    queue: VecDeque<Request>,
    queued_bytes: usize,
    failure: Option<String>,
    stopping: bool,
    flush_interval: Duration,
}

/// State shared between the writer thread and callers.
pub(super) struct Shared {
    pub(super) disk: Box<dyn Disk>,
    pub(super) space: Arc<DiskSpace>,
    pub(super) sync_monitor: SyncMonitor,
    /// Held during a write to `disk`, so that a rewrite can pause the writer.
    pub(super) write_lock: Mutex<()>,
    inner: Mutex<Inner>,
    has_work: Condvar,
    has_capacity: Condvar,
    stopped: Condvar,
    on_fatal: FatalHandler,
}

impl Shared {
    pub(super) fn new(
        disk: Box<dyn Disk>,
        space: Arc<DiskSpace>,
        views: BTreeMap<GroupId, View>,
        on_fatal: FatalHandler,
    ) -> Self {
        let inner = Mutex::new(Inner {
            views,
            ..Inner::default()
        });
        let has_work = Condvar::new();
        let has_capacity = Condvar::new();
        let stopped = Condvar::new();
        Self {
            disk,
            space,
            sync_monitor: SyncMonitor::default(),
            write_lock: Mutex::new(()),
            inner,
            has_work,
            has_capacity,
            stopped,
            on_fatal,
        }
    }

    /// Calls `f` with the group's view.
    pub(super) fn with_view<T>(&self, group: GroupId, f: impl FnOnce(&View) -> T) -> Option<T> {
        self.inner.lock().views.get(&group).map(f)
    }

    /// Makes a change visible and hands it to the writer.
    pub(super) fn request(&self, group: GroupId, change: Change, callback: WriteCallback) {
        let bytes = change.bytes();
        let mut inner = self.inner.lock();
        while inner.queued_bytes > QUEUE_BYTES_MAX && inner.failure.is_none() {
            self.has_capacity.wait(&mut inner);
        }

        let outcome = match &inner.failure {
            Some(reason) => Err(LogError::Failed(reason.clone())),
            None => inner.apply_to_view(group, &change),
        };
        if let Err(error) = outcome {
            drop(inner);
            return callback(Err(error));
        }

        let truncation_count = inner.views.get(&group).map_or(0, View::truncations);
        inner.queue.push_back(Request {
            group,
            change,
            truncation_count,
            callback,
        });
        inner.queued_bytes += bytes;
        drop(inner);
        self.has_work.notify_one();
    }

    pub(super) fn observe_commit(&self, latency: Duration) {
        self.inner.lock().flush_interval =
            (latency / FLUSH_INTERVAL_DIVISOR).min(FLUSH_INTERVAL_MAX);
    }

    /// Lets requests accumulate after a flush that took `elapsed`. The interval decays, because a
    /// node that leads no shard observes no commits.
    pub(super) fn wait_for_next_flush(&self, elapsed: Duration) {
        let mut inner = self.inner.lock();
        let interval = inner.flush_interval;
        inner.flush_interval = interval * 7 / 8;
        if let Some(remaining) = interval.checked_sub(elapsed) {
            self.stopped.wait_for(&mut inner, remaining);
        }
    }

    /// Lets the writer finish what is queued and end.
    pub(super) fn stop(&self) {
        self.inner.lock().stopping = true;
        self.has_work.notify_all();
        self.stopped.notify_all();
    }

    pub(super) fn is_stopping(&self) -> bool {
        let inner = self.inner.lock();
        inner.stopping || inner.failure.is_some()
    }

    pub(super) fn check_not_failed(&self) -> Result<(), LogError> {
        let failure = self.inner.lock().failure.clone();
        failure.map_or(Ok(()), |reason| Err(LogError::Failed(reason)))
    }

    /// Waits up to `timeout` for shutdown.
    pub(super) fn wait_for_stop(&self, timeout: Duration) {
        let mut inner = self.inner.lock();
        if !inner.stopping && inner.failure.is_none() {
            self.stopped.wait_for(&mut inner, timeout);
        }
    }

    /// Fails the log permanently: stops acknowledging writes and calls the fatal handler.
    pub(super) fn fail(&self, reason: &str) {
        let mut inner = self.inner.lock();
        if inner.failure.is_some() {
            return;
        }

        inner.failure = Some(reason.to_owned());
        let waiting = mem::take(&mut inner.queue);
        inner.queued_bytes = 0;
        drop(inner);

        for waiting in [&self.has_work, &self.has_capacity, &self.stopped] {
            waiting.notify_all();
        }
        tracing::error!(
            reason,
            "the Raft log failed: no more writes are acknowledged, and the node must stop"
        );
        (self.on_fatal)(reason);
        for request in waiting {
            (request.callback)(Err(LogError::Failed(reason.to_owned())));
        }
    }

    /// Waits for the next batch of requests. Returns an empty batch to probe a slow disk, and
    /// `None` on shutdown or failure.
    pub(super) fn next_batch(&self) -> Option<Vec<Request>> {
        let mut inner = self.inner.lock();
        while inner.queue.is_empty() {
            if inner.stopping || inner.failure.is_some() {
                return None;
            }
            if !self.sync_monitor.stats(Instant::now()).is_slow {
                self.has_work.wait(&mut inner);
            } else if self
                .has_work
                .wait_for(&mut inner, sync_latency::PROBE_INTERVAL)
                .timed_out()
            {
                return Some(Vec::new());
            }
        }
        if inner.failure.is_some() {
            return None;
        }

        let mut batch = Vec::with_capacity(inner.queue.len());
        let mut batch_bytes = 0;
        while let Some(request) = inner.queue.front() {
            batch_bytes += request.change.bytes();
            if batch_bytes > FLUSH_BYTES_MAX && !batch.is_empty() {
                batch_bytes -= request.change.bytes();
                break;
            }
            batch.extend(inner.queue.pop_front());
        }

        inner.queued_bytes = inner.queued_bytes.saturating_sub(batch_bytes);
        drop(inner);
        self.has_capacity.notify_all();
        Some(batch)
    }
}

impl Shared {
    /// Records a flush. Each item is a group, its exclusive end index and its truncation count at
    /// request time.
    pub(super) fn mark_durable(&self, flushed: impl Iterator<Item = (GroupId, u64, u64)>) {
        let mut inner = self.inner.lock();
        for (group, end_index, truncation_count) in flushed {
            if let Some(view) = inner.views.get_mut(&group) {
                view.mark_durable_below(end_index, truncation_count);
            }
        }
    }

    /// Rolls back these groups and all queued requests after a full disk. Returns the queued
    /// callbacks.
    pub(super) fn roll_back(&self, groups: impl Iterator<Item = GroupId>) -> Vec<WriteCallback> {
        let mut inner = self.inner.lock();
        let queued = mem::take(&mut inner.queue);
        inner.queued_bytes = 0;
        for group in groups.chain(queued.iter().map(|request| request.group)) {
            inner
                .views
                .insert(group, load_view(self.disk.as_ref(), group));
        }
        drop(inner);
        self.has_capacity.notify_all();
        queued.into_iter().map(|request| request.callback).collect()
    }
}

impl Inner {
    fn apply_to_view(&mut self, group: GroupId, change: &Change) -> Result<(), LogError> {
        let view = self.views.entry(group).or_default();
        match change {
            Change::Append(entries) => view.append(group, entries)?,
            Change::Truncate(from_index) => view.truncate(*from_index),
            Change::Purge(last_index, purge_meta) => {
                view.purge(*last_index);
                view.set_meta(Meta::Purged, purge_meta.clone());
            },
            Change::Meta(key, value) => view.set_meta(*key, value.clone()),
            Change::Remove => view.clear(),
        }
        Ok(())
    }
}
