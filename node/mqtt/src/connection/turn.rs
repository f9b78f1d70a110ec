//! One poll of an open connection: read, handle packets, and write the responses in one batch.

use std::{
    pin::{Pin, pin},
    task::{Context, Poll, ready},
    time::Duration,
};

use rustix::event::PollFlags;
use tokio::{io::ReadBuf, task::yield_now};
use umbel_core::time::Tick;

use super::{
    Connection, Stream,
    closing::Loss,
    scratch::{lend_write_buffer, reclaim_write_buffer, with_read_buffer},
    timer::Expired,
};
use crate::{
    close::{Close, CloseCause},
    codec::{Decoded, Malformed, MalformedCause},
    driver::{Admission, SessionDriver},
    listener::ReadHandle,
    packet::{Packet, PacketKind},
    reason::ReasonCode,
    transport::websocket,
};

/// Extends the write timeout for a client of file streams. The largest response takes three minutes at 1 kB/s, and a
/// socket shows progress only after much of its buffer has drained.
const FILE_STREAM_GRACE: Duration = Duration::from_mins(5);

/// Maximum number of read-write rounds before yielding.
const ROUNDS_PER_TURN: usize = 16;

/// Maximum number of reads to drain a closed connection. The kernel buffers a few megabytes, and
/// TLS yields one record of up to 16 KiB per read, often a single packet.
const LAST_READS_MAX: usize = 4_096;

/// This much progress on an incomplete packet counts as activity, because a client on a slow link
/// cannot ping meanwhile. Single bytes do not count, and the maximum packet size bounds the total
/// time.
const PROGRESS_BYTES: usize = 1_000;

/// Spare capacity above which the buffer of a partial packet is shrunk.
const PARTIAL_SLACK_BYTES: usize = 512;

/// A subscriber that was sent a message this recently is likely to get more.
const BUSY_WITHIN_MS: u8 = 2;

/// Fits into the padding of a connection. A wrapped value only causes a needless yield.
const fn low_bits(now: Tick) -> u8 {
    now.millis().to_le_bytes()[0]
}

impl<S: Stream, G: Admission> Connection<S, G> {
    /// Drives the connection until it is idle. Resolves when the connection must close.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Close> {
        let is_drained = self
            .registration
            .as_ref()
            .is_some_and(|registration| self.context.registry.is_drained(registration.slot));
        if is_drained {
            let reason = ReasonCode::ServerShuttingDown;
            return Poll::Ready(Close::with_reason(reason, CloseCause::ServerShutdown));
        }

        let auth_generation = self.context.registry.auth_generation();
        let must_reauthorize = self.session.take_reauthorization_request();
        if (std::mem::replace(&mut self.auth_generation, auth_generation) != auth_generation
            || must_reauthorize)
            && !self
                .context
                .admission
                .reauthorize(&self.peer, &mut self.session)
        {
            let reason = ReasonCode::NotAuthorized;
            let cause = CloseCause::CredentialsExpired;
            return Poll::Ready(Close::with_reason(reason, cause));
        }
        self.timer
            .set_authorized_until(self.session.authorized_until());

        let now = self.context.now();
        if self
            .pushed_at
            .take()
            .is_some_and(|at| low_bits(now).wrapping_sub(at) <= BUSY_WITHIN_MS)
        {
            // Tokio runs a woken task next, so each message to a busy subscriber would get its own
            // system call. Let the other ready publishers run first.
            ready!(pin!(yield_now()).poll(cx));
        }

        lend_write_buffer(self.out.buffer_mut());
        let result = with_read_buffer(|scratch| self.poll_rounds(cx, now, scratch));
        reclaim_write_buffer(self.out.buffer_mut(), &mut self.written_bytes);
        match result {
            Poll::Ready(Err(close)) => return Poll::Ready(close),
            Poll::Ready(Ok(())) => cx.waker().wake_by_ref(),
            Poll::Pending => {},
        }

