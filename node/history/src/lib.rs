//! What devices measured and what happened to them, on the disk of one node. Internal to Umbel.
//!
//! ```text
//! History::record ─▶ batch ─▶ journal (synced each second)
//!                         └─▶ head: a buffer for each device, in memory
//!                               └─ each half hour ─▶ a chunk in the SQLite file of the day
//!                                                      └─ when the day is over ─▶ hourly rows in the file of the month
//! ```
//!
//! Devices take turns: each minute a thirtieth of them is flushed, in the order of their keys. So every insert appends, and a
//! reader computes the rows that it needs. A file needs no other to be read, and retention deletes whole files.
//!
//! Start reading at `store.rs`, then `write/table.rs`; queries are in `query.rs`, and answered in `read`.
//!
//! Deliberately absent: other nodes, rights, and any clock of its own.

mod codec;
mod error;
mod event;
mod files;
mod head;
mod key;
pub mod metrics;
mod partition;
mod query;
mod read;
mod store;
mod summary;
mod write;

#[cfg(test)]
mod tests;

pub use event::{Event, Kind, Standing};
pub use key::KeyRange;
pub use query::{
    Answer, Bucket, Devices, Entry, Exceeded, FirstChange, Outage, Position, Query, Sample, Target,
    TimeRange,
};
pub use store::{Config, Environment, History};
pub use summary::Summary;
