//! Sans-I/O membership state machine. It consumes packets and time, and produces packets and the
//! member list.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use foca::{AccumulatingRuntime, Foca, NoCustomBroadcast, OwnedNotification, Timer};
use umbel_core::{ids::NodeId, placement::Link};

use super::{
    Member,
    encryption::{PacketCipher, PacketError, RngError},
    event::MembershipEvent,
    filter::{MEMBERS_MAX, UpdateFilter},
    identity::Identity,
    keys::Keys,
    rng::SplitMix64,
    settings::Settings,
    suspects::{LIFETIME_SECONDS, SuspectLinks},
    wire::{self, Content, FocaCodec},
};

/// Interval of hello packets to missing nodes. They reconnect a fully isolated node, which foca
/// alone does not.
const HELLO_INTERVAL: Duration = Duration::from_secs(1);
/// A longer gap between ticks means that this node was paused, so the silence of peers proves
/// nothing.
const PAUSE_THRESHOLD: Duration = Duration::from_secs(1);
/// Addresses greeted at a time.
const HELLO_TARGETS_MAX: usize = 32;
/// Members that get the suspected links in each [`HELLO_INTERVAL`].
const FAN_OUT: usize = 3;

/// Output for the I/O driver.
#[derive(Debug, Default)]
pub(super) struct Effects {
    /// Packets to send.
    pub(super) packets: Vec<(SocketAddr, Vec<u8>)>,
    /// Membership events and the nodes they concern.
    pub(super) events: Vec<(MembershipEvent, NodeId)>,
}

type Timers = BTreeMap<(Duration, u64), Timer<Identity>>;

/// The state of one member's view.
pub(super) struct Core {
    foca: Foca<Identity, FocaCodec, SplitMix64, NoCustomBroadcast>,
    foca_out: AccumulatingRuntime<Identity>,
    cipher: PacketCipher,
    filter: UpdateFilter,
    timers: Timers,
    timer_count: u64,
    /// Stretches the timers that are set from now on.
    timer_multiplier: u32,
    now: Duration,
    next_hello_at: Duration,
    /// Round-robin cursor over the addresses to greet.
    hello_cursor: usize,
    /// Contact addresses: the seeds and those in the cluster map.
    contacts: BTreeSet<SocketAddr>,
    /// The node that responded at each contact address, which can differ from its advertised
    /// address.
    contact_nodes: BTreeMap<SocketAddr, NodeId>,
    effects: Effects,
    /// The peers to which this node has no link.
    unreachable_peers: BTreeSet<NodeId>,
    suspect_links: SuspectLinks,
    /// Round-robin cursor over the members that get the suspected links.
    next_member: usize,
}

impl Core {
    pub(super) fn new(
        identity: Identity,
        cluster_id: &str,
        keys: Keys,
        settings: Settings,
        seed: u64,
    ) -> Result<Self, RngError> {
        Ok(Self {
            cipher: PacketCipher::new(cluster_id, identity.node, identity.boot, keys)?,
            filter: UpdateFilter::new(settings.settle_time),
            foca: Foca::new(
                identity,
                settings.to_foca_config(),
                SplitMix64::from_seed(seed),
                FocaCodec,
            ),
            foca_out: AccumulatingRuntime::new(),
            timers: Timers::new(),
            timer_count: 0,
            timer_multiplier: 1,
            now: Duration::ZERO,
            next_hello_at: Duration::ZERO,
            hello_cursor: 0,
            contacts: BTreeSet::new(),
            contact_nodes: BTreeMap::new(),
            effects: Effects::default(),
            unreachable_peers: BTreeSet::new(),
            suspect_links: SuspectLinks::default(),
            next_member: usize::try_from(seed % 1024).unwrap_or_default(),
        })
    }

    pub(super) fn set_contacts(&mut self, contacts: BTreeSet<SocketAddr>) {
        self.contact_nodes
            .retain(|address, _| contacts.contains(address));
        self.contacts = contacts;
        self.next_hello_at = self.now;
    }

    pub(super) fn set_unreachable(&mut self, peers: BTreeSet<NodeId>) {
        self.unreachable_peers = peers;
    }

    pub(super) fn suspect_links(&self) -> BTreeSet<Link> {
        self.suspect_links.links()
    }

    /// Slows probes, suspicion and gossip by this factor. See [`crate::LocalHealth`].
    pub(super) const fn set_multiplier(&mut self, multiplier: u32) {
        self.timer_multiplier = multiplier;
    }

    pub(super) fn gossip_port(&self) -> u16 {
        self.foca.identity().gossip_address.port()
    }

