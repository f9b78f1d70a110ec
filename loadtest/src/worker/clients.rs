//! All clients of a worker: from the first attempt to connect to the last packet.

use std::os::fd::OwnedFd;

use anyhow::{Result, anyhow, bail};
use rustix::event::epoll::{self, EventFlags};

use super::{
    Epoll,
    activities::activities,
    activity::Activity,
    clock::{Micros, NEVER, SECOND, now},
    connect::PATIENCE,
    connect_window::Pace,
    names::Names,
    packet,
    pending::Pending,
    stats::Stats,
    streams::Streams,
    wheel::{TICK, Wheel},
};
use crate::{
    assignment::{Assignment, Cue},
    measure::{Count, Latency, Sample},
    shape::Beat,
    tls,
};

/// Messages of one client that may wait for their PUBACK; more wait to be sent.
const IN_FLIGHT_MAX: usize = 16;
/// The same for the checker, which speaks to the whole fleet.
const CHECKER_IN_FLIGHT_MAX: usize = 100;
/// A worker that is behind catches up by so much, then reads answers. Else it would send more in each turn than it reads.
const CATCH_UP_MAX: Micros = SECOND / 2;
/// How often a slow reader reads.
const SLOW_EVERY: Micros = SECOND;

pub(super) struct Clients {
    pub(super) assignment: Assignment,
    pub(super) names: Names,
    pub(super) epoll: Epoll,
    pub(super) table: Vec<Client>,
    wheel: Wheel,
    pub(super) streams: Streams,
    pub(super) pending: Pending,
    pub(super) stats: Stats,
    pub(super) activities: Vec<Box<dyn Activity>>,
    /// Time between two PINGREQ.
    pub(super) ping_every: Micros,
    pub(super) is_finishing: bool,
    pub(super) connected: usize,
    pub(super) pace: Pace,
    /// Shared by all: packets going out, bytes coming in, clients to look at, filters.
    pub(super) out: Vec<u8>,
    pub(super) inbound: Vec<u8>,
    looked_at: Vec<u32>,
}

pub(super) struct Client {
    pub(super) socket: Option<OwnedFd>,
    pub(super) phase: Phase,
    pub(super) next_id: u16,
    /// Which of the servers it is connected to.
    pub(super) server: u16,
    /// Attempts to connect since the last success, and all of them.
    pub(super) failures: u32,
    pub(super) attempts: u32,
    /// Since when it should be connected.
    pub(super) since: Micros,
    /// When to connect, or to give an attempt up.
    pub(super) at: Micros,
    pub(super) ping_due: Micros,
    /// When a slow reader reads next; `NEVER` for others, which read whatever comes.
    pub(super) read_due: Micros,
    /// What epoll tells of the socket.
    pub(super) interest: EventFlags,
    pub(super) was_ready: bool,
    /// When the PINGREQ without an answer was due.
    pub(super) pinged: Option<Micros>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Away,
    Dialing,
    Greeting,
    Subscribing,
    Ready,
    /// Says and hears nothing any more; its connection is open.
    Silent,
}

impl Phase {
    pub(super) const fn is_connecting(self) -> bool {
        matches!(self, Self::Dialing | Self::Greeting | Self::Subscribing)
    }
}

impl Clients {
    pub(super) fn new(epoll: Epoll, assignment: Assignment) -> Result<Self> {
        let names = Names::new(&assignment);
        let activities = activities(&assignment);
        let needs_checker = activities.iter().any(|activity| activity.needs_checker());
        let count = names.checker() as usize + usize::from(needs_checker);
        let secure = assignment.server.tls.as_ref();
        let secure = secure
            .map(|tls| tls::secure(tls, assignment.shape.tls.resume, count))
            .transpose()?;
        let mut wheel = Wheel::new(count, now());
        let clients = (0..count as u32).map(|client| {
            // The checker comes first, and devices at the pace of the whole fleet.
            let nth = if client == names.checker() {
                0
            } else {
                names.of_fleet(client)
            };
            let after = f64::from(nth) / assignment.shape.connect_rate * SECOND as f64;
            let at = (assignment.start + after as Micros).next_multiple_of(TICK);
            wheel.file(client, at);
            Client {
                socket: None,
                phase: Phase::Away,
                next_id: 1,
                server: 0,
                failures: 0,
                attempts: 0,
                since: at,
                at,
                ping_due: NEVER,
                read_due: NEVER,
                interest: EventFlags::empty(),
                was_ready: false,
                pinged: None,
            }
        });
        let table = clients.collect();
        let beat = &assignment.shape.heartbeat;
        let connecting_max = assignment.shape.connecting_max;
        let connecting_max = connecting_max.map(|max| max.div_ceil(assignment.workers.max(1)));
        Ok(Self {
            epoll,
            table,
            wheel,
            streams: Streams::new(count, secure),
            pending: Pending::new(count),
            stats: Stats::new(),
            activities,
            ping_every: beat.while_connecting.unwrap_or(beat.every).micros(),
            is_finishing: false,
            connected: 0,
            pace: Pace::new(connecting_max),
            out: Vec::new(),
            inbound: Vec::new(),
            looked_at: Vec::new(),
            names,
            assignment,
        })
    }

