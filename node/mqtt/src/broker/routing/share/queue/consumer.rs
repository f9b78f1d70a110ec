//! The task that fetches the messages of one queue for the members on this node.
//!
//! A request reports only changes. After any failure, the consumer lists all messages that it holds
//! and repeats its recent acknowledgments. That repairs a lost request, a lost response and a change
//! of the owner alike.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::time::{Instant, sleep, timeout};
use umbel_core::{
    ids::{ClientId, SessionEpoch, ShardId},
    share::QueueOptions,
    supervision::critical,
    topic::{Filter, Limits},
};

use super::{
    lease::{Lease, LeaseEnd, LeaseEnds},
    members::{Choice, Member, Members, end_lease_after},
};
use crate::broker::{
    mailbox::Mailbox,
    peers::groups::{Fetch, GroupRequest, GroupResponse, Leased, ReturnReason},
    receipts::Origin,
    retry::RetryPolicy,
    routing::Routing,
    ticket::{Outcome, Pending},
};

/// Maximum delay of an acknowledgment, and of noticing a member with new room.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum time between two requests.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which a message waits for a member with room, and a member's place for a binding.
const PLACEMENT_TIMEOUT: Duration = Duration::from_millis(500);
/// Time in which an owner is expected to commit an acknowledgment.
const ACK_RETENTION: Duration = Duration::from_secs(2);

/// One connection of a member.
type Connection = (ClientId, SessionEpoch);

/// The unacknowledged messages of a connection.
struct Window {
    session: Arc<Mailbox>,
    /// In the order of their delivery.
    sequences: VecDeque<u64>,
    /// The session's oldest unacknowledged message, which may not come from this queue.
    session_head: Option<u64>,
    /// The last time at which the client acknowledged that message, or the first of `sequences`.
    progressed_at: Instant,
    /// The oldest message at the time when the connection lost its messages.
    failed: Option<u64>,
}

struct Consumer {
    filter: Filter,
    lease_ends: Arc<LeaseEnds>,
    /// The owner's list of this consumer's messages is correct.
    is_in_sync: bool,
    requested_at: Instant,
    /// Set once a response has shown that the queue is configured.
    options: Option<QueueOptions>,
    /// Messages that no member has yet, with the time of their arrival.
    unplaced: VecDeque<(Leased, Instant)>,
    /// The messages with a lease. One that is being handed over has no connection.
    held: BTreeMap<u64, Option<Connection>>,
    windows: BTreeMap<Connection, Window>,
    /// The members that wait for the binding of a message.
    reservations: BTreeMap<u64, (ClientId, Instant)>,
    acknowledged: Vec<u64>,
    returned: Vec<(u64, ReturnReason)>,
    /// Acknowledgments that the owner may not have committed.
    recent_acks: VecDeque<(Instant, Vec<u64>)>,
    /// The members at the first refusal since the last resync.
    refusing_members: Option<BTreeMap<ClientId, Member>>,
}

impl Routing {
    /// Starts the consumer of a queue, unless it is running.
    pub(super) fn start_consumer(&self, filter: &str) {
        let Ok(filter) = Filter::parse(filter, &Limits::default()) else {
            return;
        };
        if !self.group_queues.consumers.lock().insert(filter.clone()) {
            return;
        }

        let routing = Weak::clone(&self.weak_self);
        tokio::spawn(critical("group_consumer", async move {
            let mut consumer = Consumer::new(filter);
            while let Some(routing) = routing.upgrade() {
                if !consumer.run_round(&routing).await {
                    routing
                        .group_queues
                        .consumers
                        .lock()
                        .remove(&consumer.filter);
                    return;
                }
            }
        }));
    }
}

impl Consumer {
    fn new(filter: Filter) -> Self {
        Self {
            filter,
            lease_ends: Arc::default(),
            is_in_sync: false,
            requested_at: Instant::now(),
            options: None,
            unplaced: VecDeque::new(),
            held: BTreeMap::new(),
            windows: BTreeMap::new(),
            reservations: BTreeMap::new(),
            acknowledged: Vec::new(),
            returned: Vec::new(),
            recent_acks: VecDeque::new(),
            refusing_members: None,
        }
    }

