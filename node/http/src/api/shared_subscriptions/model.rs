//! Requests and responses of the routes for shared subscriptions.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};
use umbel_core::{
    share::{QueueOptions, QueueStatus},
    time::{Timestamp, parse_span, span_text},
};
use umbel_mqtt::broker::peers::groups::{DeadLetter, DeadLetterReason, GroupView};
use utoipa::ToSchema;

use crate::{api::diagnostics::messages::MqttMessage, problem::Problem};

/// Any packet fits into a queue of this size.
const BYTES_MIN: u64 = 1024 * 1024;
const BYTES_MAX: u64 = 1 << 40;

/// A page of shared subscriptions.
#[derive(Serialize, ToSchema)]
pub(super) struct SharedSubscriptions {
    /// Sorted by filter.
    pub(super) items: Vec<SharedSubscription>,
    /// The cursor of the next page. Omitted on the last page. The `Link` header has the full URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) next: Option<String>,
    /// Shards that are unavailable or are moving. The page lacks their queues and persistent members.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub(super) missing_shards: Vec<u16>,
}

/// A group of subscribers that share the messages of one filter.
#[derive(Serialize, ToSchema)]
pub(super) struct SharedSubscription {
    /// The filter, with its group name.
    #[schema(example = "$share/workers/orders/#")]
    filter: String,
    /// The shard that stores the queue.
    shard: u16,
    /// The number of connected members.
    connected_members: usize,
    /// The number of persistent members without a connection.
    offline_members: usize,
    /// Up to 32 members: the offline ones first, then those that hold the most messages.
    members: Vec<SharedMember>,
    /// Omitted if the group has no queue, or its shard is missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    queue: Option<SharedQueue>,
}

impl SharedSubscription {
    pub(super) fn new(filter: String, shard: u16, group: &GroupView, now: Timestamp) -> Self {
        let members = group.named_members.iter().map(|member| SharedMember {
            client_id: member.client.to_string(),
            connected: member.is_connected,
            unacknowledged: member.held_count.0,
        });
        Self {
            filter,
            shard,
            connected_members: group.members.connected,
            offline_members: group.members.offline,
            members: members.collect(),
            queue: group.queue.map(|status| SharedQueue::new(&status, now)),
        }
    }
}

/// A member of a shared subscription.
#[derive(Serialize, ToSchema)]
struct SharedMember {
    /// The MQTT client ID.
    client_id: String,
    /// Whether the member has a connection.
    connected: bool,
    /// The messages in its session, from all subscriptions. This includes QoS 2 messages that have left the queue.
    unacknowledged: u64,
}

/// The queue of a shared subscription. The counters start when the queue is created.
#[derive(Serialize, ToSchema)]
struct SharedQueue {
    /// The number of unacknowledged messages, including those in flight.
    messages: u64,
    /// The number of messages that members hold.
    inflight: u64,
    /// The age of the oldest unacknowledged message. 0 if there is none.
    oldest_age_seconds: f64,
    /// The size of the messages and the dead letters.
    bytes: u64,
    /// The size limit that applies now.
    max_bytes: u64,
    /// The number of messages that were set aside.
    dead_letters: u64,
    /// Messages that returned from a member without an acknowledgement.
    redelivered: u64,
    /// Messages that found the queue full, that no member may receive, or that ended with a session at QoS 2.
    dropped: u64,
    /// Publishes that failed because the queue was full.
    rejected: u64,
    /// Messages whose expiry interval passed in the queue.
    expired: u64,
    /// Whether the options were set. Such a queue collects messages without members, and stays until you delete it.
    configured: bool,
    /// The options of the group.
    options: SharedQueueOptions,
}

