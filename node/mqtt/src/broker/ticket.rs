//! A pending outcome with multiple waiters.
//!
//! An acknowledgment may wait for several shards, and after a takeover two connections may wait for
//! the same outcome. Unlike a oneshot receiver, a ticket can be cloned.

use std::{
    sync::Arc,
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;
use umbel_actors::{PublishAdmission, Receipt, ports::BoxFuture};
use umbel_core::{streams::NotStored, supervision::critical};
use umbel_storage::ProposeError;

use super::settled::Settled;

/// The result of a broker operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Succeeded, and durable where required.
    Done,
    /// Succeeded, but no subscriber matched.
    NoMatch,
    QuotaExceeded,
    /// The message exceeds the size of a log entry or, if it is reassigned, the packet limit of each member.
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
            (success, other) if success.is_done() && !other.is_done() => other,
            (outcome, _) => outcome,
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
    pub(crate) fn outcome_if_ready(&self) -> Option<Outcome> {
        match self {
            Self::Ready(outcome) => Some(*outcome),
            Self::Waiting(Ticket::Completer(inner)) => inner.lock().outcome(),
            Self::Waiting(Ticket::History(receipt)) => receipt.result().map(Outcome::from),
        }
    }

    /// Waits for the outcome.
    pub(crate) async fn outcome(self) -> Outcome {
        std::future::poll_fn(|cx| self.poll(cx)).await
    }

    pub(crate) fn has_retry(&self) -> bool {
        match self {
            Self::Ready(_) => false,
            Self::Waiting(Ticket::Completer(inner)) => inner
                .lock()
                .settled
                .as_ref()
                .is_some_and(Settled::has_retry),
            Self::Waiting(Ticket::History(_)) => true,
        }
    }

    /// Takes the retry of a known outcome. Only the first of several waiters gets it.
    pub(crate) fn take_settled(&self) -> Option<Settled> {
        match self {
            Self::Ready(outcome) => Some(Settled::new(*outcome)),
            Self::Waiting(Ticket::Completer(inner)) => {
                let mut inner = inner.lock();
                let outcome = inner.outcome()?;
                inner.settled.replace(Settled::new(outcome))
            },
            Self::Waiting(Ticket::History(receipt)) => {
                Some(Settled::from_history(receipt.result()?, receipt.clone()))
            },
        }
    }

    /// Like [`Self::outcome`], but keeps the retry of a failure.
    pub(crate) async fn settled(self) -> Settled {
        let outcome = std::future::poll_fn(|cx| self.poll(cx)).await;
        if outcome.is_done() {
            return Settled::new(outcome);
        }
        self.take_settled().unwrap_or(Settled::FAILED)
    }

    /// Completes when both have completed.
    pub(crate) fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Ready(left), Self::Ready(other)) => Self::Ready(left.and(other)),
            // A finished success does not affect the pending outcome.
            (Self::Ready(success), waiting) | (waiting, Self::Ready(success))
                if success.is_done() =>
            {
                waiting
            },
            (left, other) => start_settled(Box::pin(async move {
                let first = left.settled().await;
                first.and(other.settled().await)
            })),
        }
    }

    /// Maps the outcome, immediately if it is known.
    pub(crate) fn map_outcome(
        self,
        transform: impl FnOnce(Outcome) -> Outcome + Send + 'static,
    ) -> Self {
        self.map(|mut settled| {
            settled.outcome = transform(settled.outcome);
            settled
        })
    }

    /// Keeps the admission's permit, if it has one, until the work is done.
    pub(crate) fn hold_admission(self, admission: PublishAdmission) -> Self {
        let Some(permit) = admission.permit else {
            return self;
        };
        self.map_outcome(move |outcome| {
            drop(permit);
            outcome
        })
    }

    /// Like [`Self::map_outcome`], for the outcome and its retry.
    pub(crate) fn map(self, map: impl FnOnce(Settled) -> Settled + Send + 'static) -> Self {
        match self {
            Self::Ready(outcome) => map(Settled::new(outcome)).into(),
            waiting @ Self::Waiting(_) => {
                start_settled(Box::pin(async move { map(waiting.settled().await) }))
            },
        }
    }
}

impl From<Settled> for Pending {
    fn from(settled: Settled) -> Self {
        if !settled.has_retry() {
            return Self::Ready(settled.outcome);
        }
        let (completer, ticket) = Ticket::pair();
        completer.settle(settled);
        Self::Waiting(ticket)
    }
}

/// Polls `work` once on this thread, and spawns it if it is pending.
///
/// The inline first poll keeps operations in the order in which they were started.
pub(crate) fn start(work: BoxFuture<'static, Outcome>) -> Pending {
    poll_or_spawn(work, Settled::new)
}

/// Like [`start`], for work that can be retried.
pub(crate) fn start_settled(work: BoxFuture<'static, Settled>) -> Pending {
    poll_or_spawn(work, std::convert::identity)
}

fn poll_or_spawn<T: 'static>(mut work: BoxFuture<'static, T>, settle: fn(T) -> Settled) -> Pending {
    let mut cx = Context::from_waker(Waker::noop());
    if let Poll::Ready(outcome) = work.as_mut().poll(&mut cx) {
        return settle(outcome).into();
    }
    let (completer, ticket) = Ticket::pair();
    tokio::spawn(async move {
        completer.settle(settle(work.await));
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
    settled: Option<Settled>,
    waiters: Vec<Waker>,
}

impl Inner {
    fn outcome(&self) -> Option<Outcome> {
        self.settled.as_ref().map(|settled| settled.outcome)
    }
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
        if let Some(outcome) = inner.outcome() {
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
        self.set_outcome(Settled::new(outcome));
    }

    pub(crate) fn settle(self, settled: Settled) {
        self.set_outcome(settled);
    }

    fn set_outcome(&self, settled: Settled) {
        let waiters = {
            let mut inner = self.0.lock();
            if inner.settled.is_some() {
                return;
            }
            inner.settled = Some(settled);
            std::mem::take(&mut inner.waiters)
        };
        for waiter in waiters {
            waiter.wake();
        }
    }
}

impl Drop for Completer {
    fn drop(&mut self) {
        self.set_outcome(Settled::FAILED);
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
