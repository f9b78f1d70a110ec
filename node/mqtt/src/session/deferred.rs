//! A PUBLISH that waits until this node's catalog is current, the node has memory again, or admission control lets it
//! pass. The session reads nothing meanwhile, which keeps the order and pushes back on the client.
//!
//! One confirmation covers all packets that the connection had read before the wait. If each waited for its own, a node with slow
//! renewals would process one message per round trip, and a PINGREQ behind them would time out.

use std::{
    fmt,
    pin::pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::FutureExt as _;
use tokio::time::{Instant, sleep, timeout_at};
use umbel_actors::{PublishAdmission, PublishTurn, ports::BoxFuture};
use umbel_core::{
    message::Qos,
    overload::{LOW_MEMORY, Load},
};

use super::{RequestError, Session, reply::AckKind, retry::RETRY_TIMEOUT};
use crate::{
    broker::{CatalogLease, Connections},
    close::{Close, CloseCause},
    outgoing::Outgoing,
    packet::Publish,
    reason::ReasonCode,
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// After this wait for admission, the connection reads ahead to find pings and a closed socket. G7
/// allows one second.
const READ_AHEAD_AFTER: Duration = Duration::from_millis(900);
const SHED: RequestError = (ReasonCode::QuotaExceeded, LOW_MEMORY);
const STALE: RequestError = (
    ReasonCode::ImplementationSpecificError,
    "this node cannot confirm that its catalog is current: connect to another node",
);

pub(super) struct Held {
    /// `None` from the confirmation until the next read.
    publish: Option<Publish>,
    /// While it awaits admission: the time from which pings may overtake it.
    answer_pings_from: Option<Instant>,
    /// Locked only to make the session `Sync`.
    wait: parking_lot::Mutex<BoxFuture<'static, WaitResult>>,
}

enum WaitResult {
    /// The result of a wait for the catalog or for memory.
    Node(Result<(), RequestError>),
    Subscribed,
    Admission {
        admission: PublishAdmission,
        waited: Duration,
        /// The catalog was confirmed for this packet before the wait.
        is_confirmed: bool,
    },
}

impl fmt::Debug for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Held")
    }
}

impl Session {
    pub(super) fn is_holding(&self) -> bool {
        self.held
            .as_ref()
            .is_some_and(|held| held.publish.is_some())
    }

    /// Ends the confirmation of earlier packets, because new bytes have arrived.
    pub(crate) fn forget_confirmation(&mut self) {
        if !self.is_holding() {
            self.held = None;
        }
    }

    pub(super) fn awaits_admission(&self) -> bool {
        self.is_holding()
            && self
                .held
                .as_ref()
                .is_some_and(|held| held.answer_pings_from.is_some())
    }

    pub(crate) const fn finish_input(&mut self) {
        self.is_finishing = true;
    }

    pub(crate) fn wants_pings(&self) -> bool {
        let from = self.held.as_ref().and_then(|held| held.answer_pings_from);
        self.is_holding() && from.is_some_and(|from| Instant::now() >= from)
    }

    pub(crate) const fn reset_shadow_wait(&mut self) {
        self.shadow_wait_ms = 0;
        self.is_finishing = false;
    }

    /// `admission` is set for a message that has already waited for it.
    pub(super) fn publish_or_hold(
        &mut self,
        publish: Publish,
        admission: Option<PublishAdmission>,
        out: &mut Outgoing,
    ) -> Result<(), Close> {
        // MQTT 3.1.1 can reject a message only by closing the connection, so it waits longer.
        let is_patient = !self.speaks_v5() && publish.qos > Qos::AtMostOnce;
        let is_confirmed = self.held.is_some() && !self.is_holding();
        let clears_retained = publish.retain && publish.payload.is_empty();
        let wait: BoxFuture<'static, _> = if !clears_retained
            && self.broker.config().shedder.rejects(Load::Messages)
        {
            if !is_patient {
                return self.reject_for_now(publish, SHED, out);
            }
            Box::pin(wait_for_memory(Arc::clone(&self.broker)).map(WaitResult::Node))
        } else if let Some(lease) = self.broker.common.expired_lease().filter(|_| !is_confirmed) {
            Box::pin(confirm(lease, is_patient).map(WaitResult::Node))
        } else {
            return match admission {
                Some(admission) => self.on_publish(publish, admission, out),
                None => self.admit_or_hold(publish, out),
            };
        };
        self.hold(publish, wait, None);
        Ok(())
    }

