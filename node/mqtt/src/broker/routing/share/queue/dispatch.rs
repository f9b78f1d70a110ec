//! The owner's side of consumers: invites them, applies their reports and leases messages to them.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
    time::Duration,
};

use tokio::time::Instant;
use umbel_core::{
    ids::{NodeId, ShardId},
    message::Message,
    topic::Filter,
};

use super::{
    leases::Fate,
    owner::{QueueOwner, Responder},
    store::decode,
};
use crate::broker::{
    mailbox::Mailbox,
    metrics::{self, DropReason, DuplicateCause},
    peers::{
        groups::{
            DeadLetterReason, Fetch, GroupNotification, GroupResponse, Leased, ReturnReason,
            Section,
        },
        routes::{Dest, MessageId},
    },
    routing::Routing,
};

/// Time without a request after which a consumer loses its messages.
const CONSUMER_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which the first deliveries wait for the invited nodes. Their members get a fair share,
/// and keep the messages that they hold from the previous owner.
const INVITATION_TIMEOUT: Duration = Duration::from_secs(1);
/// Time after which an empty queue closes its consumers.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Size at which a response takes no further message.
const RESPONSE_BYTES: usize = 512 * 1024;
/// Rows that are read ahead.
const PAGE: usize = 64;
const EXPIRED_PER_ROUND: usize = 4_096;
/// Messages that wait for an offline member because no connected one can receive them. The oldest
/// of any further ones become dead letters.
const REFUSED_MAX: usize = 10_000;

struct Link {
    last_request: MessageId,
    seen_at: Instant,
    /// The messages of the next response.
    outbox: Vec<Leased>,
    outbox_bytes: usize,
    responder: Option<Responder>,
}

#[derive(Default)]
pub(super) struct Consumers {
    links: BTreeMap<NodeId, Link>,
    /// The invited nodes that the first deliveries wait for, and the end of that wait.
    awaited: Option<(BTreeSet<NodeId>, Instant)>,
    /// The last time at which the queue had a message.
    used_at: Option<Instant>,
    /// Rows that were read and not leased.
    page: BTreeMap<u64, Vec<u8>>,
    highest_read: u64,
}

impl Consumers {
    pub(super) fn is_active(&self) -> bool {
        !self.links.is_empty() || self.awaited.is_some()
    }
}

impl QueueOwner {
    pub(super) fn on_fetch(
        &mut self,
        routing: &Routing,
        node: NodeId,
        fetch: Fetch,
        responder: Responder,
    ) {
        let link = self.consumers.links.get(&node);
        let is_outdated = link.is_some_and(|link| link.last_request >= fetch.id);
        if is_outdated || link.is_none() && fetch.held.is_none() {
            return drop(responder.send(Ok(GroupResponse::Resync)));
        }
        if !self.consumers.is_active() {
            self.invite(routing);
        }
        if let Some((nodes, _)) = &mut self.consumers.awaited {
            nodes.remove(&node);
        }

        let end = self.header.next_sequence;
        for sequence in fetch
            .acknowledged
            .into_iter()
            .filter(|sequence| *sequence < end)
        {
            self.leases.finish(sequence, Fate::Acknowledged);
        }
        for (sequence, reason) in fetch.returned {
            self.take_back(node, sequence, reason);
        }

        let previous = self.consumers.links.remove(&node);
        let mut link = Link {
            last_request: fetch.id,
            seen_at: Instant::now(),
            outbox: Vec::new(),
            outbox_bytes: 0,
            responder: Some(responder),
        };
        if let Some(held) = fetch.held {
            self.leases
                .resync(node, held.into_iter().filter(|sequence| *sequence < end));
        } else if let Some(previous) = previous {
            link.outbox = previous.outbox;
            link.outbox_bytes = previous.outbox_bytes;
        }

        let credit = fetch.credit.saturating_sub(link.outbox.len());
        self.leases.set_demand(node, credit, fetch.members);
        self.consumers.links.insert(node, link);
    }

    fn take_back(&mut self, node: NodeId, sequence: u64, reason: ReturnReason) {
        let Some(failure_count) = self.leases.take_back(node, sequence, reason) else {
            return;
        };
        let max_deliveries = self.header.options().max_deliveries;
        if reason == ReturnReason::Failed
            && max_deliveries.is_some_and(|max| failure_count >= max.get())
        {
            self.leases
                .finish(sequence, Fate::DeadLetter(DeadLetterReason::MaxDeliveries));
        } else if reason.follows_delivery() {
            self.counters.redelivered += 1;
        }
    }

    /// Leases messages to the consumers that have room, and responds to their requests.
    pub(super) fn dispatch(&mut self, routing: &Routing) {
        for (sequence, shard) in self.leases.bound_messages() {
            let node = routing.node_of(Dest::Shard(shard));
            if let Some(node) = node.filter(|node| self.has_room(*node)) {
                self.lease_stored(routing, node, sequence, Some(shard));
            }
        }

        let consumers = &mut self.consumers;
        consumers
            .awaited
            .take_if(|(nodes, until)| nodes.is_empty() || Instant::now() >= *until);
        if consumers.awaited.is_none() {
            self.lease_to_consumers(routing);
        }
        self.respond();
    }

