//! Retries messages from MQTT 3.1 and 3.1.1 clients that cannot be stored right now.
//!
//! Their PUBACK has no reason code, so the only rejection is a disconnect, which would mark the
//! device offline. The session instead delays the acknowledgment and retries the failed parts of its
//! messages in order. Only a lasting failure closes the connection.
//!
//! Shadow requests are excluded. An update must be applied once, so the fleet router retries them
//! under one request ID.

use std::{
    collections::BTreeSet,
    fmt,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use tokio::time::{Instant, sleep};
use umbel_actors::{PublishAdmission, PublishTurn, ports::BoxFuture};
use umbel_core::{
    backoff::{Backoff, Jitter},
    message::Message,
    topic::aws::{self, AwsTopic},
};

use super::{
    Session,
    reply::{AckKind, Reply},
};
use crate::{
    broker::{OUTAGE_TIMEOUT, Outcome, RetryContext, RetryGuard},
    close::Close,
};

/// Total retry time. A failover takes seconds, or somewhat longer under overload. After this time
/// the client should try another node.
pub(super) const RETRY_TIMEOUT: Duration = Duration::from_secs(20);

/// An attempt of this duration has waited for a shard's owner. Together with the longest backoff,
/// it is below [`RETRY_TIMEOUT`].
const STALLED_ATTEMPT: Duration = Duration::from_secs(15);

/// Unacknowledged packets at which a retrying session stops reading. A busy shard rejects the messages
/// behind a rejected one, so the retries could not catch up with a steady stream.
const BACKLOG_MAX: usize = 16;

const BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(200),
    max: Duration::from_secs(4),
    jitter: Jitter::None,
};

pub(super) struct RetryState {
    started_at: Instant,
    /// The start of [`RETRY_TIMEOUT`]. Overload and outages postpone it.
    timeout_start: Instant,
    /// The end of the current backoff.
    backoff_end: Instant,
    retries: u32,
    /// The last failure was a busy shard or a quota.
    is_rejected: bool,
    /// The backoff and the wait for admission. Locked only to make the session `Sync`.
    next_attempt: Option<parking_lot::Mutex<BoxFuture<'static, PublishAdmission>>>,
    _retry_guard: RetryGuard,
}

impl fmt::Debug for RetryState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RetryState")
    }
}

/// The component that retries a failed message.
#[derive(Debug)]
pub(super) enum Retry {
    /// No retry. The client gets the error.
    Never,
    /// The session retries this message. Includes the start of its last attempt.
    BySession(Box<(Message, Instant)>),
    /// The fleet router retries shadow requests.
    ByRouter,
}

impl Retry {
    pub(super) fn message(&self) -> Option<&Message> {
        match self {
            Self::BySession(attempt) => Some(&attempt.0),
            Self::Never | Self::ByRouter => None,
        }
    }
}

impl Session {
    pub(super) fn has_retry_backlog(&self) -> bool {
        self.replies.len() >= BACKLOG_MAX
            && self
                .retry_state
                .as_ref()
                .is_some_and(|retry_state| retry_state.is_rejected)
    }

    pub(super) fn retry_mode(&self, message: &Message) -> Retry {
        if matches!(aws::parse(&message.topic), Some(AwsTopic::Shadow(_))) {
            Retry::ByRouter
        } else if self.speaks_v5() {
            Retry::Never
        } else {
            Retry::BySession(Box::new((message.clone(), Instant::now())))
        }
    }

