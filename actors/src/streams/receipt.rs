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
use umbel_core::streams::{NotStored, SpoolFuture};

/// The writes of one message to spools and history.
#[derive(Default)]
pub struct Writes {
    pub spooled: Vec<SpoolFuture>,
    /// Set if the publisher waits, and the message has reports for history.
    pub history: Option<Receipt>,
    pub(crate) is_awaited: bool,
}

impl Writes {
    pub(crate) fn new(is_awaited: bool) -> Self {
        Self {
            is_awaited,
            ..Self::default()
        }
    }

    /// Adds a history write, if the publisher waits.
    pub(crate) fn add_history_write(&mut self) -> Option<PendingWrite> {
        self.is_awaited
            .then(|| self.history.get_or_insert_default().add())
    }

    /// Waits for all writes. Each has its own timeout.
    pub async fn wait(self) -> Result<(), NotStored> {
        for spooled in self.spooled {
            spooled.await?;
        }
        match self.history {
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
    pending: usize,
    has_failed: bool,
    wakers: Vec<Waker>,
}

impl State {
    const fn result(&self) -> Option<Result<(), NotStored>> {
        match (self.has_failed, self.pending) {
            (true, _) => Some(Err(NotStored)),
            (false, 0) => Some(Ok(())),
            (false, _) => None,
        }
    }
}

impl Receipt {
    pub(crate) fn add(&self) -> PendingWrite {
        self.0.lock().pending += 1;
        PendingWrite {
            state: Arc::clone(&self.0),
            is_stored: false,
        }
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
        if !state.wakers.iter().any(|known| known.will_wake(cx.waker())) {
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
    is_stored: bool,
}

impl PendingWrite {
    pub(crate) fn complete(mut self, result: Result<(), NotStored>) {
        self.is_stored = result.is_ok();
    }
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        state.pending -= 1;
        state.has_failed |= !self.is_stored;
        if state.result().is_some() {
            let wakers = std::mem::take(&mut state.wakers);
            drop(state);
            wakers.into_iter().for_each(Waker::wake);
        }
    }
}
