//! State and scheduling of a worker's clients.

use std::{collections::VecDeque, rc::Rc};

use anyhow::Result;
use rustix::event::epoll::{self, EventFlags};

use super::{
    Epoll,
    activities::activities,
    activity::Activity,
    clock::{Micros, NEVER, SECOND, now},
    connect_window::ConnectLimiter,
    delay::DelayQueue,
    lag::{ActiveTime, Lag},
    names::Names,
    packet,
    pending::Pending,
    socket::Socket,
    stats::Stats,
    streams::Streams,
    tunnel::Tunnel,
    wheel::{TICK, Wheel},
};
use crate::{
    assignment::{Assignment, Cue},
    measure::{Count, Latency, Sample},
    shape::HeartbeatKind,
    tls,
};

/// Maximum unacknowledged messages per client.
const IN_FLIGHT_MAX: usize = 16;
/// The limit for the checker, which publishes to the whole fleet.
const CHECKER_IN_FLIGHT_MAX: usize = 100;
const SLOW_READ_INTERVAL: Micros = SECOND;

pub(super) struct Clients {
    pub(super) assignment: Assignment,
    pub(super) names: Names,
    pub(super) epoll: Epoll,
    pub(super) table: Vec<Client>,
    pub(super) wheel: Wheel,
    /// Clients whose due work waits behind the pings of all others.
    pub(super) backlog: VecDeque<u32>,
    /// Indexed by server. Empty unless the devices use in-memory streams.
    pub(super) tunnels: Vec<Option<Rc<Tunnel>>>,
    /// The earliest time of the next attempt to open each tunnel.
    pub(super) tunnel_retry_at: Vec<Micros>,
    pub(super) streams: Streams,
    pub(super) pending: Pending,
    pub(super) stats: Stats,
    pub(super) activities: Vec<Box<dyn Activity>>,
    /// Time between two PINGREQ.
    pub(super) ping_interval: Micros,
    pub(super) is_finishing: bool,
    pub(super) connected: usize,
    /// Devices that failed and do not retry.
    pub(super) abandoned: usize,
    pub(super) lag: Lag,
    pub(super) limiter: ConnectLimiter,
    /// Shared scratch buffers: outgoing packets, incoming bytes and due clients.
    pub(super) out: Vec<u8>,
    pub(super) inbound: Vec<u8>,
    pub(super) due_indexes: Vec<u32>,
}

pub(super) struct Client {
    pub(super) socket: Option<Socket>,
    pub(super) phase: Phase,
    pub(super) next_packet_id: u16,
    /// Index of the connected server.
    pub(super) server_index: u16,
    /// Failed connects since the last success.
    pub(super) failures: u32,
    pub(super) attempts: u32,
    /// Start of the connect latency.
    pub(super) connect_start: Micros,
    /// Time of the next connect, or deadline of the current attempt.
    pub(super) deadline: Micros,
    /// Start of the current attempt, or send time of the unanswered PINGREQ.
    pub(super) waiting_since: ActiveTime,
    /// Start of the last attempt.
    pub(super) dialed_at: Micros,
    pub(super) ping_due: Micros,
    /// Next read of a slow reader. `NEVER` for clients that read immediately.
    pub(super) read_due: Micros,
    /// Registered epoll events.
    pub(super) interest: EventFlags,
    pub(super) was_ready: bool,
    pub(super) is_in_backlog: bool,
    /// Scheduled time of the unanswered PINGREQ.
    pub(super) pending_ping: Option<Micros>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Disconnected,
    Dialing,
    Handshaking,
    Subscribing,
    Ready,
    /// The connection is open, but the client neither reads nor writes.
    Silent,
}

impl Phase {
    pub(super) const fn is_connecting(self) -> bool {
        matches!(self, Self::Dialing | Self::Handshaking | Self::Subscribing)
    }
}

