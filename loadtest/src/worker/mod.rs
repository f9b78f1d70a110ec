//! A worker process: plays up to 20,000 devices in one thread, with less than a kilobyte of memory for each.
//!
//! One loop waits for sockets (epoll) and for the timing wheel. What is known of a client lies in flat tables; buffers
//! are shared. Input are the lines of [`Order`], output are lines of [`crate::measure::Sample`].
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
mod churn;
mod clients;
mod clock;
mod connect;
mod connect_window;
mod desired;
mod heartbeats;
pub(crate) mod http;
mod names;
mod packet;
mod pending;
mod receive;
mod sequence;
mod shadow;
mod silence;
mod socket;
mod stamp;
mod stats;
mod streams;
mod telemetry;
mod tickets;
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

use self::{clients::Clients, clock::SECOND};
pub(crate) use self::{
    clock::{Micros, now},
    socket::CLIENTS_PER_ADDRESS,
    tickets::Tickets,
};
use crate::{
    assignment::{Assignment, Order},
    scheduling,
};

/// Tells the standard input from clients.
const INPUT: u64 = u64::MAX;
/// Events taken at once.
const EVENTS: usize = 1024;
/// How often to tell what was measured: often enough that each second of the whole run has its share of each worker.
const SAMPLE_EVERY: Micros = SECOND / 4;
/// How often to look whether all of it is done.
const SETTLED_EVERY: Micros = 20_000;

/// Plays until it is told to finish, or its input closes.
pub(crate) fn run() -> Result<()> {
    let mut orders = Orders::default();
    let assignment = loop {
        match orders.next()? {
            Some(line) => break serde_json::from_str::<Assignment>(&line)?,
            None if orders.is_closed => return Ok(()),
            None => orders.read()?,
        }
    };
    let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    let data = epoll::EventData::new_u64(INPUT);
    epoll::add(&epoll, stdin(), data, epoll::EventFlags::IN)?;
    let resident = resident()?;
    let is_crowded = scheduling::is_one(assignment.workers as usize);
    if is_crowded {
        scheduling::renice(std::process::id(), scheduling::WORKER_NICE)?;
    }
    let clients = Clients::new(epoll, assignment)?;
    Worker {
        clients,
        orders,
        events: Vec::with_capacity(EVENTS),
        sample_due: now() + SECOND,
        drained_by: None,
        resident,
        is_crowded,
    }
    .play()
}

struct Worker {
    clients: Clients,
    orders: Orders,
    events: Vec<epoll::Event>,
    sample_due: Micros,
    /// Set once the end has begun.
    drained_by: Option<Micros>,
    /// Memory before there were clients.
    resident: u64,
    /// See [`scheduling`].
    is_crowded: bool,
}

#[expect(
    clippy::disallowed_methods,
    reason = "this thread is no runtime's, and has nothing to do"
)]
fn rest(pause: Duration) {
    thread::sleep(pause);
}

fn resident() -> Result<u64> {
    Ok(usage(std::process::id())?.resident)
}

impl Worker {
    fn play(mut self) -> Result<()> {
        loop {
            let now = now();
            let is_behind = self.clients.turn(now);
            if now >= self.sample_due {
                self.sample_due += if self.is_crowded {
                    SECOND
                } else {
                    SAMPLE_EVERY
                };
                self.tell(false)?;
            }
            if self.orders.is_closed || self.is_drained(now) {
                self.clients.conclude();
                return self.tell(true);
            }
            self.wait(is_behind)?;
            self.obey()?;
        }
    }

    fn wait(&mut self, is_behind: bool) -> Result<()> {
        if is_behind {
            return self.poll(Duration::ZERO);
        }
        if self.is_crowded {
            // Those who have just dialled are connected already.
            self.poll(Duration::ZERO)?;
            // However soon something is due: of 20,000 devices one always is.
            rest(scheduling::WORKER);
            return self.poll(Duration::ZERO);
        }
        let mut until = self.clients.next_turn().min(self.sample_due);
        if self.drained_by.is_some() {
            until = until.min(now() + SETTLED_EVERY);
        }
        self.poll(Duration::from_micros(until.saturating_sub(now())))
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
        for event in &self.events {
            match event.data.u64() {
                INPUT => self.orders.read()?,
                client => self.clients.happened(client as u32, event.flags),
            }
        }
        Ok(())
    }

    fn obey(&mut self) -> Result<()> {
        while let Some(line) = self.orders.next()? {
            match serde_json::from_str(&line)? {
                Order::Begin(from, until) => {
                    self.clients.begin(from);
                    self.clients.finish(until);
                },
                Order::Cue(cue, at) => self.clients.cue(cue, at),
                Order::Finish(at) => {
                    self.clients.finish(at);
                    self.clients.stay_away();
                    self.drained_by = Some(at + self.clients.drain());
                },
            }
        }
        Ok(())
    }

    fn is_drained(&self, now: Micros) -> bool {
        self.drained_by
            .is_some_and(|by| now >= by || self.clients.is_settled())
    }

    fn tell(&mut self, is_last: bool) -> Result<()> {
        let mut sample = self.clients.sample();
        sample.is_last = is_last;
        sample.own_bytes = resident()?.saturating_sub(self.resident);
        let mut line = serde_json::to_vec(&sample)?;
        line.push(b'\n');
        // Who started this may be gone, and then nobody needs to know.
        match stdout().write_all(&line) {
            Err(e) if e.kind() != std::io::ErrorKind::BrokenPipe => Err(e.into()),
            _ => Ok(()),
        }
    }
}

/// The lines on standard input.
#[derive(Default)]
struct Orders {
    bytes: Vec<u8>,
    is_closed: bool,
}

impl Orders {
    /// Reads what there is, or waits for it.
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

/// An epoll instance is a file like any other.
type Epoll = OwnedFd;
