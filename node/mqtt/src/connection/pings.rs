//! Reads ahead during backpressure. This answers pings, so that a waiting client keeps its
//! connection, and detects a closed socket.

use std::{
    pin::Pin,
    task::{Context, Waker},
};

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
const PUBLISH_TYPE: u8 = 3;

impl<S: Stream, G: Admission> Connection<S, G> {
    pub(super) fn poll_waiting_client(
        &mut self,
        cx: &mut Context<'_>,
        now: Tick,
        scratch: &mut [u8],
    ) -> Result<(), Close> {
        let is_open = self.is_known_open();
        if !self.session.wants_pings() {
            if !is_open {
                self.read_ahead(cx, scratch, false);
            }
            return Ok(());
        }

        if self.read_ahead(cx, scratch, is_open) {
            self.session.postpone_pings(cx);
        }
        self.handle_buffered_pings(now).map(drop)
    }

    /// Handles the packets that arrived during a long wait. If the client is still sending, its newest
    /// message does not count as late. It queues, so the task sleeps until the client's next turn.
    pub(super) fn handle_late_input(
        &mut self,
        cx: &Context<'_>,
        now: Tick,
        scratch: &mut [u8],
        packet_budget: &mut usize,
    ) -> Result<(), Close> {
        // A session that holds no packet reads again, which unmutes the socket.
        let is_sending = self.read_ahead(cx, scratch, true);
        let is_drained = self.unhandled_input.len() < READ_AHEAD_BYTES;
        let last_publish_offset = self.handle_buffered_pings(now)?;
        if !is_sending || !is_drained {
            return Ok(());
        }

        let rest = self.unhandled_input.split_off(last_publish_offset);
        self.consume_buffered(now, packet_budget)?;
        if self.unhandled_input.is_empty() && self.session.wants_input() {
            self.session.on_input_drained();
        }
        self.unhandled_input.extend(rest);
        self.has_packets = true;
        Ok(())
    }

    /// Returns whether the socket is open, and a close will wake this task.
    fn is_known_open(&mut self) -> bool {
        let Some(entry) = &mut self.registration else {
            return false;
        };
        let hangups = &self.context.registry.hangups;
        entry.is_watched = entry.is_watched
            || self
                .stream
                .socket()
                .is_some_and(|socket| hangups.watch(socket, entry.slot));
        entry.is_watched && !hangups.is_closed(entry.slot)
    }

    /// Returns whether the socket is muted: it had data, and more data will not wake this task.
    pub(super) fn read_ahead(
        &mut self,
        cx: &Context<'_>,
        scratch: &mut [u8],
        may_mute: bool,
    ) -> bool {
        let mut is_muted = false;
        while self.unhandled_input.len() < READ_AHEAD_BYTES {
            let waker = if is_muted { Waker::noop() } else { cx.waker() };
            let max_bytes = scratch
                .len()
                .min(READ_AHEAD_BYTES - self.unhandled_input.len());
            let mut buffer = ReadBuf::new(scratch.get_mut(..max_bytes).unwrap_or_default());
            let read_result =
                Pin::new(&mut self.stream).poll_read(&mut Context::from_waker(waker), &mut buffer);
            let bytes = buffer.filled();

            if read_result.is_pending() {
                break;
            }
            if bytes.is_empty() {
                // The end of the stream is read again after the buffered packets are handled.
                self.session.finish_input();
                cx.waker().wake_by_ref();
                break;
            }

            self.context.counters.bytes_in.increment(bytes.len() as u64);
            self.session.on_read();
            self.unhandled_input.extend_from_slice(bytes);
            self.has_packets = true;
            is_muted = may_mute;
        }
        is_muted
    }

    /// Handles only PINGREQ. The other packets keep their order. Returns the offset of the last
    /// PUBLISH, or 0.
    pub(super) fn handle_buffered_pings(&mut self, now: Tick) -> Result<usize, Close> {
        let mut last_publish_offset = 0;
        let mut offset = 0;
        while let Some(rest) = self.unhandled_input.get(offset..) {
            if rest.starts_with(&PINGREQ) {
                self.unhandled_input.drain(offset..offset + PINGREQ.len());
                self.handle(Packet::PingReq, now)?;
            } else if let Some(length) = packet_length(rest) {
                if rest
                    .first()
                    .is_some_and(|header| header >> 4 == PUBLISH_TYPE)
                {
                    last_publish_offset = offset;
                }
                offset += length;
            } else {
                break;
            }
        }
        Ok(last_publish_offset)
    }
}

/// Reads the length of a packet, including its fixed header. The decoder validates it later.
fn packet_length(bytes: &[u8]) -> Option<usize> {
    let mut remaining_length = 0;
    for (index, byte) in bytes.iter().skip(1).take(4).enumerate() {
        remaining_length |= usize::from(byte & 0x7F) << (7 * index);
        if byte & 0x80 == 0 {
            return Some(2 + index + remaining_length);
        }
    }
    None
}