impl Clients {
    pub(super) fn new(epoll: Epoll, assignment: Assignment) -> Result<Self> {
        let names = Names::new(&assignment);
        let activities = activities(&assignment);
        let needs_checker = activities.iter().any(|activity| activity.needs_checker());
        let client_count = names.checker() as usize + usize::from(needs_checker);
        let tls_configs = assignment.server.tls.as_ref();
        let tls_configs = tls_configs
            .map(|tls| tls::client_configs(tls, assignment.shape.tls.resume, client_count))
            .transpose()?;

        let mut wheel = Wheel::new(client_count, now());
        let clients = (0..client_count as u32).map(|client| {
            // The checker comes first, and devices at the pace of the whole fleet.
            let fleet_index = if client == names.checker() {
                0
            } else {
                names.fleet_index(client)
            };
            let offset = f64::from(fleet_index) / assignment.shape.connect_rate * SECOND as f64;
            let connect_at = (assignment.start + offset as Micros).next_multiple_of(TICK);
            wheel.schedule(client, connect_at);

            Client {
                socket: None,
                phase: Phase::Disconnected,
                next_packet_id: 1,
                server_index: 0,
                failures: 0,
                attempts: 0,
                connect_start: connect_at,
                deadline: connect_at,
                waiting_since: ActiveTime::default(),
                dialed_at: 0,
                ping_due: NEVER,
                read_due: NEVER,
                interest: EventFlags::empty(),
                was_ready: false,
                is_in_backlog: false,
                pending_ping: None,
            }
        });
        let table = clients.collect();

        let heartbeat = &assignment.shape.heartbeat;
        let connecting_max = assignment.shape.connecting_max;
        let connecting_max = connecting_max.map(|max| max.div_ceil(assignment.workers.max(1)));
        let delayed = DelayQueue::new(assignment.shape.connection.delay.micros(), names.checker());
        Ok(Self {
            epoll,
            table,
            wheel,
            backlog: VecDeque::new(),
            tunnels: vec![None; assignment.server.in_memory.len()],
            tunnel_retry_at: vec![0; assignment.server.in_memory.len()],
            streams: Streams::new(client_count, tls_configs, delayed),
            pending: Pending::new(client_count),
            stats: Stats::new(),
            activities,
            ping_interval: heartbeat
                .while_connecting
                .unwrap_or(heartbeat.every)
                .micros(),
            is_finishing: false,
            connected: 0,
            abandoned: 0,
            lag: Lag::new(now()),
            limiter: ConnectLimiter::new(connecting_max),
            out: Vec::new(),
            inbound: Vec::new(),
            due_indexes: Vec::new(),
            names,
            assignment,
        })
    }

    pub(super) const fn epoll(&self) -> &Epoll {
        &self.epoll
    }

    /// Returns the next time at which [`Self::run_timers`] has work.
    pub(super) fn next_deadline(&self) -> Micros {
        self.wheel.next()
    }

    /// Handles an epoll event.
    pub(super) fn on_socket_event(&mut self, client: u32, flags: EventFlags) {
        let result = match self.client_mut(client).phase {
            Phase::Dialing => self.send_connect(client),
            // The client went silent after the event was polled.
            Phase::Silent => return,
            _ => self.serve(client, flags),
        };
        if let Err(error) = result {
            self.on_connection_error(client, &error);
        }
        self.advance(client);
    }

    /// Starts the activities.
    pub(super) fn begin(&mut self, at: Micros) {
        for activity in &mut self.activities {
            activity.begin(at, &self.assignment);
        }

        let heartbeat = &self.assignment.shape.heartbeat;
        self.ping_interval = if heartbeat.by == HeartbeatKind::Ping {
            heartbeat.every.micros()
        } else {
            NEVER
        };

        let reschedules_pings = heartbeat.while_connecting.is_some();
        for client in 0..self.table.len() as u32 {
            let due = &mut self.table[client as usize].ping_due;
            if reschedules_pings && (at..NEVER).contains(due) {
                *due = at + (*due - at) % self.ping_interval;
            }
            self.schedule(client);
        }
    }

