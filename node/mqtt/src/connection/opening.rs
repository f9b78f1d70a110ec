//! Opens a connection: reads one CONNECT within the time and size limits, and runs admission.

use std::{
    future::poll_fn,
    num::NonZeroU32,
    pin::{Pin, pin},
    sync::Arc,
};

use bytes::BytesMut;
use rustix::event::PollFlags;
use tokio::{
    io::ReadBuf,
    time::{Instant, timeout_at},
};
use tokio_util::sync::CancellationToken;
use umbel_actors::caller;

use super::{Connection, Opened, Stream, closing::shut_down_gracefully, scratch::with_read_buffer};
use crate::{
    close::{Close, CloseCause},
    codec::{Decoded, Decoder, Malformed, MalformedCause, encode},
    driver::{Admission, ConnectRejection, SessionDriver},
    edge::ServerContext,
    listener::HalfOpenSlot,
    outgoing::Outgoing,
    packet::{ConnAck, Connect, Packet, PacketKind},
    peer::Peer,
    reason::{ProtocolVersion, ReasonCode},
    refusal::Refusal,
};

/// A rejected client's ID and user name are truncated to this length in logs.
const LOGGED_NAME_CHARS_MAX: usize = 64;

enum ReadConnectError {
    Malformed(Malformed),
    Abandoned,
    Evicted,
    TimedOut,
}

/// Opens a connection on `stream`. On rejection, counts the cause and returns `None`.
pub(crate) async fn open<S: Stream, G: Admission>(
    mut stream: S,
    mut peer: Peer,
    context: Arc<ServerContext<G>>,
    mut half_open: HalfOpenSlot,
) -> Option<Connection<S, G>> {
    let address = peer.address.ip();
    half_open.timer.restart();
    let mut received = Vec::new();
    let connect_result =
        receive_connect(&mut stream, &mut received, &context, &mut half_open).await;
    // The connection is no longer half-open: the client now waits for the server.
    drop(half_open);

    let connect = match connect_result {
        Ok(connect) => connect,
        Err(error) => {
            reject_without_connect(stream, error, &context, &peer).await;
            return None;
        },
    };
    context.counters.packet_in(PacketKind::Connect);

    let version = connect.version;
    let summary = ConnectSummary::new(&connect);
    let auth_generation = context.registry.auth_generation();
    let admission = admit(&mut stream, &mut received, &context, connect, peer.clone());
    let Some(result) = admission.await else {
        context.record_refusal(Refusal::Abandoned, address, &"before connack");
        return None;
    };

    peer.upgrade = None;
    match result {
        Ok((session, ack)) => {
            let mut out = summary.outgoing(&context);
            let keep_alive_secs = ack.server_keep_alive.unwrap_or(summary.keep_alive);
            if out.push(&Packet::ConnAck(Box::new(ack))).is_err() {
                context.record_refusal(
                    Refusal::Malformed,
                    address,
                    &"the client's maximum packet size is too small for a CONNACK",
                );
                session
                    .close(Close::silent(CloseCause::ProtocolError))
                    .await;
                return None;
            }

            let decoder = Decoder::opened(version, context.limits.packet_bytes_max);
            let opened = Opened {
                auth_generation,
                session,
                decoder,
                unhandled_input: received,
                out,
                keep_alive_secs,
            };
            Some(Connection::new(stream, peer, context, opened))
        },
        Err(rejection) => {
            summary.record_rejection(&rejection, &context, &peer);
            let packet_bytes_max = summary.maximum_packet_size;
            reject_client(stream, rejection, version, packet_bytes_max, &context).await;
            None
        },
    }
}

/// Runs admission while it watches the socket. Returns `None` if the client has left.
async fn admit<S: Stream, G: Admission>(
    stream: &mut S,
    received: &mut Vec<u8>,
    context: &ServerContext<G>,
    connect: Box<Connect>,
    peer: Peer,
) -> Option<Result<(G::Session, ConnAck), ConnectRejection>> {
    if connect.authentication_method.is_some() {
        return Some(Err(
            ConnAck::refused(ReasonCode::BadAuthenticationMethod).into()
        ));
    }

    if !context.connect_pacer.wait().await {
        return Some(Err(ConnAck::refused(ReasonCode::ServerBusy).into()));
    }

    // Tokio may not know yet that the client closed while its socket was in the kernel's queue.
    if stream.is_socket_ready(PollFlags::RDHUP) && has_disconnected(stream, received, context).await
    {
        return None;
    }

    let departure = CancellationToken::new();
    let pending_session = Arc::clone(&context.admission).open(connect, peer);
    let mut pending_session = pin!(caller::with_departure(departure.clone(), pending_session));
    tokio::select! {
        biased;
        true = has_disconnected(stream, received, context) => departure.cancel(),
        answer = &mut pending_session => return Some(answer),
    }

    // A connect that has left its queue runs to its end.
    if let Ok((session, _)) = pending_session.await {
        session.close(Close::silent(CloseCause::Abandoned)).await;
    }
    None
}

