//! A pending outcome with multiple waiters.
//!
//! An acknowledgment may wait for several shards, and after a takeover two connections may wait for
//! the same outcome. Unlike a oneshot receiver, a ticket can be cloned.

use std::{
    sync::Arc,
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;
use umbel_actors::{Receipt, ports::BoxFuture};
use umbel_core::{streams::NotStored, supervision::critical};
use umbel_storage::ProposeError;

/// The result of a broker operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Succeeded, and durable where required.
    Done,
    /// Succeeded, but no subscriber matched.
    NoMatch,
    QuotaExceeded,
    /// The message exceeds the size of a log entry.
    TooLarge,
    /// The shard or node is unavailable. The operation may or may not have been applied.
    Unavailable,
}

impl Outcome {
    pub(crate) const fn is_done(self) -> bool {
        matches!(self, Self::Done | Self::NoMatch)
    }

    /// Combines two outcomes. A failure wins over success, and `Done` wins over `NoMatch`.
    pub(crate) const fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::NoMatch, other) => other,
            (done, other) if done.is_done() && !other.is_done() => other,
            (this, _) => this,
        }
    }
}

impl From<Result<(), ProposeError>> for Outcome {
    fn from(result: Result<(), ProposeError>) -> Self {
        match result {
            Ok(()) => Self::Done,
            Err(ProposeError::Busy | ProposeError::StorageFull) => Self::QuotaExceeded,
            Err(ProposeError::TooLarge) => Self::TooLarge,
            Err(ProposeError::NotOwner | ProposeError::Quarantined | ProposeError::Unknown) => {
                Self::Unavailable
            },
        }
    }
}

impl From<Result<(), NotStored>> for Outcome {
    fn from(result: Result<(), NotStored>) -> Self {
        result.map_or(Self::Unavailable, |()| Self::Done)
    }
}

/// An outcome that is known, or a ticket for it.
#[derive(Clone, Debug)]
pub(crate) enum Pending {
    Ready(Outcome),
    Waiting(Ticket),
}

impl Pending {
    pub(crate) fn poll(&self, cx: &mut Context<'_>) -> Poll<Outcome> {
        match self {
            Self::Ready(outcome) => Poll::Ready(*outcome),
            Self::Waiting(ticket) => ticket.poll(cx),
        }
    }

    /// The outcome, if it is known.
    pub(crate) fn known(&self) -> Option<Outcome> {
        match self {
            Self::Ready(outcome) => Some(*outcome),
            Self::Waiting(Ticket::Completer(inner)) => inner.lock().outcome,
            Self::Waiting(Ticket::History(receipt)) => receipt.result().map(Outcome::from),
        }
    }

    /// Waits for the outcome.
    pub(crate) async fn outcome(self) -> Outcome {
        std::future::poll_fn(|cx| self.poll(cx)).await
    }

    /// Completes when both have completed.
    pub(crate) fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Ready(one), Self::Ready(other)) => Self::Ready(one.and(other)),
            // A finished success does not affect the pending outcome.
            (Self::Ready(done), waiting) | (waiting, Self::Ready(done)) if done.is_done() => {
                waiting
            },
            (one, other) => start(Box::pin(async move {
                let first = one.outcome().await;
                first.and(other.outcome().await)
            })),
        }
    }

    /// Maps the outcome, immediately if it is known.
    pub(crate) fn then(self, then: impl FnOnce(Outcome) -> Outcome + Send + 'static) -> Self {
        match self {
            Self::Ready(outcome) => Self::Ready(then(outcome)),
            waiting @ Self::Waiting(_) => {
                start(Box::pin(async move { then(waiting.outcome().await) }))
            },
        }
    }
}

