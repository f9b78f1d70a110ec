//! A spool for each function or queue that has failed, so that it does not block the others of its sink.
//!
//! While such a spool exists, all records of its destination pass through it, which keeps their order.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use tokio::task::spawn_blocking;
use umbel_core::sinks::SpoolLimits;

use super::{Queue, Spools};
use crate::{
    aws,
    connection::InFlightRecord,
    host::DiskHeadroom,
    spool::{Spool, frame, segment_bytes},
};

const DIR_PREFIX: &str = "deferred-";
const SPOOLS_MAX: u8 = 64;

/// Identifies a spool of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SpoolId {
    Waiting,
    Dead,
    /// The number is not reused, so a position never applies to a later spool.
    Deferred(u64),
}

/// The records to move.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Defer {
    All,
    IfSpoolExists,
}

struct Deferred {
    id: SpoolId,
    spool: Spool,
    /// No record here had a lower number in the main spool.
    min_main_number: u64,
    checkpoint: Option<Checkpoint>,
}

/// The `min_main_number` of the records from the number `first_number`.
struct Checkpoint {
    first_number: u64,
    min_main_number: u64,
}

pub(super) struct DeferredSpools {
    dir: PathBuf,
    /// By the checksum of the destination. Destinations that collide share a spool.
    spools: BTreeMap<u32, Deferred>,
    last_id: u64,
}

impl DeferredSpools {
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        let mut spools = Self {
            dir: dir.to_owned(),
            spools: BTreeMap::new(),
            last_id: 0,
        };
        for entry in fs::read_dir(dir)? {
            let name = entry?.file_name();
            let key = name
                .to_str()
                .and_then(|name| name.strip_prefix(DIR_PREFIX)?.parse::<u32>().ok());
            if let Some(key) = key {
                spools.add(key)?;
            }
        }
        Ok(spools)
    }

    fn path(&self, key: u32) -> PathBuf {
        self.dir.join(format!("{DIR_PREFIX}{key}"))
    }

    fn add(&mut self, key: u32) -> io::Result<()> {
        self.last_id += 1;
        let deferred = Deferred {
            id: SpoolId::Deferred(self.last_id),
            spool: Spool::open(&self.path(key))?,
            min_main_number: 0,
            checkpoint: None,
        };
        self.spools.insert(key, deferred);
        Ok(())
    }

    pub(super) fn ids(&self) -> BTreeSet<SpoolId> {
        self.spools.values().map(|deferred| deferred.id).collect()
    }

    pub(super) fn spools(&mut self) -> impl Iterator<Item = &mut Spool> {
        self.spools.values_mut().map(|deferred| &mut deferred.spool)
    }

    fn bytes(&self) -> u64 {
        self.spools
            .values()
            .map(|deferred| deferred.spool.backlog_size().1)
            .sum()
    }
}

impl Deferred {
    /// `total_bytes` is the size of all deferred spools.
    fn append(
        &mut self,
        frames: &[u8],
        min_main_number: u64,
        limits: SpoolLimits,
        total_bytes: u64,
    ) -> io::Result<()> {
        let (count, bytes) = self.spool.backlog_size();
        let first_number = self.spool.first() + count;
        self.checkpoint.get_or_insert(Checkpoint {
            first_number,
            min_main_number,
        });

        // One destination must leave room for a short failure of another.
        let share_bytes = limits.bytes_max / u64::from(SPOOLS_MAX)
            + segment_bytes(limits.bytes_max)
            + frames.len() as u64;
        let free_bytes = limits.bytes_max.saturating_sub(total_bytes - bytes);
        let mut rest = frames;
        let append_result = self.spool.append_prefix(
            &mut rest,
            free_bytes.max(share_bytes),
            Some(limits.when_full),
        );
        if append_result.is_err() {
            // The main spool keeps these records.
            self.spool
                .uncount_rejected(frame::split(rest, usize::MAX).1);
        }
        append_result
    }
}

impl Spools {
    pub(super) fn get(&mut self, id: SpoolId) -> Option<&mut Spool> {
        match id {
            SpoolId::Waiting => Some(&mut self.waiting),
            SpoolId::Dead => Some(&mut self.dead_letters),
            SpoolId::Deferred(_) => {
                let mut deferred_spools = self.deferred.spools.values_mut();
                deferred_spools
                    .find(|deferred| deferred.id == id)
                    .map(|deferred| &mut deferred.spool)
            },
        }
    }

