//! Frame format used after the handshake.
//!
//! `length u32 | kind u8 | tag u8 | id u64 | rest`, little endian. The length excludes itself. The
//! tag is the service of a request or notification, or the outcome of a response. A request's
//! `rest` starts with the caller's timeout in milliseconds. An unknown kind or service closes the
//! connection, because versions are negotiated.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt};

use super::super::{Service, dispatch::Outcome};

/// Maximum header size.
const HEAD_BYTES: usize = 4 + 1 + 1 + 8 + 4;
/// Header bytes that the length always includes.
const FIXED_BYTES: usize = 1 + 1 + 8;
/// Buffer space reserved per read, regardless of the claimed frame length.
const READ_BYTES: usize = 16 << 10;
/// A read buffer that grew beyond this is released once it is empty.
const KEEP_BYTES: usize = 256 << 10;
/// Maximum length of a `Goaway` reason or a handler's error message.
const REASON_BYTES_MAX: usize = 4096;

const REQUEST: u8 = 1;
const NOTICE: u8 = 2;
const RESPONSE: u8 = 3;
const PING: u8 = 4;
const PONG: u8 = 5;
const GOAWAY: u8 = 6;

const DONE: u8 = 0;
const REFUSED: u8 = 1;
const BUSY: u8 = 2;
const UNKNOWN: u8 = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Frame {
    Request {
        service: Service,
        id: u64,
        timeout: Duration,
        body: Bytes,
    },
    Notice {
        service: Service,
        body: Bytes,
    },
    Response {
        id: u64,
        outcome: Outcome,
    },
    Ping(u64),
    Pong(u64),
    /// The sender is closing the connection for this reason.
    Goaway(String),
}

/// An invalid frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(super) enum FrameError {
    #[error("a frame of {0} bytes is too long")]
    TooLong(usize),
    #[error("a frame of {0} bytes is too short")]
    TooShort(usize),
    #[error("unknown frame kind {0}")]
    Kind(u8),
    #[error("unknown service {0}")]
    Service(u8),
    #[error("unknown outcome {0}")]
    Outcome(u8),
}

impl Frame {
    /// Writes the header and returns the body that must follow it.
    pub(super) fn write_header(self, out: &mut Vec<u8>) -> Bytes {
        let (kind, tag, id, timeout, body) = match self {
            Self::Request {
                service,
                id,
                timeout,
                body,
            } => {
                let timeout = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
                (REQUEST, service as u8, id, Some(timeout), body)
            },
            Self::Notice { service, body } => (NOTICE, service as u8, 0, None, body),
            Self::Response { id, outcome } => {
                let (tag, body) = outcome_parts(outcome);
                (RESPONSE, tag, id, None, body)
            },
            Self::Ping(id) => (PING, 0, id, None, Bytes::new()),
            Self::Pong(id) => (PONG, 0, id, None, Bytes::new()),
            Self::Goaway(reason) => (GOAWAY, 0, 0, None, truncate_reason(reason)),
        };

        let length = FIXED_BYTES + timeout.map_or(0, |_| 4) + body.len();
        out.put_u32_le(u32::try_from(length).unwrap_or(u32::MAX));
        out.put_u8(kind);
        out.put_u8(tag);
        out.put_u64_le(id);
        if let Some(timeout) = timeout {
            out.put_u32_le(timeout);
        }
        body
    }

    /// Approximate encoded size.
    pub(super) fn estimated_bytes(&self) -> usize {
        let body = match self {
            Self::Request { body, .. }
            | Self::Notice { body, .. }
            | Self::Response {
                outcome: Outcome::Done(body),
                ..
            } => body.len(),
            Self::Response {
                outcome: Outcome::Refused(reason),
                ..
            }
            | Self::Goaway(reason) => reason.len(),
            Self::Response {
                outcome: Outcome::Busy | Outcome::Unknown,
                ..
            }
            | Self::Ping(_)
            | Self::Pong(_) => 0,
        };
        HEAD_BYTES + body
    }