    /// Schedules a retry of a failed message. Returns false if there is none.
    pub(super) fn schedule_retry(&mut self, reply: &Reply, outcome: Outcome) -> bool {
        let attempted_at = match (&reply.retry, outcome) {
            (Retry::BySession(_), Outcome::QuotaExceeded) => Instant::now(),
            // The attempt has already waited for an owner.
            (Retry::BySession(attempt), Outcome::Unavailable) => attempt.1,
            _ => {
                self.retry_state = None;
                return false;
            },
        };
        if !reply.effect.has_retry() {
            return false;
        }

        let backpressure = Arc::clone(&self.connections.backpressure);
        let retry_state = self.retry_state.get_or_insert_with(|| {
            Box::new(RetryState {
                started_at: attempted_at,
                timeout_start: attempted_at,
                backoff_end: Instant::now(),
                retries: 0,
                is_rejected: false,
                next_attempt: None,
                _retry_guard: backpressure.begin_retries(),
            })
        });

        if backpressure.is_congested() {
            // Overload is no reason to disconnect.
            retry_state.timeout_start = Instant::now();
        }
        retry_state.is_rejected = outcome == Outcome::QuotaExceeded;
        if !retry_state.is_rejected
            && is_delayed_by_outage(
                retry_state.started_at.elapsed(),
                attempted_at.elapsed(),
                backpressure.has_ownerless_shard(),
            )
        {
            // If other nodes can reach that shard, the link checks move the client.
            retry_state.timeout_start = Instant::now();
        }

        if retry_state.timeout_start.elapsed() >= RETRY_TIMEOUT {
            return false;
        }

        let backoff = sleep(BACKOFF.delay(retry_state.retries, 0));
        retry_state.backoff_end = backoff.deadline();
        retry_state.next_attempt = Some(parking_lot::Mutex::new(Box::pin(async move {
            backoff.await;
            match backpressure.admit() {
                PublishTurn::Now(admission) => admission,
                PublishTurn::Later(pending_admission) => pending_admission.await,
            }
        })));
        retry_state.retries += 1;
        true
    }

    /// Runs a scheduled retry when it is due. Ready if none is pending.
    pub(super) fn poll_retry(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Close>> {
        let next_attempt = self
            .retry_state
            .as_mut()
            .and_then(|state| state.next_attempt.as_mut());
        let Some(next_attempt) = next_attempt else {
            return Poll::Ready(Ok(()));
        };
        let admission = std::task::ready!(next_attempt.get_mut().as_mut().poll(cx));
        if let Some(retry_state) = &mut self.retry_state {
            retry_state.next_attempt = None;
            // The wait for admission does not count toward the timeout.
            retry_state.timeout_start += retry_state.backoff_end.elapsed();
        }
        Poll::Ready(self.retry_failed(admission))
    }

    /// Retries the failed parts of all messages, in order.
    fn retry_failed(&mut self, mut admission: PublishAdmission) -> Result<(), Close> {
        let mut replies = std::mem::take(&mut self.replies);
        let mut overwritten_topics = BTreeSet::new();

        for reply in &mut replies {
            let Retry::BySession(attempt) = &mut reply.retry else {
                continue;
            };
            let (message, attempted_at) = &mut **attempt;
            let context = RetryContext {
                common: &self.connections.common,
                message,
                author: self.author(),
            };

            let failed = reply
                .effect
                .take_settled()
                .filter(|settled| !settled.outcome.is_done());
            let writes_state = failed.as_ref().is_some_and(|failed| failed.writes_state);
            if let Some(failed) = failed {
                *attempted_at = Instant::now();
                // The first message holds the permit of the whole round.
                let admission = std::mem::take(&mut admission);
                let retry = || failed.retry(context).hold_admission(admission);
                reply.effect = if let AckKind::PubRec(id) = reply.kind {
                    self.begin_exactly_once(id, retry)?
                } else {
                    retry()
                };
            }

            if writes_state {
                overwritten_topics.insert(context.message.topic.clone());
            } else if overwritten_topics.contains(&context.message.topic) {
                let rewritten = self.connections.routing.rewrite_state(context);
                reply.effect = reply.effect.clone().and(rewritten);
            }
        }

        self.replies = replies;
        Ok(())
    }
}

/// Returns whether an outage restarts [`RETRY_TIMEOUT`].
///
/// An attempt settles with its slowest part. A part that failed during an outage can therefore be
/// reported when all shards have an owner again.
fn is_delayed_by_outage(
    total_elapsed: Duration,
    attempt_elapsed: Duration,
    has_ownerless_shard: bool,
) -> bool {
    total_elapsed < OUTAGE_TIMEOUT && (has_ownerless_shard || attempt_elapsed >= STALLED_ATTEMPT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_that_outlasts_an_outage_restarts_the_retry_timeout() {
        let outage = Duration::from_secs(26);
        assert!(is_delayed_by_outage(outage, outage, false));
        assert!(!is_delayed_by_outage(OUTAGE_TIMEOUT, outage, false));

        let brief = Duration::from_secs(2);
        assert!(is_delayed_by_outage(outage, brief, true));
        assert!(!is_delayed_by_outage(outage, brief, false));
    }
}
