//! The outcome of a publish, together with the work that is still missing.
//!
//! A publish has many parts: shards, shared groups, the retained store, history, spools and rule
//! actions. A part that fails supplies its own retry, so a retry never repeats another part. A
//! failure without a retry stays a failure. A publish that succeeds allocates nothing here.

use std::fmt;

use umbel_actors::{Receipt, ports::BoxFuture};
use umbel_core::{
    message::Message,
    streams::{Author, NotStored, SpoolRetry},
};

use super::{
    common::Common,
    ticket::{Outcome, Pending, start_settled},
};

/// The message of a retry. Its publisher keeps it, so that the parts need no copy.
#[derive(Clone, Copy)]
pub(crate) struct RetryContext<'a> {
    pub(crate) common: &'a Common,
    pub(crate) message: &'a Message,
    pub(crate) author: Author<'a>,
}

type RetryFn = Box<dyn FnOnce(RetryContext<'_>) -> Pending + Send>;

/// The final outcome of one attempt.
pub struct Settled {
    pub(crate) outcome: Outcome,
    /// The retry writes a retained message or a profile's state, and may overwrite a later value.
    pub(crate) writes_state: bool,
    retry: Option<RetryFn>,
}

impl Settled {
    pub const DONE: Self = Self::new(Outcome::Done);
    /// A failure that only the publisher can retry.
    pub const FAILED: Self = Self::new(Outcome::Unavailable);

    pub(crate) const fn new(outcome: Outcome) -> Self {
        Self {
            outcome,
            writes_state: false,
            retry: None,
        }
    }

    /// Keeps `retry` only for a failure.
    pub(crate) fn with_retry(
        outcome: Outcome,
        retry: impl FnOnce(RetryContext<'_>) -> Pending + Send + 'static,
    ) -> Self {
        let mut settled = Self::new(outcome);
        if !outcome.is_done() {
            settled.retry = Some(Box::new(retry));
        }
        settled
    }

    pub(crate) fn writing_state(mut self) -> Self {
        self.writes_state = self.retry.is_some();
        self
    }

    /// A temporary failure. `retry` must repeat nothing that has succeeded.
    pub fn unavailable(retry: impl FnOnce() -> BoxFuture<'static, Self> + Send + 'static) -> Self {
        Self::with_retry(Outcome::Unavailable, |_| start_settled(retry()))
    }

    pub fn from_spools(result: Result<(), SpoolRetry>) -> Self {
        let Err(retry) = result else {
            return Self::DONE;
        };
        Self::unavailable(|| Box::pin(async { Self::from_spools(retry.start().await) }))
    }

    pub(crate) fn from_history(result: Result<(), NotStored>, receipt: Receipt) -> Self {
        Self::with_retry(result.into(), |context| {
            if let Some(fleet) = context.common.fleet() {
                fleet.retry_history(context.message, context.author, &receipt);
            }
            start_settled(Box::pin(async move {
                Self::from_history(receipt.wait_with_timeout().await, receipt)
            }))
        })
    }

    #[must_use]
    pub fn and(self, other: Self) -> Self {
        let outcome = self.outcome.and(other.outcome);
        if self.outcome.is_done() {
            return Self { outcome, ..other };
        }
        if other.outcome.is_done() {
            return self;
        }
        if !self.has_retry() || !other.has_retry() {
            return Self::new(outcome);
        }

        let writes_state = self.writes_state || other.writes_state;
        let combined = Self::with_retry(outcome, |context| {
            self.retry(context).and(other.retry(context))
        });
        Self {
            writes_state,
            ..combined
        }
    }

    pub const fn has_retry(&self) -> bool {
        self.retry.is_some()
    }

    /// Starts the failed parts again.
    pub(crate) fn retry(self, context: RetryContext<'_>) -> Pending {
        match self.retry {
            Some(retry) => retry(context),
            None => Pending::Ready(self.outcome),
        }
    }
}

impl fmt::Debug for Settled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.outcome, f)
    }
}
