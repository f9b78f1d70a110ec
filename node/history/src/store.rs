//! A node's history store: a handle, a bounded queue and the writer thread.

use std::{
    io,
    path::PathBuf,
    sync::Arc,
    thread::{self, JoinHandle},
    time::Duration,
};

use metrics::counter;
use parking_lot::{Condvar, Mutex, RwLock};
use umbel_core::{
    streams::{ErasureLog, NotStored, OnStored, Readings},
    supervision::run_critical,
    time::Timestamp,
};

use crate::{
    codec::{batch::Batch, column::Number},
    event::{Event, Kind},
    files::{Folder, Part, numbered_entries},
    head::Head,
    metrics::{DROPPED, QUEUE_FULL},
    path::{RESTORED, store_root},
    purge::PurgeProgress,
    query::{Query, QueryResult},
    read,
    write::Writer,
};

/// Queue limit per table: about twenty seconds at 33,000 reports per second.
const QUEUE_BYTES_MAX: usize = 32 << 20;
/// Batching delay after each write cycle. A caller that waits for its records ends the delay.
const LINGER: Duration = Duration::from_millis(20);
/// Maximum time that a query waits for journal replay after startup.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(3);
/// The end of the year 9999. Later times are clamped to it.
pub(crate) const TIME_MAX: u64 = 253_402_300_799_999;

/// Location, retention and size limits of the history.
#[derive(Clone, Debug)]
pub struct Config {
    /// Created on the first write.
    pub folder: PathBuf,
    /// Retention of raw samples, counted from their arrival.
    pub keep_raw: Duration,
    /// Retention of hourly rollups.
    pub keep_hourly: Duration,
    /// Retention of presence changes and other events.
    pub keep_events: Duration,
    /// Maximum total size of the files.
    pub bytes_max: u64,
    /// The history gives up space when the disk has less than this free.
    pub free_bytes_min: u64,
    /// Memory limit for unflushed samples. A lower limit produces smaller chunks, which use more
    /// disk space.
    pub memory_bytes_max: usize,
}

impl Config {
    pub(crate) fn check_space(
        &self,
        environment: &dyn Environment,
        required_bytes: u64,
    ) -> io::Result<()> {
        let usable_bytes = environment.free_bytes().saturating_sub(self.free_bytes_min);
        if required_bytes > usable_bytes {
            let reason = format!(
                "the history needs {required_bytes} bytes, and the disk has {usable_bytes} to spare"
            );
            return Err(io::Error::new(io::ErrorKind::StorageFull, reason));
        }
        Ok(())
    }

    pub(crate) const fn retention(&self, part: Part) -> Duration {
        match part {
            Part::Samples => self.keep_raw,
            Part::Hourly => self.keep_hourly,
            Part::Changes | Part::Events => self.keep_events,
        }
    }
}

/// Source of time and free disk space. Tests provide their own.
pub trait Environment: Send + Sync + 'static {
    /// Returns the wall time of the clock that timestamps arrivals.
    fn now(&self) -> Timestamp;
    /// Returns the free space on the disk of [`Config::folder`].
    fn free_bytes(&self) -> u64;
    /// Returns the node's copy of the erasure log.
    fn erasures(&self) -> Arc<RwLock<ErasureLog>> {
        Arc::default()
    }
}

/// Records keyed by device and time.
#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) folder: Folder,
    pub(crate) head: RwLock<Head>,
    pub(crate) erasures: Arc<RwLock<ErasureLog>>,
    /// Held while a flush or a purge writes to today's file.
    pub(crate) flush_lock: Mutex<()>,
}

/// State shared by the writer and the readers.
pub(crate) struct Shared {
    pub(crate) config: Config,
    pub(crate) environment: Arc<dyn Environment>,
    pub(crate) samples: Arc<Table>,
    pub(crate) changes: Arc<Table>,
    pub(crate) events: Arc<Table>,
    pub(crate) hourly: Folder,
    pub(crate) erasures: Arc<RwLock<ErasureLog>>,
    /// Held during a rollup step or a purge. Both write to the files of past days.
    pub(crate) rollup_lock: Mutex<()>,
    pub(crate) purge: PurgeProgress,
    queue: Mutex<Queue>,
    /// Signals new work to the writer.
    work_available: Condvar,
    /// Signals the writer's progress to waiting threads.
    progress: Condvar,
}

impl Shared {
    pub(crate) fn new(config: Config, environment: Arc<dyn Environment>) -> Self {
        let table = |part| {
            Arc::new(Table {
                folder: Folder::new(&config.folder, part),
                head: RwLock::default(),
                erasures: environment.erasures(),
                flush_lock: Mutex::default(),
            })
        };

        Self {
            samples: table(Part::Samples),
            changes: table(Part::Changes),
            events: table(Part::Events),
            hourly: Folder::new(&config.folder, Part::Hourly),
            erasures: environment.erasures(),
            rollup_lock: Mutex::default(),
            purge: PurgeProgress::default(),
            config,
            environment,
            queue: Mutex::default(),
            work_available: Condvar::new(),
            progress: Condvar::new(),
        }
    }