    /// Reschedules a cued event to `at`.
    pub(super) fn cue(&mut self, cue: Cue, at: Micros) {
        for activity in &mut self.activities {
            activity.cue(cue, at, &self.assignment);
        }
        for client in 0..self.table.len() as u32 {
            if cue == Cue::EndSilence {
                self.end_silence(client, at);
            }
            self.schedule(client);
        }
    }

    /// Returns the time to wait for in-flight messages at the end.
    pub(super) const fn drain(&self) -> Micros {
        self.assignment.shape.drain.micros()
    }

    /// Stops all further connection attempts.
    pub(super) fn stop_connecting(&mut self) {
        self.is_finishing = true;
        self.limiter.close();
    }

    /// Stops scheduling work from `at` on.
    pub(super) fn finish(&mut self, at: Micros) {
        for activity in &mut self.activities {
            activity.finish(at);
        }
    }

    /// Returns whether nothing is in flight.
    pub(super) fn is_drained(&self) -> bool {
        // A subscriber can get a message before its publisher gets the PUBACK.
        self.activities.iter().all(|activity| activity.is_drained()) && self.pending.is_empty()
    }

    /// Disconnects all clients and records the final counts.
    pub(super) fn finalize(&mut self) {
        let now = now();
        if !self.is_finishing {
            self.finish(now);
        }
        // Closing the sockets of a large fleet takes seconds, but affects no result.
        self.lag.stop(now);

        for client in 0..self.table.len() as u32 {
            while let Some(pending_ack) = self.pending.take_any(client) {
                self.stats.count(Count::Unanswered);
                self.stats
                    .record_latency(Latency::Acknowledge, pending_ack.due, now);
                self.activities[pending_ack.activity as usize]
                    .on_unacknowledged(client, pending_ack);
            }
            if self.client_mut(client).phase == Phase::Ready
                && let Some(socket) = self.client_mut(client).socket.take()
            {
                // Ignore errors, because the server may be gone.
                let _write_result = self.streams.write(client, &socket, &packet::DISCONNECT);
                let _write_result = self.streams.flush_delayed(client, &socket, NEVER);
            }
        }

        for activity in &mut self.activities {
            activity.finalize(&mut self.stats, now);
        }
    }

    pub(super) fn sample(&mut self) -> Sample {
        let mut sample = self.stats.sample();
        sample.is_ready = self.connected + self.abandoned == self.table.len();
        sample.lag = self.lag.longest(now());
        let checker = self.table.get(self.names.checker() as usize);
        sample.is_checking = checker.is_none_or(|checker| checker.phase == Phase::Ready);
        sample
    }

    pub(super) fn client_mut(&mut self, client: u32) -> &mut Client {
        &mut self.table[client as usize]
    }

    /// Advances a client: connects it, runs its due actions, or times out its connection attempt.
    pub(super) fn advance(&mut self, client: u32) {
        let now = now();
        if let Err(error) = self.send_delayed(client, now) {
            self.on_connection_error(client, &error);
        }

        let &mut Client {
            phase,
            deadline,
            was_ready,
            ..
        } = self.client_mut(client);
        let result = match phase {
            Phase::Ready => self.run_due_actions(client, now),
            Phase::Silent => Ok(()),
            _ if now < deadline => Ok(()),
            Phase::Disconnected if !was_ready && !self.limiter.is_open() => {
                self.limiter.queue(client);
                self.client_mut(client).deadline = NEVER;
                Ok(())
            },
            Phase::Disconnected => self.dial(client),
            Phase::Dialing | Phase::Handshaking | Phase::Subscribing => {
                self.expire_attempt(client, now)
            },
        };

        if let Err(error) = result {
            self.on_connection_error(client, &error);
        }
        self.schedule(client);
    }

