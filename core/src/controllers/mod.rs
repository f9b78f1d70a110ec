//! F2 controllers: which sensor is at which pin, and what its frames mean.
//!
//! People keep that in six [`Table`]s. Files become an [`Import`]; [`plan()`] says which stored [`Record`]s it changes; [`decode()`]
//! follows a [`SensorTopic`] through them. Both look at a [`Snapshot`] and name the keys that it lacks, so whoever reads rows
//! needs to know nothing of what they mean. MQTT rights, presence and commands are the profile's.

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

pub use decode::{Frame, SensorTopic, Unknown, decode};
pub use export::{csv_header, csv_line};
pub use import::{Fault, Import};
pub use mac::Mac;
pub use plan::{Counts, Edit, Plan, Planned, Registration, plan};
pub use record::{Change, Group, IssuedCertificate, Key, Missing, Record, Snapshot};
pub use schema::{Column, Id, Row, Table};
pub use wiring::{CONTROLLER_TYPE, Datapoint, SENSOR_TYPE, sensor_device};
