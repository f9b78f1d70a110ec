//! Long polls on the change log, and its connection to sinks and rules.

mod consumers;

use std::time::Duration;

use tokio::time::{Instant, sleep};
use umbel_actors::{
    changes::{ChangeLog, ChangePage, FeedError},
    ports::BoxFuture,
};
use umbel_core::{
    backoff::{Backoff, Jitter},
    changes::Cursor,
};

pub use self::consumers::attach_consumers;
use crate::{
    access::StreamPrincipal,
    error::{Kind, ServiceError},
};

/// An owner answers a poll without changes from memory.
const POLL_BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(20),
    max: Duration::from_millis(250),
    jitter: Jitter::None,
};

/// Reads a page. Waits up to `wait` for a change that the reader may see.
pub fn poll<'a>(
    log: &'a ChangeLog,
    mut cursor: Cursor,
    reader: &'a StreamPrincipal,
    limit: usize,
    wait: Duration,
) -> BoxFuture<'a, Result<ChangePage, FeedError>> {
    let deadline = Instant::now() + wait;
    Box::pin(async move {
        let mut idle_polls = 0;
        loop {
            let page = log.read(&cursor, &reader.change_scope(), limit).await?;
            if !page.entries.is_empty() || Instant::now() >= deadline {
                return Ok(page);
            }
            if !page.has_more {
                sleep(POLL_BACKOFF.delay(idle_polls, 0)).await;
                idle_polls += 1;
            }
            cursor = page.cursor;
        }
    })
}

impl From<FeedError> for ServiceError {
    fn from(error: FeedError) -> Self {
        let kind = match error {
            FeedError::Expired(_) => Kind::CursorExpired,
            FeedError::Foreign => Kind::CursorInvalid,
            FeedError::Off => Kind::Conflict,
            FeedError::Refused(why) => return why.into(),
        };
        Self::new(kind).with_detail(error.to_string())
    }
}
