//! The history of a node: a handle, a bounded queue, and the thread behind it.

use std::{
    io,
    path::PathBuf,
    sync::Arc,
    thread::{self, JoinHandle},
    time::Duration,
};

use metrics::counter;
use parking_lot::{Condvar, Mutex, RwLock};
use umbel_core::{streams::Readings, time::Timestamp};

use crate::{
    codec::{batch::Batch, column::Number},
    event::{Event, Kind},
    files::{Folder, Part},
    head::Head,
    metrics::{DROPPED, QUEUE_FULL},
    query::{Answer, Query},
    read,
    write::Writer,
};

/// Most bytes that wait for one table: some twenty seconds of 33,000 reports a second.
const QUEUE_BYTES_MAX: usize = 32 << 20;
/// How long the writer lets records gather after a turn. What the end of the process may cost, besides the turn itself.
const LINGER: Duration = Duration::from_millis(20);
/// How long a query waits for the journal to be read after a start.
const REPLAY_PATIENCE: Duration = Duration::from_secs(3);
/// The end of the year 9999, which is as far as times are written.
const TIME_MAX: u64 = 253_402_300_799_999;

/// What is kept, where, and for how long.
#[derive(Clone, Debug)]
pub struct Config {
    /// Made when there is something to write.
    pub folder: PathBuf,
    /// Samples as they came, counted from their arrival.
    pub keep_raw: Duration,
    /// Hourly values.
    pub keep_hourly: Duration,
    /// Presence and other events.
    pub keep_events: Duration,
    /// Size of all files.
    pub bytes_max: u64,
    /// The history gives way where the disk has less room.
    pub free_bytes_min: u64,
    /// Samples that wait in memory for their chunk. With less, chunks are smaller and take more room.
    pub memory_bytes_max: usize,
}

/// What the history asks of its machine. Tests bring their own.
pub trait Environment: Send + Sync + 'static {
    /// Wall time, by the clock that stamps arrivals.
    fn now(&self) -> Timestamp;
    /// Room on the disk of [`Config::folder`].
    fn free_bytes(&self) -> u64;
}

/// Records that are found by device and time.
#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) folder: Folder,
    pub(crate) head: RwLock<Head>,
}

/// What writer and readers share.
pub(crate) struct Shared {
    pub(crate) config: Config,
    pub(crate) environment: Arc<dyn Environment>,
    pub(crate) samples: Arc<Table>,
    pub(crate) changes: Arc<Table>,
    pub(crate) events: Arc<Table>,
    pub(crate) hourly: Folder,
    queue: Mutex<Queue>,
    /// There is something for the writer to do.
    work: Condvar,
    /// The writer has done something that others wait for.
    done: Condvar,
}

