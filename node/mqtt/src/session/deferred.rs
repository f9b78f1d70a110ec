//! A PUBLISH that waits until this node's catalog is current, the node has memory again, or admission control lets it
//! pass. The session reads nothing meanwhile, which keeps the order and pushes back on the client.
//!
//! One confirmation covers all packets that the connection had read before the wait. If each waited for its own, a node with slow
//! renewals would process one message per round trip, and a PINGREQ behind them would time out.

use std::{
    fmt,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::FutureExt as _;
use tokio::time::{Instant, Sleep, sleep};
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
/// Maximum wait of a PINGREQ behind a held packet. The AWS device SDKs disconnect after 3 s.
const PING_DELAY_MAX: Duration = Duration::from_secs(2);
const SHED: RequestError = (ReasonCode::QuotaExceeded, LOW_MEMORY);
const STALE: RequestError = (
    ReasonCode::ImplementationSpecificError,
    "this node cannot confirm that its catalog is current: connect to another node",
);

pub(super) struct HeldPublish {
    /// `None` from the confirmation until the next read.
    publish: Option<Publish>,
    /// Expires when pings may overtake it.
    ping_timer: Option<Pin<Box<Sleep>>>,
    /// The wait is only backpressure, so the last packets of a connection skip it.
    awaits_admission: bool,
    /// The connection has read bytes that an earlier confirmation does not cover.
    has_read_ahead: bool,
    /// Locked only to make the session `Sync`.
    wait: parking_lot::Mutex<BoxFuture<'static, WaitResult>>,
}

enum WaitResult {
    /// The result of a wait for the catalog or for memory.
    Node(Result<(), RequestError>),
    Subscribed,
    Retry,
    Admission {
        admission: PublishAdmission,
        waited: Duration,
        /// The catalog was confirmed for this packet before the wait.
        is_confirmed: bool,
    },
}

impl fmt::Debug for HeldPublish {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HeldPublish")
    }
}

impl Session {
    pub(crate) fn is_holding(&self) -> bool {
        self.held_publish
            .as_ref()
            .is_some_and(|held_publish| held_publish.publish.is_some())
    }

    /// Ends the confirmation of earlier packets, because new bytes have arrived.
    pub(crate) fn forget_confirmation(&mut self) {
        match &mut self.held_publish {
            Some(held_publish) if held_publish.publish.is_some() => {
                held_publish.has_read_ahead = true;
            },
            Some(_) | None => self.held_publish = None,
        }
    }

    pub(super) fn awaits_admission(&self) -> bool {
        self.is_holding()
            && self
                .held_publish
                .as_ref()
                .is_some_and(|held_publish| held_publish.awaits_admission)
    }

    pub(crate) fn awaits_replies(&self) -> bool {
        !self.wants_input() && !self.is_holding() && !self.is_finishing
    }

    pub(crate) const fn finish_input(&mut self) {
        self.is_finishing = true;
    }

    pub(crate) fn wants_pings(&self) -> bool {
        let timer = self
            .held_publish
            .as_ref()
            .and_then(|held_publish| held_publish.ping_timer.as_ref());
        timer.is_some_and(|timer| Instant::now() >= timer.deadline())
    }

    pub(crate) fn postpone_pings(&mut self, cx: &mut Context<'_>) {
        if let Some(timer) = self
            .held_publish
            .as_mut()
            .and_then(|held_publish| held_publish.ping_timer.as_mut())
        {
            timer.as_mut().reset(Instant::now() + PING_DELAY_MAX);
            let _pending = timer.poll_unpin(cx);
        }
    }

