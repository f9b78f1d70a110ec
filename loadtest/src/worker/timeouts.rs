//! Timeouts of connection attempts and pings.
//!
//! A timeout excludes the worker's own lag, and the worker reads the socket before it fails.

use anyhow::{Context as _, Result, ensure};
use rustix::event::epoll::EventFlags;
use umbel_testbed::tunnel::Frame;

use super::{
    clients::{Clients, Phase},
    clock::{Micros, NEVER, SECOND},
    packet,
    socket::Socket,
};
use crate::{measure::Latency, shape::Span};

/// Time until an in-memory device repeats its request for a stream. It doubles, as in TCP.
pub(super) const SYN_TIMEOUT: Micros = SECOND;

impl Clients {
    /// Fails an attempt that has reached its deadline, or extends it by the worker's lag.
    pub(super) fn expire_attempt(&mut self, client: u32, now: Micros) -> Result<()> {
        let timeout = self.assignment.shape.connection.timeout;
        if let Some(deadline) = self.deadline(client, timeout.micros(), now) {
            let state = self.client_mut(client);
            // The remaining time is paused while the worker is behind. Without a backoff, the
            // checks of all waiting attempts would keep it behind.
            let overdue = now.saturating_sub(state.dialed_at.saturating_add(timeout.micros()));
            let deadline = deadline.max(now + overdue);
            state.deadline = deadline;
            if let (Phase::Dialing, Some(Socket::Memory(stream))) = (state.phase, &state.socket) {
                stream.send(Frame::Open);
                state.deadline = deadline.min(now + (now - state.dialed_at) + SYN_TIMEOUT);
            }
            return Ok(());
        }

        if self.client_mut(client).phase != Phase::Dialing {
            self.serve(client, EventFlags::IN)?;
        }
        ensure!(
            self.client_mut(client).phase == Phase::Ready,
            "no answer within {} s",
            timeout.duration().as_secs_f64()
        );
        Ok(())
    }

    /// Sends a due PINGREQ, unless the previous one is unanswered.
    pub(super) fn ping(&mut self, client: u32, now: Micros) -> Result<()> {
        let interval = self.ping_interval;
        let state = self.client_mut(client);
        if state.pending_ping.is_some() && state.read_due == NEVER {
            self.serve(client, EventFlags::IN)?;
            if self.client_mut(client).pending_ping.is_some() {
                let delay = self.assignment.shape.connection.delay.micros();
                let timeout = self
                    .assignment
                    .shape
                    .heartbeat
                    .timeout
                    .map_or(interval, Span::micros);
                let deadline = self.deadline(client, timeout.saturating_add(delay), now);
                let deadline = deadline.context("no PINGRESP within a heartbeat")?;
                self.client_mut(client).ping_due = deadline.min(now.saturating_add(interval));
                return Ok(());
            }
        }

        let state = &mut self.table[client as usize];
        let due = state.ping_due;
        state.pending_ping = Some(due);
        state.waiting_since = self.lag.active_time(now);
        // Skip missed pings, but keep the offset that spreads the fleet over the interval.
        state.ping_due = now.saturating_add(interval - (now - due) % interval);
        self.stats.record_latency(Latency::Send, due, now);
        self.out.extend(packet::PINGREQ);
        Ok(())
    }

    /// Returns the end of a client's wait for the server, or `None` if it has passed.
    fn deadline(&self, client: u32, timeout: Micros, now: Micros) -> Option<Micros> {
        let start = self.table[client as usize].waiting_since;
        let remaining = self.lag.active_time(now).remaining(start, timeout)?;
        Some(now.saturating_add(remaining))
    }
}
