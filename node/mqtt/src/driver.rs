//! The interface between the connection driver and the broker. The driver owns the socket and the
//! clock, and the session owns the protocol state.

use std::{
    sync::Arc,
    task::{Context, Poll},
};

use umbel_actors::ports::BoxFuture;
use umbel_core::{overload::Cause, time::Tick};

use crate::{
    close::Close,
    outgoing::Outgoing,
    packet::{ConnAck, Connect, Packet},
    peer::{ListenerId, Peer, UpgradeRequest},
};

/// The protocol state of one connection, owned by the connection's task.
pub trait SessionDriver: Send + Unpin + Sized + 'static {
    /// Handles a client packet and writes responses to `out`. The driver never passes CONNECT or
    /// AUTH. DISCONNECT must return `Err`.
    fn handle(&mut self, packet: Packet, now: Tick, out: &mut Outgoing) -> Result<(), Close>;

    /// Writes pending packets to `out`.
    ///
    /// Always registers the waker first. It is woken when there is output, when the connection must
    /// close, and when [`SessionDriver::wants_input`] becomes true. Returns, in order of priority:
    /// `Ready(Err)` if the connection must close, `Ready(Ok)` if `out` is full or was written to
    /// (poll again), and otherwise `Pending`. While the socket is blocked, the driver polls with a
    /// full `out` to learn whether the connection must close.
    fn poll_output(
        &mut self,
        cx: &mut Context<'_>,
        now: Tick,
        out: &mut Outgoing,
    ) -> Poll<Result<(), Close>>;

    /// Backpressure: returns false while the client has too much unfinished work.
    fn wants_input(&self) -> bool;

    /// Whether a packet waits, and with it all later input.
    fn is_holding(&self) -> bool {
        false
    }

    /// Whether input has paused because the client has too many open requests.
    fn awaits_replies(&self) -> bool {
        false
    }

    /// Whether admission control would treat the unread packets as late.
    fn is_input_late(&self) -> bool {
        false
    }

    /// Clears [`Self::wants_pings`] for one interval, and wakes the task at its end.
    fn postpone_pings(&mut self, _cx: &mut Context<'_>) {}

    /// Whether backpressure has lasted so long that pings should overtake the waiting packets.
    fn wants_pings(&self) -> bool {
        false
    }

    /// Called when the client has closed its socket. Backpressure would now lose its last packets.
    fn finish_input(&mut self) {}

    /// Called after each read from the socket, before its packets are handled.
    fn on_read(&mut self) {}

    /// Called when all packets that the client has sent so far are handled.
    fn on_input_drained(&mut self) {}

    /// Returns the client ID, for logs.
    fn client(&self) -> &str;

    /// Returns the expiry time of the client's credentials, at which the connection closes.
    fn authorized_until(&self) -> Option<Tick> {
        None
    }

    /// Returns and clears a request to reauthorize only this connection. Called on every poll.
    fn take_reauthorization_request(&self) -> bool {
        false
    }

    /// Returns the server that a redirected client should use.
    fn server_reference(&self) -> Option<String> {
        None
    }

    /// Closes the session. Resolves when the disconnect is recorded.
    fn close(self, close: Close) -> BoxFuture<'static, ()>;
}

/// The rejection of a CONNECT.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectRejection {
    pub ack: ConnAck,
    /// Close the connection without sending `ack`.
    pub is_silent: bool,
    /// A cause that is not sent to the client.
    pub explanation: Option<Box<str>>,
}

impl ConnectRejection {
    /// Returns the cause for the log and the trace.
    pub(crate) fn cause(&self) -> Option<&str> {
        let reason_string = self.ack.reason_string.as_deref();
        self.explanation.as_deref().or(reason_string)
    }
}

impl From<ConnAck> for ConnectRejection {
    fn from(ack: ConnAck) -> Self {
        Self {
            ack,
            is_silent: false,
            explanation: None,
        }
    }
}

/// Accepts or rejects clients.
pub trait Admission: Send + Sync + 'static {
    type Session: SessionDriver;

    /// Checks a WebSocket request before the upgrade. An error causes the status 403.
    fn check_upgrade(
        &self,
        _listener: &ListenerId,
        _request: &UpgradeRequest,
    ) -> Result<(), String> {
        Ok(())
    }

    /// Whether to close a new socket before its handshakes use memory. Called once per socket.
    fn sheds_connection(&self) -> bool {
        false
    }

    /// Whether connects are waiting, so that listeners should start no further ones.
    fn has_backlog(&self) -> bool {
        false
    }

    /// Reports to operators that a listener turns clients away.
    fn record_overload(&self, _cause: Cause, _count: u64) {}

    /// Handles a CONNECT. The CONNACK of a rejection is sent unchanged, unless the rejection is
    /// silent. The server keep-alive in the CONNACK is enforced for every protocol version.
    fn open(
        self: Arc<Self>,
        connect: Box<Connect>,
        peer: Peer,
    ) -> BoxFuture<'static, Result<(Self::Session, ConnAck), ConnectRejection>>;

    /// Reauthorizes an open connection and applies the current policies. Returns `false` if it must
    /// close.
    fn reauthorize(&self, peer: &Peer, session: &mut Self::Session) -> bool {
        let _ = (peer, session);
        true
    }
}
