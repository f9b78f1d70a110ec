//! I/O driver that runs [`Core`] with a socket and a clock.

use std::{collections::BTreeSet, io, net::SocketAddr, time::Duration};

use tokio::{
    net::{UdpSocket, lookup_host},
    sync::{mpsc, watch},
    time::{Instant, sleep, sleep_until, timeout},
};
use tracing::{debug, info, warn};
use umbel_core::{placement::Link, supervision::critical};

use super::{GossipCommand, Member, core::Core, event::MembershipEvent, metrics::Meters};
use crate::{LocalHealth, clock::BootInstant, local_health::STALL_THRESHOLD};

/// Receive buffer size. Longer packets are invalid, and are truncated and rejected.
const RECEIVE_BUFFER_BYTES: usize = 2048;
/// Maximum tick interval. The core interprets long gaps as a process pause.
const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between DNS lookups of the seeds, whose addresses can change.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout of one DNS lookup.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after a socket error, whose cause usually persists briefly.
const ERROR_PAUSE: Duration = Duration::from_millis(50);

/// Everything the task owns.
pub(super) struct GossipDriver {
    socket: UdpSocket,
    core: Core,
    seeds: Vec<String>,
    commands: mpsc::Receiver<GossipCommand>,
    members: watch::Sender<Vec<Member>>,
    suspects: watch::Sender<BTreeSet<Link>>,
    meters: Meters,
    started_at: Instant,
    /// Addresses of the map.
    contacts: BTreeSet<SocketAddr>,
}

impl GossipDriver {
    pub(super) fn new(
        socket: UdpSocket,
        core: Core,
        seeds: Vec<String>,
        commands: mpsc::Receiver<GossipCommand>,
        members: watch::Sender<Vec<Member>>,
        suspects: watch::Sender<BTreeSet<Link>>,
    ) -> Self {
        Self {
            socket,
            core,
            seeds,
            commands,
            members,
            suspects,
            meters: Meters::new(),
            started_at: Instant::now(),
            contacts: BTreeSet::new(),
        }
    }

    fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    /// Executes the core's pending effects.
    async fn apply_effects(&mut self) {
        let effects = self.core.effects();
        for (to, packet) in effects.packets {
            match self.socket.send_to(&packet, to).await {
                Ok(_) => self.meters.sent(),
                // The network may be gone for a moment; the protocol is made for lost packets.
                Err(error) => debug!(%to, %error, "gossip packet not sent"),
            }
        }

        let suspects = self.core.suspect_links();
        if *self.suspects.borrow() != suspects {
            self.suspects.send_replace(suspects);
        }

        if effects.events.is_empty() {
            return;
        }
        for (event, node) in effects.events {
            self.meters.count_membership_event(event);
            match event {
                MembershipEvent::Up => info!(node = node.0, "gossip: node is up"),
                MembershipEvent::Down => warn!(node = node.0, "gossip: node is down"),
                MembershipEvent::Renewed => {
                    warn!("gossip: other nodes declared this node down; announcing that it is up");
                },
                MembershipEvent::Again | MembershipEvent::Doubted => {
                    debug!(node = node.0, what = event.name(), "gossip");
                },
            }
        }

        let members = self.core.members();
        let alive_count = members.iter().filter(|member| member.alive).count();
        self.meters
            .set_member_counts(alive_count, members.len() - alive_count);
        self.members.send_if_modified(|current| {
            let changed = *current != members;
            *current = members;
            changed
        });
    }

    async fn handle_received(
        &mut self,
        packet: io::Result<(usize, SocketAddr)>,
        buffer: &mut [u8],
    ) {
        let (length, from) = match packet {
            Ok(received) => received,
            Err(error) => {
                debug!(%error, "gossip socket");
                sleep(ERROR_PAUSE).await;
                return;
            },
        };

        let now = self.now();
        let packet = buffer.get_mut(..length).unwrap_or_default();
        let outcome = self.core.handle_packet(from, packet, now);
        if let Err(error) = outcome {
            debug!(%from, reason = error.name(), "gossip packet refused");
        }
        self.meters.count_received(outcome);
    }