    pub(crate) const fn table(&self, part: Part) -> Option<&Arc<Table>> {
        match part {
            Part::Samples => Some(&self.samples),
            Part::Changes => Some(&self.changes),
            Part::Events => Some(&self.events),
            Part::Hourly => None,
        }
    }

    /// Returns the earliest arrival time of a device's records that is not erased.
    pub(crate) fn cutoff(&self, device: &str) -> Timestamp {
        self.erasures.read().cutoff(device)
    }

    pub(crate) fn folder(&self, part: Part) -> &Folder {
        self.table(part).map_or(&self.hourly, |table| &table.folder)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Replaying,
    Running,
    Stopped,
}

#[derive(Default)]
struct Queue {
    /// Samples, changes, events.
    batches: [Batch; 3],
    /// The callers that wait for `batches`, with the tables that each has written to.
    waiters: Vec<([bool; 3], OnStored)>,
    /// Reusable buffer for encoding a record body.
    scratch: Vec<u8>,
    state: State,
    /// Whether the writer is idle and must be notified.
    is_waiting: bool,
    is_stopping: bool,
    /// Counters of requested and completed `settle` calls.
    settles_requested: u64,
    settles_done: u64,
}

impl Queue {
    /// Returns whether a caller is blocked on the writer.
    const fn is_urgent(&self) -> bool {
        self.is_stopping || self.settles_requested > self.settles_done || !self.waiters.is_empty()
    }
}

/// The history store of one node. Dropping it stops the writer.
pub struct History {
    pub(crate) shared: Arc<Shared>,
    thread: Mutex<Option<JoinHandle<()>>>,
    /// The stores from a backup. They get no new records.
    pub(crate) restored_stores: Vec<Self>,
}

impl History {
    /// Starts the writer thread and returns immediately. Records are queued while the thread
    /// replays the journal.
    pub fn start(config: Config, environment: Arc<dyn Environment>) -> io::Result<Self> {
        let mut restored_stores = Vec::new();
        // An unusable directory does not keep the node from serving devices.
        let store_numbers = numbered_entries(&config.folder.join(RESTORED));
        let store_numbers = store_numbers
            .inspect_err(|error| tracing::error!(%error, "cannot list the restored history"));
        for number in store_numbers.unwrap_or_default() {
            let config = Config {
                folder: store_root(&config.folder, Some(number)),
                ..config.clone()
            };
            restored_stores.push(Self::start(config, Arc::clone(&environment))?);
        }

        let shared = Arc::new(Shared::new(config, environment));
        let writer = WriterThread(Arc::clone(&shared));
        let thread = thread::Builder::new().name("history".to_owned());
        let thread = thread.spawn(move || run_critical("history_writer", || writer.run()))?;
        Ok(Self {
            shared,
            thread: Mutex::new(Some(thread)),
            restored_stores,
        })
    }

    /// Queues the records that `fill` adds. Never waits for the disk. `on_stored` is called when
    /// all of them are in the journal, or when one is dropped.
    pub fn append(&self, on_stored: Option<OnStored>, fill: impl FnOnce(&mut Appender<'_>)) {
        let mut queue = self.shared.queue.lock();
        let mut appender = Appender {
            queue: &mut queue,
            used_tables: [false; 3],
            has_dropped: false,
        };
        fill(&mut appender);
        let used_tables = appender.used_tables;
        let has_dropped = appender.has_dropped;

        let mut must_wake = std::mem::take(&mut queue.is_waiting);
        match on_stored {
            Some(on_stored) if has_dropped || queue.state == State::Stopped => {
                on_stored(Err(NotStored));
            },
            Some(on_stored) => {
                queue.waiters.push((used_tables, on_stored));
                must_wake = true;
            },
            None => {},
        }
        drop(queue);
        if must_wake {
            self.shared.work_available.notify_one();
        }
    }

    /// Queues one report, as [`Appender::record`] does.
    pub fn record(&self, device: &str, at: Timestamp, received: Timestamp, readings: &Readings) {
        self.append(None, |appender| {
            appender.record(device, at, received, readings);
        });
    }

    /// Queues one event, as [`Appender::record_event`] does.
    pub fn record_event(&self, device: &str, at: Timestamp, received: Timestamp, event: &Event) {
        self.append(None, |appender| {
            appender.record_event(device, at, received, event);
        });
    }

    /// Runs a blocking query on memory and disk. Returns `None` if journal replay does not finish
    /// in time, or after shutdown.
    pub fn query(&self, query: &Query) -> Option<QueryResult> {
        let mut queue = self.shared.queue.lock();
        let is_replaying = |queue: &mut Queue| queue.state == State::Replaying;
        let progress = &self.shared.progress;
        progress.wait_while_for(&mut queue, is_replaying, REPLAY_TIMEOUT);
        let is_running = queue.state == State::Running;
        drop(queue);
        let mut result = is_running.then(|| read::execute_query(&self.shared, query))?;
        for store in &self.restored_stores {
            result.merge(store.query(query)?, query);
        }
        Some(result)
    }

    /// Blocks until all records are durable and all due maintenance is done.
    pub fn settle(&self) {
        self.restored_stores.iter().for_each(Self::settle);
        let mut queue = self.shared.queue.lock();
        queue.settles_requested += 1;
        let requested = queue.settles_requested;
        self.shared.work_available.notify_one();
        self.shared.progress.wait_while(&mut queue, |queue| {
            queue.settles_done < requested && queue.state != State::Stopped
        });
    }

    /// Writes the queued records to the journal and stops the thread. Blocks until then.
    pub fn stop(&self) {
        self.shared.queue.lock().is_stopping = true;
        self.shared.work_available.notify_one();
        let thread = self.thread.lock().take();
        if thread.is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the history writer thread panicked");
        }
        self.restored_stores.iter().for_each(Self::stop);
    }
}

impl Drop for History {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Adds records to the locked queue. If the queue is full, a record is dropped and counted.
pub struct Appender<'a> {
    queue: &'a mut Queue,
    used_tables: [bool; 3],
    has_dropped: bool,
}

impl Appender<'_> {
    /// Records the readings that a device measured at time `at`.
    pub fn record(
        &mut self,
        device: &str,
        at: Timestamp,
        received: Timestamp,
        readings: &Readings,
    ) {
        if readings.is_empty() {
            return;
        }
        self.push(0, device, (at, received), readings.layout(), |body| {
            for value in readings.values() {
                Number::from_f64(*value).put(body);
            }
        });
    }

