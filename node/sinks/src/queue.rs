//! The records of one sink on this node: in memory until they are written, then in its spool, or among its dead letters.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    task::spawn_blocking,
    time::sleep,
};
use umbel_core::sinks::{SpoolLimits, WhenFull};

use crate::{
    host::{Host, Room},
    record::{Dead, Record},
    spool::{Oldest, Position, Spool, frame, segment_bytes},
    stats::{Loss, Stats},
};

/// Records that wait for the disk. Publishers with QoS 0 do not wait for them, so this is what holds them back.
const PENDING_BYTES_MAX: usize = 16 << 20;
/// The largest record: it is held in memory several times on its way.
const RECORD_BYTES_MAX: usize = 8 << 20;
const DEAD_BYTES_MAX: u64 = 64 << 20;
/// Dead letters that are read at once.
const DEAD_READ_BYTES: u64 = 1 << 20;
/// How much a power cut may cost.
const SYNC_EVERY: Duration = Duration::from_secs(1);
/// The folder of the dead letters, in that of the spool.
const DEAD: &str = "dead";

/// The records of one sink.
pub(crate) struct Queue {
    dir: PathBuf,
    pub(crate) host: Arc<dyn Host>,
    pub(crate) stats: Stats,
    limits: Mutex<SpoolLimits>,
    pending: Mutex<Pending>,
    has_pending: Notify,
    /// The last round of pending records that is written, or counted as lost.
    written: watch::Sender<u64>,
    /// Something came into the spool.
    pub(crate) has_records: Notify,
    /// Held by threads that may block only.
    store: Mutex<Store>,
}

#[derive(Default)]
struct Pending {
    frames: Vec<u8>,
    records: u64,
    /// How often the frames were taken.
    round: u64,
}

enum Store {
    Unopened,
    Open(Box<Spools>),
    Closed,
}

struct Spools {
    waiting: Spool,
    dead: Spool,
}

/// Tells when a record is written.
pub(crate) struct Receipt {
    written: watch::Receiver<u64>,
    round: u64,
}

impl Receipt {
    pub(crate) async fn wait(mut self) {
        // A sink that was deleted writes nothing any more.
        drop(self.written.wait_for(|round| *round > self.round).await);
    }
}

impl Queue {
    pub(crate) fn new(dir: &Path, host: Arc<dyn Host>, stats: Stats, limits: SpoolLimits) -> Self {
        Self {
            dir: dir.to_owned(),
            host,
            stats,
            limits: Mutex::new(limits),
            pending: Mutex::default(),
            has_pending: Notify::new(),
            written: watch::channel(0).0,
            has_records: Notify::new(),
            store: Mutex::new(Store::Unopened),
        }
    }

    pub(crate) fn set_limits(&self, limits: SpoolLimits) {
        *self.limits.lock() = limits;
    }

    /// Takes the record that `write` appends. It does not block; what it cannot take is counted.
    pub(crate) fn push(&self, write: impl FnOnce(&mut Vec<u8>)) -> Option<Receipt> {
        let mut pending = self.pending.lock();
        let before = pending.frames.len();
        if before >= PENDING_BYTES_MAX {
            drop(pending);
            self.stats.lost(Loss::DiskSlow, 1);
            return None;
        }
        frame::put(&mut pending.frames, write);
        if pending.frames.len() - before > RECORD_BYTES_MAX {
            pending.frames.truncate(before);
            drop(pending);
            self.stats.lost(Loss::TooLarge, 1);
            return None;
        }
        pending.records += 1;
        let round = pending.round;
        drop(pending);
        if before == 0 {
            self.has_pending.notify_one();
        }
        let written = self.written.subscribe();
        Some(Receipt { written, round })
    }

    /// Writes what comes, and looks after the files, for ever.
    pub(crate) async fn run(self: Arc<Self>) {
        let write = async {
            loop {
                self.has_pending.notified().await;
                self.flush().await;
            }
        };
        let look_after = async {
            loop {
                self.upkeep().await;
                sleep(SYNC_EVERY).await;
            }
        };
        tokio::join!(write, look_after);
    }

