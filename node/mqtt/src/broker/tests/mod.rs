//! The broker and its sessions, driven by packets, over a ledger in memory. A crash is a new broker on what the ledger
//! had committed.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "tests look at what they are about"
)]

mod authorize;
mod cluster;
mod cluster_random;
mod cluster_retained;
mod cluster_shared;
mod durable;
mod durable_exactly_once;
mod expiry;
mod fixture;
mod fleet;
mod full_disks;
mod hand_over;
mod homes;
mod homes_moving;
mod homes_random;
mod inspect;
mod moves;
mod net;
mod obsolete;
mod outbound;
mod peer_bytes;
mod properties;
mod qos;
mod rejections;
mod retained;
mod retained_once;
mod sessions;
mod shared;
mod slow;
mod wire;
