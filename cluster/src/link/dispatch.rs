//! Dispatches peer requests to the local handlers.

use std::{
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::{Arc, OnceLock},
    task::Poll,
    time::Duration,
};

use bytes::Bytes;
use tracing::error;
use umbel_core::ids::NodeId;

use super::{BoxFuture, Handler, Service, limits::service_index};

/// The result of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Done(Bytes),
    /// Rejected without being executed.
    Refused(String),
    /// Not executed because too many requests are in flight.
    Busy,
    /// The handler did not finish.
    Unknown,
}

impl From<Result<Bytes, String>> for Outcome {
    fn from(result: Result<Bytes, String>) -> Self {
        result.map_or_else(Self::Refused, Self::Done)
    }
}

/// A request after its first poll.
pub(super) enum FirstPoll {
    /// Completed immediately.
    Ended(Outcome),
    /// Still pending. It can now run concurrently with others.
    Running(BoxFuture<'static, Result<Bytes, String>>),
}

/// Sends the outcome exactly once. Dropping it reports an unknown outcome.
pub(super) struct Reply<F: FnOnce(Outcome)>(Option<F>);

impl<F: FnOnce(Outcome)> Reply<F> {
    pub(super) fn new(callback: F) -> Self {
        Self(Some(callback))
    }

    pub(super) fn send(mut self, outcome: Outcome) {
        if let Some(callback) = self.0.take() {
            callback(outcome);
        }
    }
}

impl<F: FnOnce(Outcome)> Drop for Reply<F> {
    fn drop(&mut self) {
        if let Some(callback) = self.0.take() {
            callback(Outcome::Unknown);
        }
    }
}

/// The handlers of a node.
#[derive(Default)]
pub(super) struct Dispatch {
    handlers: [OnceLock<Arc<dyn Handler>>; Service::ALL.len()],
}

impl Dispatch {
    /// Registers the handler of a service, once.
    pub(super) fn serve(&self, service: Service, handler: Arc<dyn Handler>) {
        if let Some(cell) = self.handlers.get(service_index(service)) {
            cell.get_or_init(|| handler);
        }
    }

    fn handler(&self, service: Service) -> Option<&Arc<dyn Handler>> {
        self.handlers.get(service_index(service))?.get()
    }

    /// Passes a notification to its handler. Returns `false` if there is none or it panicked.
    pub(super) fn dispatch_notification(
        &self,
        from: NodeId,
        service: Service,
        body: Bytes,
    ) -> bool {
        let Some(handler) = self.handler(service) else {
            return false;
        };
        let result = catch_unwind(AssertUnwindSafe(|| handler.notice(from, body)));
        if result.is_err() {
            error!(%from, %service, "a handler panicked on a notification from another node");
        }
        result.is_ok()
    }

    /// Passes a request to its handler and polls it once to preserve ordering. Never waits.
    pub(super) async fn request(
        &self,
        from: NodeId,
        service: Service,
        body: Bytes,
        timeout: Duration,
    ) -> FirstPoll {
        let Some(handler) = self.handler(service) else {
            return FirstPoll::Ended(Outcome::Refused(format!("{service} is not available yet")));
        };

        let started = catch_unwind(AssertUnwindSafe(|| {
            handler.request_within(from, body, timeout)
        }));
        let Ok(mut future) = started else {
            return failed(from, service);
        };

        // Unconstrained, because an exhausted coop budget would skip the first poll and break the
        // ordering.
        let first_poll = poll_fn(|context| {
            let mut pinned = pin!(tokio::task::unconstrained(&mut future));
            let polled = catch_unwind(AssertUnwindSafe(|| pinned.as_mut().poll(context)));
            Poll::Ready(polled)
        })
        .await;
        match first_poll {
            Ok(Poll::Ready(result)) => FirstPoll::Ended(result.into()),
            Ok(Poll::Pending) => FirstPoll::Running(future),
            Err(_) => failed(from, service),
        }
    }
}

fn failed(from: NodeId, service: Service) -> FirstPoll {
    error!(%from, %service, "a handler panicked on a request from another node");
    FirstPoll::Ended(Outcome::Unknown)
}
