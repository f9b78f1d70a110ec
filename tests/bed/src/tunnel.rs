//! The protocol between the load generator and `umbel-loadtest-node`.
//!
//! A *tunnel* is one Unix socket that carries the bytes of all devices in batches. The node sees
//! each device as an in-memory stream, so neither process needs a file descriptor per device.

use std::{
    io::{self, Read},
    net::SocketAddr,
    os::{linux::net::SocketAddrExt as _, unix::net},
};

/// Name of the MQTT listener that accepts the in-memory streams.
pub const LISTENER: &str = "devices";
/// Name of the node's threads that do the work of the kernel's network stack.
pub const THREAD_NAME: &str = "tunnel";
/// Upper bound of [`StreamId::client`].
pub const CLIENTS_MAX: u32 = 10_000_000;

const HEADER_BYTES: usize = 9;
const PAYLOAD_BYTES_MAX: usize = 32 << 10;
const BUFFER_BYTES: usize = 2 * PAYLOAD_BYTES_MAX;

/// Returns the address of the tunnel that belongs to the TCP address of [`LISTENER`].
pub fn address(listener: SocketAddr) -> io::Result<net::SocketAddr> {
    net::SocketAddr::from_abstract_name(format!("umbel-tunnel-{listener}"))
}

/// Returns the address at which a node reports the longest pause of its runtime since the previous
/// request. The response is a little-endian `u64` in microseconds.
pub fn pause_address(pid: u32) -> io::Result<net::SocketAddr> {
    net::SocketAddr::from_abstract_name(format!("umbel-pause-{pid}"))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamId {
    pub client: u32,
    /// Distinguishes the frames of a client's earlier connections.
    pub attempt: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    /// Like a SYN: the node echoes it, or ignores it while its backlog is full.
    Open,
    Data(&'a [u8]),
    Close,
}

impl Frame<'_> {
    /// Appends the frame. Long data becomes several frames.
    pub fn encode(self, id: StreamId, out: &mut impl for<'b> Extend<&'b u8>) {
        let mut append = |kind: u8, payload: &[u8]| {
            let [c0, c1, c2, c3] = id.client.to_le_bytes();
            let [a0, a1] = id.attempt.to_le_bytes();
            let [l0, l1, ..] = payload.len().to_le_bytes();
            out.extend(&[kind, c0, c1, c2, c3, a0, a1, l0, l1]);
            out.extend(payload);
        };
        match self {
            Self::Open => append(0, &[]),
            Self::Data(bytes) => bytes
                .chunks(PAYLOAD_BYTES_MAX)
                .for_each(|chunk| append(1, chunk)),
            Self::Close => append(2, &[]),
        }
    }
}

/// Splits a byte stream into frames.
#[derive(Debug, Default)]
pub struct FrameReader {
    buffer: Vec<u8>,
    start: usize,
    end: usize,
}

impl FrameReader {
    /// Reads once, and returns whether more input may be waiting. The end of input is an error.
    pub fn fill(&mut self, mut source: impl Read) -> io::Result<bool> {
        self.buffer.resize(BUFFER_BYTES, 0);
        self.buffer.copy_within(self.start..self.end, 0);
        self.end -= std::mem::take(&mut self.start);

        match source.read(self.buffer.split_at_mut(self.end).1) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => self.end += count,
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
                ) => {},
            Err(error) => return Err(error),
        }
        Ok(self.end == BUFFER_BYTES)
    }

    pub fn next_frame(&mut self) -> Option<(StreamId, Frame<'_>)> {
        let bytes = self.buffer.get(self.start..self.end)?;
        let (&[kind, c0, c1, c2, c3, a0, a1, l0, l1], rest) =
            bytes.split_first_chunk::<HEADER_BYTES>()?;
        let payload = rest.get(..usize::from(u16::from_le_bytes([l0, l1])))?;
        self.start += HEADER_BYTES + payload.len();

        let id = StreamId {
            client: u32::from_le_bytes([c0, c1, c2, c3]),
            attempt: u16::from_le_bytes([a0, a1]),
        };
        let frame = match kind {
            0 => Frame::Open,
            1 => Frame::Data(payload),
            _ => Frame::Close,
        };
        Some((id, frame))
    }
}
