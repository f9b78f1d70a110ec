//! Moves undelivered records and dead letters from a leaving node to another one.
//!
//! The sender removes records only after the receiver has synced them. Delivery continues on both
//! nodes, so a record can arrive twice, with the same ID.

use std::{io, sync::Arc};

use bytes::Bytes;
use tokio::task::spawn_blocking;
use umbel_core::sinks::OverflowPolicy;

use super::{DEAD_BYTES_MAX, Queue, SpoolId, limit};
use crate::spool::{Position, frame};

/// Small enough for the smallest spool, and large enough to amortize the receiver's sync.
const BATCH_BYTES: u64 = 256 << 10;
/// Margin for the headers of new segments.
const HEADER_MARGIN_BYTES: u64 = 1024;

/// The oldest records of a sink on this node.
pub struct Backlog {
    pub records: Vec<Bytes>,
    pub are_dead_letters: bool,
    queue: Arc<Queue>,
    spool: SpoolId,
    end: Position,
}

impl Backlog {
    /// Removes the records from this node. Call it once another node has accepted them.
    pub async fn remove(self) -> Result<(), String> {
        let Self {
            queue, spool, end, ..
        } = self;
        // Delivery may have emptied and removed a deferred spool.
        queue
            .with_spools(move |_, spools, _| {
                spools.get(spool).map_or(Ok(()), |spool| spool.commit(end))
            })
            .await
    }
}

impl Queue {
    /// Returns `None` if the queue has neither records nor dead letters.
    pub(crate) async fn backlog(self: &Arc<Self>) -> Result<Option<Backlog>, String> {
        self.flush().await;
        let queue = Arc::clone(self);
        self.with_spools(move |_, spools, _| {
            let deferred = spools.deferred.ids().into_iter();
            for spool in deferred.chain([SpoolId::Waiting, SpoolId::Dead]) {
                let batch = spools.select(spool)?.read(usize::MAX, BATCH_BYTES)?;
                if !batch.records.is_empty() {
                    let records = batch.records;
                    let end = batch.end;
                    return Ok(Some(Backlog {
                        records,
                        are_dead_letters: spool == SpoolId::Dead,
                        spool,
                        queue,
                        end,
                    }));
                }
            }
            Ok(None)
        })
        .await
    }

    /// Appends and syncs another node's records. Fails instead of dropping a record.
    pub(crate) async fn accept(
        self: &Arc<Self>,
        records: Vec<Bytes>,
        are_dead_letters: bool,
    ) -> Result<(), String> {
        let appended = self.with_spools(move |queue, spools, headroom| {
            let mut frames = Vec::new();
            for record in records {
                frame::put(&mut frames, |out| out.extend_from_slice(&record));
            }

            let bytes_max = if are_dead_letters {
                DEAD_BYTES_MAX
            } else {
                u64::MAX
            };
            let spool = if are_dead_letters {
                &mut spools.dead_letters
            } else {
                &mut spools.waiting
            };
            let limit = limit(
                spool,
                bytes_max.min(queue.limits.lock().bytes_max),
                headroom,
            );
            let existing_bytes_max = limit.checked_sub(frames.len() as u64 + HEADER_MARGIN_BYTES);
            let policy = OverflowPolicy::DropNewest;
            if !existing_bytes_max.map_or(Ok(false), |bytes| spool.shrink(bytes, policy))? {
                return Ok(None);
            }
            spool.append(&frames, limit, policy)?;
            Ok(Some(spool.take_sync()))
        });

        let sync = appended.await?.ok_or(if are_dead_letters {
            "there is no space for more dead letters: retry or delete them"
        } else {
            "the spool is full: restore the destination, or raise `spool.size`"
        })?;
        self.has_records.notify_one();

        let sync_result = spawn_blocking(sync).await;
        let sync_result = sync_result.unwrap_or_else(|panic| Err(io::Error::from(panic)));
        sync_result.map_err(|error| self.describe_error(&error))
    }
}
