//! RPCs for the queues of shared subscriptions. Since release 0.5.
//!
//! The owner of the filter's shard holds the queue. Each `String` in a request is the filter.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use umbel_core::{
    ids::{ClientId, ShardId},
    message::Message,
    share::{QueueOptions, QueueStatus},
};

use super::routes::MessageId;

const NAMED_MEMBERS_MAX: usize = 32;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum GroupRequest {
    /// Stores a message. The ID deduplicates retries.
    Append(String, MessageId, Arc<Message>),
    Fetch(String, Fetch),
    Command(String, Command),
    /// Lists the receiver's part of the groups, from this filter on.
    List {
        first: String,
        limit: usize,
    },
    /// Removes the subscriptions of the receiver's offline members.
    Unsubscribe(String),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum GroupResponse {
    Stored,
    /// The message was not stored.
    Full {
        must_reject: bool,
    },
    /// The message may have been stored.
    Unconfirmed,
    Fetched {
        messages: Vec<Leased>,
        /// `None` unless the queue is configured.
        options: Option<QueueOptions>,
    },
    /// No message became available in time.
    Empty,
    /// The owner does not know the consumer. It has ignored the request.
    Resync,
    /// The group has no queue, or its queue has nothing for this consumer.
    Closed,
    Progress(Progress),
    DeadLetters(Vec<DeadLetter>),
    Listing(Listing),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum GroupNotification {
    /// Owner to a node with members: start a consumer.
    Invite(String),
    /// To the owner: a message has given up on the full queue, or has ended with a member's session.
    Loss { filter: String, is_rejected: bool },
}

/// A consumer's report, and its request for messages. A consumer has one request in flight.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Fetch {
    /// Increases with each request of the node.
    pub id: MessageId,
    /// All messages that the consumer holds. Set in the first request, and after each failure.
    pub held: Option<Vec<u64>>,
    pub acknowledged: Vec<u64>,
    pub returned: Vec<(u64, ReturnReason)>,
    /// Number of further messages that the members have room for.
    pub credit: usize,
    pub members: MemberCounts,
    /// Maximum time that the owner waits for a message.
    pub wait: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReturnReason {
    /// No member has seen the message.
    Unused,
    /// A member left without acknowledging it.
    Unacknowledged,
    /// Like `Unacknowledged`, for the member's oldest message, which may have caused the failure.
    Failed,
    /// The policies of the node's members deny the topic.
    Denied,
    /// The message exceeds the Maximum Packet Size of each member that may receive it.
    TooLarge,
    /// A persistent session of this shard needs the message at QoS 2.
    Bind(ShardId),
    /// The shard to which the message is bound has not stored it, and has no member for it.
    Unbind,
}

impl ReturnReason {
    /// Returns whether a member may have seen the message.
    pub(crate) const fn follows_delivery(self) -> bool {
        matches!(self, Self::Failed | Self::Unacknowledged)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Leased {
    pub sequence: u64,
    pub message: Arc<Message>,
    /// Set if only the sessions of this shard may get the message.
    pub bound_to: Option<ShardId>,
    /// A member may have had the message before.
    pub is_redelivery: bool,
}

/// An operator's request. One that changes many rows does a part, and the caller repeats it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    Configure(QueueOptions),
    /// Deletes the messages below a sequence number. Default: all present messages.
    Purge(Section, Option<u64>),
    /// Moves the dead letters below a sequence number to the end of the backlog.
    Retry(Option<u64>),
    /// Deletes all messages, and then the queue.
    Delete,
    ListDeadLetters(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Section {
    Backlog,
    DeadLetters,
}

/// A message that a queue has set aside. This is also its stored format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DeadLetter {
    pub reason: DeadLetterReason,
    pub message: Message,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeadLetterReason {
    MaxDeliveries,
    NotAuthorized,
    TooLarge,
}

/// The committed part of a [`Command`].
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Progress {
    pub message_count: u64,
    /// The command that does the rest, if any is left.
    pub next: Option<Command>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Listing {
    pub groups: BTreeMap<String, GroupView>,
    /// The shards whose sessions and queues the listing covers.
    pub shards: Vec<ShardId>,
}

/// A shared subscription, as operators see it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupView {
    pub members: MemberCounts,
    /// The first members.
    pub named_members: BTreeSet<MemberView>,
    /// `None` if the group has never had a message to store.
    pub queue: Option<QueueStatus>,
}

/// Offline members sort first, and then those that hold the most messages.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MemberView {
    pub is_connected: bool,
    /// The unacknowledged messages of its session, from all subscriptions.
    pub held_count: Reverse<u64>,
    pub client: ClientId,
}

impl GroupView {
    pub(crate) fn add_member(&mut self, member: MemberView) {
        self.members.connected += usize::from(member.is_connected);
        self.members.offline += usize::from(!member.is_connected);
        self.name_member(member);
    }

    /// Adds another node's part of the group.
    pub(crate) fn merge(&mut self, part: Self) {
        self.members.connected += part.members.connected;
        self.members.offline += part.members.offline;
        self.queue = self.queue.or(part.queue);
        for member in part.named_members {
            self.name_member(member);
        }
    }

    fn name_member(&mut self, member: MemberView) {
        self.named_members.insert(member);
        if self.named_members.len() > NAMED_MEMBERS_MAX {
            self.named_members.pop_last();
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberCounts {
    pub connected: usize,
    pub offline: usize,
}