impl SharedQueue {
    fn new(status: &QueueStatus, now: Timestamp) -> Self {
        Self {
            messages: status.backlog.messages,
            inflight: status.inflight,
            oldest_age_seconds: status.lag(now).as_secs_f64(),
            bytes: status.used_bytes(),
            max_bytes: status.max_bytes,
            dead_letters: status.dead_letters.messages,
            redelivered: status.counters.redelivered,
            dropped: status.counters.dropped,
            rejected: status.counters.rejected,
            expired: status.counters.expired,
            configured: status.is_configured,
            options: status.options.into(),
        }
    }
}

/// The options of a shared subscription. An omitted field is off, or has its default.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SharedQueueOptions {
    /// The size limit of the queue, with its dead letters. Default: 256 MiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1_048_576, maximum = 1_099_511_627_776_u64)]
    max_bytes: Option<u64>,
    /// Fail a publish while the queue is full, instead of dropping the message.
    #[serde(default)]
    reject_when_full: bool,
    /// Disconnect a member that does not acknowledge its oldest message in this time. Its messages return to the queue. The group then delivers QoS 2 messages at QoS 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(example = "30s")]
    ack_timeout: Option<String>,
    /// Make a message a dead letter after this many failed deliveries. The group then delivers QoS 2 messages at QoS 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>, minimum = 1, maximum = 4_294_967_295_u32)]
    max_deliveries: Option<NonZeroU32>,
}

impl SharedQueueOptions {
    pub(super) fn parse(&self) -> Result<QueueOptions, Problem> {
        let allowed = BYTES_MIN..=BYTES_MAX;
        if self
            .max_bytes
            .is_some_and(|bytes| !allowed.contains(&bytes))
        {
            let detail =
                format!("`max_bytes` must be from {BYTES_MIN} (1 MiB) to {BYTES_MAX} (1 TiB)");
            return Err(Problem::invalid("/max_bytes", "range", detail));
        }
        let ack_timeout = self.ack_timeout.as_deref().map(|text| {
            let timeout = parse_span(text).filter(|timeout| timeout.as_secs() > 0);
            let detail = "`ack_timeout` must be a duration of `1s` or more, such as `30s` or `5m`";
            timeout.ok_or_else(|| Problem::invalid("/ack_timeout", "format", detail))
        });

        Ok(QueueOptions {
            max_bytes: self.max_bytes,
            reject_when_full: self.reject_when_full,
            ack_timeout: ack_timeout.transpose()?,
            max_deliveries: self.max_deliveries,
        })
    }
}

impl From<QueueOptions> for SharedQueueOptions {
    fn from(options: QueueOptions) -> Self {
        Self {
            max_bytes: options.max_bytes,
            reject_when_full: options.reject_when_full,
            ack_timeout: options.ack_timeout.map(span_text),
            max_deliveries: options.max_deliveries,
        }
    }
}

/// The oldest dead letters of a shared subscription.
#[derive(Serialize, ToSchema)]
pub(super) struct SharedDeadLetters {
    /// Oldest first.
    pub(super) items: Vec<SharedDeadLetter>,
}

/// A message that a shared subscription has set aside.
#[derive(Serialize, ToSchema)]
pub(super) struct SharedDeadLetter {
    /// `max-deliveries`, `not-authorized` (no member's policy allows the topic) or `too-large` (for each member's Maximum Packet Size).
    reason: &'static str,
    #[serde(flatten)]
    message: MqttMessage,
}

impl From<DeadLetter> for SharedDeadLetter {
    fn from(DeadLetter { reason, message }: DeadLetter) -> Self {
        let received_at = message.received_at.into();
        Self {
            reason: match reason {
                DeadLetterReason::MaxDeliveries => "max-deliveries",
                DeadLetterReason::NotAuthorized => "not-authorized",
                DeadLetterReason::TooLarge => "too-large",
            },
            message: MqttMessage::new(message.topic, received_at, false, &message.payload),
        }
    }
}

/// The result of an operation on a queue.
#[derive(Serialize, ToSchema)]
pub(super) struct MessageCount {
    /// The number of messages that were deleted or moved.
    pub(super) count: u64,
}
