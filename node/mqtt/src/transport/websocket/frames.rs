//! A streaming decoder for client frames (RFC 6455, 5). Frames and messages are not buffered, so
//! their size is unlimited.

use bytes::{BufMut, BytesMut};
use thiserror::Error;

/// Longest header of a client: two bytes, a length of eight, a mask of four.
const HEADER_BYTES_MAX: usize = 14;
/// Longest payload of a control frame.
const CONTROL_BYTES_MAX: usize = 125;
/// Limit of buffered control responses. Further pings are ignored (RFC 6455, 5.5.3 requires a pong
/// only for the latest).
const RESPONSE_BYTES_MAX: usize = 1_024;

mod opcode {
    pub(super) const CONTINUE: u8 = 0x0;
    pub(super) const TEXT: u8 = 0x1;
    pub(super) const BINARY: u8 = 0x2;
    pub(super) const CLOSE: u8 = 0x8;
    pub(super) const PING: u8 = 0x9;
    pub(super) const PONG: u8 = 0xA;
}

/// Status codes of a Close frame (RFC 6455, 7.4.1).
mod status {
    pub(super) const NORMAL: u16 = 1000;
    pub(super) const PROTOCOL_ERROR: u16 = 1002;
    pub(super) const UNSUPPORTED: u16 = 1003;
}

/// The reason why a WebSocket ended while its socket is still open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum WebSocketEnd {
    /// A Close frame came.
    #[error("the client closed the websocket")]
    ByClient,
    /// MQTT goes in binary messages (MQTT-6.0.0-1).
    #[error("received a websocket text message, but mqtt requires binary messages")]
    Text,
    /// A malformed or unexpected frame.
    #[error("not a valid websocket frame")]
    Invalid,
}

/// The frame that is being read.
#[derive(Clone, Copy, Debug)]
struct Frame {
    opcode: u8,
    remaining_bytes: u64,
    /// Rotated so that its first byte applies to the next payload byte.
    mask: [u8; 4],
}

/// The state between two reads.
#[derive(Debug, Default)]
pub(super) struct FrameDecoder {
    /// A partially received header.
    header: [u8; HEADER_BYTES_MAX],
    header_len: usize,
    frame: Option<Frame>,
    /// The partially received payload of a control frame.
    control_payload: Vec<u8>,
    /// The message continues in the next frame.
    is_unfinished: bool,
    end_reason: Option<WebSocketEnd>,
}

impl FrameDecoder {
    pub(super) const fn ended(&self) -> Option<WebSocketEnd> {
        self.end_reason
    }

    /// Unmasks the payloads in `bytes`, moves them to its start and returns their length. Appends
    /// control responses to `responses`.
    pub(super) fn decode(&mut self, bytes: &mut [u8], responses: &mut BytesMut) -> usize {
        let mut offset = 0;
        let mut payload_len = 0;
        while let Some(rest) = bytes.get_mut(offset..).filter(|rest| !rest.is_empty()) {
            if self.end_reason.is_some() {
                break;
            }
            let Some(frame) = &mut self.frame else {
                offset += self.take_header(rest, responses);
                continue;
            };

            let count = usize::try_from(frame.remaining_bytes)
                .unwrap_or(usize::MAX)
                .min(rest.len());
            let part = rest.get_mut(..count).unwrap_or_default();
            unmask(part, &mut frame.mask);
            frame.remaining_bytes -= count as u64;

            if frame.opcode & 0x8 == 0 {
                bytes.copy_within(offset..offset + count, payload_len);
                payload_len += count;
            } else {
                self.control_payload.extend_from_slice(part);
            }
            offset += count;
            self.finish_frame(responses);
        }
        payload_len
    }

    /// Consumes header bytes and returns their number.
    fn take_header(&mut self, bytes: &[u8], responses: &mut BytesMut) -> usize {
        let mut consumed = 0;
        for byte in bytes {
            if let Some(slot) = self.header.get_mut(self.header_len) {
                *slot = *byte;
            }
            self.header_len += 1;
            consumed += 1;

            let [first_byte, second_byte, ..] = self.header;
            let extended_len = match second_byte & 0x7F {
                126 => 2,
                127 => 8,
                _ => 0,
            };
            if self.header_len >= 2 && self.header_len == 2 + extended_len + 4 {
                self.header_len = 0;
                match self.begin(first_byte, second_byte, extended_len) {
                    Ok(frame) => self.frame = Some(frame),
                    Err(reason) => self.end(reason, responses),
                }
                self.finish_frame(responses);
                break;
            }
        }
        consumed
    }

