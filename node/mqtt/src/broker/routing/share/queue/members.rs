//! The members of a group on this node, and the delivery of a leased message to one of them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::time::sleep;
use umbel_actors::ports::EvictReason;
use umbel_core::{
    ids::{ClientId, SessionEpoch, ShardId},
    message::{Message, Qos},
    policy::Compiled,
    share::{MemberReadiness, QueueOptions},
    topic::Filter,
};

use super::lease::Lease;
use crate::broker::{
    mailbox::{EnqueueResult, Eviction, Mailbox},
    peers::{
        PeerNotification,
        groups::{Leased, MemberCounts, ReturnReason},
        home::PacketLimit,
        routes::{RouteNotification, WireEvictReason},
    },
    receipts::Origin,
    retry::RetryPolicy,
    routing::{Routing, router::Receiver, routes::Envelope, share::offer::LocalOffer},
    ticket::{Outcome, Pending, start},
};

/// Delay before a bound message returns to the queue, which offers it to the same shard again.
const HAND_OVER_RETRY_DELAY: Duration = Duration::from_millis(200);

/// A connected member, as it was at the start of a round.
#[derive(Clone)]
pub(super) struct Member {
    pub(super) receiver: Receiver,
    is_eligible: bool,
    pub(super) epoch: SessionEpoch,
    policy: Option<Arc<Compiled>>,
    packet_limit: Option<PacketLimit>,
    /// Number of further messages that fit into its window.
    pub(super) room: usize,
}

impl Member {
    pub(super) fn mailbox(&self) -> &Arc<Mailbox> {
        &self.receiver.mailbox
    }

    /// Returns the reason why the member cannot receive a message, if there is one.
    fn refusal(&self, message: &Arc<Message>) -> Option<ReturnReason> {
        let policy = self.policy.as_ref();
        if policy.is_some_and(|policy| !policy.may_receive(&message.topic)) {
            return Some(ReturnReason::Denied);
        }
        let limit = self.packet_limit?;
        let delivery = Routing::delivery_for(message, self.receiver.clone());
        delivery.exceeds(limit).then_some(ReturnReason::TooLarge)
    }

    /// Returns whether the session must store the message before it sends it.
    pub(super) fn needs_row(&self, message: &Message) -> bool {
        self.mailbox().is_durable() && message.qos.min(self.receiver.qos) == Qos::ExactlyOnce
    }

    /// Returns whether the member refuses the same messages as it did before.
    pub(super) fn is_unchanged(&self, earlier: &Self) -> bool {
        let address = |member: &Self| member.policy.as_ref().map(Arc::as_ptr);
        self.epoch == earlier.epoch
            && self.packet_limit == earlier.packet_limit
            && address(self) == address(earlier)
    }
}

pub(super) struct Members {
    pub(super) connected: Vec<Member>,
    offline_count: usize,
    /// The search for the next message's member starts here.
    next_index: usize,
}

pub(super) enum Choice {
    Member(Member),
    /// A member can receive the message when it has room.
    Later,
    Return(ReturnReason),
}

impl Members {
    /// `reserved` has the number of messages that are on their way to each member.
    pub(super) fn read(
        routing: &Routing,
        filter: &Filter,
        options: Option<QueueOptions>,
        reserved: &BTreeMap<&ClientId, usize>,
    ) -> Self {
        let receivers = routing
            .router
            .members(filter, |_| true, MemberReadiness::Offline);
        let member_count = receivers.len();

        let queues = routing.queues.upgrade();
        let mut connected = Vec::new();
        for mut receiver in receivers {
            let mailbox = Arc::clone(&receiver.mailbox);
            if !mailbox.is_connected() {
                continue;
            }
            if options.is_some_and(|options| options.takes_messages_back()) {
                receiver.qos = receiver.qos.min(Qos::AtLeastOnce);
            }
            // A configured queue deletes a message only for an acknowledgment.
            let is_eligible = options.is_none() || receiver.qos > Qos::AtMostOnce;
            let may_push = !mailbox.is_durable()
                || queues
                    .as_ref()
                    .is_some_and(|queues| queues.has_stored_generation(mailbox.shard()));
            let state = mailbox.lock();
            let room = if is_eligible && may_push {
                state.lease_room(&routing.common.queue_limits)
            } else {
                0
            };
            let reserved_count = reserved.get(mailbox.client()).copied().unwrap_or_default();
            connected.push(Member {
                receiver,
                is_eligible,
                epoch: mailbox.epoch(),
                policy: state.policy.clone(),
                packet_limit: state.packet_limit(),
                room: room.saturating_sub(reserved_count),
            });
        }

        Self {
            offline_count: member_count - connected.len(),
            connected,
            next_index: 0,
        }
    }

