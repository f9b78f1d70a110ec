//! Network faults between nodes: packet loss, delay, reordering, duplication and limited bandwidth.
//!
//! The kernels of virtual machines often lack `netem`. Packets therefore pass through a netfilter
//! queue (NFQUEUE) to a thread in the node's namespace, which drops or delays them. Netfilter
//! itself duplicates packets (TEE).

use std::{
    collections::VecDeque,
    fmt,
    io::ErrorKind,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, anyhow, bail};
use nfq::{Message, Queue, Verdict};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use umbel_testbed::{Namespace, Network};

/// The queue's number, in a namespace of its own.
const QUEUE_NUMBER: u16 = 7;
/// Packets that may wait in the kernel and here; more are lost, as in a router.
const WAITING_MAX: usize = 8192;
/// Timer resolution.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);
/// Buffering of a rate-limited link before it drops packets.
const BUFFERED_MAX: Duration = Duration::from_secs(1);

/// Impairment of a node's outgoing packets.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Impairment {
    /// Loss probability.
    pub(super) loss: f64,
    /// Duplication probability.
    pub(super) duplication: f64,
    /// Fixed delay.
    pub(super) delay: Duration,
    /// Maximum random extra delay per packet, which also reorders packets.
    pub(super) jitter: Duration,
    /// Bandwidth limit in bytes per second.
    pub(super) bytes_per_second: Option<u32>,
}

impl Impairment {
    /// Selects up to 5% loss and 100 ms delay by the random number `random_value`.
    pub(super) fn mild(random_value: usize) -> Self {
        Self {
            loss: percent_to_fraction(1 + random_value % 5),
            duplication: 0.01,
            delay: millis(20 + random_value / 5 % 5 * 15),
            jitter: millis(20),
            bytes_per_second: None,
        }
    }

    /// Selects heavy loss, high delay or low bandwidth.
    pub(super) fn severe(random_value: usize) -> Self {
        let variation = random_value / 3;
        let (loss, delay, jitter, rate) = match random_value % 3 {
            0 => (6 + variation % 25, 50, 20, None),
            1 => (5, 150 + variation % 8 * 50, 200, None),
            _ => (1, 50, 20, Some(125_000)),
        };

        Self {
            loss: percent_to_fraction(loss),
            duplication: 0.05,
            delay: millis(delay),
            jitter: millis(jitter),
            bytes_per_second: rate,
        }
    }
}

fn percent_to_fraction(percent: usize) -> f64 {
    f64::from(u8::try_from(percent).unwrap_or(u8::MAX)) / 100.0
}

fn millis(ms: usize) -> Duration {
    Duration::from_millis(ms as u64)
}

impl fmt::Display for Impairment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            loss,
            duplication,
            delay,
            jitter,
            bytes_per_second: rate,
        } = self;

        write!(
            f,
            "{:.0} % lost, {:.0} % twice, {delay:?} late, up to {jitter:?} more",
            loss * 100.0,
            duplication * 100.0
        )?;
        rate.map_or(Ok(()), |rate| write!(f, ", {rate} bytes/s"))
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PacketCounts {
    pub(super) forwarded: u64,
    pub(super) lost: u64,
}

/// Impairs the links of all nodes until [`clear_impairment`] is called and the relays stop.
pub(super) fn apply_impairment(
    network: &Network,
    impairment: Impairment,
    seed: u64,
) -> Result<Vec<Relay>> {
    let mut relays = Vec::new();
    for (n, node) in network.nodes().iter().enumerate() {
        relays.push(Relay::start(node, impairment, seed ^ n as u64)?);

        let others = network.nodes().iter().map(|other| other.address.as_str());
        let queue = QUEUE_NUMBER.to_string();
        let duplication = impairment.duplication.to_string();
        for other in others.filter(|other| *other != node.address) {
            let rule = ["iptables", "-w", "-A", "OUTPUT", "-d", other];
            let to_queue = ["-j", "NFQUEUE", "--queue-num", &queue];
            node.run(&[&rule[..], &to_queue].concat())?;

            let rule = [
                "iptables", "-w", "-t", "mangle", "-A", "OUTPUT", "-d", other,
            ];
            let sampling = [
                "-m",
                "statistic",
                "--mode",
                "random",
                "--probability",
                &duplication,
            ];
            let duplicate = ["-j", "TEE", "--gateway", other];
            node.run(&[&rule[..], &sampling, &duplicate].concat())?;
        }
    }
    Ok(relays)
}

/// Stops queuing and duplicating packets.
pub(super) fn clear_impairment(network: &Network) -> Result<()> {
    network.heal()?;
    let flush_mangle = ["iptables", "-w", "-t", "mangle", "-F"];
    network
        .nodes()
        .iter()
        .try_for_each(|node| node.run(&flush_mangle))
}

/// The thread that delays one node's packets. Stops on drop.
pub(super) struct Relay {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Result<PacketCounts>>>,
}