        self.poll_timer(cx, now).map(|expired| match expired {
            Expired::KeepAlive => Loss::Silent.close(),
            Expired::WriteStall => Close::silent(CloseCause::WriteStalled),
            Expired::Credentials => {
                Close::with_reason(ReasonCode::NotAuthorized, CloseCause::CredentialsExpired)
            },
        })
    }

    fn poll_timer(&mut self, cx: &mut Context<'_>, now: Tick) -> Poll<Expired> {
        if !self.session.wants_input() || self.has_packets {
            // The server is applying backpressure, so the client does not count as silent.
            self.last_input_at = now;
        }
        let stalled_since = match self.stalled_since {
            Some(since) if self.out.has_file_blocks => Some(since + FILE_STREAM_GRACE),
            other => other,
        };

        // After a pause or an overload, tokio fires all due timers but fetches only some socket
        // events. The client is not at fault if its socket is waiting for the server.
        match ready!(self.timer.poll(cx, now, self.last_input_at, stalled_since)) {
            Expired::KeepAlive if self.stream.is_socket_ready(PollFlags::IN) => {
                self.last_input_at = now;
            },
            Expired::WriteStall if self.stream.is_socket_ready(PollFlags::OUT) => {
                self.stalled_since = Some(now);
            },
            expired @ (Expired::KeepAlive | Expired::WriteStall | Expired::Credentials) => {
                return Poll::Ready(expired);
            },
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Returns `Ready(Ok)` to yield while there may be more work.
    fn poll_rounds(
        &mut self,
        cx: &mut Context<'_>,
        now: Tick,
        scratch: &mut [u8],
    ) -> Poll<Result<(), Close>> {
        let mut packet_budget = self.context.limits.packets_per_turn;
        let mut has_resumed = false;
        for _ in 0..ROUNDS_PER_TURN {
            // Flush first. While the socket is blocked, read nothing that would add output.
            // When backpressure ends, the responses to all packets that waited share one write.
            if !has_resumed && self.poll_flush_or_finish(cx, now, scratch)?.is_pending() {
                return self.poll_ended(cx, now);
            }

            let mut is_idle = true;
            let wants_input = self.session.wants_input();
            if wants_input {
                match self.poll_input(cx, now, scratch, &mut packet_budget) {
                    Poll::Ready(result) => {
                        is_idle = false;
                        result?;
                    },
                    Poll::Pending => {},
                }
            }

            match self.session.poll_output(cx, now, &mut self.out) {
                Poll::Ready(result) => {
                    self.pushed_at = (packet_budget == self.context.limits.packets_per_turn)
                        .then(|| low_bits(now));
                    is_idle = false;
                    result?;
                },
                Poll::Pending => {},
            }

            if self.session.is_holding() {
                self.poll_waiting_client(cx, now, scratch)?;
            } else if self.session.awaits_replies() {
                self.read_ahead(cx, scratch, false);
                self.handle_buffered_pings(now)?;
            }
            has_resumed = !wants_input && self.session.wants_input();
            if has_resumed && self.session.is_input_late() {
                self.handle_late_input(cx, now, scratch, &mut packet_budget)?;
            }

            if is_idle && !has_resumed && self.out.is_empty() {
                return Poll::Pending;
            }
            if packet_budget == 0 {
                break;
            }
        }

        if self.poll_flush_or_finish(cx, now, scratch)?.is_pending() {
            return self.poll_ended(cx, now);
        }
        Poll::Ready(Ok(()))
    }

    /// Like [`Self::poll_flush`], but processes the remaining input after a write error. Simple
    /// devices connect, publish, disconnect and close without reading. Their messages still count,
    /// and their DISCONNECT suppresses the will.
    fn poll_flush_or_finish(
        &mut self,
        cx: &mut Context<'_>,
        now: Tick,
        scratch: &mut [u8],
    ) -> Poll<Result<(), Close>> {
        let flushed = self.poll_flush(cx, now);
        let Poll::Ready(Err(close)) = flushed else {
            return flushed;
        };

        self.session.finish_input();
        if !self.session.wants_input() {
            // Releases a held packet.
            let _pending = self.poll_ended(cx, now)?;
        }

        let mut packet_budget = usize::MAX;
        for _ in 0..LAST_READS_MAX {
            self.out.buffer_mut().clear();
            self.written_bytes = 0;
            if !self.session.wants_input() {
                break;
            }
            match self.poll_input(cx, now, scratch, &mut packet_budget) {
                Poll::Ready(result) => result?,
                Poll::Pending => break,
            }
        }
        Poll::Ready(Err(close))
    }

    /// Polls the session only for a close request, while the socket is blocked.
    fn poll_ended(&mut self, cx: &mut Context<'_>, now: Tick) -> Poll<Result<(), Close>> {
        self.out.set_blocked(true);
        let result = self.session.poll_output(cx, now, &mut self.out);
        self.out.set_blocked(false);
        match result {
            Poll::Ready(Err(close)) => Poll::Ready(Err(close)),
            Poll::Ready(Ok(())) | Poll::Pending => Poll::Pending,
        }
    }

    /// Resolves when all output is written.
    fn poll_flush(&mut self, cx: &mut Context<'_>, now: Tick) -> Poll<Result<(), Close>> {
        let flushed = self.poll_write_out(cx);
        match &flushed {
            Poll::Pending if self.stalled_since.is_none() => self.stalled_since = Some(now),
            Poll::Ready(Ok(())) => self.stalled_since = None,
            Poll::Pending | Poll::Ready(Err(())) => {},
        }
        flushed.map_err(|()| Close::silent(CloseCause::ConnectionLost))
    }

    fn poll_write_out(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ()>> {
        while let Some(rest @ [_, ..]) = self.out.bytes().get(self.written_bytes..) {
            let count = ready!(Pin::new(&mut self.stream).poll_write(cx, rest));
            let count = count.ok().filter(|count| *count > 0).ok_or(())?;
            self.written_bytes += count;
            self.stalled_since = None;
            self.needs_flush = true;
            self.context.counters.bytes_out.increment(count as u64);
        }

        self.out.buffer_mut().clear();
        self.written_bytes = 0;
        if self.needs_flush {
            ready!(Pin::new(&mut self.stream).poll_flush(cx)).map_err(drop)?;
            self.needs_flush = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Handles buffered packets, or reads once and handles the new ones.
    fn poll_input(
        &mut self,
        cx: &Context<'_>,
        now: Tick,
        scratch: &mut [u8],
        packet_budget: &mut usize,
    ) -> Poll<Result<(), Close>> {
        if self.has_packets {
            return Poll::Ready(self.consume_buffered(now, packet_budget));
        }

        let mut buffer = ReadBuf::new(scratch);
        let read_waker = self.read_handle.as_ref().map(ReadHandle::waker);
        let read_cx = &mut Context::from_waker(read_waker.as_ref().unwrap_or_else(|| cx.waker()));
        let Poll::Ready(read_result) = Pin::new(&mut self.stream).poll_read(read_cx, &mut buffer)
        else {
            self.session.on_input_drained();
            return Poll::Pending;
        };
        let bytes = buffer.filled();
        if read_result.is_err() || bytes.is_empty() {
            return Poll::Ready(Err(Close::silent(close_cause_of(
                read_result.err().as_ref(),
            ))));
        }

        self.context.counters.bytes_in.increment(bytes.len() as u64);
        self.session.on_read();
        if self.unhandled_input.is_empty() {
            let consumed_bytes = self.consume(bytes, now, packet_budget)?;
            self.buffer_input(bytes.get(consumed_bytes..).unwrap_or_default(), now);
            return Poll::Ready(Ok(()));
        }
        self.buffer_input(bytes, now);
        Poll::Ready(self.consume_buffered(now, packet_budget))
    }

    fn buffer_input(&mut self, bytes: &[u8], now: Tick) {
        let steps_before = self.unhandled_input.len() / PROGRESS_BYTES;
        self.unhandled_input.extend_from_slice(bytes);
        if self.unhandled_input.len() / PROGRESS_BYTES > steps_before {
            self.last_input_at = now;
        }
    }

    pub(super) fn consume_buffered(
        &mut self,
        now: Tick,
        packet_budget: &mut usize,
    ) -> Result<(), Close> {
        let mut input = std::mem::take(&mut self.unhandled_input);
        let consumed_bytes = self.consume(&input, now, packet_budget)?;
        if consumed_bytes < input.len() {
            input.drain(..consumed_bytes);
            if consumed_bytes > 0 && input.capacity() > input.len() + PARTIAL_SLACK_BYTES {
                input.shrink_to_fit();
            }
            self.unhandled_input = input;
        }
        Ok(())
    }

    /// Handles packets from the start of `bytes` and returns the number of bytes consumed.
    fn consume(
        &mut self,
        bytes: &[u8],
        now: Tick,
        packet_budget: &mut usize,
    ) -> Result<usize, Close> {
        let mut consumed_bytes = 0;
        while let Some(rest @ [_, ..]) = bytes.get(consumed_bytes..) {
            self.has_packets =
                *packet_budget == 0 || !self.session.wants_input() || self.out.is_full();
            if self.has_packets {
                return Ok(consumed_bytes);
            }

            match self.decoder.decode(rest) {
                Ok(Decoded::Packet(packet, len)) => {
                    consumed_bytes += len;
                    *packet_budget -= 1;
                    self.last_input_at = now;
                    self.handle(packet, now)?;
                },
                Ok(Decoded::Incomplete { .. }) => return Ok(consumed_bytes),
                Err(malformed) => return Err(self.reject_malformed(malformed)),
            }
        }

        self.has_packets = false;
        Ok(consumed_bytes)
    }

    pub(super) fn handle(&mut self, packet: Packet, now: Tick) -> Result<(), Close> {
        let kind = packet.kind();
        self.context.counters.packet_in(kind);
        if kind == PacketKind::Auth {
            // A client that asked for extended authentication was refused, no other may send it (MQTT-4.12.0-6).
            return Err(Close::protocol_error());
        }

        let disconnect_reason = if let Packet::Disconnect(disconnect) = &packet {
            Some(disconnect.reason)
        } else {
            None
        };
        self.session.handle(packet, now, &mut self.out)?;

        match disconnect_reason {
            None => Ok(()),
            Some(ReasonCode::NORMAL_DISCONNECTION) => {
                Err(Close::silent(CloseCause::ClientDisconnect))
            },
            Some(_) => Err(Close::silent(CloseCause::ClientDisconnectWithWill)),
        }
    }

    fn reject_malformed(&self, malformed: Malformed) -> Close {
        let address = self.peer.address.ip();
        self.context
            .record_malformed(malformed, address, self.session.client());
        let reason = malformed.reason();
        let cause = match (malformed.cause, reason) {
            (MalformedCause::TooLarge, _) => CloseCause::PacketTooLarge,
            (MalformedCause::TopicAlias, _) => CloseCause::TopicAliasInvalid,
            (_, ReasonCode::ProtocolError) => CloseCause::ProtocolError,
            _ => CloseCause::MalformedPacket,
        };
        Close::with_reason(reason, cause)
    }
}

/// Maps EOF or a read error to a close cause.
fn close_cause_of(error: Option<&std::io::Error>) -> CloseCause {
    match error.and_then(websocket::ended) {
        Some(websocket::WebSocketEnd::ByClient) => CloseCause::WebSocketClosed,
        Some(websocket::WebSocketEnd::Text | websocket::WebSocketEnd::Invalid) => {
            CloseCause::ProtocolError
        },
        None => CloseCause::ConnectionLost,
    }
}