    pub(crate) fn is_input_late(&self) -> bool {
        Duration::from_millis(self.shadow_wait_ms.into()) >= PublishAdmission::LATE_AFTER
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
        let must_wait = !self.speaks_v5() && publish.qos > Qos::AtMostOnce;
        let is_confirmed = self.held_publish.is_some() && !self.is_holding();
        let clears_retained = publish.retain && publish.payload.is_empty();

        let wait: BoxFuture<'static, _> =
            if !clears_retained && self.connections.config().shedder.rejects(Load::Messages) {
                if !must_wait {
                    return self.reject_for_now(publish, SHED, out);
                }
                Box::pin(wait_for_memory(Arc::clone(&self.connections)).map(WaitResult::Node))
            } else if let Some(lease) = self
                .connections
                .common
                .expired_lease()
                .filter(|_| !is_confirmed)
            {
                Box::pin(confirm_lease(lease, must_wait).map(WaitResult::Node))
            } else if self.awaits_recheck() {
                Box::pin(sleep(POLL_INTERVAL).map(|()| WaitResult::Retry))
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
                .unfinished_effects(|kind| matches!(kind, AckKind::SubAck(_)))
                .pop()
        {
            let wait = subscribe.outcome().map(|_| WaitResult::Subscribed);
            self.hold(publish, Box::pin(wait), Some(PING_DELAY_MAX));
            return Ok(());
        }

        let waited = Duration::from_millis(self.shadow_wait_ms.into());
        let pending_admission = match self.connections.admit(self.client(), &publish, waited) {
            PublishTurn::Now(admission) => return self.on_publish(publish, admission, out),
            PublishTurn::Later(pending_admission) => pending_admission,
        };

        let is_confirmed = self.held_publish.is_some();
        // A connection with late input has just answered its pings.
        let ping_delay = if self.is_input_late() {
            PING_DELAY_MAX
        } else {
            PING_DELAY_MAX.saturating_sub(waited)
        };
        let started_at = Instant::now();
        let wait = pending_admission.map(move |admission| WaitResult::Admission {
            admission,
            waited: waited + started_at.elapsed(),
            is_confirmed,
        });
        self.hold(publish, Box::pin(wait), Some(ping_delay));
        Ok(())
    }

    /// `admission_ping_delay` is `None` for a wait that no packet may skip.
    fn hold(
        &mut self,
        publish: Publish,
        wait: BoxFuture<'static, WaitResult>,
        admission_ping_delay: Option<Duration>,
    ) {
        let ping_delay = admission_ping_delay.unwrap_or(PING_DELAY_MAX);
        self.held_publish = Some(Box::new(HeldPublish {
            publish: Some(publish),
            ping_timer: Some(Box::pin(sleep(ping_delay))),
            awaits_admission: admission_ping_delay.is_some(),
            has_read_ahead: false,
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
            && let Some(publish) = self
                .held_publish
                .take()
                .and_then(|held_publish| held_publish.publish)
        {
            cx.waker().wake_by_ref();
            return self.publish_or_hold(publish, None, out);
        }

        // Poll even while the socket is blocked, or a client that does not read would keep a permit.
        let Some(held_publish) = self
            .held_publish
            .as_mut()
            .filter(|held_publish| held_publish.publish.is_some())
        else {
            return Ok(());
        };
        let Poll::Ready(outcome) = held_publish.wait.get_mut().poll_unpin(cx) else {
            // The timer only wakes the connection.
            let timer = held_publish
                .ping_timer
                .as_mut()
                .filter(|timer| !timer.is_elapsed());
            let _pending = timer.map(|timer| timer.poll_unpin(cx));
            return Ok(());
        };

        let Some(publish) = held_publish.publish.take() else {
            return Ok(());
        };
        held_publish.ping_timer = None;
        let has_read_ahead = held_publish.has_read_ahead;

        // The connection has to read again, also if there is nothing to answer.
        cx.waker().wake_by_ref();
        match outcome {
            WaitResult::Node(Ok(())) if self.awaits_recheck() => {
                self.publish_or_hold(publish, None, out)
            },
            WaitResult::Node(Ok(())) => {
                if has_read_ahead {
                    self.held_publish = None;
                }
                self.admit_or_hold(publish, out)
            },
            WaitResult::Subscribed | WaitResult::Retry => {
                self.held_publish = None;
                self.publish_or_hold(publish, None, out)
            },
            WaitResult::Node(Err(error)) => {
                self.held_publish = None;
                self.reject_for_now(publish, error, out)
            },
            WaitResult::Admission {
                admission,
                waited,
                is_confirmed,
            } => {
                self.shadow_wait_ms = u16::try_from(waited.as_millis()).unwrap_or(u16::MAX);
                if !is_confirmed || has_read_ahead {
                    self.held_publish = None;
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
            return self.reject_publish(&publish, (reason, detail), out);
        }

        self.rejected("publish", reason, &publish.topic, detail);
        match publish.qos {
            Qos::AtMostOnce => Ok(()),
            Qos::AtLeastOnce | Qos::ExactlyOnce => Err(Close::for_resend(
                ReasonCode::ServerBusy,
                CloseCause::ServerBusy,
            )),
        }
    }
}

async fn confirm_lease(lease: Arc<dyn CatalogLease>, must_wait: bool) -> Result<(), RequestError> {
    let started_at = Instant::now();
    while !lease.confirm().await {
        if !must_wait || started_at.elapsed() >= RETRY_TIMEOUT {
            return Err(STALE);
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn wait_for_memory(connections: Arc<Connections>) -> Result<(), RequestError> {
    let started_at = Instant::now();
    while connections.config().shedder.is_shedding(Load::Messages) {
        if started_at.elapsed() >= RETRY_TIMEOUT {
            return Err(SHED);
        }
        sleep(POLL_INTERVAL).await;
    }

    // The end of any wait counts as a confirmation of the catalog.
    match connections.common.expired_lease() {
        Some(lease) => confirm_lease(lease, true).await,
        None => Ok(()),
    }
}
