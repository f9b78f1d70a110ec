//! Device actors: one supervised actor per device, with per-device ordering and bounded work.
//!
//! Every device and application has an actor, which is addressed by name and runs only while it has
//! work. [`FleetRouter`] is the entry point. It sends each command to the [`LocalFleet`] of the
//! node that owns the device's shard. After admission control, the shard looks up the actor in its
//! table and wakes it. The actor gets a decision from `core::device`, commits it through the
//! shard's ledger, and applies it in memory. Only then does it notify subscribers, the feed and the
//! caller.
//!
//! Start reading at `device/mod.rs`, then `device/decide.rs`. From the bottom up:
//!
//! | folder | inside |
//! | --- | --- |
//! | `bookkeeping` | small bounded tables of node state outside the records |
//! | `device`, `shard` | the device actor, the shard table that wakes it, and `ShardWriter` for rows without an actor |
//! | `upkeep` | recovery, timers and garbage collection on a shard owner |
//! | `fleet`, `router` | the devices of this node, and those of the cluster |
//! | `gateway` | the connections of this node |
//! | `rpc` | typed requests between nodes |
//! | `tasks` | the runner of background tasks |
//!
//! Every other folder is a feature. Its `client.rs` is the API on any node, `rpc.rs` has its requests, and `owner.rs` runs
//! on the shard owner.
//!
//! Deliberately absent: sockets, MQTT packets, HTTP, openraft, and any decision about the domain.

mod access_changes;
mod alerts;
mod audit;
mod bookkeeping;
pub mod caller;
mod certificates;
pub mod changes;
mod config;
mod configurations;
mod contracts;
mod controllers;
mod device;
mod erasure;
mod events;
mod feed;
mod fleet;
mod gateway;
mod heartbeats;
mod kv;
pub mod lists;
pub mod metrics;
mod model;
mod overload;
pub mod ports;
mod profiles;
mod records;
mod relays;
mod resend;
pub mod rollouts;
mod router;
pub mod rpc;
mod search;
mod shard;
pub mod sites;
mod streams;
pub mod tasks;
#[cfg(test)]
mod tests;
mod upkeep;

pub use access_changes::{AccessChange, AccessChanges};
pub use alerts::{client::AlertStore, rpc::AlertPage};
pub use audit::owner::ENTRIES_MAX;
pub use bookkeeping::{
    congestion::{CongestionWindow, QueueOrder, WindowLimits, WindowPermit},
    enrolment_locks::ENROLMENT_LOCK_TIMEOUT,
    restart_policy::RestartPolicy,
    takeover_limit::TakeoverLimiter,
};
pub use config::{Config, FailPoint};
pub use controllers::client::{ControllerStore, GroupScan};
pub use events::{
    client::{DeletionSummary, EventStore},
    restore::relocate_media,
    rpc::{EventPage, Written},
};
pub use feed::{Delivery, Events, FleetEvent, FleetEventKind};
pub use fleet::{
    LocalFleet,
    lifecycle::{Running, StartError},
};
pub use gateway::{
    activity::{ActivityHandle, OpenedSession},
    reconciliation::GatewayTasks,
    shadow_admission::{PublishAdmission, PublishTurn},
};
pub use heartbeats::model::{Configuration, HeartbeatAck, HeartbeatPayload};
pub use kv::client::{KvStore, WeakKvStore};
pub use lists::{client::Lists, rows::raise_list_version};
pub use model::{
    AuditPage, ByPresence, CertificateError, CertificatePage, ClusterTally, ConfigurationProgress,
    Counts, DeviceView, EditError, EntryPage, Filter, NamedPage, Page, Quarantined, Refused,
    visible,
};
pub use overload::{LoadShedder, OverloadEpisode};
pub use profiles::Committed;
pub use relays::rpc::INBOUND_BRIDGE_SHARD;
pub use resend::rpc::Missed;
pub use rollouts::client::{Executions, RolloutProgress};
pub use router::{FleetRouter, Superseded, Timing};
pub use search::{query::PAGE_MAX, rpc::SortedPage};
pub use sites::client::SiteStore;
pub use streams::{
    client::{StreamStatuses, TapOutcome},
    receipt::{Receipt, Urgency, Writes},
};
pub use upkeep::recovery::RecoveryStats;
