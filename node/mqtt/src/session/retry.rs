//! Messages that cannot be kept for the moment, from clients of MQTT 3.1 and 3.1.1.
//!
//! Their PUBACK has no reason code: "not now" can only be said by closing the connection, and a device whose connection is
//! closed counts as offline. So it gets no acknowledgement for a while, and what it published is tried again here, in its
//! order, as if it had connected anew and sent everything again. Only what lasts ends the connection.
//!
//! Requests to shadows are not among them: an update must be applied once, so whoever looks for the device's owner repeats
//! them, under one request id.

use std::{
    collections::BTreeSet,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use tokio::time::{Instant, Sleep, sleep};
use umbel_core::{
    backoff::{Backoff, Jitter},
    message::Message,
    streams::Author,
    topic::aws::{self, AwsTopic},
};

use super::{
    Session,
    reply::{Reply, What},
};
use crate::{
    broker::{Attempt, Outcome},
    close::Close,
};

/// How long a message is tried. An owner that died has an heir within seconds, on a machine that is overloaded within
/// some more; a client that waits longer for an acknowledgement had better look for another node.
pub(super) const TRIED_FOR: Duration = Duration::from_secs(20);

/// Before the second attempt; doubled for each further one, because whoever got the message gets it again.
const BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(200),
    max: Duration::from_secs(4),
    jitter: Jitter::None,
};

/// Messages are being tried again.
#[derive(Debug)]
pub(super) struct Trouble {
    since: Instant,
    retries: u32,
    next: Option<Pin<Box<Sleep>>>,
}

/// Who makes another attempt at what was not taken.
#[derive(Debug)]
pub(super) enum Retry {
    /// The client is told.
    Never,
    /// The session, with this.
    Here(Box<Message>),
    /// It is a request to a shadow.
    ByRouter,
}

impl Retry {
    pub(super) fn message(&self) -> Option<&Message> {
        match self {
            Self::Here(message) => Some(message),
            Self::Never | Self::ByRouter => None,
        }
    }
}

impl Session {
    pub(super) fn for_another_attempt(&self, message: &Message) -> Retry {
        if matches!(aws::parse(&message.topic), Some(AwsTopic::Shadow(_))) {
            Retry::ByRouter
        } else if self.speaks_v5() {
            Retry::Never
        } else {
            Retry::Here(Box::new(message.clone()))
        }
    }

    /// Whether a message that was not taken is tried again, instead of ending the connection.
    pub(super) fn tries_again(&mut self, reply: &Reply, outcome: Outcome) -> bool {
        let may_pass = matches!(outcome, Outcome::QuotaExceeded | Outcome::Unavailable);
        if !may_pass || reply.retry.message().is_none() {
            self.trouble = None;
            return false;
        }
        let trouble = self.trouble.get_or_insert_with(|| {
            Box::new(Trouble {
                since: Instant::now(),
                retries: 0,
                next: None,
            })
        });
        if trouble.since.elapsed() >= TRIED_FOR {
            return false;
        }
        trouble.next = Some(Box::pin(sleep(BACKOFF.delay(trouble.retries, 0))));
        trouble.retries += 1;
        true
    }

    /// Ready when nothing waits for another attempt.
    pub(super) fn poll_again(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Close>> {
        let pause = self.trouble.as_mut().and_then(|known| known.next.as_mut());
        let Some(pause) = pause else {
            return Poll::Ready(Ok(()));
        };
        if pause.as_mut().poll(cx).is_pending() {
            return Poll::Pending;
        }
        if let Some(trouble) = &mut self.trouble {
            trouble.next = None;
        }
        Poll::Ready(self.try_again())
    }

    /// In the order in which they came. What was taken is not repeated, unless a message of its topic that came before it
    /// was not: of two states the later one has to arrive last.
    fn try_again(&mut self) -> Result<(), Close> {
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
            if let What::PubRec(id) = reply.what {
                // exactly once: neither what was done nor what is under way is begun again
                if is_missing {
                    reply.after = self.begin_exactly_once(
                        message,
                        id,
                        Attempt::Again(Author::Client(&self.policy)),
                    )?;
                }
            } else {
                reply.after =
                    self.broker
                        .accept(message, Attempt::Again(Author::Client(&self.policy)), true);
            }
        }
        self.replies = replies;
        Ok(())
    }
}