    /// Writes what is pending. All that came during the last write goes with one.
    pub(crate) async fn flush(self: &Arc<Self>) {
        let this = Arc::clone(self);
        let written = spawn_blocking(move || {
            // The frames are taken with the store in hand, so that two flushes keep their order.
            let mut store = this.store.lock();
            let taken = {
                let mut pending = this.pending.lock();
                let next = Pending {
                    round: pending.round + 1,
                    ..Pending::default()
                };
                std::mem::replace(&mut *pending, next)
            };
            let mut unwritten = taken.records;
            let written = this.on(&mut store, |spools, room| {
                unwritten = 0;
                let limits = *this.limits.lock();
                let limit = limit(&mut spools.waiting, limits.bytes_max, room);
                spools
                    .waiting
                    .append(&taken.frames, limit, limits.when_full)
            });
            this.stats.lost(Loss::DiskError, unwritten);
            this.written.send_replace(taken.round + 1);
            this.has_records.notify_one();
            written
        });
        if let Err(error) = written.await.unwrap_or_else(|panic| Err(panic.into())) {
            self.stats.note(&self.trouble(&error));
        }
    }

    /// Gives room back if the disk needs it, syncs, and sets the gauges.
    pub(crate) async fn upkeep(self: &Arc<Self>) {
        let looked = self.with(|queue, Spools { waiting, dead }, room| {
            let limits = *queue.limits.lock();
            if matches!(room, Room::Short | Room::None) {
                for spool in [&mut *waiting, &mut *dead] {
                    let limit = limit(spool, limits.bytes_max, room);
                    spool.shrink(limit, WhenFull::DropOldest)?;
                }
            }
            let first = waiting.read(1, 512)?.records.pop().and_then(Record::decode);
            queue.stats.oldest(first.map(|first| first.received_at()));
            Ok([waiting.take_sync(), dead.take_sync()])
        });
        let synced = match looked.await {
            Ok(syncs) => spawn_blocking(|| syncs.into_iter().try_for_each(|sync| sync()))
                .await
                .unwrap_or_else(|panic| Err(panic.into()))
                .map_err(|error| self.trouble(&error)),
            Err(why) => Err(why),
        };
        if let Err(why) = synced {
            self.stats.note(&why);
        }
        self.stats.record(&self.stats.status());
    }

    /// The records that have waited longest.
    pub(crate) async fn read(
        self: &Arc<Self>,
        records_max: usize,
        bytes_max: u64,
    ) -> Result<Oldest, String> {
        self.with(move |_, spools, _| spools.waiting.read(records_max, bytes_max))
            .await
    }

    /// The number of the first record that waits.
    pub(crate) async fn first(self: &Arc<Self>) -> Result<u64, String> {
        self.with(|_, spools, _| Ok(spools.waiting.first())).await
    }

    /// Keeps the dead letters among some records, and then forgets the records.
    pub(crate) async fn commit(
        self: &Arc<Self>,
        end: Position,
        dead: Vec<Dead>,
    ) -> Result<(), String> {
        self.with(move |queue, spools, room| {
            let mut frames = Vec::new();
            for letter in dead {
                frame::put(&mut frames, |out| letter.put(out));
            }
            let bytes_max = DEAD_BYTES_MAX.min(queue.limits.lock().bytes_max);
            let limit = limit(&mut spools.dead, bytes_max, room);
            let kept = spools.dead.append(&frames, limit, WhenFull::DropOldest);
            // What could not be kept is counted, and must not come again and again.
            spools.waiting.commit(end).and(kept)
        })
        .await
    }

    /// The oldest dead letters.
    pub(crate) async fn dead_letters(self: &Arc<Self>, limit: usize) -> Result<Vec<Dead>, String> {
        self.with(move |_, spools, _| {
            let letters = spools.dead.peek(limit, 8 * DEAD_READ_BYTES)?;
            Ok(letters.into_iter().filter_map(Dead::decode).collect())
        })
        .await
    }

    /// Moves the dead letters there are now into the spool, as far as it has room, and tells how many.
    pub(crate) async fn retry_dead_letters(self: &Arc<Self>) -> Result<u64, String> {
        let all = self
            .with(|_, spools, _| Ok(spools.dead.waiting().0))
            .await?;
        let mut moved = 0;
        while moved < all {
            let left = usize::try_from(all - moved).unwrap_or(usize::MAX);
            let more = self.with(move |queue, spools, room| queue.revive(spools, room, left));
            match more.await? {
                0 => break,
                more => moved += more,
            }
            self.has_records.notify_one();
        }
        Ok(moved)
    }