    fn admit_or_hold(&mut self, publish: Publish, out: &mut Outgoing) -> Result<(), Close> {
        let publish = self.resolve_alias(publish)?;
        if self.is_finishing {
            return self.on_publish(publish, PublishAdmission::default(), out);
        }

        // The response to a request would be lost if it overtook the retry of a SUBSCRIBE.
        if self.mailbox.is_proxy()
            && publish.topic.starts_with('$')
            && let Some(subscribe) = self
                .unfinished(|kind| matches!(kind, AckKind::SubAck(_)))
                .pop()
        {
            let wait = subscribe.outcome().map(|_| WaitResult::Subscribed);
            self.hold_and_read_ahead(publish, wait, READ_AHEAD_AFTER);
            return Ok(());
        }

        let waited = Duration::from_millis(self.shadow_wait_ms.into());
        let decision = match self.broker.admit(self.client(), &publish, waited) {
            PublishTurn::Now(admission) => return self.on_publish(publish, admission, out),
            PublishTurn::Later(decision) => decision,
        };

        let is_confirmed = self.held.is_some();
        let since = Instant::now();
        let wait = decision.map(move |admission| WaitResult::Admission {
            admission,
            waited: waited + since.elapsed(),
            is_confirmed,
        });
        self.hold_and_read_ahead(publish, wait, READ_AHEAD_AFTER.saturating_sub(waited));
        Ok(())
    }

    fn hold_and_read_ahead(
        &mut self,
        publish: Publish,
        wait: impl Future<Output = WaitResult> + Send + 'static,
        after: Duration,
    ) {
        let answer_pings_from = Instant::now() + after;
        let wait = async move {
            let mut wait = pin!(wait);
            // The timer only wakes the connection.
            match timeout_at(answer_pings_from, &mut wait).await {
                Ok(result) => result,
                Err(_elapsed) => wait.await,
            }
        };
        self.hold(publish, Box::pin(wait), Some(answer_pings_from));
    }

    fn hold(
        &mut self,
        publish: Publish,
        wait: BoxFuture<'static, WaitResult>,
        answer_pings_from: Option<Instant>,
    ) {
        self.held = Some(Box::new(Held {
            publish: Some(publish),
            answer_pings_from,
            wait: parking_lot::Mutex::new(wait),
        }));
    }

    /// Processes or rejects the held message when its wait is over.
    pub(super) fn release_held(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outgoing,
    ) -> Result<(), Close> {
        if self.is_finishing
            && self.awaits_admission()
            && let Some(publish) = self.held.take().and_then(|held| held.publish)
        {
            cx.waker().wake_by_ref();
            return self.publish_or_hold(publish, None, out);
        }

        // Poll even while the socket is blocked, or a client that does not read would keep a permit.
        let held = self.held.as_mut().filter(|held| held.publish.is_some());
        let polled = held.map(|held| held.wait.get_mut().as_mut().poll(cx));
        let Some(Poll::Ready(outcome)) = polled else {
            return Ok(());
        };
        let Some(publish) = self.held.as_mut().and_then(|held| held.publish.take()) else {
            return Ok(());
        };
        // The connection has to read again, also if there is nothing to answer.
        cx.waker().wake_by_ref();
        match outcome {
            WaitResult::Node(Ok(())) => self.admit_or_hold(publish, out),
            WaitResult::Subscribed => {
                self.held = None;
                self.publish_or_hold(publish, None, out)
            },
            WaitResult::Node(Err(error)) => {
                self.held = None;
                self.reject_for_now(publish, error, out)
            },
            WaitResult::Admission {
                admission,
                waited,
                is_confirmed,
            } => {
                self.shadow_wait_ms = u16::try_from(waited.as_millis()).unwrap_or(u16::MAX);
                // The search for pings may have read bytes that the confirmation does not cover.
                if !is_confirmed || waited >= READ_AHEAD_AFTER {
                    self.held = None;
                }
                self.publish_or_hold(publish, Some(admission), out)
            },
        }
    }

    /// Rejects a message that the client may send again.
    fn reject_for_now(
        &mut self,
        publish: Publish,
        (reason, detail): RequestError,
        out: &mut Outgoing,
    ) -> Result<(), Close> {
        let publish = self.resolve_alias(publish)?;
        if self.is_duplicate(&publish)? {
            return self.acknowledge_duplicate(&publish, out);
        }
        if self.speaks_v5() {
            return self.refuse(&publish, (reason, detail), out);
        }
        self.rejected("publish", reason, &publish.topic, detail);
        match publish.qos {
            Qos::AtMostOnce => Ok(()),
            Qos::AtLeastOnce | Qos::ExactlyOnce => Err(Close::with_reason(
                ReasonCode::ServerBusy,
                CloseCause::ServerBusy,
            )),
        }
    }
}

async fn confirm(lease: Arc<dyn CatalogLease>, is_patient: bool) -> Result<(), RequestError> {
    let since = Instant::now();
    while !lease.confirm().await {
        if !is_patient || since.elapsed() >= RETRY_TIMEOUT {
            return Err(STALE);
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn wait_for_memory(broker: Arc<Connections>) -> Result<(), RequestError> {
    let since = Instant::now();
    while broker.config().shedder.is_shedding(Load::Messages) {
        if since.elapsed() >= RETRY_TIMEOUT {
            return Err(SHED);
        }
        sleep(POLL_INTERVAL).await;
    }
    // The end of any wait counts as a confirmation of the catalog.
    match broker.common.expired_lease() {
        Some(lease) => confirm(lease, true).await,
        None => Ok(()),
    }
}