    /// Records a device event.
    pub fn record_event(
        &mut self,
        device: &str,
        at: Timestamp,
        received: Timestamp,
        event: &Event,
    ) {
        let table_index = if event.kind() == Kind::Event { 2 } else { 1 };
        self.push(table_index, device, (at, received), "", |body| {
            event.encode(body);
        });
    }

    fn push(
        &mut self,
        table_index: usize,
        device: &str,
        times: (Timestamp, Timestamp),
        layout: &str,
        encode_body: impl FnOnce(&mut Vec<u8>),
    ) {
        let Queue {
            batches, scratch, ..
        } = &mut *self.queue;
        let batch = batches.get_mut(table_index);
        let batch = batch.filter(|batch| batch.bytes().len() < QUEUE_BYTES_MAX);
        let Some((batch, is_used)) = batch.zip(self.used_tables.get_mut(table_index)) else {
            self.has_dropped = true;
            return counter!(DROPPED, "reason" => QUEUE_FULL).increment(1);
        };
        *is_used = true;

        scratch.clear();
        encode_body(scratch);
        let millis = |time: Timestamp| time.millis().min(TIME_MAX);
        batch.push(device, (millis(times.0), millis(times.1)), layout, scratch);
    }
}

/// The writer thread's handle. Dropping it wakes all waiters, even after a panic.
struct WriterThread(Arc<Shared>);

impl WriterThread {
    fn run(self) {
        let Shared {
            queue,
            work_available,
            progress,
            ..
        } = self.0.as_ref();
        let mut writer = Writer::start(Arc::clone(&self.0));
        queue.lock().state = State::Running;
        progress.notify_all();

        loop {
            let mut guard = queue.lock();
            let is_idle = |queue: &mut Queue| {
                let is_empty = queue.batches.iter().all(|batch| batch.count() == 0);
                queue.is_waiting = is_empty && !queue.is_urgent();
                queue.is_waiting
            };
            work_available.wait_while_for(&mut guard, is_idle, writer.idle_timeout());

            let batches = std::mem::take(&mut guard.batches);
            let waiters = std::mem::take(&mut guard.waiters);
            let settles_requested = guard.settles_requested;
            let is_stopping = guard.is_stopping;
            let is_settling = settles_requested > guard.settles_done;
            drop(guard);

            writer.run_once(&batches, is_settling, |written_tables| {
                for (tables, on_stored) in waiters {
                    let mut tables = tables.into_iter().zip(written_tables);
                    let is_stored = tables.all(|(is_used, is_written)| is_written || !is_used);
                    on_stored(is_stored.then_some(()).ok_or(NotStored));
                }
            });
            if is_stopping {
                return writer.sync();
            }

            let mut guard = queue.lock();
            guard.settles_done = settles_requested;
            progress.notify_all();
            work_available.wait_while_for(&mut guard, |queue| !queue.is_urgent(), LINGER);
        }
    }
}

impl Drop for WriterThread {
    fn drop(&mut self) {
        let mut queue = self.0.queue.lock();
        queue.state = State::Stopped;
        queue.waiters.clear();
        self.0.progress.notify_all();
    }
}