    /// Announces new addresses by renewing this node's identity.
    pub(super) fn set_addresses(&mut self, link_address: SocketAddr, gossip_address: SocketAddr) {
        let identity = self.foca.identity();
        if (identity.link_address, identity.gossip_address) == (link_address, gossip_address) {
            return;
        }

        let Some(renewed) = foca::Identity::renew(identity) else {
            return;
        };
        let new_identity = Identity {
            link_address,
            gossip_address,
            ..renewed
        };

        // The call fails only if the identity is unchanged.
        drop(self.foca.change_identity(new_identity, &mut self.foca_out));
        self.drain_foca_output();
        self.next_hello_at = self.now;
    }

    pub(super) fn set_keys(&mut self, keys: Keys) {
        self.cipher.set_keys(keys);
    }

    /// Handles an incoming packet.
    pub(super) fn handle_packet(
        &mut self,
        from: SocketAddr,
        packet: &mut [u8],
        now: Duration,
    ) -> Result<(), PacketError> {
        let (sender, boot, content) = match self.cipher.decrypt(packet, now) {
            Ok(decrypted) => decrypted,
            Err(error) => {
                if error == PacketError::Mirrored {
                    // An address in the list of seeds is this node's own.
                    let node_id = self.foca.identity().node;
                    self.remember_contact(from, node_id);
                }
                return Err(error);
            },
        };

        let content = wire::decode(content).map_err(|_error| PacketError::Content)?;
        match content {
            Content::Hello {
                sender: peer_identity,
                answer: wants_reply,
            } => {
                let is_sender = (peer_identity.node, peer_identity.boot) == (sender, boot);
                if !is_sender || wire::check(&peer_identity).is_err() {
                    return Err(PacketError::Content);
                }
                self.handle_hello(from, peer_identity, wants_reply);
            },
            Content::Suspects(links) => {
                for (link, seconds) in links {
                    self.suspect_links.insert(link, seconds, now);
                }
            },
            Content::Member {
                boot: target_boot, ..
            } if target_boot != self.foca.identity().boot.0 => {
                return Err(PacketError::Stale);
            },
            Content::Member { message, .. } => {
                let members = self.foca.iter_membership_state();
                let filtered = self.filter.filter(&message, (sender, boot), members, now)?;
                if filtered.has_dropped_reports {
                    self.effects.events.push((MembershipEvent::Doubted, sender));
                }

                let result = self.foca.handle_data(&filtered.message, &mut self.foca_out);
                self.drain_foca_output();
                result.map_err(|_error| PacketError::Content)?;
            },
        }
        Ok(())
    }

    /// Advances the clock and fires due timers.
    pub(super) fn advance(&mut self, now: Duration) {
        let elapsed = now.saturating_sub(self.now);
        self.now = now;
        if elapsed > PAUSE_THRESHOLD {
            let timers = std::mem::take(&mut self.timers);
            let postpone = |((due_at, n), timer)| ((due_at + elapsed, n), timer);
            self.timers = timers.into_iter().map(postpone).collect();
        }

        while let Some(entry) = self.timers.first_entry() {
            if entry.key().0 > now {
                break;
            }
            let timer = entry.remove();
            // An error only means that a probe was incomplete. foca recovers automatically.
            drop(self.foca.handle_timer(timer, &mut self.foca_out));
            self.drain_foca_output();
        }

        if now >= self.next_hello_at {
            self.next_hello_at = now + HELLO_INTERVAL;
            self.send_hello_to_missing();
            self.spread_suspects();
        }
    }

    /// The time of the next [`Self::advance`] call.
    pub(super) fn next_deadline(&self) -> Duration {
        let timer = self.timers.first_key_value().map(|((due, _), _)| *due);
        timer.map_or(self.next_hello_at, |due| due.min(self.next_hello_at))
    }

    /// Announces the departure, so that peers need not detect it.
    pub(super) fn leave(&mut self) {
        drop(self.foca.leave_cluster(&mut self.foca_out));
        self.drain_foca_output();
    }

    /// Takes the pending effects.
    pub(super) fn effects(&mut self) -> Effects {
        std::mem::take(&mut self.effects)
    }

    /// All known peers, ordered by ID.
    pub(super) fn members(&self) -> Vec<Member> {
        let state = self.foca.iter_membership_state();
        let mut members: Vec<_> = state.map(Member::from_foca).collect();
        members.sort_by_key(|member| member.node);
        members
    }