/// Polls `work` once on this thread, and spawns it if it is pending.
///
/// The inline first poll keeps operations in the order in which they were started.
pub(crate) fn start(mut work: BoxFuture<'static, Outcome>) -> Pending {
    let mut cx = Context::from_waker(Waker::noop());
    if let Poll::Ready(outcome) = work.as_mut().poll(&mut cx) {
        return Pending::Ready(outcome);
    }
    let (settler, ticket) = Ticket::pair();
    tokio::spawn(async move {
        settler.complete(work.await);
    });
    Pending::Waiting(ticket)
}

/// Like [`start`], for supervised work without a result. Small work finishes before this returns.
pub(crate) fn start_critical(name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
    drop(start(Box::pin(async move {
        critical(name, work).await;
        Outcome::Done
    })));
}

/// The receiving side of an outcome. Clones share it.
#[derive(Clone, Debug)]
pub(crate) enum Ticket {
    Completer(Arc<Mutex<Inner>>),
    History(Receipt),
}

/// Completes a [`Ticket`]. Dropping it yields [`Outcome::Unavailable`], so no waiter hangs.
#[derive(Debug)]
pub(crate) struct Completer(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
pub(crate) struct Inner {
    outcome: Option<Outcome>,
    waiters: Vec<Waker>,
}

impl Ticket {
    pub(crate) fn pair() -> (Completer, Self) {
        let inner = Arc::new(Mutex::new(Inner::default()));
        (Completer(Arc::clone(&inner)), Self::Completer(inner))
    }

    fn poll(&self, cx: &Context<'_>) -> Poll<Outcome> {
        let mut inner = match self {
            Self::Completer(inner) => inner.lock(),
            Self::History(receipt) => return receipt.poll(cx).map(Outcome::from),
        };
        if let Some(outcome) = inner.outcome {
            return Poll::Ready(outcome);
        }
        if !inner
            .waiters
            .iter()
            .any(|waiter| waiter.will_wake(cx.waker()))
        {
            inner.waiters.push(cx.waker().clone());
        }
        Poll::Pending
    }
}

impl Completer {
    pub(crate) fn complete(self, outcome: Outcome) {
        self.set_outcome(outcome);
    }

    fn set_outcome(&self, outcome: Outcome) {
        let waiters = {
            let mut inner = self.0.lock();
            if inner.outcome.is_some() {
                return;
            }
            inner.outcome = Some(outcome);
            std::mem::take(&mut inner.waiters)
        };
        for waiter in waiters {
            waiter.wake();
        }
    }
}

impl Drop for Completer {
    fn drop(&mut self) {
        self.set_outcome(Outcome::Unavailable);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_wins_over_success_and_done_wins_over_no_match() {
        assert_eq!(Outcome::NoMatch.and(Outcome::Done), Outcome::Done);
        assert_eq!(Outcome::Done.and(Outcome::NoMatch), Outcome::Done);
        assert_eq!(Outcome::Done.and(Outcome::TooLarge), Outcome::TooLarge);
        assert_eq!(
            Outcome::Unavailable.and(Outcome::Done),
            Outcome::Unavailable
        );
        assert_eq!(Outcome::NoMatch.and(Outcome::NoMatch), Outcome::NoMatch);
    }

    #[test]
    fn a_dropped_completer_wakes_every_waiter() {
        let (settler, ticket) = Ticket::pair();
        let other = ticket.clone();
        let cx = Context::from_waker(Waker::noop());
        assert!(ticket.poll(&cx).is_pending());
        drop(settler);
        assert_eq!(ticket.poll(&cx), Poll::Ready(Outcome::Unavailable));
        assert_eq!(other.poll(&cx), Poll::Ready(Outcome::Unavailable));
    }

    #[tokio::test]
    async fn work_that_is_ready_at_once_costs_no_task() {
        let pending = start(Box::pin(std::future::ready(Outcome::Done)));
        assert!(matches!(pending, Pending::Ready(Outcome::Done)));
        let pending = start(Box::pin(async {
            tokio::task::yield_now().await;
            Outcome::TooLarge
        }));
        assert_eq!(pending.outcome().await, Outcome::TooLarge);
    }
}
