//! A worker process simulates up to 20,000 devices on one thread, with less than a kilobyte of
//! memory each. With in-memory streams, one worker simulates the whole fleet.
//!
//! One event loop waits on epoll and the timing wheel. Client state is stored in flat tables, and
//! buffers are shared. The worker reads [`WorkerCommand`] lines and writes
//! [`crate::measure::Sample`] lines.
#![expect(
    clippy::indexing_slicing,
    reason = "clients are numbered, and each table is as long as there are clients"
)]
#![expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "numbers of clients, packets and microseconds of one run"
)]

mod activities;
mod activity;
mod broadcast;
mod burst;
mod churn;
mod clients;
mod clock;
mod configuration;
mod connect;
mod connect_window;
mod delay;
mod desired;
pub(crate) mod http;
mod lag;
mod names;
mod packet;
mod pending;
mod receive;
mod reports;
mod sequence;
mod session;
mod shadow;
mod silence;
mod socket;
mod stamp;
mod stats;
mod streams;
mod telemetry;
mod tickets;
mod timeouts;
mod timers;
mod tunnel;
mod wheel;

use std::{
    io::{Write as _, stdout},
    os::fd::OwnedFd,
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use rustix::{
    buffer::spare_capacity,
    event::{Timespec, epoll},
    io::Errno,
    stdio::stdin,
};
use umbel_testbed::usage;

use self::{
    clients::Clients,
    clock::SECOND,
    lag::{ActiveTime, SLEEP_MAX},
    tunnel::FIRST_TUNNEL,
    wheel::TICK,
};
pub(crate) use self::{
    clock::{Micros, now},
    socket::CLIENTS_PER_ADDRESS,
    tickets::Tickets,
};
use crate::{
    assignment::{Assignment, WorkerCommand},
    scheduling,
};

/// The epoll token of standard input.
const INPUT: u64 = u64::MAX;
/// Maximum events per poll.
const EVENTS: usize = 1024;
/// Short enough that every second of the run includes samples from each worker.
const SAMPLE_INTERVAL: Micros = SECOND / 4;
/// Poll interval while in-flight messages drain.
const DRAIN_POLL_INTERVAL: Micros = 20_000;
/// Longest extension of the drain for the worker's lag. The coordinator waits twice as long.
const DRAIN_EXTENSION_MAX: Micros = 15 * SECOND;

/// Runs until the finish command, or until standard input closes.
pub(crate) fn run() -> Result<()> {
    let mut commands = CommandReader::default();
    let assignment = loop {
        match commands.next()? {
            Some(line) => break serde_json::from_str::<Assignment>(&line)?,
            None if commands.is_closed => return Ok(()),
            None => commands.read()?,
        }
    };

    let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    let data = epoll::EventData::new_u64(INPUT);
    epoll::add(&epoll, stdin(), data, epoll::EventFlags::IN)?;

    let resident = resident()?;
    let is_oversubscribed = scheduling::is_oversubscribed(assignment.workers as usize);
    if is_oversubscribed {
        scheduling::renice(std::process::id(), scheduling::WORKER_NICE)?;
    }

    let clients = Clients::new(epoll, assignment)?;
    Worker {
        clients,
        commands,
        events: Vec::with_capacity(EVENTS),
        has_more_input: false,
        sample_due: now() + SECOND,
        drain_deadline: None,
        drain_start: ActiveTime::default(),
        baseline_resident: resident,
        is_oversubscribed,
    }
    .run()
}

struct Worker {
    clients: Clients,
    commands: CommandReader,
    events: Vec<epoll::Event>,
    /// The last poll left events or frames for the next.
    has_more_input: bool,
    sample_due: Micros,
    /// Latest end of the drain, set by the finish command.
    drain_deadline: Option<Micros>,
    drain_start: ActiveTime,
    /// Memory before there were clients.
    baseline_resident: u64,
    /// See [`scheduling`].
    is_oversubscribed: bool,
}

#[expect(
    clippy::disallowed_methods,
    reason = "not a runtime thread, and it is idle"
)]
fn sleep_blocking(pause: Duration) {
    thread::sleep(pause);
}

fn resident() -> Result<u64> {
    Ok(usage(std::process::id())?.resident)
}

impl Worker {
    fn run(mut self) -> Result<()> {
        loop {
            let now = now();
            let is_behind = self.clients.run_timers(now);
            if now >= self.sample_due {
                self.sample_due += if self.is_oversubscribed {
                    SECOND
                } else {
                    SAMPLE_INTERVAL
                };
                self.send_sample(false)?;
            }
            if self.commands.is_closed || self.is_drained(now) {
                self.clients.finalize();
                return self.send_sample(true);
            }

            self.wait(is_behind)?;
            if !is_behind && !self.has_more_input {
                self.clients.lag.catch_up(clock::now());
            }
            self.handle_commands()?;
        }
    }

