//! Long polls on the change log, and its connection to sinks and rules.

mod consumers;

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};
use umbel_actors::{
    changes::{ChangePage, FeedError, ShardError},
    ports::BoxFuture,
};
use umbel_core::{
    backoff::{Backoff, Jitter},
    changes::Cursor,
};

pub use self::consumers::attach_consumers;
use crate::{
    Services,
    access::StreamPrincipal,
    error::{Kind, ServiceError},
};

/// Limits the requests to the owners, however many polls wait on this node.
const HEADS_AGE_MAX: Duration = Duration::from_millis(100);
const POLL_BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(20),
    max: Duration::from_millis(250),
    jitter: Jitter::None,
};

/// Reads a page. Waits up to `timeout` for a change that the reader may see.
pub fn poll<'a>(
    services: &'a Services,
    mut cursor: Cursor,
    principal: &'a StreamPrincipal,
    limit: usize,
    timeout: Duration,
) -> BoxFuture<'a, Result<ChangePage, FeedError>> {
    let deadline = Instant::now() + timeout;
    Box::pin(async move {
        let log = services.fleet.change_log()?;
        loop {
            let page = log.read(&cursor, &principal.change_scope(), limit).await?;
            if !page.entries.is_empty() || Instant::now() >= deadline {
                return Ok(page);
            }

            if !page.has_more {
                let change = wait_for_change(services, &page.cursor);
                timeout_at(deadline, change).await.unwrap_or_default();
            }
            cursor = page.cursor;
        }
    })
}

async fn wait_for_change(services: &Services, cursor: &Cursor) {
    let mut idle_polls = 0;
    loop {
        sleep(POLL_BACKOFF.delay(idle_polls, 0)).await;
        idle_polls += 1;

        let heads = services.feed.heads.get(HEADS_AGE_MAX).await;
        let has_changed = heads.into_iter().any(|(shard, head)| {
            let position = cursor.get(shard);
            match head {
                Ok(head) => head.tag != position.tag || head.offset > position.offset,
                Err(error) => !matches!(error, ShardError::Refused(_)),
            }
        });
        if has_changed {
            return;
        }
    }
}

impl From<FeedError> for ServiceError {
    fn from(error: FeedError) -> Self {
        let kind = match error {
            FeedError::Expired(_) => Kind::CursorExpired,
            FeedError::Foreign => Kind::CursorInvalid,
            FeedError::Off => Kind::Conflict,
            FeedError::UnsupportedScope => Kind::Forbidden,
            FeedError::Refused(refused) => return refused.into(),
        };
        Self::new(kind).with_detail(error.to_string())
    }
}