    /// Parses a frame without its length prefix.
    fn read(mut bytes: Bytes) -> Result<Self, FrameError> {
        let length = bytes.len();
        if length < FIXED_BYTES {
            return Err(FrameError::TooShort(length));
        }

        let kind = bytes.get_u8();
        let tag = bytes.get_u8();
        let id = bytes.get_u64_le();
        Ok(match kind {
            REQUEST => {
                let Ok(timeout_millis) = bytes.try_get_u32_le() else {
                    return Err(FrameError::TooShort(length));
                };
                Self::Request {
                    service: service(tag)?,
                    id,
                    timeout: Duration::from_millis(timeout_millis.into()),
                    body: bytes,
                }
            },
            NOTICE => Self::Notice {
                service: service(tag)?,
                body: bytes,
            },
            RESPONSE => Self::Response {
                id,
                outcome: outcome(tag, bytes)?,
            },
            PING => Self::Ping(id),
            PONG => Self::Pong(id),
            GOAWAY => Self::Goaway(String::from_utf8_lossy(&bytes).into_owned()),
            other => return Err(FrameError::Kind(other)),
        })
    }
}

fn outcome_parts(outcome: Outcome) -> (u8, Bytes) {
    match outcome {
        Outcome::Done(body) => (DONE, body),
        Outcome::Refused(reason) => (REFUSED, truncate_reason(reason)),
        Outcome::Busy => (BUSY, Bytes::new()),
        Outcome::Unknown => (UNKNOWN, Bytes::new()),
    }
}

fn outcome(tag: u8, body: Bytes) -> Result<Outcome, FrameError> {
    Ok(match tag {
        DONE => Outcome::Done(body),
        REFUSED => Outcome::Refused(String::from_utf8_lossy(&body).into_owned()),
        BUSY => Outcome::Busy,
        UNKNOWN => Outcome::Unknown,
        other => return Err(FrameError::Outcome(other)),
    })
}

fn truncate_reason(reason: String) -> Bytes {
    let mut bytes = Bytes::from(reason);
    bytes.truncate(REASON_BYTES_MAX);
    bytes
}

fn service(tag: u8) -> Result<Service, FrameError> {
    let matching = Service::ALL
        .into_iter()
        .find(|service| *service as u8 == tag);
    matching.ok_or(FrameError::Service(tag))
}

/// Splits a byte stream into frames.
pub(super) struct Decoder {
    buffer: BytesMut,
    frame_bytes_max: usize,
}

impl Decoder {
    pub(super) fn new(body_bytes_max: usize) -> Self {
        Self {
            buffer: BytesMut::new(),
            frame_bytes_max: body_bytes_max + HEAD_BYTES,
        }
    }

    /// Reads into the buffer. Returns 0 at the end of the stream.
    pub(super) async fn fill(
        &mut self,
        reader: &mut (impl AsyncRead + Unpin),
    ) -> std::io::Result<usize> {
        if self.buffer.is_empty() && self.buffer.capacity() > KEEP_BYTES {
            self.buffer = BytesMut::new();
        }
        self.buffer.reserve(READ_BYTES);
        reader.read_buf(&mut self.buffer).await
    }

