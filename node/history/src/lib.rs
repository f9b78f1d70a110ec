//! Node-local storage of device metrics and events. Internal to Umbel.
//!
//! ```text
//! History::record ─▶ batch ─▶ journal (synced each second)
//!                         └─▶ head: a buffer for each device, in memory
//!                               └─ each half hour ─▶ a chunk in the SQLite file of the day
//!                                                      └─ when the day is over ─▶ hourly rows in the file of the month
//! ```
//!
//! Flushes are staggered: each minute, one thirtieth of the devices is flushed, in key order. Every
//! insert is therefore an append, and a reader can compute the IDs of the rows that it needs. Each
//! file is self-contained, and retention deletes whole files.
//!
//! Start reading at `store.rs`, then `write/table.rs`. Queries are defined in `query.rs` and
//! executed in `read`.
//!
//! This crate deliberately has no knowledge of the cluster or of permissions, and no clock of its own.

pub mod archive;
pub mod clickhouse;
mod codec;
mod error;
mod event;
mod files;
mod head;
mod inherited;
mod key;
pub mod metrics;
mod partition;
mod path;
mod purge;
mod query;
mod read;
mod snapshot;
mod store;
mod summary;
mod write;

#[cfg(test)]
mod tests;

pub use event::{Event, Kind, PresenceSnapshot};
pub use inherited::{Inherited, Manifest};
pub use key::KeyRange;
pub use path::FilePath;
pub use query::{
    Bucket, Devices, Entry, FirstChange, LimitExceeded, Outage, Position, Query, QueryResult,
    Sample, Target, TimeRange,
};
pub use snapshot::{Snapshot, Stage};
pub use store::{Appender, Config, Environment, History};
pub use summary::Summary;