    pub(super) const fn epoll(&self) -> &Epoll {
        &self.epoll
    }

    /// When [`Self::turn`] has something to do.
    pub(super) fn next_turn(&self) -> Micros {
        self.wheel.next()
    }

    /// Does what has come due; true if more has.
    pub(super) fn turn(&mut self, now: Micros) -> bool {
        let until = now.min(self.wheel.done() + CATCH_UP_MAX);
        let mut clients = std::mem::take(&mut self.looked_at);
        self.wheel.turn(until, &mut clients);
        for client in clients.drain(..) {
            self.attend(client);
        }
        self.looked_at = clients;
        while let Some(client) = self.pace.next() {
            self.of(client).at = now;
            self.attend(client);
        }
        until < now
    }

    /// A socket has something to say.
    pub(super) fn happened(&mut self, client: u32, flags: EventFlags) {
        let done = match self.of(client).phase {
            Phase::Dialing => self.greet(client),
            // It fell silent after the event was taken.
            Phase::Silent => return,
            _ => self.serve(client, flags),
        };
        if let Err(error) = done {
            self.lose(client, &error);
        }
        self.attend(client);
    }

    /// What the shape says begins.
    pub(super) fn begin(&mut self, at: Micros) {
        for activity in &mut self.activities {
            activity.begin(at, &self.assignment);
        }
        let beat = &self.assignment.shape.heartbeat;
        self.ping_every = if beat.by == Beat::Ping {
            beat.every.micros()
        } else {
            NEVER
        };
        let hastens = beat.while_connecting.is_some();
        for client in 0..self.table.len() as u32 {
            let due = &mut self.table[client as usize].ping_due;
            if hastens && (at..NEVER).contains(due) {
                *due = at + (*due - at) % self.ping_every;
            }
            self.file(client);
        }
    }

    /// Something happens at this time instead of when the shape says.
    pub(super) fn cue(&mut self, cue: Cue, at: Micros) {
        for activity in &mut self.activities {
            activity.cue(cue, at, &self.assignment);
        }
        for client in 0..self.table.len() as u32 {
            self.file(client);
        }
    }

    /// How long to wait at the end for what is under way.
    pub(super) const fn drain(&self) -> Micros {
        self.assignment.shape.drain.micros()
    }

    /// Who is not connected now does not try any more.
    pub(super) fn stay_away(&mut self) {
        self.is_finishing = true;
        self.pace.close();
    }

    /// Nothing comes due from this time on.
    pub(super) fn finish(&mut self, at: Micros) {
        for activity in &mut self.activities {
            activity.finish(at);
        }
    }

    /// Whether nothing is under way any more.
    pub(super) fn is_settled(&self) -> bool {
        self.activities.iter().all(|activity| activity.is_settled())
    }

    /// Says goodbye to the server and counts what is known only now.
    pub(super) fn conclude(&mut self) {
        let now = now();
        if !self.is_finishing {
            self.finish(now);
        }
        for client in 0..self.table.len() as u32 {
            while let Some(promise) = self.pending.take_any(client) {
                self.stats.count(Count::Unanswered);
                self.stats.time(Latency::Acknowledge, promise.due, now);
                self.activities[promise.activity as usize].give_up(client, promise);
            }
            if self.of(client).phase == Phase::Ready
                && let Some(socket) = self.of(client).socket.take()
            {
                // A server that is gone needs no goodbye.
                let _gone = self.streams.write(client, &socket, &packet::DISCONNECT);
            }
        }
        for activity in &mut self.activities {
            activity.conclude(&mut self.stats, now);
        }
    }

