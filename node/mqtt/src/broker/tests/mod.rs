//! Packet-level tests of the broker over an in-memory ledger. A crash is simulated by a new broker
//! on the committed data.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "tests match only the relevant variants"
)]

mod authorize;
mod backpressure;
mod broadcasts;
mod cluster;
mod cluster_random;
mod cluster_retained;
mod cluster_shared;
mod costs;
mod device_topics;
mod durable;
mod durable_exactly_once;
mod expiry;
mod fixture;
mod fleet;
mod full_disks;
mod group_queues;
mod group_queues_failover;
mod hand_over;
mod homes;
mod homes_moving;
mod homes_random;
mod inspect;
mod large_node;
mod loading;
mod lost_responses;
mod moves;
mod net;
mod obsolete;
mod outbound;
mod overload;
mod peer_bytes;
mod properties;
mod qos;
mod rejections;
mod resend;
mod retained;
mod retained_once;
mod retries;
mod sessions;
mod shared;
mod shared_limits;
mod shared_moves;
mod shared_policies;
mod slow;
mod stored_subscriptions;
mod unconfirmed;
mod will_order;
mod wire;