/// The CONNECT fields that are needed after admission has consumed the packet.
struct ConnectSummary {
    client_id: String,
    username: Option<String>,
    version: ProtocolVersion,
    keep_alive: u16,
    maximum_packet_size: Option<NonZeroU32>,
    problem_information: bool,
}

impl ConnectSummary {
    fn new(connect: &Connect) -> Self {
        Self {
            client_id: connect.client_id.clone(),
            username: connect.username.clone(),
            version: connect.version,
            keep_alive: connect.keep_alive,
            maximum_packet_size: connect.maximum_packet_size,
            problem_information: connect.request_problem_information,
        }
    }

    /// Counts and logs a refusal.
    fn record_rejection<G: Admission>(
        &self,
        rejection: &ConnectRejection,
        context: &ServerContext<G>,
        peer: &Peer,
    ) {
        let detail = self.detail(rejection, peer);
        context.record_refusal(
            Refusal::from_reason(rejection.ack.reason),
            peer.address.ip(),
            &detail,
        );
    }

    fn detail(&self, rejection: &ConnectRejection, peer: &Peer) -> String {
        let ack = &rejection.ack;
        // The names are untrusted, so escape and truncate them.
        let truncate = |name: &str| name.chars().take(LOGGED_NAME_CHARS_MAX).collect::<String>();
        let client_id = truncate(&self.client_id);

        let is_bad_login = ack.reason == ReasonCode::BadUserNameOrPassword;
        // The query of a user name can hold a token.
        let user = self
            .username
            .as_deref()
            .filter(|_| is_bad_login)
            .and_then(|name| name.split('?').next())
            .map(truncate);
        let user = user.map_or_else(String::new, |user| format!(" as user {user:?}"));

        let reason = ack.reason.label();
        let listener = &peer.listener;
        let cause = rejection.cause().unwrap_or_default();
        let colon = if cause.is_empty() { "" } else { ": " };
        format!("{reason}: {client_id:?}{user} at listener {listener}{colon}{cause}")
    }

    fn outgoing<G>(&self, context: &ServerContext<G>) -> Outgoing {
        Outgoing::new(
            self.version,
            self.maximum_packet_size,
            self.problem_information,
        )
        .with_counters(Arc::clone(&context.counters))
    }
}

/// Reads until a CONNECT is complete. What follows it stays in `received`; never more than the bound is read.
async fn receive_connect<S: Stream, G: Admission>(
    stream: &mut S,
    received: &mut Vec<u8>,
    context: &Arc<ServerContext<G>>,
    half_open: &mut HalfOpenSlot,
) -> Result<Box<Connect>, ReadConnectError> {
    let connect_bytes_max = context.limits.connect_bytes_max;
    let decoder = Decoder::new(connect_bytes_max);

    let read_connect = async {
        loop {
            let max_bytes = (connect_bytes_max as usize).saturating_sub(received.len());
            let bytes_read = read_some(stream, received, max_bytes)
                .await
                .unwrap_or_default();
            if bytes_read == 0 {
                return Err(ReadConnectError::Abandoned);
            }

            match decoder.decode(received) {
                Ok(Decoded::Packet(Packet::Connect(connect), len)) => {
                    received.drain(..len);
                    received.shrink_to_fit();
                    return Ok(connect);
                },
                Ok(Decoded::Packet(..) | Decoded::Incomplete { .. }) => {},
                Err(malformed) => return Err(ReadConnectError::Malformed(malformed)),
            }
        }
    };

    let deadline = Instant::now() + context.limits.connect_timeout;
    tokio::select! {
        biased;
        result = timeout_at(deadline, read_connect) => result.unwrap_or(Err(ReadConnectError::TimedOut)),
        _ = &mut half_open.evicted => Err(ReadConnectError::Evicted),
    }
}

async fn read_some<S: Stream>(
    stream: &mut S,
    received: &mut Vec<u8>,
    max_bytes: usize,
) -> std::io::Result<usize> {
    poll_fn(|cx| {
        with_read_buffer(|bytes| {
            // An empty buffer would look like the end of the stream.
            let max_bytes = max_bytes.min(bytes.len());
            let mut buffer = ReadBuf::new(bytes.get_mut(..max_bytes).unwrap_or_default());
            Pin::new(&mut *stream)
                .poll_read(cx, &mut buffer)
                .map_ok(|()| {
                    received.extend_from_slice(buffer.filled());
                    buffer.filled().len()
                })
        })
    })
    .await
}

/// Waits for input, and returns whether the client closed without sending anything after CONNECT.
/// It then never counts as connected, and no will is due. Appends any new input to `received`.
async fn has_disconnected<S: Stream, G: Admission>(
    stream: &mut S,
    received: &mut Vec<u8>,
    context: &ServerContext<G>,
) -> bool {
    let max_bytes = context.limits.connect_bytes_max as usize;
    received.is_empty() && matches!(read_some(stream, received, max_bytes).await, Ok(0) | Err(_))
}

