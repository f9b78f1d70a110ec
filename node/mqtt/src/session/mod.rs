//! The protocol state of one connection: windows, packet identifiers, aliases and acknowledgment
//! order.
//!
//! A [`Session`] belongs to its connection's task. [`Session::handle`] processes client packets and
//! never blocks. [`Session::poll_output`] emits completed acknowledgments, then messages. State
//! that outlives the connection or is shared is in the broker's [`Mailbox`], which only the
//! connection with the highest epoch may change.
//!
//! The driver handles bytes, sockets, timers and keep-alive.

mod acknowledge;
mod alias;
mod authorization;
mod congestion;
mod deferred;
mod deliver;
mod deltas;
mod narrowing;
mod publish;
mod reply;
mod retry;
mod subscribe;
mod will_order;

use std::{
    collections::VecDeque,
    num::NonZeroU16,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::poll;
use tokio::sync::oneshot;
use umbel_actors::{
    Urgency,
    ports::{BoxFuture, EvictReason},
};
use umbel_core::{
    device,
    ids::{ClientId, SessionEpoch},
    policy::Compiled,
    time::Tick,
    topic::TopicError,
};

use self::{
    alias::Aliases, congestion::CongestionWindow, deferred::HeldPublish, reply::Reply,
    retry::RetryState,
};
use crate::{
    broker::{
        ActivityHook, ConnectionEnd, Connections, Eviction, Mailbox, Rejection, StateGuard,
        diagnostics::{TraceEvent, TraceInput},
        metrics,
    },
    close::{Close, CloseCause},
    outgoing::{Outgoing, TooLarge},
    packet::{Ack, Disconnect, Packet},
    reason::{ProtocolVersion, ReasonCode},
};

/// A client that pauses this long before a packet is not waiting to send the next one.
const RARE_PACKET_GAP: Duration = Duration::from_secs(1);

/// A few hundred bytes when idle: rarely used parts are boxed, and empty queues hold no memory.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub struct Session {
    connections: Arc<Connections>,
    mailbox: Arc<Mailbox>,
    epoch: SessionEpoch,
    policy: Arc<Compiled>,
    activity_hook: ActivityHook,
    version: ProtocolVersion,
    /// The client set the pre-MQTT 5 bridge flag.
    is_bridge: bool,
    /// Maximum number of unacknowledged QoS 1 and 2 messages to the client.
    window: u16,
    /// Pending acknowledgments, in send order.
    replies: VecDeque<Reply>,
    /// Limits the pending shadow requests.
    congestion_window: CongestionWindow,
    /// Set while the messages of an MQTT 3.x client are being retried.
    retry_state: Option<Box<RetryState>>,
    held_publish: Option<Box<HeldPublish>>,
    /// Time that shadow requests have waited since the socket was last empty. It is the age of the
    /// oldest packet that may still be unread.
    shadow_wait_ms: u16,
    /// After a rejection for overload, messages wait for the next acknowledgment and share its write.
    is_corked: bool,
    /// The connection is about to close, so its remaining shadow requests skip admission control.
    is_finishing: bool,
    last_packet_at: Tick,
    /// Applies to the last packet.
    urgency: Urgency,
    sent_deltas: Option<Box<deltas::SentDeltas>>,
    aliases: Option<Box<Aliases>>,
    /// Only for end users.
    requested_filters: Option<Box<narrowing::RequestedFilters>>,
    /// Highest topic alias that the client accepts.
    alias_max: u16,
    /// Session expiry from CONNECT. If it is zero, DISCONNECT must not extend it.
    expiry_seconds: u32,
    /// Expiry time of the client's credentials.
    authorized_until: Tick,
    cohort_membership: Option<Box<crate::broker::Membership>>,
    disconnect_options: DisconnectOptions,
    is_closed: bool,
    /// The client's record already has the reason for the disconnect.
    is_reason_recorded: bool,
}

