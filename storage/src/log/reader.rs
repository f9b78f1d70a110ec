//! The one thread that reads entries from the log's files.
//!
//! raft-engine keeps the last block it read in a thread-local that does not know which engine the block came from. Two
//! logs in one process, as tests of a cluster have them, would read each other's entries. So each log reads on a
//! thread of its own; most reads do not come here, because recent entries are in memory.

use std::{
    io,
    ops::Range,
    sync::{Arc, mpsc},
    thread::{Builder, JoinHandle},
};

use bytes::Bytes;
use umbel_core::supervision::run_critical;

use super::{GroupId, queue::Shared};

/// Capacity of the read queue. Further callers block.
const WAITING_MAX: usize = 64;

type ReadResult = Result<Vec<(u64, Bytes)>, String>;

struct ReadRequest {
    group: GroupId,
    range: Range<u64>,
    bytes_max: usize,
    responder: mpsc::SyncSender<ReadResult>,
}

/// Handle to the reader thread.
pub(super) struct Reader(mpsc::SyncSender<ReadRequest>);

impl Reader {
    /// Starts the thread, which ends when the reader is dropped.
    pub(super) fn start(shared: Arc<Shared>) -> io::Result<(Self, JoinHandle<()>)> {
        let (sender, receiver) = mpsc::sync_channel::<ReadRequest>(WAITING_MAX);
        let thread = Builder::new()
            .name("log-reader".to_owned())
            .spawn(move || {
                run_critical("log_reader", || {
                    for ReadRequest {
                        group,
                        range,
                        bytes_max,
                        responder,
                    } in receiver
                    {
                        if responder
                            .send(shared.disk.fetch(group, range, bytes_max))
                            .is_err()
                        {
                            tracing::debug!("the caller no longer waits for the entries");
                        }
                    }
                });
            })?;
        Ok((Self(sender), thread))
    }

    /// Entries of a range that exists on disk.
    pub(super) fn fetch(&self, group: GroupId, range: Range<u64>, bytes_max: usize) -> ReadResult {
        let (responder, receiver) = mpsc::sync_channel(1);
        let reader_ended = || "the reader of the log has ended".to_owned();
        self.0
            .send(ReadRequest {
                group,
                range,
                bytes_max,
                responder,
            })
            .map_err(|mpsc::SendError(_)| reader_ended())?;
        receiver.recv().map_err(|mpsc::RecvError| reader_ended())?
    }
}