    fn wait(&mut self, is_behind: bool) -> Result<()> {
        let is_flushed = self.clients.flush_tunnels();
        if is_behind {
            return self.poll(Duration::ZERO);
        }
        if self.is_oversubscribed {
            // Handle the connects that have already completed.
            self.poll(Duration::ZERO)?;
            // Ignore timers: with 20,000 devices, one is always due.
            sleep_blocking(scheduling::WORKER_BATCH_DELAY);
            return self.poll(Duration::ZERO);
        }

        let mut deadline = self.clients.next_deadline().min(self.sample_due);
        if !is_flushed {
            deadline = deadline.min(now() + TICK);
        }
        if self.drain_deadline.is_some() {
            deadline = deadline.min(now() + DRAIN_POLL_INTERVAL);
        }
        self.poll(Duration::from_micros(
            deadline.saturating_sub(now()).min(SLEEP_MAX),
        ))
    }

    fn poll(&mut self, timeout: Duration) -> Result<()> {
        let timeout = Timespec::try_from(timeout).context("a pause of a second at most")?;
        self.events.clear();
        match epoll::wait(
            self.clients.epoll(),
            spare_capacity(&mut self.events),
            Some(&timeout),
        ) {
            Ok(_) | Err(Errno::INTR) => {},
            Err(e) => return Err(e.into()),
        }

        self.has_more_input = self.events.len() >= EVENTS;
        for event in &self.events {
            match event.data.u64() {
                INPUT => self.commands.read()?,
                token @ FIRST_TUNNEL..INPUT => {
                    self.has_more_input |=
                        self.clients.read_tunnel((token - FIRST_TUNNEL) as usize);
                },
                client => self.clients.on_socket_event(client as u32, event.flags),
            }
        }
        Ok(())
    }

    fn handle_commands(&mut self) -> Result<()> {
        while let Some(line) = self.commands.next()? {
            match serde_json::from_str(&line)? {
                WorkerCommand::Begin(from, until) => {
                    self.clients.begin(from);
                    self.clients.finish(until);
                },
                WorkerCommand::Cue(cue, at) => self.clients.cue(cue, at),
                WorkerCommand::Finish(at) => {
                    self.clients.finish(at);
                    self.clients.stop_connecting();
                    self.drain_deadline = Some(at + self.clients.drain() + DRAIN_EXTENSION_MAX);
                    self.drain_start = self.clients.lag.active_time(now());
                },
            }
        }
        Ok(())
    }

    fn is_drained(&self, now: Micros) -> bool {
        let active_time = self.clients.lag.active_time(now);
        let remaining = active_time.remaining(self.drain_start, self.clients.drain());
        self.drain_deadline.is_some_and(|deadline| {
            now >= deadline || remaining.is_none() || self.clients.is_drained()
        })
    }

    fn send_sample(&mut self, is_last: bool) -> Result<()> {
        let mut sample = self.clients.sample();
        sample.is_last = is_last;
        sample.generator_bytes = resident()?.saturating_sub(self.baseline_resident);
        let mut line = serde_json::to_vec(&sample)?;
        line.push(b'\n');
        // Ignore a broken pipe, because the parent may have exited.
        match stdout().write_all(&line) {
            Err(e) if e.kind() != std::io::ErrorKind::BrokenPipe => Err(e.into()),
            _ => Ok(()),
        }
    }
}

/// Line reader for standard input.
#[derive(Default)]
struct CommandReader {
    bytes: Vec<u8>,
    is_closed: bool,
}

impl CommandReader {
    /// Reads the available bytes, blocking if there are none.
    fn read(&mut self) -> Result<()> {
        self.bytes.reserve(4096);
        match rustix::io::read(stdin(), spare_capacity(&mut self.bytes)) {
            Ok(0) => self.is_closed = true,
            Ok(_) | Err(Errno::INTR) => {},
            Err(e) => return Err(e.into()),
        }
        Ok(())
    }

    /// Takes a whole line.
    fn next(&mut self) -> Result<Option<String>> {
        let Some(end) = self.bytes.iter().position(|byte| *byte == b'\n') else {
            if self.bytes.len() > 1 << 20 {
                bail!("a line without an end");
            }
            return Ok(None);
        };
        let line = self.bytes.drain(..=end).collect();
        Ok(Some(String::from_utf8(line)?))
    }
}

type Epoll = OwnedFd;