/// Reason code and human-readable detail of a rejected request.
type RequestError = (ReasonCode, &'static str);

/// Options that apply when the connection closes.
#[derive(Clone, Copy, Debug, Default)]
struct DisconnectOptions {
    /// Session expiry override from the client or an operator.
    expiry_seconds: Option<u32>,
    prevent_will: bool,
    /// The connection has a will, which another node may publish.
    orders_will: bool,
    last_qos0_second: Option<NonZeroU16>,
}

pub(crate) struct SessionParts {
    pub(crate) connections: Arc<Connections>,
    pub(crate) mailbox: Arc<Mailbox>,
    pub(crate) epoch: SessionEpoch,
    pub(crate) policy: Arc<Compiled>,
    pub(crate) activity_hook: ActivityHook,
    pub(crate) version: ProtocolVersion,
    pub(crate) is_bridge: bool,
    pub(crate) orders_will: bool,
    pub(crate) window: u16,
    pub(crate) alias_max: u16,
    pub(crate) expiry_seconds: u32,
    pub(crate) authorized_until: Option<Tick>,
}

impl Session {
    pub(crate) fn new(parts: SessionParts) -> Self {
        Self {
            last_packet_at: parts.connections.common.clock.tick(),
            urgency: Urgency::Now,
            connections: parts.connections,
            mailbox: parts.mailbox,
            epoch: parts.epoch,
            policy: parts.policy,
            requested_filters: None,
            activity_hook: parts.activity_hook,
            version: parts.version,
            is_bridge: parts.is_bridge,
            window: parts.window,
            replies: VecDeque::new(),
            congestion_window: CongestionWindow::new(),
            retry_state: None,
            held_publish: None,
            shadow_wait_ms: 0,
            is_corked: false,
            is_finishing: false,
            sent_deltas: None,
            aliases: None,
            alias_max: parts.alias_max,
            expiry_seconds: parts.expiry_seconds,
            authorized_until: parts.authorized_until.unwrap_or(authorization::NEVER),
            cohort_membership: None,
            disconnect_options: DisconnectOptions {
                orders_will: parts.orders_will,
                ..DisconnectOptions::default()
            },
            is_closed: false,
            is_reason_recorded: false,
        }
    }

    pub fn client(&self) -> &ClientId {
        self.mailbox.client()
    }

    pub const fn epoch(&self) -> SessionEpoch {
        self.epoch
    }

    /// Returns the expiry time of the client's credentials.
    pub fn authorized_until(&self) -> Option<Tick> {
        (self.authorized_until != authorization::NEVER).then_some(self.authorized_until)
    }

    /// Records activity that does not go through [`Self::handle`].
    pub fn touch(&self, now: Tick) {
        self.activity_hook.touch(now);
    }

    /// Backpressure: returns false while too many acknowledgments are pending.
    /// [`Self::poll_output`] wakes the task when this changes.
    ///
    /// This is the only reaction to a client that exceeds the Receive Maximum. MQTT 5 allows a
    /// disconnect (4.9), but popular clients resend all open messages on reconnect and would be
    /// disconnected every time. Reading does not wait for the client's PUBREL, which would be
    /// behind the unread packets.
    pub fn wants_input(&self) -> bool {
        !self.is_holding()
            && (self.congestion_window.has_capacity() && !self.has_retry_backlog()
                || self.is_finishing)
            && self.replies.len()
                < usize::from(self.connections.config().receive_maximum.max(1)) * 2
    }

    /// Handles a client packet.
    pub fn handle(&mut self, packet: Packet, now: Tick, out: &mut Outgoing) -> Result<(), Close> {
        self.activity_hook.touch(now);
        self.urgency = if now - self.last_packet_at < RARE_PACKET_GAP {
            Urgency::Now
        } else {
            Urgency::NextRound
        };
        self.last_packet_at = now;

        self.check_current()?;
        self.connections
            .common
            .tracer
            .record_packet(self.client(), &packet);

        match packet {
            Packet::Publish(publish) => self.publish_or_hold(publish, None, out),
            Packet::PubAck(ack) => self.on_puback(&ack),
            Packet::PubRec(ack) => self.on_pubrec(&ack, out),
            Packet::PubRel(ack) => self.on_pubrel(&ack, out),
            Packet::PubComp(ack) => self.on_pubcomp(&ack),
            Packet::Subscribe(subscribe) => self.on_subscribe(&subscribe, out),
            Packet::Unsubscribe(unsubscribe) => self.on_unsubscribe(&unsubscribe, out),
            Packet::PingReq => {
                send_packet(&Packet::PingResp, out);
                Ok(())
            },
            Packet::Disconnect(disconnect) => Err(self.on_disconnect(&disconnect)),
            // Extended authentication is not supported, and the other packets are server-only.
            Packet::Connect(_)
            | Packet::ConnAck(_)
            | Packet::SubAck(_)
            | Packet::UnsubAck(_)
            | Packet::PingResp
            | Packet::Auth(_) => Err(Close::protocol_error()),
        }
    }

    /// Writes pending packets to `out`. Returns `Ready` if something was written or `out` is full:
    /// flush and poll again. Otherwise registers the waker.
    pub fn poll_output(
        &mut self,
        cx: &mut Context<'_>,
        now: Tick,
        out: &mut Outgoing,
    ) -> Poll<Result<(), Close>> {
        let _ = now;
        let queued_before = out.queued();
        let result = self
            .register_waker(cx)
            .and_then(|()| self.release_held(cx, out))
            .and_then(|()| self.send_replies(cx, out))
            .and_then(|()| self.send_messages(out));

        match result {
            Err(close) => Poll::Ready(Err(close)),
            Ok(()) if out.is_full() || out.queued() > queued_before => Poll::Ready(Ok(())),
            Ok(()) => Poll::Pending,
        }
    }

    /// Closes the connection and notifies the fleet, which handles the will and the session's
    /// expiry.
    pub async fn close(mut self, close: Close) {
        if matches!(close.cause, CloseCause::Refused | CloseCause::Abandoned) {
            let report = self
                .connections
                .common
                .fleet()
                .map(|fleet| fleet.abandon_connect(self.client().clone(), self.epoch));
            if let Some(report) = report {
                report.await;
            }
        }
        if let Some(report) = self.begin_close(close) {
            report.await;
        }
    }

    fn begin_close(&mut self, close: Close) -> Option<impl Future<Output = ()> + Send + 'static> {
        if std::mem::replace(&mut self.is_closed, true) {
            return None;
        }
        self.trace(|| {
            TraceInput::new(
                TraceEvent::Disconnected,
                "",
                close.cause.label().replace('_', " "),
            )
        });

        if self.disconnect_options.orders_will && close.cause != CloseCause::ClientDisconnect {
            self.hold_will();
        }

        let catch_up_signal = self.mailbox.lock().catch_up_signal.take();
        let is_current = self.connections.disconnect(&self.mailbox, self.epoch);
        if !is_current {
            return None; // the fleet knows: it opened the newer one, or ended the session
        }
        if close.is_fault() && !self.is_reason_recorded {
            self.connections
                .common
                .connection_failed(self.client(), close.cause.label());
        }

        let client = self.mailbox.client().clone();
        // G7: these clients will reconnect, so they are not offline before the grace period ends.
        // This covers drains, shutdowns, rejected messages, and failed connects in a cluster.
        let expects_reconnect = close.expects_resend
            || matches!(close.cause, CloseCause::Moved | CloseCause::ServerShutdown)
            || (close.cause == CloseCause::Refused && !self.connections.common.is_standalone());
        if expects_reconnect {
            return Some(report_disconnect(
                self.connections.report_move_to_fleet(client, self.epoch),
                catch_up_signal,
            ));
        }

        let reason = match (close.cause, self.disconnect_options.prevent_will) {
            (CloseCause::Administrative, prevent_will) => {
                device::DisconnectReason::ApiInitiated { prevent_will }
            },
            _ => close.disconnect_reason(),
        };
        let triggers_will = !matches!(
            close.cause,
            CloseCause::ClientDisconnect | CloseCause::Refused | CloseCause::Abandoned
        );
        let with_will = triggers_will && !self.disconnect_options.prevent_will;
        let end = ConnectionEnd {
            reason,
            expiry_seconds: self.disconnect_options.expiry_seconds,
            with_will,
        };
        Some(report_disconnect(
            self.connections.fleet_disconnect(client, self.epoch, end),
            catch_up_signal,
        ))
    }

    /// Records an event if the client is traced.
    fn trace<'a>(&self, input: impl FnOnce() -> TraceInput<'a>) {
        self.connections
            .common
            .tracer
            .record(self.client().as_str(), input);
    }

    /// Reports a rejected request to operators.
    fn rejected(&self, request: &'static str, reason: ReasonCode, topic: &str, detail: &str) {
        let rejection = Rejection {
            request,
            reason,
            topic,
            detail,
        };
        self.connections.common.rejected(self.client(), rejection);
    }

    /// Fails if a newer connection has taken over.
    fn check_current(&self) -> Result<(), Close> {
        if self.mailbox.epoch() == self.epoch {
            Ok(())
        } else {
            Err(taken_over())
        }
    }

    /// Locks the shared state of the session.
    fn state(&self) -> Result<StateGuard<'_>, Close> {
        self.mailbox.lock_as(self.epoch).ok_or_else(taken_over)
    }

    /// Registers the waker with the mailbox. Fails if the connection must close.
    fn register_waker(&mut self, cx: &Context<'_>) -> Result<(), Close> {
        let eviction = {
            let mut state = self.mailbox.lock();
            if self.mailbox.epoch() == self.epoch && state.eviction.is_none() && !state.ended {
                let is_registered = state
                    .waker
                    .as_ref()
                    .is_some_and(|waker| waker.will_wake(cx.waker()));
                if !is_registered {
                    state.waker = Some(cx.waker().clone());
                }

                if state.catch_up_signal.is_some() && self.awaits_admission() {
                    // A takeover must see a DISCONNECT that is behind the request.
                    self.is_finishing = true;
                } else if state.catch_up_signal.is_some() && !self.is_finishing {
                    state.catch_up_signal = None;
                }
                return Ok(());
            }
            state
                .eviction
                .take_if(|_| self.mailbox.epoch() == self.epoch)
        };

        Err(eviction.map_or_else(taken_over, |eviction| self.on_eviction(eviction)))
    }

    fn on_eviction(&mut self, eviction: Eviction) -> Close {
        if eviction == Eviction::LowMemory {
            return Close::with_reason(ReasonCode::ServerBusy, CloseCause::ServerBusy);
        }

        let Eviction::Requested {
            reason,
            prevent_will,
            end_session,
        } = eviction
        else {
            return Close::with_reason(ReasonCode::UseAnotherServer, CloseCause::Moved);
        };
        self.disconnect_options.prevent_will = prevent_will;
        if end_session {
            self.disconnect_options.expiry_seconds = Some(0);
        }

        match reason {
            EvictReason::TakenOver => taken_over(),
            EvictReason::Administrative => {
                Close::with_reason(ReasonCode::AdministrativeAction, CloseCause::Administrative)
            },
            EvictReason::NotAuthorized => {
                Close::with_reason(ReasonCode::NotAuthorized, CloseCause::NotAuthorized)
            },
        }
    }

    fn on_disconnect(&mut self, disconnect: &Disconnect) -> Close {
        // MQTT-3.1.2-23: DISCONNECT must not extend a session expiry of zero.
        if self.expiry_seconds == 0 && disconnect.session_expiry.is_some_and(|expiry| expiry > 0) {
            return Close::protocol_error();
        }

        let expiry_max = self.connections.expiry_max();
        self.disconnect_options.expiry_seconds = disconnect
            .session_expiry
            .map(|expiry| expiry.min(expiry_max));
        let cause = if disconnect.reason == ReasonCode::NORMAL_DISCONNECTION {
            CloseCause::ClientDisconnect
        } else {
            CloseCause::ClientDisconnectWithWill
        };
        Close::silent(cause)
    }

    /// Returns the server that a drained client should use.
    pub(crate) fn server_reference(&self) -> Option<String> {
        self.connections.server_reference(self.client())
    }

    const fn speaks_v5(&self) -> bool {
        matches!(self.version, ProtocolVersion::V5)
    }
}

