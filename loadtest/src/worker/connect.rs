//! Connection setup, teardown and reconnects.

use anyhow::Result;
use rand::RngExt;
use rustix::{
    event::epoll::{self, EventFlags},
    net::sockopt::socket_error,
};

use super::{
    activity::{Leave, take_id},
    clients::{Clients, Phase},
    clock::{Micros, NEVER, now},
    packet::{self, Connect},
    session,
    socket::{self, Socket},
    timeouts::SYN_TIMEOUT,
    wheel::TICK,
};
use crate::{
    assignment::Assignment,
    measure::{Count, Latency},
    shape::RetryPolicy,
};

impl Clients {
    pub(super) fn dial(&mut self, client: u32) -> Result<()> {
        let now = now();
        let Assignment {
            run_id,
            worker,
            ref server,
            ..
        } = self.assignment;
        let is_slow = self.assignment.is_slow(client);
        let is_http = self.is_http(client);

        let state = &mut self.table[client as usize];
        let fleet_index = self.names.fleet_index(client);
        let address = match server.http {
            Some(address) if is_http => address,
            _ => {
                let index = choose_server(fleet_index, state.failures, server.addresses.len());
                state.server_index = index as u16;
                server.addresses[index]
            },
        };
        let source = socket::source(run_id, worker, client, state.attempts);
        state.attempts = state.attempts.wrapping_add(1);

        let mut timeout = self.assignment.shape.connection.timeout.micros();
        let socket = if self.is_in_memory(client) {
            timeout = timeout.min(SYN_TIMEOUT);
            self.dial_in_memory(client, now)?
        } else {
            let socket = socket::dial(address, source, is_slow)?;
            let data = epoll::EventData::new_u64(client.into());
            epoll::add(&self.epoll, &socket, data, EventFlags::OUT)?;
            Socket::Tcp(socket)
        };

        let state = &mut self.table[client as usize];
        state.interest = EventFlags::OUT;
        state.socket = Some(socket);
        state.phase = Phase::Dialing;
        state.dialed_at = now;
        state.waiting_since = self.lag.active_time(now);
        state.deadline = now + timeout;
        if !state.was_ready {
            self.limiter.record_connect_start();
        }
        Ok(())
    }

    /// Sends CONNECT once the TCP connection is established.
    pub(super) fn send_connect(&mut self, client: u32) -> Result<()> {
        let Some(socket) = &self.table[client as usize].socket else {
            return Ok(());
        };
        if let Socket::Tcp(socket) = socket {
            socket_error(socket)??;
        }
        // The checker of in-memory devices uses no TLS.
        if self.tunnels.is_empty() || self.is_in_memory(client) {
            self.streams.open(client)?;
        }

        if self.is_http(client) {
            self.streams.write(client, socket, &[])?;
            self.client_mut(client).phase = Phase::Handshaking;
            if !self.streams.is_handshaking(client) {
                self.on_connack(client, now());
            }
            return self.flush(client);
        }

        let mut id = String::new();
        self.names.write_client_id(client, &mut id);
        let keep_alive = self.assignment.shape.keep_alive.duration().as_secs();
        let will = self
            .activities
            .iter()
            .find_map(|activity| activity.will(client));
        let will =
            will.or_else(|| session::will(&self.assignment.shape.session, &self.names, client));
        let will = will.as_ref();

        let connect = Connect {
            client_id: &id,
            is_persistent: self.assignment.is_persistent(client),
            keep_alive_seconds: keep_alive as u16,
            will: will.map(|will| (will.topic.as_str(), will.payload.as_slice())),
            username: self.assignment.server.username.as_deref(),
            password: self.assignment.server.password.as_deref(),
        };
        connect.write(&mut self.out);
        self.client_mut(client).phase = Phase::Handshaking;
        self.flush(client)
    }

    /// Handles the CONNACK, and subscribes if the client has filters.
    pub(super) fn on_connack(&mut self, client: u32, now: Micros) {
        for activity in &mut self.activities {
            activity.on_connect(client);
        }
        // Messages of the previous connection will never be acknowledged.
        while let Some(pending_ack) = self.pending.take_any(client) {
            self.stats.count(Count::Unanswered);
            self.activities[pending_ack.activity as usize].on_unacknowledged(client, pending_ack);
        }

        let mut filters = Vec::new();
        if !self.is_http(client) {
            filters = session::filters(&self.assignment.shape.session, &self.names, client);
            for activity in &self.activities {
                activity.filters(client, &self.names, &mut filters);
            }
        }
        filters.sort_unstable();
        filters.dedup();
        if filters.is_empty() {
            return self.on_ready(client, now);
        }

        let id = take_id(&mut self.client_mut(client).next_packet_id);
        packet::write_subscribe(&mut self.out, id, &filters);
        self.client_mut(client).phase = Phase::Subscribing;
    }

