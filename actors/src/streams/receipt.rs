//! The writes that the acknowledgment of a message waits for.
//!
//! A history write completes its [`Receipt`] directly. A task or a timer per message would add
//! noticeably to the cost of a report.

use std::{
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;
use tokio::time::timeout;
use umbel_core::streams::{NotStored, SpoolFuture};

use super::forwarding::STORE_TIMEOUT;

/// Whether a report that its publisher waits for starts a round of forwarding.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Urgency {
    /// The publisher may be waiting to send more.
    #[default]
    Now,
    /// The publisher rarely sends, so its report can share a request with those of other devices.
    NextRound,
}

/// The writes of one message to spools and history.
#[derive(Default)]
pub struct Writes {
    pub spooled: Vec<SpoolFuture>,
    /// Set if the publisher waits, and the message has reports for history.
    pub history_receipt: Option<Receipt>,
    pub(crate) is_awaited: bool,
    pub(crate) urgency: Urgency,
    /// The number of history writes so far.
    history_write_count: usize,
    /// Set for a retry, which repeats only these history writes.
    retry_ids: Option<Vec<WriteId>>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WriteId {
    /// The position among the history writes of the message.
    number: usize,
    /// Set by the report's first batch. A failed write can take effect, so a retry keeps it.
    pub(super) sequence: Option<u64>,
}

impl Writes {
    pub(crate) fn new(is_awaited: bool) -> Self {
        Self {
            is_awaited,
            ..Self::default()
        }
    }

    /// Prepares a retry. Returns `None` if the unfinished writes are only slow.
    pub(crate) fn for_retry(receipt: &Receipt) -> Option<Self> {
        let failed_ids = receipt.take_failed();
        (!failed_ids.is_empty()).then(|| Self {
            history_receipt: Some(receipt.clone()),
            retry_ids: Some(failed_ids),
            ..Self::new(true)
        })
    }

    pub(crate) const fn is_retry(&self) -> bool {
        self.retry_ids.is_some()
    }

    /// Adds a history write, if the publisher waits. A retry adds only those that failed.
    pub(crate) fn add_history_write(&mut self) -> Option<PendingWrite> {
        let number = self.history_write_count;
        self.history_write_count += 1;
        let id = match &self.retry_ids {
            Some(failed_ids) => *failed_ids.iter().find(|id| id.number == number)?,
            None => WriteId {
                number,
                sequence: None,
            },
        };

        self.is_awaited.then(|| {
            let mut write = self.history_receipt.get_or_insert_default().add();
            write.id = id;
            write.urgency = self.urgency;
            write
        })
    }

    /// Waits for all writes. Each has its own timeout.
    pub async fn wait(self) -> Result<(), NotStored> {
        for spooled in self.spooled {
            spooled.await.map_err(|_retry| NotStored)?;
        }
        match self.history_receipt {
            Some(receipt) => receipt.wait().await,
            None => Ok(()),
        }
    }
}

/// The combined result of several writes. Clones share it. Add all writes before the first poll.
#[derive(Clone, Debug, Default)]
pub struct Receipt(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    pending_count: usize,
    failed_ids: Vec<WriteId>,
    /// A pending write has timed out. It stays queued.
    is_overdue: bool,
    wakers: Vec<Waker>,
}

impl State {
    const fn result(&self) -> Option<Result<(), NotStored>> {
        match (self.failed_ids.is_empty(), self.pending_count) {
            (true, 0) => Some(Ok(())),
            (true, _) if !self.is_overdue => None,
            _ => Some(Err(NotStored)),
        }
    }
}

impl Receipt {
    pub(crate) fn add(&self) -> PendingWrite {
        self.0.lock().pending_count += 1;
        PendingWrite {
            state: Arc::clone(&self.0),
            id: WriteId::default(),
            urgency: Urgency::Now,
            is_stored: false,
        }
    }

    fn take_failed(&self) -> Vec<WriteId> {
        let mut state = self.0.lock();
        state.is_overdue = false;
        std::mem::take(&mut state.failed_ids)
    }

    /// Waits after a retry. The queue reports the timeout of a write only once.
    pub async fn wait_with_timeout(&self) -> Result<(), NotStored> {
        timeout(STORE_TIMEOUT, self.wait())
            .await
            .unwrap_or(Err(NotStored))
    }

    /// Returns the result, once all writes have succeeded or one has failed.
    pub fn result(&self) -> Option<Result<(), NotStored>> {
        self.0.lock().result()
    }

    pub fn poll(&self, cx: &Context<'_>) -> Poll<Result<(), NotStored>> {
        let mut state = self.0.lock();
        if let Some(result) = state.result() {
            return Poll::Ready(result);
        }
        if !state.wakers.iter().any(|waker| waker.will_wake(cx.waker())) {
            state.wakers.push(cx.waker().clone());
        }
        Poll::Pending
    }

    pub(crate) async fn wait(&self) -> Result<(), NotStored> {
        poll_fn(|cx| self.poll(cx)).await
    }
}

/// One write of a [`Receipt`]. Dropping it fails the receipt, so no path acknowledges by mistake.
pub(crate) struct PendingWrite {
    state: Arc<Mutex<State>>,
    pub(super) id: WriteId,
    pub(super) urgency: Urgency,
    is_stored: bool,
}

impl PendingWrite {
    pub(crate) fn mark_overdue(&self) {
        let mut state = self.state.lock();
        state.is_overdue = true;
        let wakers = std::mem::take(&mut state.wakers);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    pub(crate) fn complete(mut self, result: Result<(), NotStored>) {
        self.is_stored = result.is_ok();
    }
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        state.pending_count -= 1;
        if !self.is_stored {
            state.failed_ids.push(self.id);
        }
        if state.result().is_some() {
            let wakers = std::mem::take(&mut state.wakers);
            drop(state);
            wakers.into_iter().for_each(Waker::wake);
        }
    }
}