impl Relay {
    /// Starts, and waits until it listens.
    fn start(namespace: &Namespace, impairment: Impairment, seed: u64) -> Result<Self> {
        let namespace = namespace.clone();
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let (ready_sender, ready_receiver) = mpsc::channel();

        let thread = thread::spawn(move || {
            namespace.enter()?;
            let mut queue = Queue::open()?;
            queue.bind(QUEUE_NUMBER)?;
            queue.set_queue_max_len(QUEUE_NUMBER, u32::try_from(WAITING_MAX)?)?;
            queue.set_nonblocking(true);
            if ready_sender.send(()).is_err() {
                bail!("nobody waits for the packet queue any more");
            }
            EmulatedLink::new(queue, impairment, seed).work(&stopped)
        });

        let relay = Self {
            stop,
            thread: Some(thread),
        };
        if ready_receiver.recv().is_err() {
            relay.finish()?;
            bail!("the packet queue did not open");
        }
        Ok(relay)
    }

    /// Releases the delayed packets and returns the counts.
    pub(super) fn finish(mut self) -> Result<PacketCounts> {
        self.stop.store(true, Ordering::Relaxed);
        let thread = self.thread.take().context("ended already")?;
        thread
            .join()
            .map_err(|_panic| anyhow!("the relay of packets panicked"))?
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

struct DelayedPacket {
    due_at: Instant,
    message: Message,
}

/// A node's emulated outgoing link.
struct EmulatedLink {
    queue: Queue,
    impairment: Impairment,
    rng: StdRng,
    delayed_packets: VecDeque<DelayedPacket>,
    /// Time at which a rate-limited link has sent its backlog.
    free_at: Instant,
    counts: PacketCounts,
}

impl EmulatedLink {
    fn new(queue: Queue, impairment: Impairment, seed: u64) -> Self {
        Self {
            queue,
            impairment,
            rng: StdRng::seed_from_u64(seed),
            delayed_packets: VecDeque::new(),
            free_at: Instant::now(),
            counts: PacketCounts::default(),
        }
    }

    fn work(mut self, stop: &AtomicBool) -> Result<PacketCounts> {
        while !stop.load(Ordering::Relaxed) {
            self.receive_packets()?;
            self.release(Instant::now())?;
            thread::park_timeout(TIMER_RESOLUTION);
        }
        while let Some(packet) = self.delayed_packets.pop_front() {
            self.set_verdict(packet.message, Verdict::Accept)?;
        }
        Ok(self.counts)
    }

    /// Drains the kernel's queue.
    fn receive_packets(&mut self) -> Result<()> {
        loop {
            let message = match self.queue.recv() {
                Ok(message) => message,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error.into()),
            };

            let now = Instant::now();
            match self.schedule_packet(now, message.get_payload().len()) {
                Some(due_at) => {
                    let index = self
                        .delayed_packets
                        .partition_point(|packet| packet.due_at <= due_at);
                    self.delayed_packets
                        .insert(index, DelayedPacket { due_at, message });
                },
                None => self.set_verdict(message, Verdict::Drop)?,
            }
        }
    }

    /// Returns a packet's release time, or `None` to drop it.
    fn schedule_packet(&mut self, now: Instant, packet_bytes: usize) -> Option<Instant> {
        if self.rng.random_bool(self.impairment.loss) || self.delayed_packets.len() >= WAITING_MAX {
            return None;
        }

        let mut sent_at = now;
        if let Some(rate) = self.impairment.bytes_per_second {
            let starts_at = self.free_at.max(now);
            if starts_at.duration_since(now) > BUFFERED_MAX {
                return None;
            }
            let packet_bytes = u32::try_from(packet_bytes).ok()?;
            self.free_at = starts_at + Duration::from_secs(1) * packet_bytes / rate;
            sent_at = self.free_at;
        }

        let jitter = self
            .rng
            .random_range(Duration::ZERO..=self.impairment.jitter);
        Some(sent_at + self.impairment.delay + jitter)
    }

    fn release(&mut self, now: Instant) -> Result<()> {
        while self
            .delayed_packets
            .front()
            .is_some_and(|packet| packet.due_at <= now)
        {
            if let Some(packet) = self.delayed_packets.pop_front() {
                self.set_verdict(packet.message, Verdict::Accept)?;
            }
        }
        Ok(())
    }

    fn set_verdict(&mut self, mut message: Message, verdict: Verdict) -> Result<()> {
        match verdict {
            Verdict::Drop => self.counts.lost += 1,
            _ => self.counts.forwarded += 1,
        }
        message.set_verdict(verdict);
        self.queue.verdict(message)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mild_impairment_is_at_most_5_percent_loss_and_100_ms_delay() {
        for draw in 0..1000 {
            let mild = Impairment::mild(draw);
            assert!(mild.loss <= 0.05, "{mild}");
            assert!(
                mild.delay + mild.jitter <= Duration::from_millis(100),
                "{mild}"
            );
            let bad = Impairment::severe(draw);
            assert!(bad.loss <= 0.3, "{bad}");
            assert!(bad.delay <= Duration::from_millis(500), "{bad}");
        }
    }
}
