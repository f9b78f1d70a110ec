//! Retries messages from MQTT 3.1 and 3.1.1 clients that cannot be stored right now.
//!
//! Their PUBACK has no reason code, so the only rejection is a disconnect, which would mark the
//! device offline. The session instead delays the acknowledgment and retries the messages in order,
//! as the client would after a reconnect. Only a lasting failure closes the connection.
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
    streams::Author,
    topic::aws::{self, AwsTopic},
};

use super::{
    Session,
    reply::{AckKind, Reply},
};
use crate::{
    broker::{Attempt, Outcome, Retrying, Tapped},
    close::Close,
};

/// Total retry time. A failover takes seconds, or somewhat longer under overload. After this time
/// the client should try another node.
pub(super) const RETRY_TIMEOUT: Duration = Duration::from_secs(20);

/// Initial retry delay. It doubles, because each retry duplicates the message for subscribers that
/// already have it.
const BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(200),
    max: Duration::from_secs(4),
    jitter: Jitter::None,
};

pub(super) struct RetryState {
    since: Instant,
    /// The end of the current backoff.
    due: Instant,
    retries: u32,
    /// The backoff and the wait for admission. Locked only to make the session `Sync`.
    next: Option<parking_lot::Mutex<BoxFuture<'static, PublishAdmission>>>,
    _counted: Retrying,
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
    /// The session retries this message.
    BySession(Box<(Message, Option<Tapped>)>),
    /// The fleet router retries shadow requests.
    ByRouter,
}

impl Retry {
    pub(super) fn message(&self) -> Option<&Message> {
        match self {
            Self::BySession(held) => Some(&held.0),
            Self::Never | Self::ByRouter => None,
        }
    }

    pub(super) fn attempt<'a>(&'a mut self, author: Author<'a>) -> Attempt<'a> {
        match self {
            Self::BySession(held) => Attempt::Retryable(author, &mut held.1),
            Self::Never | Self::ByRouter => Attempt::Only(author),
        }
    }
}

impl Session {
    pub(super) fn retry_mode(&self, message: &Message) -> Retry {
        if matches!(aws::parse(&message.topic), Some(AwsTopic::Shadow(_))) {
            Retry::ByRouter
        } else if self.speaks_v5() {
            Retry::Never
        } else {
            Retry::BySession(Box::new((message.clone(), None)))
        }
    }

    /// Schedules a retry of a failed message. Returns false if there is none.
    pub(super) fn schedule_retry(&mut self, reply: &Reply, outcome: Outcome) -> bool {
        let may_pass = matches!(outcome, Outcome::QuotaExceeded | Outcome::Unavailable);
        if !may_pass || reply.retry.message().is_none() {
            self.trouble = None;
            return false;
        }
        let backpressure = Arc::clone(&self.broker.backpressure);
        let trouble = self.trouble.get_or_insert_with(|| {
            Box::new(RetryState {
                since: Instant::now(),
                due: Instant::now(),
                retries: 0,
                next: None,
                _counted: backpressure.begin_retries(),
            })
        });
        if backpressure.is_congested() {
            // Overload is no reason to disconnect.
            trouble.since = Instant::now();
        }
        if trouble.since.elapsed() >= RETRY_TIMEOUT {
            return false;
        }
        let pause = sleep(BACKOFF.delay(trouble.retries, 0));
        trouble.due = pause.deadline();
        trouble.next = Some(parking_lot::Mutex::new(Box::pin(async move {
            pause.await;
            match backpressure.admit() {
                PublishTurn::Now(admission) => admission,
                PublishTurn::Later(turn) => turn.await,
            }
        })));
        trouble.retries += 1;
        true
    }

    /// Runs a scheduled retry when it is due. Ready if none is pending.
    pub(super) fn poll_retry(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Close>> {
        let pause = self.trouble.as_mut().and_then(|known| known.next.as_mut());
        let Some(pause) = pause else {
            return Poll::Ready(Ok(()));
        };
        let admission = std::task::ready!(pause.get_mut().as_mut().poll(cx));
        if let Some(trouble) = &mut self.trouble {
            trouble.next = None;
            // The wait for admission does not count toward the timeout.
            trouble.since += trouble.due.elapsed();
        }
        Poll::Ready(self.retry_failed(admission))
    }

    /// Retries failed messages in order. An accepted message is repeated only if an earlier one on
    /// its topic failed, so that the latest state arrives last.
    fn retry_failed(&mut self, mut admission: PublishAdmission) -> Result<(), Close> {
        let mut replies = std::mem::take(&mut self.replies);
        let mut missed = BTreeSet::new();
        for reply in &mut replies {
            let Some(message) = reply.retry.message() else {
                continue;
            };
            let is_missing = reply.after.known().is_some_and(|known| !known.is_done());
            if !is_missing && !missed.contains(&message.topic) {
                continue;
            }
            missed.insert(message.topic.clone());
            let message = message.clone();
            // The first message holds the permit of the whole round.
            let admission = std::mem::take(&mut admission);
            let attempt = reply.retry.attempt(self.author());
            if let AckKind::PubRec(id) = reply.what {
                // QoS 2: never restart a message that succeeded or is in progress.
                if is_missing {
                    reply.after = self.begin_exactly_once(message, id, attempt, admission)?;
                }
            } else {
                reply.after = self.broker.accept(message, attempt, true, admission);
            }
        }
        self.replies = replies;
        Ok(())
    }
}