impl Drop for Session {
    /// Closes the connection if its task ended without doing so.
    fn drop(&mut self) {
        let close = Close::silent(CloseCause::ConnectionLost);
        if let Some(report) = self.begin_close(close)
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(report);
        }
    }
}

/// Reports a disconnect to the fleet. Releases `catch_up_signal` as soon as the report is
/// submitted, without waiting for its commit.
async fn report_disconnect(
    mut report: BoxFuture<'static, ()>,
    catch_up_signal: Option<oneshot::Sender<()>>,
) {
    let is_recorded = poll!(&mut report).is_ready();
    drop(catch_up_signal);
    if !is_recorded {
        report.await;
    }
}

fn taken_over() -> Close {
    Close::with_reason(ReasonCode::SessionTakenOver, CloseCause::TakenOver)
}

/// Sends a packet, without its optional properties if it is too large otherwise (MQTT-3.4.2-2).
/// Fails only if the maximum packet size is a few bytes.
fn send_packet(packet: &Packet, out: &mut Outgoing) {
    if out.push(packet).is_ok() {
        return;
    }

    let result = if let Packet::PubAck(ack) = packet {
        out.push(&Packet::PubAck(Ack::new(ack.packet_id, ack.reason)))
    } else if let Packet::PubRec(ack) = packet {
        out.push(&Packet::PubRec(Ack::new(ack.packet_id, ack.reason)))
    } else {
        Err(TooLarge)
    };
    if result.is_err() {
        metrics::dropped(metrics::DropReason::TooLarge, 1);
    }
}

/// Describes a topic or filter error.
const fn topic_error_detail(error: TopicError) -> &'static str {
    match error {
        TopicError::TooLong { .. } => "longer than mqtt.topic_bytes_max",
        TopicError::TooDeep { .. } => "deeper than mqtt.topic_levels_max",
        TopicError::Empty => "empty",
        TopicError::ControlCharacter => "contains a control character",
        TopicError::Wildcard => {
            "a wildcard that is not alone on its level, or where none is allowed"
        },
        TopicError::Group => "a shared subscription without a valid group",
    }
}
