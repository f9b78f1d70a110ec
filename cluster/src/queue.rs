//! The bounded queue in front of a shard's log.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    time::Instant,
};
use umbel_core::ids::Term;
use umbel_storage::{ProposeError, Write, simulation::Bug};

use crate::config::Limits;

/// A command that waits to be proposed.
#[derive(Debug)]
pub(crate) struct Proposal {
    /// The term in which its proposer owned the shard.
    pub(crate) term: Term,
    pub(crate) writes: Vec<Write>,
    /// Accounted size in bytes.
    pub(crate) bytes: usize,
    pub(crate) result_tx: oneshot::Sender<Result<(), ProposeError>>,
    /// Time of the proposal.
    pub(crate) proposed_at: Instant,
}

/// FIFO queue of a shard's proposals.
#[derive(Debug)]
pub(crate) struct Queue {
    limits: Limits,
    waiting: Mutex<QueueState>,
    /// One permit at most: wakes the batcher.
    arrived: Notify,
}

#[derive(Debug, Default)]
struct QueueState {
    proposals: VecDeque<Proposal>,
    bytes: usize,
    closed: bool,
}

impl Queue {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            limits,
            waiting: Mutex::default(),
            arrived: Notify::new(),
        }
    }

    /// Enqueues a proposal. Fails immediately if the queue is full or closed.
    pub(crate) fn push(&self, proposal: Proposal) -> Result<(), ProposeError> {
        let mut waiting = self.waiting.lock();
        if waiting.closed {
            return Err(ProposeError::Unknown);
        }
        let queued_bytes = waiting.bytes.saturating_add(proposal.bytes);
        if waiting.proposals.len() >= self.limits.queue_commands_max
            && !Bug::UnboundedQueue.is_planted()
            || queued_bytes > self.limits.queue_bytes_max
        {
            return Err(ProposeError::Busy);
        }

        waiting.bytes = queued_bytes;
        waiting.proposals.push_back(proposal);
        let is_first = waiting.proposals.len() == 1;
        drop(waiting);

        if is_first {
            self.arrived.notify_one();
        }
        Ok(())
    }

    /// Waits for the next batch: proposals of one term that fit into one entry. Returns `None` once
    /// the queue is closed and empty.
    pub(crate) async fn take(&self) -> Option<Vec<Proposal>> {
        loop {
            let arrived = self.arrived.notified();
            {
                let mut waiting = self.waiting.lock();
                let batch = waiting.take(&self.limits);
                if !batch.is_empty() {
                    return Some(batch);
                }
                if waiting.closed {
                    return None;
                }
            }
            arrived.await;
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.lock().proposals.len()
    }

    /// Rejects new proposals. Queued ones are still processed.
    pub(crate) fn close(&self) {
        self.waiting.lock().closed = true;
        self.arrived.notify_one();
    }
}

impl QueueState {
    fn take(&mut self, limits: &Limits) -> Vec<Proposal> {
        let mut batch: Vec<Proposal> = Vec::new();
        let mut batch_bytes = 0;
        while let Some(next) = self.proposals.front() {
            let fits_in_batch = batch.len() < limits.batch_commands_max
                && batch_bytes + next.bytes <= limits.batch_bytes_max
                && batch.last().is_none_or(|last| last.term == next.term);
            if !fits_in_batch && !batch.is_empty() {
                break;
            }
            batch_bytes += next.bytes;
            batch.extend(self.proposals.pop_front());
        }

        self.bytes = self.bytes.saturating_sub(batch_bytes);
        batch
    }
}

#[cfg(test)]
mod tests;