    fn has_room(&self, node: NodeId) -> bool {
        let link = self.consumers.links.get(&node);
        link.is_some_and(|link| link.outbox_bytes < RESPONSE_BYTES)
    }

    fn lease_to_consumers(&mut self, routing: &Routing) {
        let finished_count = self.leases.finished.len();
        let mut exhausted = Vec::new();
        while let Some(node) = self
            .leases
            .next_consumer(|node| !exhausted.contains(&node) && self.has_room(node))
        {
            if let Some(sequence) = self.leases.take_candidate(node) {
                self.lease_stored(routing, node, sequence, None);
            } else if self.leases.returned_count() < 2 * REFUSED_MAX
                && let Some((sequence, row)) = self.next_unread()
            {
                self.lease(routing, node, sequence, &row, None);
            } else {
                exhausted.push(node);
            }
            // Expired messages use no credit. The commit of their deletion starts the next round.
            if self.leases.finished.len() > finished_count + EXPIRED_PER_ROUND {
                return;
            }
        }
    }

    /// Returns the oldest row that no consumer has had.
    fn next_unread(&mut self) -> Option<(u64, Vec<u8>)> {
        let end = self.header.next_sequence;
        let consumers = &mut self.consumers;
        loop {
            while let Some((sequence, row)) = consumers.page.pop_first() {
                if !self.leases.is_known(sequence) {
                    return Some((sequence, row));
                }
            }
            if consumers.highest_read + 1 >= end {
                return None;
            }

            let page = self
                .store
                .scan(Section::Backlog, consumers.highest_read, PAGE);
            let mut page = page
                .inspect_err(|error| tracing::warn!(%error, "cannot read queued messages"))
                .ok()?;
            // Later rows belong to the commit in flight.
            page.retain(|(sequence, _)| *sequence < end);
            consumers.highest_read = match page.last() {
                Some((last_sequence, _)) if page.len() == PAGE => *last_sequence,
                Some(_) | None => end - 1,
            };
            consumers.page.extend(page);
        }
    }

    fn lease_stored(
        &mut self,
        routing: &Routing,
        node: NodeId,
        sequence: u64,
        bound_to: Option<ShardId>,
    ) {
        match self.store.get(Section::Backlog, sequence) {
            Ok(Some(row)) => self.lease(routing, node, sequence, &row, bound_to),
            Ok(None) => self.forget(sequence),
            Err(error) => {
                tracing::warn!(%error, "cannot read a queued message");
                // The consumer's resync makes the message a candidate again.
                self.remove_consumer(node);
            },
        }
    }

    fn lease(
        &mut self,
        routing: &Routing,
        node: NodeId,
        sequence: u64,
        row: &[u8],
        bound_to: Option<ShardId>,
    ) {
        let Ok(message) = decode::<Message>(row) else {
            return self
                .leases
                .finish(sequence, Fate::Dropped(DropReason::Unreadable));
        };
        if routing.common.current_moment().has_expired(&message) {
            return self
                .leases
                .finish(sequence, Fate::Dropped(DropReason::Expired));
        }

        self.leases.lease(node, sequence);
        if bound_to.is_none() {
            self.leases.charge(node);
        }
        if let Some(link) = self.consumers.links.get_mut(&node) {
            link.outbox_bytes += row.len();
            link.outbox.push(Leased {
                sequence,
                message: Arc::new(message),
                bound_to,
                is_redelivery: self.leases.is_redelivery(sequence),
            });
        }
    }

    /// Forgets a message whose row is gone.
    pub(super) fn forget(&mut self, sequence: u64) {
        self.leases.forget(sequence);
        self.consumers.page.remove(&sequence);
    }

    fn respond(&mut self) {
        let options = self.header.options;
        for link in self.consumers.links.values_mut() {
            let Some(responder) = link.responder.take_if(|_| !link.outbox.is_empty()) else {
                continue;
            };
            let response = GroupResponse::Fetched {
                messages: mem::take(&mut link.outbox),
                options,
            };
            match responder.send(Ok(response)) {
                // The request has timed out. The next one gets the messages.
                Err(Ok(GroupResponse::Fetched { messages, .. })) => link.outbox = messages,
                Ok(()) | Err(_) => link.outbox_bytes = 0,
            }
        }
    }

    pub(super) fn on_new_messages(&mut self, routing: &Routing) {
        self.consumers.used_at = Some(Instant::now());
        if !self.consumers.is_active() {
            self.invite(routing);
        }
    }