    /// Returns the next complete frame, if any.
    pub(super) fn next(&mut self) -> Result<Option<Frame>, FrameError> {
        let Some(length) = self.buffer.first_chunk::<4>() else {
            return Ok(None);
        };
        let length = usize::try_from(u32::from_le_bytes(*length)).unwrap_or(usize::MAX);
        if length > self.frame_bytes_max {
            return Err(FrameError::TooLong(length));
        }
        if self.buffer.len() < 4 + length {
            return Ok(None);
        }

        self.buffer.advance(4);
        Frame::read(self.buffer.split_to(length).freeze()).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    fn bytes(frame: Frame) -> Vec<u8> {
        let mut bytes = Vec::new();
        let body = frame.write_header(&mut bytes);
        bytes.extend_from_slice(&body);
        bytes
    }

    fn frames() -> Vec<Frame> {
        vec![
            Frame::Request {
                service: Service::Broker,
                id: 77,
                timeout: Duration::from_millis(1500),
                body: Bytes::from_static(b"a question"),
            },
            Frame::Notice {
                service: Service::Raft,
                body: Bytes::new(),
            },
            Frame::Response {
                id: 78,
                outcome: Outcome::Done(Bytes::from_static(b"an answer")),
            },
            Frame::Response {
                id: 79,
                outcome: Outcome::Refused("no".into()),
            },
            Frame::Response {
                id: u64::MAX,
                outcome: Outcome::Busy,
            },
            Frame::Response {
                id: 80,
                outcome: Outcome::Unknown,
            },
            Frame::Ping(1),
            Frame::Pong(2),
            Frame::Goaway("stopping".into()),
        ]
    }

    fn decode(stream: &[u8], chunk: usize) -> Result<Vec<Frame>, FrameError> {
        let mut decoder = Decoder::new(1 << 10);
        let mut frames = Vec::new();
        for chunk in stream.chunks(chunk.max(1)) {
            decoder.buffer.extend_from_slice(chunk);
            while let Some(frame) = decoder.next()? {
                frames.push(frame);
            }
        }
        Ok(frames)
    }

    proptest! {
        #[test]
        fn frames_round_trip_with_any_chunk_size(piece in 1_usize..64) {
            let stream: Vec<u8> = frames().into_iter().flat_map(bytes).collect();
            prop_assert_eq!(decode(&stream, piece).unwrap(), frames());
        }
    }

    #[test]
    fn the_weight_of_a_frame_is_at_least_its_length() {
        for frame in frames() {
            let weight = frame.estimated_bytes();
            assert!(weight >= bytes(frame).len());
        }
    }

    #[test]
    fn a_frame_that_claims_too_much_is_refused_before_it_is_read() {
        assert_eq!(
            decode(&u32::MAX.to_le_bytes(), 4),
            Err(FrameError::TooLong(u32::MAX as usize))
        );
        assert_eq!(decode(&[1, 0, 0, 0, 1], 5), Err(FrameError::TooShort(1)));
    }

    #[tokio::test]
    async fn a_length_prefix_does_not_preallocate() {
        let mut decoder = Decoder::new(16 << 20);
        let mut stream: &[u8] = &(16_u32 << 20).to_le_bytes();
        decoder.fill(&mut stream).await.unwrap();
        assert_eq!(decoder.next(), Ok(None));
        assert!(decoder.buffer.capacity() <= 2 * READ_BYTES);
    }

    #[test]
    fn a_hundred_thousand_mutated_streams_are_frames_or_errors() {
        let seed = 0x00c0_ffee;
        let mut rng = StdRng::seed_from_u64(seed);
        let valid_stream: Vec<u8> = frames().into_iter().flat_map(bytes).collect();
        let (mut good, mut bad) = (0, 0);
        for _ in 0..100_000 {
            let mut stream = valid_stream.clone();
            for _ in 0..rng.random_range(1..6) {
                let offset = rng.random_range(0..stream.len());
                match rng.random_range(0..4) {
                    0 => stream[offset] = rng.random(),
                    1 => stream.truncate(offset.max(1)),
                    2 => stream.insert(offset, rng.random()),
                    _ => drop(stream.remove(offset)),
                }
                if stream.is_empty() {
                    stream.push(0);
                }
            }
            match decode(&stream, rng.random_range(1..256)) {
                Ok(_) => good += 1,
                Err(_) => bad += 1,
            }
        }
        assert!(good > 1000 && bad > 1000, "seed {seed}: {good} {bad}");
    }
}