    pub(super) fn on_ready(&mut self, client: u32, now: Micros) {
        let jitter = rand::rng().random_range(0..self.ping_interval);
        let is_slow = self.assignment.is_slow(client);
        let is_http = self.is_http(client);

        let state = self.client_mut(client);
        state.phase = Phase::Ready;
        state.failures = 0;
        state.pending_ping = None;
        state.ping_due = now
            .saturating_add(jitter)
            .checked_next_multiple_of(TICK)
            .unwrap_or(NEVER);
        if is_slow {
            state.read_due = now;
        }
        if is_http {
            state.ping_due = NEVER;
        }

        let connect_start = state.connect_start;
        let dialed_at = state.dialed_at;
        if !state.was_ready {
            self.limiter.record_connect_end(dialed_at, now, true);
        }

        let state = self.client_mut(client);
        let latency = if state.was_ready {
            Latency::Reconnect
        } else {
            Latency::Connect
        };
        state.was_ready = true;

        self.connected += 1;
        if client != self.names.checker() {
            self.stats.count(Count::Connected);
            self.stats.count(Count::Connects);
            let has_resumed = self.streams.has_resumed(client);
            self.stats.add(Count::Resumed, has_resumed.into());
            self.stats.record_latency(latency, connect_start, now);
        }
    }

    /// Leaves without a DISCONNECT.
    pub(super) fn leave(&mut self, client: u32, leave: Leave) -> Result<()> {
        match leave {
            Leave::Reconnect { since, at } => {
                self.disconnect(client);
                self.stats.count(Count::Left);
                let state = self.client_mut(client);
                state.connect_start = since;
                state.deadline = at;
            },
            Leave::Cut => {
                self.disconnect(client);
                self.client_mut(client).phase = Phase::Silent;
                self.stats.count(Count::Silenced);
            },
            Leave::Silent => {
                // Stop polling, so that incoming data and the server's close go unnoticed.
                if let Some(Socket::Tcp(socket)) = &self.table[client as usize].socket {
                    epoll::delete(&self.epoll, socket)?;
                }
                self.client_mut(client).phase = Phase::Silent;
                self.connected -= 1;
                self.stats.disconnected();
                self.stats.count(Count::Silenced);
            },
        }
        Ok(())
    }

    pub(super) fn end_silence(&mut self, client: u32, at: Micros) {
        if self.client_mut(client).phase == Phase::Silent {
            self.disconnect(client);
            let state = self.client_mut(client);
            state.connect_start = at;
            state.deadline = at;
        }
    }

    /// Closes the socket. Returns whether the client was ready.
    fn disconnect(&mut self, client: u32) -> bool {
        self.out.clear();
        self.streams.close(client);

        let is_checker = client == self.names.checker();
        let state = self.client_mut(client);
        state.socket = None;
        state.read_due = NEVER;
        let phase = std::mem::replace(&mut state.phase, Phase::Disconnected);
        if phase.is_connecting() && !state.was_ready {
            let dialed_at = state.dialed_at;
            self.limiter.record_connect_end(dialed_at, now(), false);
        }

        let was_ready = phase == Phase::Ready;
        if was_ready {
            self.connected -= 1;
            if !is_checker {
                self.stats.disconnected();
            }
        }
        was_ready
    }

    /// Handles a failed connection or attempt, and schedules a retry.
    pub(super) fn on_connection_error(&mut self, client: u32, error: &anyhow::Error) {
        let now = now();
        let counter = if self.disconnect(client) {
            self.client_mut(client).connect_start = now;
            self.stats
                .record_lost_connection(self.table[client as usize].server_index);
            if client == self.names.checker() {
                Count::CheckersLost
            } else {
                Count::ConnectionsLost
            }
        } else {
            Count::ConnectsFailed
        };
        self.stats.count(counter);
        self.stats.record_failure(error);

        let connection = &self.assignment.shape.connection;
        let state = &mut self.table[client as usize];
        if connection.retry == RetryPolicy::Never && client != self.names.checker() {
            state.deadline = NEVER;
            self.abandoned += 1;
        } else {
            state.deadline = now + connection.retry_pause(state.failures).micros();
        }
        state.failures += 1;
    }
}

/// Selects the server for a device after `failures` failures. The devices of a failed server spread
/// over all others. Each tries them in turn, then its own again.
fn choose_server(fleet_index: u32, failures: u32, servers: usize) -> usize {
    let fleet_index = fleet_index as usize;
    let failures = failures as usize;
    if failures.is_multiple_of(servers) {
        return fleet_index % servers;
    }
    let others = servers - 1;
    (fleet_index + 1 + (fleet_index / servers + failures - 1) % others) % servers
}

/// Describes a CONNACK return code.
pub(super) const fn connack_error_text(code: u8) -> &'static str {
    match code {
        1 => "unacceptable protocol version",
        2 => "client id rejected",
        3 => "server unavailable",
        4 => "bad user name or password",
        5 => "not authorised",
        _ => "unknown return code",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_of_a_lost_server_spread_over_the_others() {
        let (servers, lost) = (5, 3);
        let devices = (0..1000).filter(|nth| choose_server(*nth, 0, servers) == lost);
        let mut others = [0; 5];
        for nth in devices {
            others[choose_server(nth, 1, servers)] += 1;
        }
        assert_eq!(others, [50, 50, 50, 0, 50]);
        assert_eq!(choose_server(7, 3, 1), 0);
    }

    #[test]
    fn a_device_tries_every_server_in_a_round() {
        for servers in [2, 6, 18] {
            for device_index in 0..100 {
                let round = (0..servers as u32)
                    .map(|failures| choose_server(device_index, failures, servers));
                let tried_servers: std::collections::BTreeSet<usize> = round.collect();
                assert_eq!(tried_servers.len(), servers);
            }
        }
    }
}