    fn spread_suspects(&mut self) {
        let node_id = self.foca.identity().node;
        let mut addresses = Vec::new();
        // Members that are down are not listed, so a dead node has no suspected links.
        for member in self.foca.iter_members().map(foca::Member::id) {
            addresses.push(member.gossip_address);
            if self.unreachable_peers.contains(&member.node) {
                self.suspect_links.insert(
                    Link::new(node_id, member.node),
                    LIFETIME_SECONDS,
                    self.now,
                );
            }
        }

        let reports = self.suspect_links.expire(self.now);
        if reports.is_empty() || addresses.is_empty() {
            return;
        }

        self.next_member = (self.next_member + FAN_OUT) % addresses.len();
        addresses.rotate_left(self.next_member);
        let content = Content::Suspects(reports);
        for address in addresses.into_iter().take(FAN_OUT) {
            self.send(address, &content);
        }
    }

    /// Sends a hello to contact addresses without a live member.
    fn send_hello_to_missing(&mut self) {
        let mut live_nodes = BTreeSet::from([self.foca.identity().node]);
        let mut live_addresses = BTreeSet::from([self.foca.identity().gossip_address]);
        let mut missing_addresses = self.contacts.clone();
        for member in self.foca.iter_membership_state() {
            if member.state() == foca::State::Down {
                missing_addresses.insert(member.id().gossip_address);
            } else {
                live_nodes.insert(member.id().node);
                live_addresses.insert(member.id().gossip_address);
            }
        }

        let contact_nodes = &self.contact_nodes;
        let is_live = |address: &SocketAddr| {
            contact_nodes
                .get(address)
                .is_some_and(|n| live_nodes.contains(n))
        };
        missing_addresses.retain(|address| !live_addresses.contains(address) && !is_live(address));

        let mut missing_addresses: Vec<SocketAddr> = missing_addresses.into_iter().collect();
        let start_index = self.hello_cursor % missing_addresses.len().max(1);
        missing_addresses.rotate_left(start_index);
        for address in missing_addresses.into_iter().take(HELLO_TARGETS_MAX) {
            self.hello_cursor = self.hello_cursor.wrapping_add(1);
            self.send_hello(address, true);
        }
    }

    fn send_hello(&mut self, to: SocketAddr, wants_reply: bool) {
        let identity = self.foca.identity().clone();
        self.send(
            to,
            &Content::Hello {
                sender: identity,
                answer: wants_reply,
            },
        );
    }

    /// Handles a hello. Announces this node to the sender unless the sender is known to be alive.
    fn handle_hello(&mut self, from: SocketAddr, peer_identity: Identity, wants_reply: bool) {
        self.remember_contact(from, peer_identity.node);
        if wants_reply {
            self.send_hello(from, false);
        }
        let is_live_match =
            |m: &foca::Member<Identity>| m.id() == &peer_identity && m.state() != foca::State::Down;
        let is_full = self.foca.iter_membership_state().len() >= MEMBERS_MAX;
        if !is_full && !self.foca.iter_membership_state().any(is_live_match) {
            drop(self.foca.announce(peer_identity, &mut self.foca_out));
            self.drain_foca_output();
        }
    }

    fn remember_contact(&mut self, address: SocketAddr, node: NodeId) {
        if self.contacts.contains(&address) {
            self.contact_nodes.insert(address, node);
        }
    }

    fn send(&mut self, to: SocketAddr, content: &Content) {
        let Ok(bytes) = wire::encode(content) else {
            return;
        };
        if let Some(packet) = self.cipher.encrypt(&bytes) {
            self.effects.packets.push((to, packet));
        }
    }

    /// Processes foca's pending packets, timers and notifications.
    fn drain_foca_output(&mut self) {
        while let Some((to, message)) = self.foca_out.to_send() {
            let content = Content::Member {
                boot: to.boot.0,
                message: message.into(),
            };
            self.send(to.gossip_address, &content);
        }

        while let Some((delay, timer)) = self.foca_out.to_schedule() {
            self.timer_count += 1;
            let due_at = self.now + delay * self.timer_multiplier;
            self.timers.insert((due_at, self.timer_count), timer);
        }

        while let Some(notification) = self.foca_out.to_notify() {
            self.handle_notification(&notification);
        }
    }

    fn handle_notification(&mut self, notification: &OwnedNotification<Identity>) {
        let event = match notification {
            OwnedNotification::MemberUp(id) => {
                self.filter.record_appearance(id.node, self.now);
                (MembershipEvent::Up, id.node)
            },
            OwnedNotification::MemberDown(id) => (MembershipEvent::Down, id.node),
            OwnedNotification::Rename(_, id) => (MembershipEvent::Again, id.node),
            OwnedNotification::Rejoin(id) => {
                // Peers that declared this node dead need its new identity.
                self.next_hello_at = self.now;
                (MembershipEvent::Renewed, id.node)
            },
            OwnedNotification::Active | OwnedNotification::Idle | OwnedNotification::Defunct => {
                return;
            },
        };
        self.effects.events.push(event);
    }
}