    pub(super) fn sample(&mut self) -> Sample {
        let mut sample = self.stats.sample();
        sample.is_ready = self.connected == self.table.len();
        let checker = self.table.get(self.names.checker() as usize);
        sample.is_checking = checker.is_none_or(|checker| checker.phase == Phase::Ready);
        sample
    }

    pub(super) fn of(&mut self, client: u32) -> &mut Client {
        &mut self.table[client as usize]
    }

    /// Looks at a client: connects it, lets it beat and do what is due, or gives an attempt up.
    fn attend(&mut self, client: u32) {
        let now = now();
        let &mut Client {
            phase,
            at,
            was_ready,
            ..
        } = self.of(client);
        let done = match phase {
            Phase::Ready => self.act(client, now),
            Phase::Silent => Ok(()),
            _ if now < at => Ok(()),
            Phase::Away if !was_ready && !self.pace.is_open() => {
                self.pace.queue(client);
                self.of(client).at = NEVER;
                Ok(())
            },
            Phase::Away => self.dial(client),
            Phase::Dialing | Phase::Greeting | Phase::Subscribing => {
                Err(anyhow!("no answer within {} s", PATIENCE / SECOND))
            },
        };
        if let Err(error) = done {
            self.lose(client, &error);
        }
        self.file(client);
    }

    /// Puts a client where the wheel finds it when something is due.
    fn file(&mut self, client: u32) {
        let &mut Client {
            phase,
            at,
            ping_due,
            read_due,
            ..
        } = self.of(client);
        let regular = ping_due.min(read_due);
        let due = match phase {
            Phase::Ready if self.may_send(client) => self.due(client).min(regular),
            Phase::Ready => regular,
            Phase::Silent => NEVER,
            Phase::Away if self.is_finishing => NEVER,
            _ => at,
        };
        if due != NEVER {
            self.wheel.file(client, due);
        }
    }

    /// When the shape has something to do for a client.
    fn due(&self, client: u32) -> Micros {
        let dues = self.activities.iter().map(|activity| activity.due(client));
        dues.min().unwrap_or(NEVER)
    }

    /// Whether a client posts messages instead of speaking MQTT.
    pub(super) const fn is_http(&self, client: u32) -> bool {
        self.assignment.shape.http.is_some() && client != self.names.checker()
    }

    pub(super) fn may_send(&self, client: u32) -> bool {
        let max = if client == self.names.checker() {
            CHECKER_IN_FLIGHT_MAX
        } else if self.is_http(client) {
            1
        } else {
            IN_FLIGHT_MAX
        };
        !self.streams.is_blocked(client) && self.pending.count(client) < max
    }

    /// Beats, and does what the shape has for a client until nothing is due or the client may not send.
    fn act(&mut self, client: u32, now: Micros) -> Result<()> {
        let ping_every = self.ping_every;
        let this = self.of(client);
        let read_due = this.read_due;
        if now >= this.ping_due {
            let was_pinged = this.pinged.replace(this.ping_due).is_some();
            if was_pinged && read_due == NEVER {
                bail!("no PINGRESP within a heartbeat");
            }
            this.ping_due = this.ping_due.saturating_add(ping_every);
            self.out.extend(packet::PINGREQ);
        }
        if now >= read_due {
            self.of(client).read_due = now + SLOW_EVERY;
            self.serve(client, EventFlags::IN)?;
        }
        while self.may_send(client) && self.due(client) <= now {
            let leave = self.each(client, now, |activity, turn| {
                let is_due = activity.due(client) <= now;
                if is_due {
                    activity.act(turn);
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

    /// Sends what was written for a client, and listens for what its socket can do next.
    pub(super) fn flush(&mut self, client: u32) -> Result<()> {
        let Some(socket) = &self.table[client as usize].socket else {
            self.out.clear();
            return Ok(());
        };
        if !self.out.is_empty() || self.streams.is_blocked(client) {
            let written = self.streams.write(client, socket, &self.out);
            self.out.clear();
            written?;
        }
        let this = &mut self.table[client as usize];
        let mut interest = EventFlags::empty();
        interest.set(EventFlags::IN, this.read_due == NEVER);
        interest.set(EventFlags::OUT, self.streams.is_blocked(client));
        if let Some(socket) = &this.socket
            && interest != this.interest
        {
            let data = epoll::EventData::new_u64(client.into());
            epoll::modify(&self.epoll, socket, data, interest)?;
            this.interest = interest;
        }
        Ok(())
    }
}
