//! From an accepted stream to an open connection: one CONNECT, in time, small enough, acceptable.

use std::{future::poll_fn, num::NonZeroU32, pin::Pin, sync::Arc, task::Poll};

use bytes::BytesMut;
use tokio::{
    io::ReadBuf,
    time::{Instant, timeout_at},
};

use super::{Connection, Opened, Stream, closing::farewell, scratch::with_read};
use crate::{
    close::{Close, CloseCause},
    codec::{Decoded, Decoder, Malformed, MalformedCause, encode},
    driver::{Admission, SessionDriver, TurnedAway},
    edge::Edge,
    listener::Admitted,
    outgoing::Outgoing,
    packet::{ConnAck, Connect, Packet, PacketKind},
    peer::Peer,
    reason::{ProtocolVersion, ReasonCode},
    refusal::Refusal,
};

/// Characters of a refused client's name that are logged.
const CLAIM_CHARS_MAX: usize = 64;

/// Why no CONNECT came.
enum NoConnect {
    Malformed(Malformed),
    Abandoned,
    Evicted,
    TimedOut,
}

/// Opens a connection on `stream`, or refuses it, counts why, and returns nothing.
pub(crate) async fn open<S: Stream, G: Admission>(
    mut stream: S,
    peer: Peer,
    edge: Arc<Edge<G>>,
    mut admitted: Admitted,
) -> Option<Connection<S, G>> {
    let address = peer.address.ip();
    admitted.renew(edge.now());
    let mut received = Vec::new();
    let arrival = receive_connect(&mut stream, &mut received, &edge, &mut admitted).await;
    // From here on it is us the client waits for.
    drop(admitted);
    let connect = match arrival {
        Ok(connect) => connect,
        Err(why) => {
            refuse_unread(stream, why, &edge, &peer).await;
            return None;
        },
    };
    edge.counters.packet_in(PacketKind::Connect);
    let version = connect.version;
    let asked = Asked::of(&connect);
    let judged = edge.registry.judgement();
    let answer = if connect.authentication_method.is_some() {
        Err(ConnAck::refused(ReasonCode::BadAuthenticationMethod).into())
    } else {
        Arc::clone(&edge.admission)
            .open(connect, peer.clone())
            .await
    };
    let has_left = answer.is_ok() && is_gone(&mut stream, &mut received, &edge).await;
    match answer {
        Ok((session, _)) if has_left => {
            edge.refuse(Refusal::Abandoned, address, &"before connack");
            session.close(Close::silent(CloseCause::Abandoned)).await;
            None
        },
        Ok((session, ack)) => {
            let mut out = asked.outgoing(&edge);
            let keep_alive_secs = ack.server_keep_alive.unwrap_or(asked.keep_alive);
            if out.push(&Packet::ConnAck(Box::new(ack))).is_err() {
                edge.refuse(
                    Refusal::Malformed,
                    address,
                    &"the client's maximum packet size is too small for a CONNACK",
                );
                session
                    .close(Close::silent(CloseCause::ProtocolError))
                    .await;
                return None;
            }
            let decoder = Decoder::opened(version, edge.limits.packet_bytes_max);
            let opened = Opened {
                judged,
                session,
                decoder,
                partial: received,
                out,
                keep_alive_secs,
            };
            Some(Connection::new(stream, peer, edge, opened))
        },
        Err(away) => {
            asked.refused(&away.ack, &edge, &peer);
            let limit = asked.maximum_packet_size;
            turn_away(stream, away, (version, limit), &edge).await;
            None
        },
    }
}

/// What has to be remembered of a CONNECT that is given away.
struct Asked {
    client_id: String,
    username: Option<String>,
    version: ProtocolVersion,
    keep_alive: u16,
    maximum_packet_size: Option<NonZeroU32>,
    problem_information: bool,
}

