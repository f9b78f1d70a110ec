//! Gossip wire format: size-limited bincode over mirrors of foca's types.

use bytes::{Buf, BufMut};
use foca::{Header, Member, Message, ProbeNumber, State};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use thiserror::Error;
use umbel_core::placement::Link;

use super::identity::{Identity, ZONE_BYTES_MAX};

/// Maximum size of a foca message. With header and encryption, a packet stays below 1,400 bytes and
/// is not fragmented.
pub(super) const MESSAGE_BYTES_MAX: usize = 1300;

type BincodeConfig = bincode::config::Configuration<
    bincode::config::LittleEndian,
    bincode::config::Varint,
    bincode::config::Limit<MESSAGE_BYTES_MAX>,
>;

const CONFIG: BincodeConfig = bincode::config::standard().with_limit();

/// An encoding or decoding failure.
#[derive(Debug, Error)]
pub(super) enum WireError {
    /// The value does not fit into the rest of the packet.
    #[error("the packet is full")]
    BufferFull,
    #[error("cannot be decoded")]
    Content,
}

/// The payload of a packet.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Content {
    /// A foca message, valid only for the given boot of the receiver.
    Member { boot: u64, message: Vec<u8> },
    /// Identity exchange with an unknown or silent address.
    Hello {
        /// The sender.
        sender: Identity,
        /// Requests a hello in response.
        answer: bool,
    },
    /// Suspected links, each with its remaining lifetime in seconds. Since 0.4.0.
    Suspects(Vec<(Link, u8)>),
}

#[derive(Serialize, Deserialize)]
struct HeaderRow {
    src: Identity,
    src_incarnation: u16,
    dst: Identity,
    message: MessageRow,
}

#[derive(Serialize, Deserialize)]
enum MessageRow {
    Ping(ProbeNumber),
    Ack(ProbeNumber),
    PingReq(Identity, ProbeNumber),
    IndirectPing(Identity, ProbeNumber),
    IndirectAck(Identity, ProbeNumber),
    ForwardedAck(Identity, ProbeNumber),
    Announce,
    Feed,
    Gossip,
    Broadcast,
    TurnUndead,
}

#[derive(Serialize, Deserialize)]
struct MemberRow {
    id: Identity,
    incarnation: u16,
    state: StateRow,
}

#[derive(Serialize, Deserialize)]
enum StateRow {
    Alive,
    Suspect,
    Down,
}

pub(super) fn encode(value: &impl Serialize) -> Result<Vec<u8>, WireError> {
    bincode::serde::encode_to_vec(value, CONFIG).map_err(|_error| WireError::Content)
}

/// Decodes one value. Trailing bytes are an error.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    let (value, consumed) =
        bincode::serde::decode_from_slice(bytes, CONFIG).map_err(|_error| WireError::Content)?;
    if consumed == bytes.len() {
        Ok(value)
    } else {
        Err(WireError::Content)
    }
}

/// foca's codec.
#[derive(Clone, Copy, Debug)]
pub(super) struct FocaCodec;

impl foca::Codec<Identity> for FocaCodec {
    type Error = WireError;

    fn encode_header(
        &mut self,
        header: &Header<Identity>,
        buf: impl BufMut,
    ) -> Result<(), WireError> {
        write_row(&HeaderRow::from(header.clone()), buf)
    }

    fn decode_header(&mut self, buf: impl Buf) -> Result<Header<Identity>, WireError> {
        let row: HeaderRow = read_row(buf)?;
        check(&row.src)?;
        check(&row.dst)?;
        Ok(row.into())
    }

    fn encode_member(
        &mut self,
        member: &Member<Identity>,
        buf: impl BufMut,
    ) -> Result<(), WireError> {
        let state = match member.state() {
            State::Alive => StateRow::Alive,
            State::Suspect => StateRow::Suspect,
            State::Down => StateRow::Down,
        };

        let row = MemberRow {
            id: member.id().clone(),
            incarnation: member.incarnation(),
            state,
        };
        write_row(&row, buf)
    }

    fn decode_member(&mut self, buf: impl Buf) -> Result<Member<Identity>, WireError> {
        let row: MemberRow = read_row(buf)?;
        check(&row.id)?;
        let state = match row.state {
            StateRow::Alive => State::Alive,
            StateRow::Suspect => State::Suspect,
            StateRow::Down => State::Down,
        };
        Ok(Member::new(row.id, row.incarnation, state))
    }
}

/// Writes all or nothing, because foca keeps using the buffer after an overflow.
fn write_row(row: &impl Serialize, mut buf: impl BufMut) -> Result<(), WireError> {
    let bytes = encode(row)?;
    if bytes.len() > buf.remaining_mut() {
        return Err(WireError::BufferFull);
    }
    buf.put_slice(&bytes);
    Ok(())
}

fn read_row<T: DeserializeOwned>(mut buf: impl Buf) -> Result<T, WireError> {
    let (row, consumed) = bincode::serde::decode_from_slice(buf.chunk(), CONFIG)
        .map_err(|_error| WireError::Content)?;
    buf.advance(consumed);
    Ok(row)
}

/// Validates the constraints that serde does not check.
pub(super) fn check(identity: &Identity) -> Result<(), WireError> {
    if identity.zone.len() > ZONE_BYTES_MAX {
        return Err(WireError::Content);
    }
    Ok(())
}

impl From<Header<Identity>> for HeaderRow {
    fn from(header: Header<Identity>) -> Self {
        let message = match header.message {
            Message::Ping(n) => MessageRow::Ping(n),
            Message::Ack(n) => MessageRow::Ack(n),
            Message::PingReq {
                target,
                probe_number,
            } => MessageRow::PingReq(target, probe_number),
            Message::IndirectPing {
                origin,
                probe_number,
            } => MessageRow::IndirectPing(origin, probe_number),
            Message::IndirectAck {
                target,
                probe_number,
            } => MessageRow::IndirectAck(target, probe_number),
            Message::ForwardedAck {
                origin,
                probe_number,
            } => MessageRow::ForwardedAck(origin, probe_number),
            Message::Announce => MessageRow::Announce,
            Message::Feed => MessageRow::Feed,
            Message::Gossip => MessageRow::Gossip,
            Message::Broadcast => MessageRow::Broadcast,
            Message::TurnUndead => MessageRow::TurnUndead,
        };

        Self {
            src: header.src,
            src_incarnation: header.src_incarnation,
            dst: header.dst,
            message,
        }
    }
}

impl From<HeaderRow> for Header<Identity> {
    fn from(row: HeaderRow) -> Self {
        let message = match row.message {
            MessageRow::Ping(n) => Message::Ping(n),
            MessageRow::Ack(n) => Message::Ack(n),
            MessageRow::PingReq(target, probe_number) => Message::PingReq {
                target,
                probe_number,
            },
            MessageRow::IndirectPing(origin, probe_number) => Message::IndirectPing {
                origin,
                probe_number,
            },
            MessageRow::IndirectAck(target, probe_number) => Message::IndirectAck {
                target,
                probe_number,
            },
            MessageRow::ForwardedAck(origin, probe_number) => Message::ForwardedAck {
                origin,
                probe_number,
            },
            MessageRow::Announce => Message::Announce,
            MessageRow::Feed => Message::Feed,
            MessageRow::Gossip => Message::Gossip,
            MessageRow::Broadcast => Message::Broadcast,
            MessageRow::TurnUndead => Message::TurnUndead,
        };

        Self {
            src: row.src,
            src_incarnation: row.src_incarnation,
            dst: row.dst,
            message,
        }
    }
}

#[cfg(test)]
mod tests;
