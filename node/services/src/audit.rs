//! Makes entries durable: at once as a rule, and later where nobody can write now.

use std::{
    collections::VecDeque,
    hash::{BuildHasher, RandomState},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{MissedTickBehavior, interval, timeout},
};
use umbel_core::audit::{Entry, Refusals, Stamp};

use crate::Services;

/// How long a client waits for the entry of its change. Most failovers take longer, and its change is made.
const PATIENCE: Duration = Duration::from_secs(1);
/// How often what waits is tried again.
const RETRY_EVERY: Duration = Duration::from_secs(1);
/// Bytes of entries that wait to be written. They are some thousands.
const WAITING_BYTES_MAX: usize = 4 << 20;
/// Entries that are written at once.
const TOGETHER: usize = 64;

/// Entries of the audit log, by `result`: `written`, `late` (after their request was answered), `log` (only in the log of the
/// server).
pub const AUDIT_ENTRIES: &str = "umbel_http_audit_entries_total";

/// Entries on their way.
pub struct Journal {
    services: Arc<Services>,
    /// With `count` it names entries: no other run of a server has this number.
    origin: u64,
    count: AtomicU64,
    waiting: Mutex<Waiting>,
    refusals: Mutex<Refusals>,
}

#[derive(Default)]
struct Waiting {
    entries: VecDeque<Entry>,
    bytes: usize,
    /// Nobody tries again any more.
    is_over: bool,
}

impl Journal {
    pub fn start(services: Arc<Services>, stop: watch::Receiver<bool>) -> Arc<Self> {
        let journal = Arc::new(Self {
            services,
            origin: RandomState::new().hash_one(0),
            count: AtomicU64::new(0),
            waiting: Mutex::default(),
            refusals: Mutex::default(),
        });
        // Ends by itself when the server stops.
        drop(tokio::spawn(Arc::clone(&journal).run(stop)));
        journal
    }

    pub fn services(&self) -> &Services {
        &self.services
    }

    /// The name of an entry that is made now.
    pub fn stamp(&self) -> Stamp {
        Stamp {
            at: self.services.clock.wall(),
            origin: self.origin,
            number: self.count.fetch_add(1, Ordering::Relaxed),
        }
    }

    /// Returns when the entry is durable, or has to wait.
    pub async fn write(&self, entry: Entry) {
        if !self.services.fleet.has_audit_log() {
            return told(
                &entry,
                "audit entry not stored: the audit log requires release 0.2 on all nodes",
            );
        }
        let written = timeout(PATIENCE, self.services.fleet.note(vec![entry.clone()]));
        match written.await {
            Ok(Ok(())) => count_entries("written", 1),
            // Whether it was written may not be known: twice is once.
            Ok(Err(_)) | Err(_) => self.keep(entry),
        }
    }

    /// Sums a refusal with others of the same. Whoever is refused waits for nothing.
    pub fn refused(self: &Arc<Self>, entry: Entry) {
        let first = self.refusals.lock().add(entry);
        if let Some(entry) = first {
            let journal = Arc::clone(self);
            drop(tokio::spawn(async move { journal.write(entry).await }));
        }
    }

    fn keep(&self, entry: Entry) {
        let mut waiting = self.waiting.lock();
        if waiting.is_over || waiting.bytes > WAITING_BYTES_MAX {
            drop(waiting);
            return told(
                &entry,
                "cannot write the audit log: this entry is recorded only here",
            );
        }
        waiting.bytes += entry.weight();
        waiting.entries.push_back(entry);
    }

    async fn run(self: Arc<Self>, mut stop: watch::Receiver<bool>) {
        let mut ticks = interval(RETRY_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let is_over = tokio::select! {
                _ = ticks.tick() => false,
                _stopped = stop.wait_for(|stop| *stop) => true,
            };
            let now = (!is_over).then(|| self.services.clock.wall());
            let sums = self.refusals.lock().take(now);
            for sum in sums {
                self.keep(sum);
            }
            if is_over {
                drop(timeout(PATIENCE, self.catch_up()).await);
                return self.give_up();
            }
            self.catch_up().await;
        }
    }

    /// Writes what waits, until it is all written or one try fails.
    async fn catch_up(&self) {
        loop {
            let some: Vec<_> = {
                let waiting = self.waiting.lock();
                waiting.entries.iter().take(TOGETHER).cloned().collect()
            };
            if some.is_empty() || self.services.fleet.note(some.clone()).await.is_err() {
                return;
            }
            let mut waiting = self.waiting.lock();
            waiting.entries.drain(..some.len());
            waiting.bytes -= some.iter().map(Entry::weight).sum::<usize>();
            drop(waiting);
            count_entries("late", some.len());
        }
    }

    fn give_up(&self) {
        let mut waiting = self.waiting.lock();
        waiting.is_over = true;
        let left = std::mem::take(&mut waiting.entries);
        drop(waiting);
        for entry in left {
            told(
                &entry,
                "the node is stopping: this audit entry is recorded only here",
            );
        }
    }
}

/// Says in the server's log what the audit log does not hold.
fn told(entry: &Entry, why: &'static str) {
    count_entries("log", 1);
    let Entry {
        by,
        verb,
        kind,
        name,
        device,
        status,
        count,
        ..
    } = entry;
    let (name, device) = (name.as_deref(), device.as_deref());
    tracing::warn!(
        by,
        verb,
        kind,
        name,
        device,
        status,
        count,
        request = entry.request,
        address = entry.address.map(tracing::field::display),
        before = entry.before.as_deref(),
        after = entry.after.as_deref(),
        "{why}"
    );
}

/// Counts what became of entries of the audit log.
pub fn count_entries(result: &'static str, count: usize) {
    metrics::counter!(AUDIT_ENTRIES, "result" => result).increment(count as u64);
}