impl Asked {
    fn of(connect: &Connect) -> Self {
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
    fn refused<G: Admission>(&self, ack: &ConnAck, edge: &Edge<G>, peer: &Peer) {
        let detail = self.detail(ack, peer);
        edge.refuse(Refusal::of(ack.reason), peer.address.ip(), &detail);
    }

    fn detail(&self, ack: &ConnAck, peer: &Peer) -> String {
        // The names are a stranger's: escaped, and not longer than a line bears.
        let shown = |name: &str| name.chars().take(CLAIM_CHARS_MAX).collect::<String>();
        let claimed = shown(&self.client_id);
        let is_theirs = ack.reason == ReasonCode::BadUserNameOrPassword;
        let user = self.username.as_deref().filter(|_| is_theirs).map(shown);
        let user = user.map_or_else(String::new, |user| format!(" as user {user:?}"));
        let (why, listener) = (ack.reason.label(), &peer.listener);
        let words = ack.reason_string.as_deref().unwrap_or_default();
        let colon = if words.is_empty() { "" } else { ": " };
        format!("{why}: {claimed:?}{user} at listener {listener}{colon}{words}")
    }

    fn outgoing<G>(&self, edge: &Edge<G>) -> Outgoing {
        Outgoing::new(
            self.version,
            self.maximum_packet_size,
            self.problem_information,
        )
        .counted(Arc::clone(&edge.counters))
    }
}

/// Reads until a CONNECT is complete. What follows it stays in `received`; never more than the bound is read.
async fn receive_connect<S: Stream, G: Admission>(
    stream: &mut S,
    received: &mut Vec<u8>,
    edge: &Arc<Edge<G>>,
    admitted: &mut Admitted,
) -> Result<Box<Connect>, NoConnect> {
    let limit = edge.limits.connect_bytes_max;
    let decoder = Decoder::new(limit);
    let reading = async {
        loop {
            let room = (limit as usize).saturating_sub(received.len());
            let count = read_some(stream, received, room).await.unwrap_or_default();
            if count == 0 {
                return Err(NoConnect::Abandoned);
            }
            match decoder.decode(received) {
                Ok(Decoded::Packet(Packet::Connect(connect), len)) => {
                    received.drain(..len);
                    received.shrink_to_fit();
                    return Ok(connect);
                },
                Ok(Decoded::Packet(..) | Decoded::Incomplete { .. }) => {},
                Err(malformed) => return Err(NoConnect::Malformed(malformed)),
            }
        }
    };
    let deadline = Instant::now() + edge.limits.connect_timeout;
    tokio::select! {
        biased;
        result = timeout_at(deadline, reading) => result.unwrap_or(Err(NoConnect::TimedOut)),
        _ = &mut admitted.evicted => Err(NoConnect::Evicted),
    }
}

async fn read_some<S: Stream>(
    stream: &mut S,
    received: &mut Vec<u8>,
    room: usize,
) -> std::io::Result<usize> {
    poll_fn(|cx| {
        with_read(|bytes| {
            // An empty buffer would look like the end of the stream.
            let room = room.min(bytes.len());
            let mut buffer = ReadBuf::new(bytes.get_mut(..room).unwrap_or_default());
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

/// Whether the client went while it was being let in, and left nothing to work on behind its CONNECT: then nobody was ever
/// connected, and no will is due. What came meanwhile is added to `received`.
async fn is_gone<S: Stream, G: Admission>(
    stream: &mut S,
    received: &mut Vec<u8>,
    edge: &Edge<G>,
) -> bool {
    if !received.is_empty() {
        return false;
    }
    let room = edge.limits.connect_bytes_max as usize;
    let mut reading = std::pin::pin!(read_some(stream, received, room));
    let read = poll_fn(|cx| Poll::Ready(reading.as_mut().poll(cx))).await;
    matches!(read, Poll::Ready(Ok(0) | Err(_)))
}

/// Refuses a stream that sent no acceptable CONNECT, with a CONNACK if the client is known to understand one.
async fn refuse_unread<S: Stream, G: Admission>(
    stream: S,
    why: NoConnect,
    edge: &Arc<Edge<G>>,
    peer: &Peer,
) {
    let address = peer.address.ip();
    match why {
        NoConnect::Abandoned => edge.refuse(Refusal::Abandoned, address, &"before connect"),
        NoConnect::Evicted => edge.refuse(Refusal::HalfOpenEvicted, address, &"before connect"),
        NoConnect::TimedOut => edge.refuse(Refusal::Timeout, address, &"before connect"),
        NoConnect::Malformed(malformed) => {
            edge.malformed(malformed, address, "");
            let reason = malformed.reason();
            let known = Refusal::of(reason);
            let refusal = if known == Refusal::Other {
                Refusal::Malformed
            } else {
                known
            };
            let listener = &peer.listener;
            let detail = if malformed.cause == MalformedCause::TooLarge {
                let most = edge.limits.connect_bytes_max;
                format!("larger than mqtt.max_connect_size ({most} bytes)")
            } else {
                malformed.to_string()
            };
            let told = format_args!("{detail}, at listener {listener}").to_string();
            edge.refuse(refusal, address, &told);
            if let Some(version) = malformed
                .version
                .filter(|version| may_answer(*version, reason))
            {
                let ack = ConnAck {
                    reason_string: Some(detail),
                    ..ConnAck::refused(reason)
                };
                answer_and_leave(stream, ack, (version, None), edge).await;
            }
        },
    }
}

/// Before MQTT 5 a malformed CONNECT is answered by closing only (3.1.1, 4.8).
const fn may_answer(version: ProtocolVersion, reason: ReasonCode) -> bool {
    version.is_v5()
        || matches!(
            reason,
            ReasonCode::UnsupportedProtocolVersion | ReasonCode::ClientIdentifierNotValid
        )
}

async fn turn_away<S: Stream, G: Admission>(
    stream: S,
    TurnedAway { ack, is_silent }: TurnedAway,
    accepted: (ProtocolVersion, Option<NonZeroU32>),
    edge: &Arc<Edge<G>>,
) {
    if is_silent {
        farewell(stream, &[], false, edge).await;
    } else {
        answer_and_leave(stream, ack, accepted, edge).await;
    }
}

async fn answer_and_leave<S: Stream, G: Admission>(
    stream: S,
    ack: ConnAck,
    (version, limit): (ProtocolVersion, Option<NonZeroU32>),
    edge: &Arc<Edge<G>>,
) {
    let mut bytes = BytesMut::new();
    let limit = limit.map_or(u32::MAX, NonZeroU32::get);
    let bare = Packet::ConnAck(Box::new(ConnAck::refused(ack.reason)));
    let packet = Packet::ConnAck(Box::new(ack));
    // The words go before the code does (MQTT-3.2.2-19).
    let encoded = encode(&packet, version, limit, &mut bytes)
        .or_else(|_too_large| encode(&bare, version, limit, &mut bytes));
    if encoded.is_ok() {
        edge.counters.packet_out(PacketKind::ConnAck);
        farewell(stream, &bytes, true, edge).await;
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;
    use crate::peer::{ListenerId, Transport};

    #[test]
    fn a_wrong_password_is_logged_with_the_name_of_the_user() {
        let asked = Asked {
            client_id: String::new(),
            username: Some("ada\n".to_owned()),
            version: ProtocolVersion::V311,
            keep_alive: 0,
            maximum_packet_size: None,
            problem_information: false,
        };
        let peer = Peer {
            address: SocketAddr::from(([127, 0, 0, 1], 1)),
            target: None,
            listener: ListenerId::new("mqtt"),
            transport: Transport::Tcp,
            certificates: None,
        };
        let ack = ConnAck::refused(ReasonCode::BadUserNameOrPassword);
        assert_eq!(
            asked.detail(&ack, &peer),
            r#"bad user name or password: "" as user "ada\n" at listener mqtt"#
        );
    }
}