    pub(super) const fn counts(&self) -> MemberCounts {
        MemberCounts {
            connected: self.connected.len(),
            offline: self.offline_count,
        }
    }

    pub(super) fn room(&self) -> usize {
        self.connected.iter().map(|member| member.room).sum()
    }

    /// Chooses the next member with room, and takes one place of its window.
    pub(super) fn choose(&mut self, leased: &Leased) -> Choice {
        let mut choice = Choice::Return(ReturnReason::Unused);
        let member_count = self.connected.len();
        for index in (0..member_count).map(|offset| (self.next_index + offset) % member_count) {
            let Some(member) = self.connected.get_mut(index) else {
                continue;
            };
            let is_in_shard =
                |shard: ShardId| member.mailbox().is_durable() && member.mailbox().shard() == shard;
            if !member.is_eligible || !leased.bound_to.is_none_or(is_in_shard) {
                continue;
            }

            match (member.refusal(&leased.message), &choice) {
                (None, _) if member.room > 0 => {
                    member.room -= 1;
                    let member = member.clone();
                    self.next_index = index + 1;
                    return Choice::Member(member);
                },
                (None, _) => choice = Choice::Later,
                (Some(_), Choice::Later | Choice::Return(ReturnReason::TooLarge)) => {},
                (Some(reason), Choice::Return(_) | Choice::Member(_)) => {
                    choice = Choice::Return(reason);
                },
            }
        }
        choice
    }
}

impl Routing {
    /// Queues a message in a member's memory.
    pub(super) fn deliver_leased(&self, message: &Arc<Message>, member: Member, lease: &Lease) {
        let mailbox = Arc::clone(member.mailbox());
        let mut delivery = Self::delivery_for(message, member.receiver);
        let expects_ack = delivery.qos > Qos::AtMostOnce;
        if let Some(share) = &mut delivery.share {
            share.lease = expects_ack.then(|| lease.clone());
        }

        match self.batch(RetryPolicy::Never).offer(&mailbox, delivery) {
            EnqueueResult::Queued { .. } if expects_ack => {},
            EnqueueResult::Queued { .. } => lease.acknowledge(),
            EnqueueResult::ToStore { .. }
            | EnqueueResult::Duplicate(_)
            | EnqueueResult::Full
            | EnqueueResult::Absent => drop(lease.give_back()),
        }
    }

    /// Returns whether a shard has stored a bound message, or `None` if this node cannot know that.
    pub(super) fn has_bound_message(&self, shard: ShardId, origin: Origin) -> Option<bool> {
        // The receipts are complete only while the shard is served.
        let is_served = || self.is_served(&self.routes.loaded_shards(), shard);
        let was_served = is_served();
        let is_stored = self.common.receipts.is_stored(shard, origin)?;
        (was_served && is_served()).then_some(is_stored)
    }

    /// Stores a bound message in a member's session, which then takes over from the queue.
    pub(super) fn hand_over(
        self: &Arc<Self>,
        message: &Arc<Message>,
        origin: Origin,
        member: Member,
        lease: Lease,
    ) {
        let envelope = Envelope {
            id: origin.id,
            ..self.new_envelope(message, RetryPolicy::Never)
        };
        let commit = match self.offer_to_member(origin.gateway, &envelope, member.receiver) {
            LocalOffer::Accepted(_, commit) => commit,
            LocalOffer::Full | LocalOffer::NoMember | LocalOffer::Denied | LocalOffer::TooLarge => {
                Pending::Ready(Outcome::Unavailable)
            },
        };
        end_lease_after(commit, lease);
    }

    /// Closes the connection of a member, wherever it is.
    pub(super) fn disconnect_member(&self, client: &ClientId, epoch: SessionEpoch) {
        let eviction = Eviction::Requested {
            reason: EvictReason::Administrative,
            prevent_will: false,
            end_session: false,
        };
        let connection = self.connected.get(client);
        if connection.is_some_and(|connection| connection.evict(epoch, eviction)) {
            return;
        }

        let notification = PeerNotification::Routes(RouteNotification::Evict {
            client: client.clone(),
            epoch,
            reason: WireEvictReason::Administrative,
        });
        // If this is lost, the next timeout repeats it.
        let gateway = self.gateway_of(client);
        if let Some(node) = gateway.filter(|node| *node != self.common.nodes.me()) {
            drop(self.common.peers.notify(node, notification));
        }
    }
}

/// Acknowledges the lease of a bound message if `commit` succeeds, and otherwise returns the message.
pub(super) fn end_lease_after(commit: Pending, lease: Lease) {
    drop(start(Box::pin(async move {
        if commit.outcome().await.is_done() {
            lease.acknowledge();
        } else {
            sleep(HAND_OVER_RETRY_DELAY).await;
            lease.give_back();
        }
        Outcome::Done
    })));
}