    /// Invites the nodes that have connected members or bound messages.
    fn invite(&mut self, routing: &Routing) {
        let filter = &self.store.filter;
        let member_nodes = routing.member_nodes(filter).into_iter();
        let mut nodes: BTreeSet<_> = member_nodes
            .filter_map(|(node, is_connected)| node.filter(|_| is_connected))
            .collect();
        let bound_messages = self.leases.bound_messages().into_iter();
        nodes.extend(bound_messages.filter_map(|(_, shard)| routing.node_of(Dest::Shard(shard))));

        nodes.retain(|node| {
            let invitation = GroupNotification::Invite(filter.as_str().to_owned());
            !self.consumers.links.contains_key(node) && routing.notify_groups(*node, invitation)
        });
        if !self.consumers.is_active() && !nodes.is_empty() {
            self.consumers.awaited = Some((nodes, Instant::now() + INVITATION_TIMEOUT));
        }
    }

    /// Removes the consumers that have failed or have no work, and invites the missing ones.
    pub(super) fn check_consumers(&mut self, routing: &Routing) {
        if self.header.backlog.messages > 0 {
            self.consumers.used_at = Some(Instant::now());
        }
        let used_at = self.consumers.used_at;
        let is_idle = !self.is_stored || used_at.is_none_or(|at| at.elapsed() >= IDLE_TIMEOUT);
        let time_limit = routing.common.config.timeout_scale.apply(CONSUMER_TIMEOUT);

        let links = self.consumers.links.iter();
        let ended = links.filter(|(node, link)| {
            let is_alive = **node == routing.common.nodes.me()
                || routing.is_alive(**node, link.last_request.boot);
            let has_members = self
                .leases
                .members(**node)
                .is_some_and(|members| members.connected > 0);
            let has_work = has_members && !is_idle || self.leases.held_count(**node) > 0;
            !is_alive || !has_work || link.seen_at.elapsed() >= time_limit
        });
        for node in ended.map(|(node, _)| *node).collect::<Vec<_>>() {
            self.remove_consumer(node);
        }

        if !is_idle && (self.consumers.is_active() || self.header.backlog.messages > 0) {
            self.invite(routing);
        }
        self.settle_refused(routing);
    }

    fn remove_consumer(&mut self, node: NodeId) {
        let held_count = self.leases.held_count(node);
        self.counters.redelivered += held_count as u64;
        metrics::possible_duplicates(DuplicateCause::MemberLost, held_count);
        self.leases.remove_consumer(node);

        let link = self.consumers.links.remove(&node);
        if let Some(responder) = link.and_then(|link| link.responder) {
            drop(responder.send(Ok(GroupResponse::Closed)));
        }
    }

    /// Ends the messages that no member can receive. They wait while a persistent member is offline, or none exists.
    ///
    /// Members that may read only a part of their filter must not fill the queue with dead letters. Unless
    /// it is configured, it therefore drops these messages once its dead letters use half of its limit.
    fn settle_refused(&mut self, routing: &Routing) {
        let refused = self.leases.refused_messages();
        if refused.is_empty() {
            return;
        }

        let is_fully_connected = |node: &Option<NodeId>| {
            let members = node.and_then(|node| self.leases.members(node));
            members.is_some_and(|members| members.connected > 0 && members.offline == 0)
        };
        let is_table_complete = routing.routes.table().is_complete();
        let member_nodes = routing.member_nodes(&self.store.filter);
        if is_table_complete
            && routing.is_queued(&self.store.filter)
            && member_nodes.keys().all(is_fully_connected)
        {
            let keeps_dead_letters = self.header.options.is_some()
                || self.header.dead_letters.bytes < self.max_bytes(routing) / 2;
            for (sequence, reason) in refused {
                let fate = if keeps_dead_letters {
                    dead_letter(reason)
                } else {
                    Fate::Dropped(reason)
                };
                self.leases.finish(sequence, fate);
            }
        } else {
            for (sequence, reason) in refused.into_iter().rev().skip(REFUSED_MAX) {
                self.leases.finish(sequence, dead_letter(reason));
            }
        }
    }
}

fn dead_letter(refusal: DropReason) -> Fate {
    Fate::DeadLetter(if refusal == DropReason::TooLarge {
        DeadLetterReason::TooLarge
    } else {
        DeadLetterReason::NotAuthorized
    })
}

impl Routing {
    /// Returns the nodes with members, and whether each has a connected one. `None` stands for the
    /// shards without an owner.
    fn member_nodes(&self, filter: &Filter) -> BTreeMap<Option<NodeId>, bool> {
        let remote: Vec<_> = self.routes.table().members(filter).collect();
        let mut nodes = BTreeMap::new();
        for (dest, connected_count) in remote {
            *nodes.entry(self.node_of(dest)).or_default() |= connected_count > 0;
        }
        if let Some(connected_count) = self.router.count_members(filter, Mailbox::is_connected) {
            *nodes.entry(Some(self.common.nodes.me())).or_default() |= connected_count > 0;
        }
        nodes
    }
}
