//! F2 controllers: sensor wiring and frame decoding.
//!
//! Users maintain the metadata in six [`Table`]s. Files are parsed into an [`Import`], [`plan()`]
//! computes the stored [`Record`]s that it changes, and [`decode()`] resolves a [`SensorTopic`]
//! through them. Both functions work on a [`Snapshot`] and report the keys that it lacks, so the
//! code that loads rows need not interpret them. The profile handles MQTT permissions, presence and
//! commands.

mod batches;
mod decode;
mod export;
mod import;
mod mac;
mod plan;
mod record;
mod schema;
#[cfg(test)]
mod tests;
mod wiring;

pub use decode::{Frame, MissingMetadata, SensorTopic, decode};
pub use export::{csv_header, csv_line};
pub use import::{Import, ImportError};
pub use mac::Mac;
pub use plan::{Counts, Edit, Plan, PlanResult, Registration, plan};
pub use record::{Change, Group, IssuedCertificate, Key, MissingKey, Record, Snapshot};
pub use schema::{Column, Id, Row, Table};
pub use wiring::{CONTROLLER_TYPE, Datapoint, SENSOR_TYPE, sensor_device};