    fn begin(
        &mut self,
        first_byte: u8,
        second_byte: u8,
        extended_len: usize,
    ) -> Result<Frame, WebSocketEnd> {
        let is_final = first_byte & 0x80 != 0;
        let reserved_bits = first_byte & 0x70;
        let opcode = first_byte & 0x0F;
        let mut rest = self.header.into_iter().skip(2);
        let payload_len = match extended_len {
            0 => u64::from(second_byte & 0x7F),
            _ => rest
                .by_ref()
                .take(extended_len)
                .fold(0, |length, byte| length << 8 | u64::from(byte)),
        };
        let mut mask = [0; 4];
        for (key, byte) in mask.iter_mut().zip(rest) {
            *key = byte;
        }

        let is_valid = match opcode {
            opcode::CONTINUE => self.is_unfinished,
            opcode::BINARY => !self.is_unfinished,
            opcode::TEXT => return Err(WebSocketEnd::Text),
            opcode::CLOSE | opcode::PING | opcode::PONG => {
                is_final && payload_len <= CONTROL_BYTES_MAX as u64
            },
            _ => false,
        };
        if second_byte & 0x80 == 0 || reserved_bits != 0 || !is_valid {
            return Err(WebSocketEnd::Invalid);
        }

        if opcode & 0x8 == 0 {
            self.is_unfinished = !is_final;
        }
        Ok(Frame {
            opcode,
            remaining_bytes: payload_len,
            mask,
        })
    }

    fn finish_frame(&mut self, responses: &mut BytesMut) {
        let Some(frame) = self.frame.take_if(|frame| frame.remaining_bytes == 0) else {
            return;
        };

        let control_payload = std::mem::take(&mut self.control_payload);
        match frame.opcode {
            opcode::PING if responses.len() <= RESPONSE_BYTES_MAX => {
                put_frame(responses, opcode::PONG, &control_payload);
            },
            opcode::CLOSE => {
                self.end_reason = Some(WebSocketEnd::ByClient);
                // Echo the status code but not the reason.
                put_frame(
                    responses,
                    opcode::CLOSE,
                    control_payload.get(..2).unwrap_or_default(),
                );
            },
            _ => {},
        }
    }

    fn end(&mut self, reason: WebSocketEnd, responses: &mut BytesMut) {
        self.end_reason = Some(reason);
        let status = match reason {
            WebSocketEnd::ByClient => status::NORMAL,
            WebSocketEnd::Text => status::UNSUPPORTED,
            WebSocketEnd::Invalid => status::PROTOCOL_ERROR,
        };
        put_frame(responses, opcode::CLOSE, &status.to_be_bytes());
    }
}

/// Appends a binary message.
pub(super) fn put_message(out: &mut BytesMut, payload: &[u8]) {
    put_frame(out, opcode::BINARY, payload);
}

/// Appends a normal Close frame.
pub(super) fn put_close(out: &mut BytesMut) {
    put_frame(out, opcode::CLOSE, &status::NORMAL.to_be_bytes());
}

fn put_frame(out: &mut BytesMut, opcode: u8, payload: &[u8]) {
    out.reserve(HEADER_BYTES_MAX + payload.len());
    out.put_u8(0x80 | opcode);
    match (u8::try_from(payload.len()), u16::try_from(payload.len())) {
        (Ok(len @ ..=125), _) => out.put_u8(len),
        (_, Ok(len)) => {
            out.put_u8(126);
            out.put_u16(len);
        },
        _ => {
            out.put_u8(127);
            out.put_u64(payload.len() as u64);
        },
    }
    out.put_slice(payload);
}

