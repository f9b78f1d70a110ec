//! The log writer thread. It writes the queued requests of all groups as one batch with one sync,
//! then acknowledges them. The next batch accumulates meanwhile, so a slower disk gets larger
//! batches.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use parking_lot::MutexGuard;

use super::{
    GroupId, LogError, Meta, WriteCallback,
    disk::{Batch, NODE_REGION, WriteFailure, region_of},
    high_water::HighWater,
    queue::{Change, Request, Shared},
};
use crate::{crash, metrics::log as names, panic_guard::catch_panic};

/// Key of the number of the flush, in the node's region.
pub(super) const KEY_FLUSH: u8 = b'f';
/// Key of a group's truncation index. raft-engine can overwrite a log's tail but not remove it, so
/// the index is stored until new entries arrive.
pub(super) const KEY_TRUNCATION: u8 = b'c';
/// Marks a truncation that new entries have superseded.
pub(super) const NO_TRUNCATION: u64 = u64::MAX;

/// The key of a group's value.
pub(super) fn key_of(meta: Meta) -> u8 {
    meta as u8
}

/// The writer's own state.
pub(super) struct Writer {
    shared: Arc<Shared>,
    high_water: HighWater,
    flush_number: u64,
    /// Pending truncations, as stored on disk.
    truncations: BTreeMap<GroupId, u64>,
}

/// A request in the current batch.
struct Pending {
    group: GroupId,
    /// One past the last entry it appends.
    end_index: Option<u64>,
    truncation_count: u64,
    callback: WriteCallback,
}

impl Writer {
    pub(super) fn new(
        shared: Arc<Shared>,
        high_water: HighWater,
        flush_number: u64,
        truncations: BTreeMap<GroupId, u64>,
    ) -> Self {
        Self {
            shared,
            high_water,
            flush_number,
            truncations,
        }
    }

    /// Writes until the log stops or fails.
    pub(super) fn run(mut self) {
        while let Some(requests) = self.shared.next_batch() {
            let start = Instant::now();
            self.flush(requests);
            self.shared.wait_for_next_flush(start.elapsed());
        }
    }

    fn flush(&mut self, requests: Vec<Request>) {
        let started_at = Instant::now();
        let truncations_before = self.truncations.clone();
        let mut batch = Batch::default();
        let mut pending = Vec::with_capacity(requests.len());
        let bytes = requests.iter().map(|request| request.change.bytes()).sum();
        self.shared.sync_monitor.begin(bytes, started_at);
        let prepare_result = self.prepare(requests, &mut batch, &mut pending);
        #[cfg(feature = "plant-ack-early")]
        planted::acknowledge(&mut pending);

        crash::point("log.flush.before");
        let result = match prepare_result {
            Ok(()) => {
                let guard = self.shared.write_lock.lock();
                let result = self.shared.disk.write(&mut batch);
                MutexGuard::unlock_fair(guard);
                result
            },
            Err(reason) => Err(WriteFailure::Fatal(reason)),
        };
        self.shared.sync_monitor.end(Instant::now());

        match result {
            Ok(bytes) => {
                self.flush_number += 1;
                crash::point("log.flush.durable");
                self.note_high_water();
                names::record_flush(started_at.elapsed(), batch.entry_count, bytes as u64);
                self.acknowledge(pending);
                crash::point("log.flush.told");
            },
            Err(WriteFailure::Full) => {
                self.truncations = truncations_before;
                self.roll_back(pending);
            },
            Err(WriteFailure::Fatal(reason)) => {
                // Call the fatal handler first, so that no caller acts on a response from a node
                // that must stop.
                self.shared.fail(&reason);
                for request in pending {
                    (request.callback)(Err(LogError::Failed(reason.clone())));
                }
            },
        }
    }