    /// Updates the contact addresses. A seed is a link address. Gossip may use another port,
    /// usually the same on all nodes, so both ports are contacted.
    fn update_contacts(&mut self, seeds: &BTreeSet<SocketAddr>) {
        let port = self.core.gossip_port();
        let on_gossip_port = seeds.iter().map(|seed| SocketAddr::new(seed.ip(), port));
        let mut contacts: BTreeSet<SocketAddr> = seeds.union(&self.contacts).copied().collect();
        contacts.extend(on_gossip_port);
        self.core.set_contacts(contacts);
    }
}

/// Runs until a leave command arrives or the handle is dropped.
pub(super) async fn run(mut driver: GossipDriver) {
    let (seeds_sender, mut seeds) = watch::channel(BTreeSet::new());
    let resolver = tokio::spawn(critical(
        "gossip_seeds",
        resolve(std::mem::take(&mut driver.seeds), seeds_sender),
    ));

    let mut buffer = vec![0; RECEIVE_BUFFER_BYTES];
    // A separate instance, because gossip does not depend on the link.
    let health = LocalHealth::default();
    let mut due_at = Duration::ZERO;

    loop {
        let now = driver.now();
        if now > due_at + STALL_THRESHOLD {
            health.record_stall(BootInstant::now());
        }
        driver
            .core
            .set_multiplier(health.multiplier(BootInstant::now()));
        driver.core.advance(now);
        driver.apply_effects().await;

        due_at = driver.core.next_deadline().min(now + TICK_INTERVAL);
        let wake_at = driver.started_at + due_at;
        tokio::select! {
            packet = driver.socket.recv_from(&mut buffer) => driver.handle_received(packet, &mut buffer).await,
            () = sleep_until(wake_at) => {},
            Ok(()) = seeds.changed() => {
                let seeds = seeds.borrow_and_update().clone();
                driver.update_contacts(&seeds);
            },
            command = driver.commands.recv() => match command {
                Some(GossipCommand::Keys(keys)) => driver.core.set_keys(keys),
                Some(GossipCommand::Contacts(contacts)) => {
                    driver.contacts = contacts;
                    let seeds = seeds.borrow().clone();
                    driver.update_contacts(&seeds);
                },
                Some(GossipCommand::Moved { link, gossip }) => driver.core.set_addresses(link, gossip),
                Some(GossipCommand::Unreachable(peers)) => driver.core.set_unreachable(peers),
                Some(GossipCommand::Leave) => {
                    driver.core.leave();
                    driver.apply_effects().await;
                    break;
                },
                None => break,
            },
        }
    }

    resolver.abort();
}

/// Keeps the addresses of the seeds up to date. A name that does not resolve keeps its last addresses.
async fn resolve(seeds: Vec<String>, sender: watch::Sender<BTreeSet<SocketAddr>>) {
    let mut resolved: Vec<BTreeSet<SocketAddr>> = vec![BTreeSet::new(); seeds.len()];
    let mut failing = vec![false; seeds.len()];
    loop {
        for ((seed, resolved), failing) in seeds.iter().zip(&mut resolved).zip(&mut failing) {
            let lookup = timeout(RESOLVE_TIMEOUT, lookup_host(seed.as_str())).await;
            match lookup {
                Ok(Ok(addresses)) => {
                    *resolved = addresses.collect();
                    *failing = false;
                },
                Ok(Err(error)) if !*failing => {
                    warn!(seed, %error, "cannot resolve the seed address");
                    *failing = true;
                },
                Ok(Err(_)) => {},
                Err(_elapsed) if !*failing => {
                    warn!(seed, "timed out resolving the seed address");
                    *failing = true;
                },
                Err(_elapsed) => {},
            }
        }

        let addresses: BTreeSet<SocketAddr> = resolved.iter().flatten().copied().collect();
        sender.send_if_modified(|current| {
            let changed = *current != addresses;
            *current = addresses;
            changed
        });
        sleep(RESOLVE_INTERVAL).await;
    }
}
