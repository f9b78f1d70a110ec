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
use crate::{LocalHealth, clock::BootInstant, local_health::STALL};

/// Receive buffer size. Longer packets are invalid, and are truncated and rejected.
const RECEIVED_MAX: usize = 2048;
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
    orders: mpsc::Receiver<GossipCommand>,
    shown: watch::Sender<Vec<Member>>,
    suspects: watch::Sender<BTreeSet<Link>>,
    meters: Meters,
    began: Instant,
    /// Addresses of the map.
    places: BTreeSet<SocketAddr>,
}

impl GossipDriver {
    pub(super) fn new(
        socket: UdpSocket,
        core: Core,
        seeds: Vec<String>,
        orders: mpsc::Receiver<GossipCommand>,
        shown: watch::Sender<Vec<Member>>,
        suspects: watch::Sender<BTreeSet<Link>>,
    ) -> Self {
        Self {
            socket,
            core,
            seeds,
            orders,
            shown,
            suspects,
            meters: Meters::new(),
            began: Instant::now(),
            places: BTreeSet::new(),
        }
    }

    fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Executes the core's pending effects.
    async fn apply_effects(&mut self) {
        let effects = self.core.effects();
        for (to, packet) in effects.send {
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
        if effects.noticed.is_empty() {
            return;
        }
        for (what, node) in effects.noticed {
            self.meters.noticed(what);
            match what {
                MembershipEvent::Up => info!(node = node.0, "gossip: node is up"),
                MembershipEvent::Down => warn!(node = node.0, "gossip: node is down"),
                MembershipEvent::Renewed => {
                    warn!("gossip: other nodes declared this node down; announcing that it is up");
                },
                MembershipEvent::Again | MembershipEvent::Doubted => {
                    debug!(node = node.0, what = what.name(), "gossip");
                },
            }
        }
        let members = self.core.members();
        let alive = members.iter().filter(|member| member.alive).count();
        self.meters.members(alive, members.len() - alive);
        self.shown.send_if_modified(|shown| {
            let changed = *shown != members;
            *shown = members;
            changed
        });
    }

    async fn received(&mut self, packet: io::Result<(usize, SocketAddr)>, buffer: &mut [u8]) {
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
        if let Err(why) = outcome {
            debug!(%from, reason = why.name(), "gossip packet refused");
        }
        self.meters.received(outcome);
    }

    /// Updates the contact addresses. A seed is a link address. Gossip may use another port,
    /// usually the same on all nodes, so both ports are contacted.
    fn resolved(&mut self, seeds: &BTreeSet<SocketAddr>) {
        let port = self.core.gossip_port();
        let beside = seeds.iter().map(|seed| SocketAddr::new(seed.ip(), port));
        let mut places: BTreeSet<SocketAddr> = seeds.union(&self.places).copied().collect();
        places.extend(beside);
        self.core.set_contacts(places);
    }
}

/// Runs until a leave command arrives or the handle is dropped.
pub(super) async fn run(mut shell: GossipDriver) {
    let (found, mut seeds) = watch::channel(BTreeSet::new());
    let resolving = tokio::spawn(critical(
        "gossip_seeds",
        resolve(std::mem::take(&mut shell.seeds), found),
    ));
    let mut buffer = vec![0; RECEIVED_MAX];
    // A separate instance, because gossip does not depend on the link.
    let health = LocalHealth::default();
    let mut due = Duration::ZERO;
    loop {
        let now = shell.now();
        if now > due + STALL {
            health.stalled(BootInstant::now());
        }
        shell
            .core
            .set_multiplier(health.multiplier(BootInstant::now()));
        shell.core.advance(now);
        shell.apply_effects().await;
        due = shell.core.due().min(now + TICK_INTERVAL);
        let wake = shell.began + due;
        tokio::select! {
            packet = shell.socket.recv_from(&mut buffer) => shell.received(packet, &mut buffer).await,
            () = sleep_until(wake) => {},
            Ok(()) = seeds.changed() => {
                let seeds = seeds.borrow_and_update().clone();
                shell.resolved(&seeds);
            },
            order = shell.orders.recv() => match order {
                Some(GossipCommand::Keys(keys)) => shell.core.set_keys(keys),
                Some(GossipCommand::Contacts(places)) => {
                    shell.places = places;
                    let seeds = seeds.borrow().clone();
                    shell.resolved(&seeds);
                },
                Some(GossipCommand::Moved { link, gossip }) => shell.core.moved(link, gossip),
                Some(GossipCommand::Unreachable(peers)) => shell.core.set_unreachable(peers),
                Some(GossipCommand::Leave) => {
                    shell.core.leave();
                    shell.apply_effects().await;
                    break;
                },
                None => break,
            },
        }
    }
    resolving.abort();
}

/// Keeps the addresses of the seeds up to date. A name that does not resolve keeps its last addresses.
async fn resolve(seeds: Vec<String>, found: watch::Sender<BTreeSet<SocketAddr>>) {
    let mut known: Vec<BTreeSet<SocketAddr>> = vec![BTreeSet::new(); seeds.len()];
    let mut failing = vec![false; seeds.len()];
    loop {
        for ((seed, known), failing) in seeds.iter().zip(&mut known).zip(&mut failing) {
            let looked_up = timeout(RESOLVE_TIMEOUT, lookup_host(seed.as_str())).await;
            match looked_up {
                Ok(Ok(addresses)) => {
                    *known = addresses.collect();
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
        let all: BTreeSet<SocketAddr> = known.iter().flatten().copied().collect();
        found.send_if_modified(|shown| {
            let changed = *shown != all;
            *shown = all;
            changed
        });
        sleep(RESOLVE_INTERVAL).await;
    }
}
