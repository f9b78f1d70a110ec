//! The cancellation token, the deadline and the context of the current request.
//!
//! Dropping a future cannot cancel a request, because the request may be committing. Instead, each
//! queue checks these values before any effect. They are task-local, because the layers between a
//! socket and a queue have no use for them.

use std::{sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use umbel_core::changes::Author;

tokio::task_local! {
    static DEPARTURE: CancellationToken;
    static START_DEADLINE: Instant;
    static CONTEXT: RequestContext;
}

/// The `tracing` target of the spans and events that follow a request.
pub const LOG_TARGET: &str = "umbel::request";

/// The properties of a request that its shard owners need. Sent between nodes since 0.4.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestContext {
    /// The request ID. Set only if the gateway logs [`LOG_TARGET`].
    pub id: Option<Arc<str>>,
    /// The caller has the raised quotas of administrators and trusted apps.
    pub is_trusted: bool,
    /// The author of the changes that the request makes.
    pub author: Option<Author>,
    /// One bit for each type of registry event that the owner adds to the change log.
    #[serde(rename = "registry_events")]
    pub registry_event_mask: u8,
}

impl RequestContext {
    pub fn current() -> Self {
        CONTEXT.try_with(Self::clone).unwrap_or_default()
    }

    /// Runs a request in this context. Tasks that it spawns do not inherit the context.
    pub fn scope<F: Future>(self, request: F) -> impl Future<Output = F::Output> {
        CONTEXT.scope(self, request)
    }
}

/// See [`RequestContext::is_trusted`].
pub fn is_trusted() -> bool {
    CONTEXT
        .try_with(|context| context.is_trusted)
        .unwrap_or(false)
}

/// Runs work whose changes the change log attributes to `author`.
pub fn with_author<F: Future>(author: Author, work: F) -> impl Future<Output = F::Output> {
    let context = RequestContext {
        author: Some(author),
        ..RequestContext::current()
    };
    context.scope(work)
}

/// Runs the shadow write of a device endpoint, which a device may call with a token.
pub fn as_reporter<F: Future>(work: F) -> impl Future<Output = F::Output> {
    let mut context = RequestContext::current();
    context.author = context.author.map(Author::into_reporter);
    context.scope(work)
}

/// Like [`with_author`], for a function that reads the context at once.
pub fn call_as<T>(author: Author, call: impl FnOnce() -> T) -> T {
    let context = RequestContext {
        author: Some(author),
        ..RequestContext::current()
    };
    CONTEXT.sync_scope(context, call)
}

/// See [`RequestContext::author`].
pub fn author() -> Option<Author> {
    CONTEXT.try_with(|context| context.author.clone()).ok()?
}

/// Runs work for a client. The client's connection cancels `departure` when its socket closes.
pub fn with_departure<F: Future>(
    departure: CancellationToken,
    work: F,
) -> impl Future<Output = F::Output> {
    DEPARTURE.scope(departure, work)
}

/// Returns the token of the current client. Without a client, the token is never cancelled.
pub fn departure() -> CancellationToken {
    DEPARTURE
        .try_with(CancellationToken::clone)
        .unwrap_or_default()
}

/// Whether the current client has closed its socket.
pub fn has_left() -> bool {
    DEPARTURE
        .try_with(CancellationToken::is_cancelled)
        .unwrap_or(false)
}

/// Runs a request whose caller gives up after `timeout`. Its device commands must start within
/// three quarters of that time, which leaves the rest for the commit and the response.
pub fn with_timeout<F: Future>(timeout: Duration, request: F) -> impl Future<Output = F::Output> {
    START_DEADLINE.scope(Instant::now() + timeout * 3 / 4, request)
}

/// Returns the time after which a command of the current request must not start.
pub(crate) fn start_deadline() -> Option<Instant> {
    START_DEADLINE.try_with(|deadline| *deadline).ok()
}