    /// Delivers the fetched messages, and fetches more. Returns false when the consumer ends.
    async fn run_round(&mut self, routing: &Arc<Routing>) -> bool {
        self.collect_lease_ends(routing);
        self.disconnect_overdue(routing);
        let members = self.place_messages(routing);
        self.collect_lease_ends(routing);

        let credit = members.room().saturating_sub(self.unplaced.len());
        let has_news = !self.acknowledged.is_empty() || !self.returned.is_empty();
        let expects_messages = credit > 0 || !self.reservations.is_empty();
        let is_due = !self.is_in_sync || self.requested_at.elapsed() >= HEARTBEAT_INTERVAL;
        let has_members = !members.connected.is_empty();
        if !has_news && !expects_messages && !is_due && (has_members || self.holds_messages()) {
            drop(timeout(POLL_INTERVAL, self.lease_ends.signal.notified()).await);
            return true;
        }

        let wait = if !expects_messages && has_members {
            Duration::ZERO
        } else if self.holds_messages() || !self.reservations.is_empty() {
            POLL_INTERVAL
        } else {
            HEARTBEAT_INTERVAL
        };
        let fetch = self.build_fetch(routing, credit, &members, wait);
        drop(members);

        let filter = self.filter.as_str();
        let request = GroupRequest::Fetch(filter.to_owned(), fetch);
        match routing.call_queue(filter, request).await {
            Ok(GroupResponse::Fetched { messages, options }) => {
                self.options = options;
                self.accept(messages);
            },
            Ok(GroupResponse::Empty) => self.accept(Vec::new()),
            Ok(GroupResponse::Closed) => return false,
            Ok(GroupResponse::Resync) if self.is_in_sync => self.is_in_sync = false,
            Ok(_) | Err(_) => {
                self.is_in_sync = false;
                sleep(POLL_INTERVAL).await;
                let has_acks =
                    !self.recent_acks.is_empty() && !routing.shared_backups.is_stopping();
                return has_members || has_acks || self.holds_messages();
            },
        }
        true
    }

    fn holds_messages(&self) -> bool {
        !self.held.is_empty() || !self.unplaced.is_empty()
    }

    fn build_fetch(
        &mut self,
        routing: &Routing,
        credit: usize,
        members: &Members,
        wait: Duration,
    ) -> Fetch {
        let mut acknowledged = mem::take(&mut self.acknowledged);
        let mut held = None;
        if !self.is_in_sync {
            acknowledged.extend(self.recent_acks.drain(..).flat_map(|(_, acks)| acks));
            let unplaced = self.unplaced.iter().map(|(leased, _)| leased.sequence);
            held = Some(self.held.keys().copied().chain(unplaced).collect());
            self.refusing_members = None;
        }

        self.requested_at = Instant::now();
        if !acknowledged.is_empty() {
            self.recent_acks
                .push_back((self.requested_at, acknowledged.clone()));
        }
        Fetch {
            id: routing.routes.next_message_id(RetryPolicy::Never),
            held,
            acknowledged,
            returned: mem::take(&mut self.returned),
            credit,
            members: members.counts(),
            wait,
        }
    }

    fn accept(&mut self, messages: Vec<Leased>) {
        self.is_in_sync = true;
        let is_old = |(sent_at, _): &mut (Instant, _)| sent_at.elapsed() >= ACK_RETENTION;
        while self.recent_acks.pop_front_if(is_old).is_some() {}

        for leased in messages {
            self.reservations.remove(&leased.sequence);
            // The owner may have given the message to another consumer, and got it back.
            if !self.held.contains_key(&leased.sequence) {
                self.unplaced.push_back((leased, Instant::now()));
            }
        }
    }

    fn collect_lease_ends(&mut self, routing: &Routing) {
        for (sequence, end) in self.lease_ends.take() {
            let connection = self.held.remove(&sequence).flatten();
            // A session that has moved away loses its leases through no fault of the member.
            let window = connection
                .as_ref()
                .and_then(|connection| self.windows.get(connection));
            let shard = window
                .filter(|window| end == LeaseEnd::Dropped && window.session.is_durable())
                .map(|window| window.session.shard());
            let has_moved = shard
                .is_some_and(|shard| !routing.is_served(&routing.routes.loaded_shards(), shard));
            let is_oldest = connection
                .is_some_and(|connection| self.remove_from_window(&connection, sequence, end));
            let reason = match end {
                LeaseEnd::Acknowledged => {
                    self.acknowledged.push(sequence);
                    continue;
                },
                LeaseEnd::Unused => ReturnReason::Unused,
                // Clients acknowledge in order, so only the oldest message can have stopped the member.
                LeaseEnd::Dropped if is_oldest && !has_moved => ReturnReason::Failed,
                LeaseEnd::Dropped => ReturnReason::Unacknowledged,
            };
            self.returned.push((sequence, reason));
        }
    }

    /// Returns whether the message was the oldest when its connection lost its messages.
    fn remove_from_window(
        &mut self,
        connection: &Connection,
        sequence: u64,
        end: LeaseEnd,
    ) -> bool {
        let Some(window) = self.windows.get_mut(connection) else {
            return false;
        };
        let oldest = window.sequences.front().copied();
        if end == LeaseEnd::Dropped {
            window.failed = window.failed.or(oldest);
        }
        if oldest == Some(sequence) {
            window.progressed_at = Instant::now();
        }
        if let Some(index) = window.sequences.iter().position(|held| *held == sequence) {
            window.sequences.remove(index);
        }

        let is_oldest = window.failed == Some(sequence);
        if window.sequences.is_empty() {
            self.windows.remove(connection);
        }
        is_oldest
    }

