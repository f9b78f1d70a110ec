//! openraft's log storage on [`GroupLog`].
//!
//! Every write is durable before it is acknowledged to openraft. openraft stops a group on any
//! storage error, so writes are retried while the disk is full. [`crate::batcher`] rejects new
//! proposals meanwhile. A failed log stops the node.

use std::{
    fmt::Debug,
    ops::{Range, RangeBounds},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use openraft::{
    AnyError, LogState, OptionalSend, RaftLogReader, StorageIOError, Vote,
    storage::{LogFlushed, RaftLogStorage},
};
use tokio::sync::oneshot;
use umbel_storage::{
    crash,
    log::{GroupId, GroupLog, LogError, Meta, WriteCallback},
    simulation::Bug,
};

use crate::raft::{
    Damage, Fatal,
    probe::LastRead,
    recent::Common,
    types::{self, Entry, EntryId, StorageError, Types},
};

/// Retry interval while the disk is full.
const DISK_FULL_RETRY_DELAY: Duration = Duration::from_millis(250);
/// Maximum bytes per read. It bounds a message to a peer, but not a replay, for which openraft
/// needs the whole range.
const READ_BYTES_MAX: usize = 4 << 20;

/// The log of one group.
#[derive(Clone)]
pub(crate) struct LogStore {
    group: GroupId,
    node: u64,
    log: Arc<dyn GroupLog>,
    on_fatal: Fatal,
    common: Arc<Common>,
    purged_id: Option<EntryId>,
    last_id: Option<EntryId>,
    /// Known to be committed when the log was opened.
    committed_id: Option<EntryId>,
    /// Each follower has its own clone of the store.
    last_read: LastRead,
}

impl LogStore {
    /// Reads where the group's log begins and ends.
    pub(crate) fn open(
        group: GroupId,
        node: u64,
        log: Arc<dyn GroupLog>,
        on_fatal: Fatal,
    ) -> Result<Self, Damage> {
        let purge_mark = log.meta(group, Meta::Purged);
        let purged_id = purge_mark
            .as_ref()
            .map(|bytes| types::decode_id(bytes))
            .transpose()
            .map_err(|error| Damage::from_codec_error("purge mark", &error))?;

        let mut store = Self {
            group,
            node,
            log,
            on_fatal,
            common: Arc::default(),
            purged_id,
            last_id: purged_id,
            committed_id: None,
            last_read: LastRead::None,
        };

        let mut range = store.log.range(group);
        if let (Some(id), Some(purge_mark)) = (purged_id, purge_mark)
            && !range.is_empty()
            && range.end <= id.index + 1
        {
            // raft-engine's cleanup can lose the removal of a group's last entries, so they
            // reappear after a restart. No entries follow them, so remove them again.
            let on_done = Box::new(|outcome: Result<(), LogError>| {
                if let Err(error) = outcome {
                    tracing::debug!(%error, "cannot remove purged entries yet");
                }
            });
            store.log.purge(group, id.index, purge_mark, on_done);
            range = id.index + 1..id.index + 1;
        }

        if let (Some(purged_id), false) = (purged_id, range.is_empty())
            && range.start > purged_id.index + 1
        {
            return Err(Damage::new(format!(
                "the log was purged up to {} but begins at {}: entries in between are missing",
                purged_id.index, range.start
            )));
        }
        if !range.is_empty() {
            store.last_id = Some(store.entry(range.end - 1)?.log_id);
        }
        Ok(store)
    }

    /// State shared with the group and its state machine.
    pub(crate) fn common(&self) -> Arc<Common> {
        Arc::clone(&self.common)
    }

    /// Marks the whole log as committed, so that openraft applies it in small batches at startup
    /// instead of all at once after the first election.
    pub(crate) fn trust_whole_log(&mut self) {
        self.committed_id = self.last_id;
    }

    /// Marks the entries up to `id` as committed, because a snapshot covers them.
    pub(crate) fn mark_committed_up_to(&mut self, id: EntryId) {
        self.committed_id = self.committed_id.max(Some(id));
    }

    /// The last entry removed because a snapshot holds it.
    pub(crate) fn purged(&self) -> Option<EntryId> {
        self.purged_id
    }

    /// The last entry.
    pub(crate) fn last(&self) -> Option<EntryId> {
        self.last_id
    }

    /// Reads an entry that must exist.
    pub(crate) fn entry(&self, index: u64) -> Result<Entry, Damage> {
        let entries = self
            .log
            .read(self.group, index..index + 1, READ_BYTES_MAX)
            .map_err(|error| Damage::new(error.to_string()))?;
        let (_, bytes) = entries
            .first()
            .ok_or_else(|| Damage::new(format!("log entry {index} is missing")))?;
        types::decode_entry(bytes)
            .map_err(|error| Damage::from_codec_error(&format!("log entry {index}"), &error))
    }

    /// The vote that is stored, as it was written.
    pub(crate) fn stored_vote(&self) -> Result<Option<Vote<u64>>, Damage> {
        self.log
            .meta(self.group, Meta::Vote)
            .map(|bytes| types::decode_vote(&bytes))
            .transpose()
            .map_err(|error| Damage::from_codec_error("vote", &error))
    }

    fn read(&self, start: u64, end: u64) -> Result<Vec<Entry>, StorageError> {
        let range = self.log.range(self.group);
        let mut start = start.max(range.start);
        let end = end.min(range.end);
        if start >= end {
            return Ok(Vec::new());
        }

        let recent = self.common.recent_entries.lock().get(start, end);
        if let Some(batch) = recent {
            return Ok(batch);
        }

        let mut entries = Vec::new();
        while start < end {
            let batch = self
                .log
                .read(self.group, start..end, READ_BYTES_MAX)
                .map_err(|error| read_error(&error))?;
            if batch.is_empty() {
                break;
            }
            for (index, bytes) in batch {
                entries.push(types::decode_entry(&bytes).map_err(|error| {
                    StorageIOError::read_log_at_index(index, AnyError::new(&error))
                })?);
                start = index + 1;
            }
        }
        Ok(entries)
    }

    /// Waits until a request is durable, retrying while the disk is full.
    async fn write_durably(
        &self,
        write: impl Fn(&dyn GroupLog, WriteCallback),
    ) -> Result<(), LogError> {
        loop {
            let (sender, receiver) = oneshot::channel();
            write(
                self.log.as_ref(),
                Box::new(move |outcome| {
                    // The receiver is gone if the group has stopped.
                    drop(sender.send(outcome));
                }),
            );
            let outcome = receiver
                .await
                .unwrap_or_else(|_| Err(LogError::Failed("the log dropped a request".to_owned())));

            match outcome {
                Err(LogError::Full) if !self.common.stopping.load(Ordering::Acquire) => {
                    tokio::time::sleep(DISK_FULL_RETRY_DELAY).await;
                },
                Err(LogError::Failed(detail)) => {
                    (self.on_fatal)(format!("shard {}: the log failed: {detail}", self.group));
                    return Err(LogError::Failed(detail));
                },
                result => return result,
            }
        }
    }
}

fn read_error(error: &LogError) -> StorageError {
    StorageIOError::read_logs(AnyError::new(error)).into()
}

fn write_error(error: &(impl std::error::Error + 'static)) -> StorageError {
    StorageIOError::write_logs(AnyError::new(error)).into()
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    use std::ops::Bound::{Excluded, Included, Unbounded};
    let start = match range.start_bound() {
        Included(index) => *index,
        Excluded(index) => index.saturating_add(1),
        Unbounded => 0,
    };
    let end = match range.end_bound() {
        Included(index) => index.saturating_add(1),
        Excluded(index) => *index,
        Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Result<Vec<Entry>, StorageError> {
        let (start, end) = bounds(&range);
        self.read(start, end)
    }

    /// Limits the result in bytes, because it is sent to a peer in one message. Can return a
    /// [probe](super::probe) instead of the first entries.
    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, StorageError> {
        let log_end = self.log.range(self.group).end;
        let Range { start, end } = self.last_read.advance(start..end, log_end);

        let recent = self.common.recent_entries.lock().get(start, end);
        if let Some(entries) = recent {
            return Ok(entries);
        }

        let entries = self
            .log
            .read(self.group, start..end, READ_BYTES_MAX)
            .map_err(|error| read_error(&error))?;
        entries
            .into_iter()
            .map(|(index, bytes)| {
                types::decode_entry(&bytes).map_err(|error| {
                    StorageIOError::read_log_at_index(index, AnyError::new(&error)).into()
                })
            })
            .collect()
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, StorageError> {
        Ok(LogState {
            last_purged_log_id: self.purged_id,
            last_log_id: self.last_id,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Result<(), StorageError> {
        let vote_error = |error: &(dyn std::error::Error + 'static)| {
            StorageError::from(StorageIOError::write_vote(AnyError::from_dyn(error, None)))
        };
        let bytes = Bytes::from(types::encode_vote(vote).map_err(|error| vote_error(&error))?);
        crash::point("vote.before");
        let result = self
            .write_durably(|log, on_done| {
                log.set_meta(self.group, Meta::Vote, bytes.clone(), on_done);
            })
            .await;
        crash::point("vote.saved");
        result.map_err(|error| vote_error(&error))
    }

    /// Reads the vote, clearing `committed` on a vote for this node. Otherwise openraft would
    /// resume leading in the same term after a crash, and one term would have two owners.
    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>, StorageError> {
        let vote = self
            .stored_vote()
            .map_err(|damage| StorageIOError::read_vote(AnyError::new(&damage)))?;
        Ok(vote.map(|vote| {
            let is_own = vote.leader_id.node_id == self.node;
            Vote {
                committed: vote.committed && !is_own,
                ..vote
            }
        }))
    }

    async fn read_committed(&mut self) -> Result<Option<EntryId>, StorageError> {
        Ok(self.committed_id)
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: LogFlushed<Types>,
    ) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut encoded = Vec::new();
        let mut last_id = self.last_id;
        {
            let mut recent = self.common.recent_entries.lock();
            for entry in entries {
                let bytes = types::encode_entry(&entry).map_err(|error| write_error(&error))?;
                encoded.push((entry.log_id.index, Bytes::from(bytes)));
                last_id = Some(entry.log_id);
                recent.push(entry);
            }
        }

        // openraft 0.9 waits for the callback in its core before it does anything else, so waiting here costs
        // nothing, and lets a full disk be waited out.
        crash::point("append.before");
        let outcome = self
            .write_durably(|log, mut on_done| {
                if Bug::NoLogSync.is_planted() {
                    std::mem::replace(&mut on_done, Box::new(drop))(Ok(()));
                }
                log.append(self.group, encoded.clone(), on_done);
            })
            .await;
        crash::point("append.saved");

        match outcome {
            Ok(()) => {
                self.last_id = last_id;
                callback.log_io_completed(Ok(()));
                Ok(())
            },
            Err(error) => {
                self.common.recent_entries.lock().clear();
                Err(write_error(&error))
            },
        }
    }

    async fn truncate(&mut self, log_id: EntryId) -> Result<(), StorageError> {
        self.common.truncations.fetch_add(1, Ordering::AcqRel);
        self.common.recent_entries.lock().clear();

        crash::point("truncate.before");
        self.write_durably(|log, on_done| log.truncate(self.group, log_id.index, on_done))
            .await
            .map_err(|error| write_error(&error))?;
        crash::point("truncate.saved");

        let range = self.log.range(self.group);
        self.last_id = if range.is_empty() {
            self.purged_id
        } else {
            let last = self.entry(range.end - 1).map_err(|damage| {
                StorageIOError::read_log_at_index(range.end - 1, AnyError::new(&damage))
            })?;
            Some(last.log_id)
        };
        Ok(())
    }

    async fn purge(&mut self, log_id: EntryId) -> Result<(), StorageError> {
        let purge_mark =
            Bytes::from(types::encode_id(&log_id).map_err(|error| write_error(&error))?);
        self.common
            .recent_entries
            .lock()
            .remove_purged(log_id.index);

        crash::point("purge.before");
        self.write_durably(|log, on_done| {
            log.purge(self.group, log_id.index, purge_mark.clone(), on_done);
        })
        .await
        .map_err(|error| write_error(&error))?;
        crash::point("purge.saved");

        self.purged_id = Some(log_id);
        if self.last_id.is_none_or(|last| last.index <= log_id.index) {
            self.last_id = Some(log_id);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use openraft::{CommittedLeaderId, EntryPayload};
    use umbel_storage::memory::MemoryLog;

    use super::*;

    fn entry(index: u64) -> Entry {
        Entry {
            log_id: EntryId::new(CommittedLeaderId::new(1, 1), index),
            payload: EntryPayload::Blank,
        }
    }

    fn stored(index: u64) -> (u64, Bytes) {
        let bytes = types::encode_entry(&entry(index)).expect("encodes");
        (index, Bytes::from(bytes))
    }

    #[test]
    fn purged_entries_that_came_back_are_no_damage() {
        let group = GroupId(3);
        let log = Arc::new(MemoryLog::new());
        log.append(group, (1..4).map(stored).collect(), Box::new(|_done| {}));
        let purged = entry(9).log_id;
        let mark = types::encode_id(&purged).expect("encodes");
        log.set_meta(group, Meta::Purged, mark.into(), Box::new(|_done| {}));

        let fatal: Fatal = Arc::new(|reason| panic!("{reason}"));
        let opened = LogStore::open(group, 1, Arc::clone(&log) as Arc<dyn GroupLog>, fatal);
        assert_eq!(opened.expect("sound").last(), Some(purged));
        assert!(log.range(group).is_empty());
    }
}
