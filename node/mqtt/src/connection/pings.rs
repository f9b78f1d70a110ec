//! Reads ahead during backpressure. This answers pings, so that a waiting client keeps its
//! connection, and detects a closed socket.

use std::{pin::Pin, task::Context};

use tokio::io::ReadBuf;
use umbel_core::time::Tick;

use super::{Connection, Stream};
use crate::{
    close::Close,
    driver::{Admission, SessionDriver as _},
    packet::Packet,
};

/// Every connection of a node may buffer this much at once.
const READ_AHEAD_BYTES: usize = 16 * 1024;
const PINGREQ: [u8; 2] = [0xC0, 0];

impl<S: Stream, G: Admission> Connection<S, G> {
    /// Reads ahead and handles only PINGREQ. The other packets keep their order.
    pub(super) fn answer_pings(
        &mut self,
        cx: &mut Context<'_>,
        now: Tick,
        scratch: &mut [u8],
    ) -> Result<(), Close> {
        while self.partial.len() < READ_AHEAD_BYTES {
            let room = scratch.len().min(READ_AHEAD_BYTES - self.partial.len());
            let mut buffer = ReadBuf::new(scratch.get_mut(..room).unwrap_or_default());
            let read = Pin::new(&mut self.stream).poll_read(cx, &mut buffer);
            let bytes = buffer.filled();
            if read.is_pending() {
                break;
            }
            if bytes.is_empty() {
                // The end of the stream is read again after the buffered packets are handled.
                self.session.finish_input();
                cx.waker().wake_by_ref();
                break;
            }
            self.edge.counters.bytes_in.increment(bytes.len() as u64);
            self.partial.extend_from_slice(bytes);
            self.has_packets = true;
        }

        let mut offset = 0;
        while let Some(rest) = self.partial.get(offset..) {
            if rest.starts_with(&PINGREQ) {
                self.partial.drain(offset..offset + PINGREQ.len());
                self.handle(Packet::PingReq, now)?;
            } else if let Some(length) = packet_length(rest) {
                offset += length;
            } else {
                break;
            }
        }
        Ok(())
    }
}

/// Reads the length of a packet, including its fixed header. The decoder validates it later.
fn packet_length(bytes: &[u8]) -> Option<usize> {
    let mut remaining = 0;
    for (index, byte) in bytes.iter().skip(1).take(4).enumerate() {
        remaining |= usize::from(byte & 0x7F) << (7 * index);
        if byte & 0x80 == 0 {
            return Some(2 + index + remaining);
        }
    }
    None
}