    /// MQTT cannot take a message back from an open connection.
    fn disconnect_overdue(&mut self, routing: &Routing) {
        let Some(ack_timeout) = self.options.and_then(|options| options.ack_timeout) else {
            return;
        };
        for ((client, epoch), window) in &mut self.windows {
            // A message must not time out while the client works on the ones ahead of it.
            let mut state = window.session.lock();
            let head = state
                .outbound_if_any()
                .and_then(|outbound| outbound.first_inflight());
            drop(state);
            if mem::replace(&mut window.session_head, head) != head {
                window.progressed_at = Instant::now();
            }

            if window.progressed_at.elapsed() >= ack_timeout {
                window.progressed_at = Instant::now();
                tracing::warn!(%client, filter = self.filter.as_str(), "disconnecting a member of a shared subscription: it did not acknowledge a message in time");
                routing.disconnect_member(client, *epoch);
            }
        }
    }

    /// Gives the fetched messages to members. Returns the members with their remaining room.
    fn place_messages(&mut self, routing: &Arc<Routing>) -> Members {
        self.reservations
            .retain(|_, (_, reserved_at)| reserved_at.elapsed() < PLACEMENT_TIMEOUT);
        let mut reserved = BTreeMap::new();
        for (client, _) in self.reservations.values() {
            *reserved.entry(client).or_default() += 1;
        }
        let mut members = Members::read(routing, &self.filter, self.options, &reserved);

        if let Some(refusing_members) = &self.refusing_members {
            let is_unchanged = |member: &Member| {
                let earlier = refusing_members.get(member.mailbox().client());
                earlier.is_some_and(|earlier| member.is_unchanged(earlier))
            };
            self.is_in_sync &= members.connected.iter().all(is_unchanged);
        }

        for (leased, arrived_at) in mem::take(&mut self.unplaced) {
            if let Some(shard) = leased.bound_to {
                self.place_bound(routing, &mut members, &leased, shard);
                continue;
            }
            match members.choose(&leased) {
                Choice::Member(member) => self.deliver(routing, &leased, member),
                Choice::Later if arrived_at.elapsed() < PLACEMENT_TIMEOUT => {
                    self.unplaced.push_back((leased, arrived_at));
                },
                Choice::Later | Choice::Return(ReturnReason::Unused) => {
                    self.returned.push((leased.sequence, ReturnReason::Unused));
                },
                Choice::Return(refusal) => {
                    self.refusing_members.get_or_insert_with(|| {
                        let connected = members.connected.iter().cloned();
                        connected
                            .map(|member| (member.mailbox().client().clone(), member))
                            .collect()
                    });
                    self.returned.push((leased.sequence, refusal));
                },
            }
        }
        members
    }

    fn deliver(&mut self, routing: &Routing, leased: &Leased, member: Member) {
        let sequence = leased.sequence;
        let client = member.mailbox().client().clone();
        if member.needs_row(&leased.message) {
            self.reservations.insert(sequence, (client, Instant::now()));
            self.returned
                .push((sequence, ReturnReason::Bind(member.mailbox().shard())));
            return;
        }

        let connection = (client, member.epoch);
        let window = self
            .windows
            .entry(connection.clone())
            .or_insert_with(|| Window {
                session: Arc::clone(member.mailbox()),
                sequences: VecDeque::new(),
                session_head: None,
                progressed_at: Instant::now(),
                failed: None,
            });
        window.sequences.push_back(sequence);
        let lease = self.hold(leased, Some(connection));
        routing.deliver_leased(&leased.message, member, &lease);
    }

    fn place_bound(
        &mut self,
        routing: &Arc<Routing>,
        members: &mut Members,
        leased: &Leased,
        shard: ShardId,
    ) {
        let sequence = leased.sequence;
        let origin = Origin::for_group(&leased.message, &self.filter, sequence);
        let outcome = match routing.has_bound_message(shard, origin) {
            Some(true) => Outcome::Done,
            None => Outcome::Unavailable,
            Some(false) => {
                return match members.choose(leased) {
                    Choice::Member(member) => {
                        routing.hand_over(&leased.message, origin, member, self.hold(leased, None));
                    },
                    Choice::Later | Choice::Return(_) => {
                        self.returned.push((sequence, ReturnReason::Unbind));
                    },
                };
            },
        };
        end_lease_after(Pending::Ready(outcome), self.hold(leased, None));
    }

    fn hold(&mut self, leased: &Leased, connection: Option<Connection>) -> Lease {
        self.held.insert(leased.sequence, connection);
        Lease::new(leased, &self.lease_ends)
    }
}