    pub(super) fn send_delayed(&mut self, client: u32, now: Micros) -> Result<()> {
        let state = &self.table[client as usize];
        if let Some(socket) = &state.socket
            && self.streams.delayed.due(client) <= now
        {
            let result = self.streams.flush_delayed(client, socket, now);
            // A silent client has left epoll, and notices no error.
            if state.phase != Phase::Silent {
                result?;
                self.flush(client)?;
            }
        }
        Ok(())
    }

    /// Schedules a client's next wake-up in the timing wheel.
    pub(super) fn schedule(&mut self, client: u32) {
        let &mut Client {
            phase,
            deadline,
            ping_due,
            read_due,
            is_in_backlog,
            ..
        } = self.client_mut(client);

        let periodic_due = ping_due.min(read_due);
        let due = match phase {
            Phase::Ready if is_in_backlog => ping_due,
            _ if is_in_backlog => NEVER,
            Phase::Ready if self.may_send(client) => self.due(client).min(periodic_due),
            Phase::Ready => periodic_due,
            Phase::Silent => NEVER,
            Phase::Disconnected if self.is_finishing => NEVER,
            _ => deadline,
        };

        let due = due.min(self.streams.delayed.due(client));
        if due != NEVER {
            self.wheel.schedule(client, due);
        }
    }

    /// Returns the time of a client's next activity.
    pub(super) fn due(&self, client: u32) -> Micros {
        let due_times = self.activities.iter().map(|activity| activity.due(client));
        due_times.min().unwrap_or(NEVER)
    }

    /// Returns whether a client uses HTTP instead of MQTT.
    pub(super) const fn is_http(&self, client: u32) -> bool {
        self.assignment.shape.http.is_some() && client != self.names.checker()
    }

    pub(super) fn may_send(&self, client: u32) -> bool {
        let max_in_flight = if client == self.names.checker() {
            CHECKER_IN_FLIGHT_MAX
        } else if self.is_http(client) {
            1
        } else {
            IN_FLIGHT_MAX
        };
        !self.streams.is_blocked(client) && self.pending.count(client) < max_in_flight
    }

    /// Sends a due heartbeat, then runs activities until none is due or the client cannot send.
    fn run_due_actions(&mut self, client: u32, now: Micros) -> Result<()> {
        if now >= self.client_mut(client).ping_due {
            self.ping(client, now)?;
        }
        if now >= self.client_mut(client).read_due {
            self.client_mut(client).read_due = now + SLOW_READ_INTERVAL;
            self.serve(client, EventFlags::IN)?;
        }

        while self.may_send(client) && self.due(client) <= now {
            let leave = self.dispatch(client, now, |activity, context| {
                let is_due = activity.due(client) <= now;
                if is_due {
                    activity.act(context);
                }
                is_due
            });
            if let Some(leave) = leave {
                self.flush(client)?;
                return self.leave(client, leave);
            }
        }
        self.flush(client)
    }

    /// Sends a client's buffered output and updates its epoll interest.
    pub(super) fn flush(&mut self, client: u32) -> Result<()> {
        let Some(socket) = &self.table[client as usize].socket else {
            self.out.clear();
            return Ok(());
        };
        if !self.out.is_empty() || self.streams.is_blocked(client) {
            let write_result = self.streams.write(client, socket, &self.out);
            self.out.clear();
            write_result?;
        }

        let state = &mut self.table[client as usize];
        let mut interest = EventFlags::empty();
        interest.set(EventFlags::IN, state.read_due == NEVER);
        interest.set(EventFlags::OUT, self.streams.is_blocked(client));
        if let Some(Socket::Tcp(socket)) = &state.socket
            && interest != state.interest
        {
            let data = epoll::EventData::new_u64(client.into());
            epoll::modify(&self.epoll, socket, data, interest)?;
            state.interest = interest;
        }
        Ok(())
    }
}
