//! Runs due timers, with pings before all other work.
//!
//! A late ping costs the connection, and the reconnect costs far more than the ping. A worker that
//! is short of CPU time therefore sends its due pings in each round, and only a part of the rest.

use anyhow::Result;

use super::{
    clients::{Clients, Phase},
    clock::{self, Micros, SECOND},
};

/// Less than a revolution of the wheel, so that the oldest pings go first.
const CATCH_UP_MAX: Micros = 10 * SECOND;
/// Clients per round that do other work. A round reads the responses of more clients than that.
const BACKLOG_BATCH: usize = 512;

impl Clients {
    /// Processes due timers. Returns `true` if a backlog remains.
    pub(super) fn run_timers(&mut self, now: Micros) -> bool {
        let until = now.min(self.wheel.processed_until() + CATCH_UP_MAX);
        let mut clients = std::mem::take(&mut self.due_indexes);
        self.wheel.advance(until, &mut clients);
        for client in clients.drain(..) {
            self.on_timer(client);
        }
        self.due_indexes = clients;

        for _ in 0..BACKLOG_BATCH {
            let Some(client) = self.backlog.pop_front() else {
                break;
            };
            self.client_mut(client).is_in_backlog = false;
            self.advance(client);
        }

        while let Some(client) = self.limiter.next() {
            self.client_mut(client).deadline = now;
            self.advance(client);
        }
        until < now || !self.backlog.is_empty()
    }

    fn on_timer(&mut self, client: u32) {
        let now = clock::now();
        if let Err(error) = self.keep_alive(client, now) {
            self.on_connection_error(client, &error);
        }

        let state = &self.table[client as usize];
        let due = if state.phase == Phase::Ready {
            self.due(client).min(state.read_due)
        } else {
            state.deadline
        };
        if due <= now && !state.is_in_backlog {
            self.client_mut(client).is_in_backlog = true;
            self.backlog.push_back(client);
        }
        self.schedule(client);
    }

    /// Sends a due ping, and the delayed output, which may hold one.
    fn keep_alive(&mut self, client: u32, now: Micros) -> Result<()> {
        self.send_delayed(client, now)?;
        let state = &self.table[client as usize];
        if state.phase == Phase::Ready && now >= state.ping_due {
            self.ping(client, now)?;
            self.flush(client)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{io::Read as _, os::unix::net::UnixStream};

    use rustix::event::epoll::{self, EventFlags};

    use super::*;
    use crate::{
        assignment::{Assignment, Server},
        measure::Count,
        shape::{Shape, Span},
        worker::{lag::Lag, packet::PINGREQ, socket::Socket},
    };

    const DEVICES: u32 = 2000;

    /// Returns devices that are due to connect, and the server's end of the last, which is due to ping.
    fn late_fleet() -> (Clients, UnixStream) {
        let nowhere = vec![([127, 0, 0, 1], 0).into()];
        let assignment = Assignment {
            shape: Shape {
                devices: DEVICES,
                ..Shape::default()
            },
            server: Server {
                addresses: nowhere.clone(),
                in_memory: nowhere,
                ..Server::default()
            },
            prefix: String::new(),
            run_id: 0,
            worker: 0,
            workers: 1,
            start: 0,
        };
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC).unwrap();
        let mut clients = Clients::new(epoll, assignment).unwrap();
        let (device, server) = UnixStream::pair().unwrap();
        device.set_nonblocking(true).unwrap();
        server.set_nonblocking(true).unwrap();

        let last = clients.client_mut(DEVICES - 1);
        last.socket = Some(Socket::Tcp(device.into()));
        last.interest = EventFlags::IN;
        last.phase = Phase::Ready;
        last.ping_due = 0;
        (clients, server)
    }

    #[test]
    fn a_ping_does_not_wait_for_connects_that_were_due_earlier() {
        let (mut clients, mut server) = late_fleet();
        assert!(clients.run_timers(clock::now() + SECOND));

        let mut packet = [0; 2];
        server.read_exact(&mut packet).unwrap();
        assert_eq!(packet, PINGREQ);
        assert_eq!(
            clients.sample().counts[&Count::ConnectsFailed],
            BACKLOG_BATCH as u64
        );
    }

    #[test]
    fn lag_counts_until_the_run_ends_but_not_while_its_sockets_close() {
        let (mut clients, _server) = late_fleet();
        clients.lag = Lag::new(clock::now() - 2 * SECOND);
        clients.finalize();

        let lag = clients.sample().lag;
        assert!(lag > SECOND);
        assert_eq!(clients.lag.longest(clock::now() + 60 * SECOND), lag);
    }

    #[test]
    fn a_long_ping_timeout_keeps_the_connection_to_a_slow_server() {
        let (mut clients, _server) = late_fleet();
        clients.ping_interval = SECOND / 10;
        clients.assignment.shape.heartbeat.timeout = Some(Span::seconds(60));
        let start = clock::now();
        for now in (0..10).map(|round| start + round * SECOND / 10) {
            clients.lag.catch_up(now);
            clients.ping(DEVICES - 1, now).unwrap();
            assert!(clients.client_mut(DEVICES - 1).ping_due <= now + SECOND / 10);
        }
    }
}