    pub(super) fn select(&mut self, id: SpoolId) -> io::Result<&mut Spool> {
        self.get(id).ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

fn key_of(item: &InFlightRecord) -> u32 {
    crc32fast::hash(
        aws::resource_of(&item.record)
            .unwrap_or_default()
            .as_bytes(),
    )
}

impl Queue {
    /// Copies records of the main spool to the spools of their destinations, and removes them from `items`.
    pub(crate) async fn defer(
        self: &Arc<Self>,
        items: &mut Vec<InFlightRecord>,
        mode: Defer,
    ) -> Result<(), String> {
        if mode == Defer::IfSpoolExists && self.deferred_ids.borrow().is_empty() {
            return Ok(());
        }
        let mut groups = BTreeMap::<u32, Vec<u8>>::new();
        for item in &*items {
            let frames = groups.entry(key_of(item)).or_default();
            frame::put(frames, |out| out.extend_from_slice(&item.bytes));
        }

        for (key, frames) in groups {
            if self.append_deferred(key, frames, mode).await? {
                items.retain(|item| key_of(item) != key);
            }
        }
        Ok(())
    }

    /// Appends and syncs frames. Returns `false` if their destination has no spool.
    async fn append_deferred(
        self: &Arc<Self>,
        key: u32,
        frames: Vec<u8>,
        mode: Defer,
    ) -> Result<bool, String> {
        let appended = self.with_spools(move |queue, spools, headroom| {
            let limits = *queue.limits.lock();
            let deferred = &mut spools.deferred;
            let total_bytes = deferred.bytes();
            let may_grow = headroom == DiskHeadroom::Plenty
                || headroom == DiskHeadroom::Tight && total_bytes < segment_bytes(limits.bytes_max);
            let may_add =
                mode == Defer::All && may_grow && deferred.spools.len() < usize::from(SPOOLS_MAX);
            if may_add && !deferred.spools.contains_key(&key) {
                deferred.add(key)?;
            }

            let Some(entry) = deferred.spools.get_mut(&key) else {
                return Ok(None);
            };
            if !may_grow {
                return Err(io::ErrorKind::StorageFull.into());
            }
            entry.append(&frames, spools.waiting.first(), limits, total_bytes)?;
            Ok(Some(entry.spool.take_sync()))
        });
        let Some(sync) = appended.await? else {
            return Ok(false);
        };

        let sync_result = spawn_blocking(sync).await;
        let sync_result = sync_result.unwrap_or_else(|panic| Err(io::Error::from(panic)));
        sync_result
            .map(|()| true)
            .map_err(|error| self.describe_error(&error))
    }

    pub(crate) async fn remove_if_empty(self: &Arc<Self>, id: SpoolId) -> Result<(), String> {
        self.with_spools(move |_, spools, _| {
            let deferred = &mut spools.deferred;
            let empty_entry = deferred
                .spools
                .iter()
                .find(|(_, entry)| entry.id == id && entry.spool.backlog_size().0 == 0);
            let Some((&key, _)) = empty_entry else {
                return Ok(());
            };
            deferred.spools.remove(&key);
            fs::remove_dir_all(deferred.path(key))
        })
        .await
    }

    /// Publishes the state of the spools. A deferred record still counts as waiting.
    pub(super) fn publish_backlog(&self, spools: &mut Spools) {
        let (mut count, bytes) = spools.waiting.backlog_size();
        let first_number = spools.waiting.first();
        let mut record_range = first_number..first_number + count;
        for deferred in spools.deferred.spools.values_mut() {
            let first_undelivered = deferred.spool.first();
            if let Some(checkpoint) = deferred
                .checkpoint
                .take_if(|next| next.first_number <= first_undelivered)
            {
                deferred.min_main_number = checkpoint.min_main_number;
            }
            let (waiting_count, _) = deferred.spool.backlog_size();
            if waiting_count > 0 {
                record_range.start = record_range.start.min(deferred.min_main_number);
                count += waiting_count;
            }
        }

        *self.spooled_range.lock() = record_range;
        self.stats.set_backlog(
            count,
            bytes + spools.deferred.bytes(),
            spools.dead_letters.backlog_size().0,
        );
        let ids = spools.deferred.ids();
        if *self.deferred_ids.borrow() != ids {
            self.deferred_ids.send_replace(ids);
        }
    }
}