    fn revive(&self, spools: &mut Spools, room: Room, records_max: usize) -> io::Result<u64> {
        let bytes_max = self.limits.lock().bytes_max;
        let segment = segment_bytes(bytes_max);
        let oldest = spools
            .dead
            .read(records_max, DEAD_READ_BYTES.min(segment))?;
        let (count, mut frames) = (oldest.records.len() as u64, Vec::new());
        for letter in oldest.records.into_iter().filter_map(Dead::decode) {
            frame::put(&mut frames, |out| letter.put_revived(out));
        }
        let limit = limit(&mut spools.waiting, bytes_max, room);
        // With a margin for the headers of segments.
        let others_max = limit.saturating_sub(frames.len() as u64 + 1024);
        if !spools.waiting.shrink(others_max, WhenFull::DropNewest)? {
            return Ok(0);
        }
        spools
            .waiting
            .append(&frames, limit, WhenFull::DropNewest)?;
        spools.dead.commit(oldest.end).map(|()| count)
    }

    /// Deletes all dead letters, and tells how many.
    pub(crate) async fn delete_dead_letters(self: &Arc<Self>) -> Result<u64, String> {
        self.with(|_, spools, _| {
            let (count, _) = spools.dead.waiting();
            spools.dead.clear().map(|()| count)
        })
        .await
    }

    /// When it returns, nothing touches the files any more.
    pub(crate) async fn close(self: Arc<Self>) {
        let closed = spawn_blocking(move || {
            *self.store.lock() = Store::Closed;
            self.written.send_replace(u64::MAX);
        });
        if let Err(panic) = closed.await {
            tracing::error!(%panic, "cannot close a spool");
        }
    }

    /// Works on the spools, on a thread that may block.
    async fn with<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self, &mut Spools, Room) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let this = Arc::clone(self);
        let done = spawn_blocking(move || {
            let mut store = this.store.lock();
            this.on(&mut store, |spools, room| work(&this, spools, room))
        });
        let done = done.await.unwrap_or_else(|panic| Err(panic.into()));
        done.map_err(|error| self.trouble(&error))
    }

    /// Opens the spools if that is still to do, works on them, and counts what came of it.
    fn on<T>(
        &self,
        store: &mut Store,
        work: impl FnOnce(&mut Spools, Room) -> io::Result<T>,
    ) -> io::Result<T> {
        if matches!(store, Store::Unopened) {
            *store = Store::Open(Box::new(Spools {
                waiting: Spool::open(&self.dir)?,
                dead: Spool::open(&self.dir.join(DEAD))?,
            }));
        }
        let Store::Open(spools) = store else {
            return Err(io::Error::other("the spool is closed"));
        };
        let room = self.host.room();
        let done = work(spools, room);
        for (spool, when_full) in [
            (&mut spools.waiting, Loss::SpoolFull),
            (&mut spools.dead, Loss::DeadLettersFull),
        ] {
            let losses = spool.take_losses();
            let for_room = if room == Room::Plenty {
                when_full
            } else {
                Loss::DiskFull
            };
            self.stats.lost(for_room, losses.for_room);
            self.stats.lost(Loss::DiskError, losses.unwritten);
            self.stats.lost(Loss::Damaged, losses.damaged);
        }
        self.stats
            .spooled(spools.waiting.waiting(), spools.dead.waiting().0);
        done
    }

    fn trouble(&self, error: &io::Error) -> String {
        format!(
            "the spool in {} cannot be used: {error}",
            self.dir.display()
        )
    }
}

/// How large a spool may be now.
fn limit(spool: &mut Spool, bytes_max: u64, room: Room) -> u64 {
    let least = segment_bytes(bytes_max);
    match room {
        Room::Plenty => {
            spool.release();
            bytes_max
        },
        // It drops a segment at a time, and has to get that room again.
        Room::Tight => spool.hold(2 * least).max(least).min(bytes_max),
        Room::Short => least,
        Room::None => 0,
    }
}

#[cfg(test)]
mod tests;