impl Shared {
    pub(crate) const fn table(&self, part: Part) -> Option<&Arc<Table>> {
        match part {
            Part::Samples => Some(&self.samples),
            Part::Changes => Some(&self.changes),
            Part::Events => Some(&self.events),
            Part::Hourly => None,
        }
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

#[derive(Debug, Default)]
struct Queue {
    /// Samples, changes, events.
    batches: [Batch; 3],
    /// Where a body is put together.
    scratch: Vec<u8>,
    state: State,
    /// The writer has nothing to do, and has to be woken.
    is_waiting: bool,
    is_stopping: bool,
    /// Thorough turns that were asked for, and done.
    settles_asked: u64,
    settles_done: u64,
}

impl Queue {
    /// Somebody waits for the writer.
    const fn is_urgent(&self) -> bool {
        self.is_stopping || self.settles_asked > self.settles_done
    }
}

/// The history of one node. It ends when it is dropped.
pub struct History {
    shared: Arc<Shared>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl History {
    /// Returns at once; the journal is read by the thread, and what is recorded meanwhile waits.
    pub fn start(config: Config, environment: Arc<dyn Environment>) -> io::Result<Self> {
        let table = |part| {
            Arc::new(Table {
                folder: Folder::new(&config.folder, part),
                head: RwLock::default(),
            })
        };
        let shared = Arc::new(Shared {
            samples: table(Part::Samples),
            changes: table(Part::Changes),
            events: table(Part::Events),
            hourly: Folder::new(&config.folder, Part::Hourly),
            config,
            environment,
            queue: Mutex::default(),
            work: Condvar::new(),
            done: Condvar::new(),
        });
        let running = Running(Arc::clone(&shared));
        let thread = thread::Builder::new().name("history".to_owned());
        let thread = thread.spawn(move || running.run())?;
        Ok(Self {
            shared,
            thread: Mutex::new(Some(thread)),
        })
    }

    /// Keeps what a device measured `at` some time. Never waits for the disk: what finds no room is dropped and counted.
    pub fn record(&self, device: &str, at: Timestamp, received: Timestamp, readings: &Readings) {
        if readings.is_empty() {
            return;
        }
        self.push(0, device, (at, received), readings.layout(), |body| {
            for value in readings.values() {
                Number::of(*value).put(body);
            }
        });
    }

    /// Keeps what happened to a device, in the same way.
    pub fn note(&self, device: &str, at: Timestamp, received: Timestamp, event: &Event) {
        let table = if event.kind() == Kind::Event { 2 } else { 1 };
        self.push(table, device, (at, received), "", |body| event.encode(body));
    }

    fn push(
        &self,
        table: usize,
        device: &str,
        times: (Timestamp, Timestamp),
        layout: &str,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        let mut queue = self.shared.queue.lock();
        let Queue {
            batches, scratch, ..
        } = &mut *queue;
        let batch = batches.get_mut(table);
        let Some(batch) = batch.filter(|batch| batch.bytes().len() < QUEUE_BYTES_MAX) else {
            return counter!(DROPPED, "reason" => QUEUE_FULL).increment(1);
        };
        scratch.clear();
        write(scratch);
        let millis = |time: Timestamp| time.millis().min(TIME_MAX);
        batch.push(device, (millis(times.0), millis(times.1)), layout, scratch);
        if std::mem::take(&mut queue.is_waiting) {
            self.shared.work.notify_one();
        }
    }

    /// Answers from memory and disk, and blocks meanwhile. `None` while the journal is being read, and after the end.
    pub fn answer(&self, query: &Query) -> Option<Answer> {
        let mut queue = self.shared.queue.lock();
        let is_replaying = |queue: &mut Queue| queue.state == State::Replaying;
        let done = &self.shared.done;
        done.wait_while_for(&mut queue, is_replaying, REPLAY_PATIENCE);
        let is_running = queue.state == State::Running;
        drop(queue);
        is_running.then(|| read::answer(&self.shared, query))
    }

    /// Blocks until all that was recorded is durable, and all that is due by the clock is done.
    pub fn settle(&self) {
        let mut queue = self.shared.queue.lock();
        queue.settles_asked += 1;
        let asked = queue.settles_asked;
        self.shared.work.notify_one();
        self.shared.done.wait_while(&mut queue, |queue| {
            queue.settles_done < asked && queue.state != State::Stopped
        });
    }

    /// Blocks until what waits is in the journal, and ends the thread.
    pub fn stop(&self) {
        self.shared.queue.lock().is_stopping = true;
        self.shared.work.notify_one();
        let thread = self.thread.lock().take();
        if thread.is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the history writer thread panicked");
        }
    }
}

impl Drop for History {
    fn drop(&mut self) {
        self.stop();
    }
}

/// The thread's side. However it ends, nobody waits for it any longer.
struct Running(Arc<Shared>);

impl Running {
    fn run(self) {
        let Shared {
            queue, work, done, ..
        } = self.0.as_ref();
        let mut writer = Writer::start(Arc::clone(&self.0));
        queue.lock().state = State::Running;
        done.notify_all();
        loop {
            let mut waiting = queue.lock();
            let is_idle = |queue: &mut Queue| {
                let is_empty = queue.batches.iter().all(|batch| batch.count() == 0);
                queue.is_waiting = is_empty && !queue.is_urgent();
                queue.is_waiting
            };
            work.wait_while_for(&mut waiting, is_idle, writer.patience());
            let batches = std::mem::take(&mut waiting.batches);
            let (asked, is_last) = (waiting.settles_asked, waiting.is_stopping);
            let is_thorough = asked > waiting.settles_done;
            drop(waiting);
            writer.turn(&batches, is_thorough);
            if is_last {
                return writer.sync();
            }
            let mut waiting = queue.lock();
            waiting.settles_done = asked;
            done.notify_all();
            work.wait_while_for(&mut waiting, |queue| !queue.is_urgent(), LINGER);
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.queue.lock().state = State::Stopped;
        self.0.done.notify_all();
    }
}
