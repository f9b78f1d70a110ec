//! One supervised actor per device; order per device; bounded work.
//!
//! Every device and application has an actor by name, which is awake only while there is work. [`FleetRouter`] is the face of
//! them all: it sends each command to the node that owns the device's shard, where [`LocalFleet`] takes it. It passes
//! admission and comes to the shard, whose table knows the sleeping; the actor it wakes lets `core::device` decide, makes the
//! decision durable through the shard's ledger, adopts it, and only then tells subscribers, the feed and the asker.
//!
//! Start reading at `device/mod.rs`, then `device/decide.rs`. From the bottom up:
//!
//! | folder | inside |
//! | --- | --- |
//! | `remote` | what nodes say to each other about devices |
//! | `bookkeeping` | small bounded tables of what a node remembers beside the records |
//! | `device`, `shard` | the actor of a device, and the table of the shard that wakes it: they know each other |
//! | `upkeep` | what the owner of shards does unasked: recovery, timers, clean-up |
//! | `executions` | what becomes of rollouts and commands on each device: one writer for a shard |
//! | `site_sync` | what a shard keeps for the link of a site: replicas, outbox, conflicts |
//! | `fleet` | the devices of this node: commands, reads, answers to other nodes |
//! | `router` | the devices of the cluster, and the connections of this node |
//!
//! Deliberately absent: sockets, MQTT packets, HTTP, openraft, and any decision about the domain.

mod bookkeeping;
mod config;
mod device;
mod event_rows;
mod executions;
mod feed;
mod fleet;
mod heartbeat;
pub mod metrics;
mod model;
pub mod ports;
mod records;
pub mod remote;
mod router;
mod shard;
mod site_sync;
mod upkeep;

#[cfg(test)]
mod tests;

pub use bookkeeping::{restart_policy::RestartPolicy, take_overs::TakeOvers};
pub use config::{Config, FailPoint};
pub use feed::{Delivery, Events, FleetEvent, FleetEventKind};
pub use fleet::{
    LocalFleet,
    audit::ENTRIES_MAX,
    query::PAGE_MAX,
    running::{Running, StartError},
};
pub use heartbeat::{Configuration, LastWords, Noted};
pub use model::{
    AuditPage, ByPresence, CertificateError, CertificatePage, ConfigurationProgress, Counted,
    Counts, DeviceView, EditError, EntryPage, Filter, NamedPage, Page, Quarantined, Refused,
    visible,
};
pub use remote::{
    events::{EventPage, Written},
    sorted::SortedPage,
};
pub use router::controllers::{ControllerStore, GroupScan};
pub use router::{
    AlertStore, Committed, Executions, FleetRouter, KvStore, Opened, Pulse, RolloutProgress,
    Rounds, StreamStatuses, Superseded, Tapped, Timing,
    events::{Deleted, EventStore},
    list_sync::Lists,
    site_sync::SiteStore,
};
pub use upkeep::recover::Recovered;