fn unmask(bytes: &mut [u8], mask: &mut [u8; 4]) {
    let [a, b, c, d] = *mask;
    for part in bytes.chunks_mut(8) {
        for (byte, key) in part.iter_mut().zip([a, b, c, d, a, b, c, d]) {
            *byte ^= key;
        }
    }
    mask.rotate_left(bytes.len() % 4);
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
        let mut out = BytesMut::new();
        put_frame(&mut out, 0, payload);
        let header = out.len() - payload.len();
        let mask = [7, 0x80, 0xFF, 1];
        let mut masked = payload.to_vec();
        unmask(&mut masked, &mut mask.clone());
        out[0] = first;
        out[1] |= 0x80;
        [&out[..header], &mask, &masked].concat()
    }

    /// Decodes `bytes` in chunks of size `chunk`.
    fn read(bytes: &[u8], chunk: usize) -> (Vec<u8>, BytesMut, Option<WebSocketEnd>) {
        let (mut decoder, mut responses, mut payload) =
            (FrameDecoder::default(), BytesMut::new(), Vec::new());
        for chunk in bytes.chunks(chunk) {
            let mut chunk = chunk.to_vec();
            let count = decoder.decode(&mut chunk, &mut responses);
            payload.extend_from_slice(&chunk[..count]);
        }
        (payload, responses, decoder.ended())
    }

    proptest! {
        #[test]
        fn a_stream_comes_out_however_it_is_cut(parts in vec(vec(any::<u8>(), 0..300), 1..8), piece in 1_usize..700) {
            let mut bytes = Vec::new();
            let last = parts.len() - 1;
            for (index, part) in parts.iter().enumerate() {
                let is_last = if index == last { 0x80 } else { 0 };
                bytes.extend(frame(is_last | if index == 0 { 2 } else { 0 }, part));
                bytes.extend(frame(0x89, b"between fragments"));
            }
            let (read, answers, ended) = read(&bytes, piece);
            prop_assert_eq!(read, parts.concat());
            prop_assert_eq!(ended, None);
            prop_assert_eq!(&answers[..2], [0x8A, 17]);
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in vec(any::<u8>(), 0..300), piece in 1_usize..300) {
            read(&bytes, piece);
        }
    }

    #[test]
    fn a_message_may_be_larger_than_any_packet() {
        let payload = vec![b'x'; 3 << 20];
        let (read, ..) = read(&frame(0x82, &payload), 64 * 1024);
        assert!(read == payload);
    }

    #[test]
    fn only_data_before_the_end_is_read() {
        let cases = [
            (
                frame(0x88, b"\x03\xE9gone"),
                WebSocketEnd::ByClient,
                [0x03, 0xE9],
            ),
            (frame(0x81, b"text"), WebSocketEnd::Text, [0x03, 0xEB]),
            (
                frame(0x80, b"goes on?"),
                WebSocketEnd::Invalid,
                [0x03, 0xEA],
            ),
            (
                frame(0x09, b"half a ping"),
                WebSocketEnd::Invalid,
                [0x03, 0xEA],
            ),
            (
                frame(0xC2, b"compressed"),
                WebSocketEnd::Invalid,
                [0x03, 0xEA],
            ),
            (
                frame(0x83, b"reserved"),
                WebSocketEnd::Invalid,
                [0x03, 0xEA],
            ),
            (frame(0x89, &[0; 126]), WebSocketEnd::Invalid, [0x03, 0xEA]),
            (
                vec![0x82, 1, 0, 0, 0, 0, 0],
                WebSocketEnd::Invalid,
                [0x03, 0xEA],
            ),
        ];

        for (end_frame, expected, status) in cases {
            let bytes = [frame(0x82, b"before"), end_frame, frame(0x82, b"after")].concat();
            let (data, responses, ended) = read(&bytes, usize::MAX);
            assert_eq!((data.as_slice(), ended), (&b"before"[..], Some(expected)));
            assert_eq!(responses[..], [&[0x88, 2][..], &status].concat());
        }
    }

    #[test]
    fn unread_pongs_use_bounded_memory() {
        let pings = frame(0x89, &[0; 100]).repeat(1_000);
        assert!(read(&pings, usize::MAX).1.len() < 2 * RESPONSE_BYTES_MAX);
    }
}