/// Refuses a stream that sent no acceptable CONNECT, with a CONNACK if the client is known to understand one.
async fn reject_without_connect<S: Stream, G: Admission>(
    stream: S,
    error: ReadConnectError,
    context: &Arc<ServerContext<G>>,
    peer: &Peer,
) {
    let address = peer.address.ip();
    match error {
        ReadConnectError::Abandoned => {
            context.record_refusal(Refusal::Abandoned, address, &"before connect");
        },
        ReadConnectError::Evicted => {
            context.record_refusal(Refusal::HalfOpenEvicted, address, &"before connect");
        },
        ReadConnectError::TimedOut => {
            context.record_refusal(Refusal::Timeout, address, &"before connect");
        },
        ReadConnectError::Malformed(malformed) => {
            context.record_malformed(malformed, address, "");
            let reason = malformed.reason();
            let mapped_cause = Refusal::from_reason(reason);
            let cause = if mapped_cause == Refusal::Other {
                Refusal::Malformed
            } else {
                mapped_cause
            };

            let listener = &peer.listener;
            let detail = if malformed.cause == MalformedCause::TooLarge {
                let limit = context.limits.connect_bytes_max;
                format!("larger than mqtt.max_connect_size ({limit} bytes)")
            } else {
                malformed.to_string()
            };
            let log_detail = format_args!("{detail}, at listener {listener}").to_string();
            context.record_refusal(cause, address, &log_detail);

            if let Some(version) = malformed
                .version
                .filter(|version| may_send_connack(*version, reason))
            {
                let ack = ConnAck {
                    reason_string: Some(detail),
                    ..ConnAck::refused(reason)
                };
                send_connack_and_close(stream, ack, version, None, context).await;
            }
        },
    }
}

/// Before MQTT 5 a malformed CONNECT is answered by closing only (3.1.1, 4.8).
const fn may_send_connack(version: ProtocolVersion, reason: ReasonCode) -> bool {
    version.is_v5()
        || matches!(
            reason,
            ReasonCode::UnsupportedProtocolVersion | ReasonCode::ClientIdentifierNotValid
        )
}

async fn reject_client<S: Stream, G: Admission>(
    stream: S,
    ConnectRejection { ack, is_silent, .. }: ConnectRejection,
    version: ProtocolVersion,
    packet_bytes_max: Option<NonZeroU32>,
    context: &Arc<ServerContext<G>>,
) {
    if is_silent {
        shut_down_gracefully(stream, &[], false, context).await;
    } else {
        send_connack_and_close(stream, ack, version, packet_bytes_max, context).await;
    }
}

async fn send_connack_and_close<S: Stream, G: Admission>(
    stream: S,
    ack: ConnAck,
    version: ProtocolVersion,
    packet_bytes_max: Option<NonZeroU32>,
    context: &Arc<ServerContext<G>>,
) {
    let mut bytes = BytesMut::new();
    let packet_bytes_max = packet_bytes_max.map_or(u32::MAX, NonZeroU32::get);
    let bare_packet = Packet::ConnAck(Box::new(ConnAck::refused(ack.reason)));
    let packet = Packet::ConnAck(Box::new(ack));
    // If the packet is too large, drop the reason string and keep the code (MQTT-3.2.2-19).
    let encoded = encode(&packet, version, packet_bytes_max, &mut bytes)
        .or_else(|_too_large| encode(&bare_packet, version, packet_bytes_max, &mut bytes));

    if encoded.is_ok() {
        context.counters.packet_out(PacketKind::ConnAck);
        shut_down_gracefully(stream, &bytes, true, context).await;
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;
    use crate::peer::{ListenerId, Transport};

    #[test]
    fn a_wrong_password_is_logged_with_the_user_name_and_the_cause() {
        let summary = ConnectSummary {
            client_id: String::new(),
            username: Some("ada\n".to_owned()),
            version: ProtocolVersion::V311,
            keep_alive: 0,
            maximum_packet_size: None,
            problem_information: false,
        };
        let peer = Peer {
            address: SocketAddr::from(([127, 0, 0, 1], 1)),
            server_address: None,
            listener: ListenerId::new("mqtt"),
            transport: Transport::Tcp,
            certificates: None,
            upgrade: None,
        };

        let mut rejection =
            ConnectRejection::from(ConnAck::refused(ReasonCode::BadUserNameOrPassword));
        assert_eq!(
            summary.detail(&rejection, &peer),
            r#"bad user name or password: "" as user "ada\n" at listener mqtt"#
        );

        rejection.explanation = Some("the token expired".into());
        assert!(
            summary
                .detail(&rejection, &peer)
                .ends_with("mqtt: the token expired")
        );
    }
}