    fn prepare(
        &mut self,
        requests: Vec<Request>,
        batch: &mut Batch,
        pending: &mut Vec<Pending>,
    ) -> Result<(), String> {
        let mut outcome = batch.put(
            NODE_REGION,
            KEY_FLUSH,
            &(self.flush_number + 1).to_le_bytes(),
        );

        for Request {
            group,
            change,
            truncation_count,
            callback,
        } in requests
        {
            let end_index = match &change {
                Change::Append(entries) => entries.last().map(|(index, _)| index + 1),
                Change::Truncate(_) | Change::Purge(..) | Change::Meta(..) | Change::Remove => None,
            };
            if outcome.is_ok() {
                outcome = self.add(group, change, batch);
            }
            pending.push(Pending {
                group,
                end_index,
                truncation_count,
                callback,
            });
        }
        outcome
    }

    fn add(&mut self, group: GroupId, change: Change, batch: &mut Batch) -> Result<(), String> {
        let region = region_of(group);
        match change {
            Change::Append(entries) => {
                let Some((first_index, _)) = entries.first() else {
                    return Ok(());
                };

                if let Some(from_index) = self.truncations.remove(&group) {
                    if from_index != *first_index {
                        // The new entries do not start at the truncation index, so remove all old
                        // entries first.
                        batch.compact(group, u64::MAX);
                    }
                    // Overwrite the key instead of deleting it. raft-engine's cleanup can lose
                    // deletions, which would restore the truncation.
                    batch.put(region, KEY_TRUNCATION, &NO_TRUNCATION.to_le_bytes())?;
                }
                batch.append(group, entries)
            },
            Change::Truncate(from_index) => {
                let from_index = self
                    .truncations
                    .get(&group)
                    .map_or(from_index, |previous| from_index.min(*previous));
                self.truncations.insert(group, from_index);
                batch.put(region, KEY_TRUNCATION, &from_index.to_le_bytes())
            },
            Change::Purge(last_index, purge_meta) => {
                batch.compact(group, last_index.saturating_add(1));
                batch.put(region, key_of(Meta::Purged), &purge_meta)
            },
            Change::Meta(key, value) => batch.put(region, key_of(key), &value),
            Change::Remove => {
                self.truncations.remove(&group);
                batch.clean(group);
                Ok(())
            },
        }
    }

    fn acknowledge(&self, pending: Vec<Pending>) {
        let appended_position =
            |request: &Pending| Some((request.group, request.end_index?, request.truncation_count));
        self.shared
            .mark_durable(pending.iter().filter_map(appended_position));
        for request in pending {
            // A panicking callback must not prevent the other acknowledgments.
            if let Err(reason) = catch_panic("an answer of the log", || (request.callback)(Ok(())))
            {
                self.shared.fail(&reason);
            }
        }
    }

    /// Rejects this batch and all queued requests after a full disk.
    fn roll_back(&self, pending: Vec<Pending>) {
        let queued_callbacks = self
            .shared
            .roll_back(pending.iter().map(|request| request.group));
        let request_count = pending.len() + queued_callbacks.len();
        tracing::error!(
            requests = request_count,
            "the disk is full: requests rejected"
        );
        let rejected = pending.into_iter().map(|request| request.callback);
        for callback in rejected.chain(queued_callbacks) {
            callback(Err(LogError::Full));
        }
    }

    fn note_high_water(&self) {
        if let Err(error) = self.high_water.raise(self.flush_number) {
            // The mark is a lower bound, so a stale mark is still valid.
            tracing::warn!(%error, "cannot write the high-water mark of the Raft log");
        }
    }
}

/// Planted bug for `.ci/campaign planted`: acknowledges before writing.
#[cfg(feature = "plant-ack-early")]
mod planted {
    use std::{mem, thread, time::Duration};

    use super::Pending;

    pub(super) fn acknowledge(pending: &mut [Pending]) {
        for request in pending {
            let callback = mem::replace(&mut request.callback, Box::new(|_| ()));
            callback(Ok(()));
        }
        thread::park_timeout(Duration::from_millis(20));
    }
}
