//! Sinks deliver reports and messages to external systems. This module has the definition
//! ([`Sink`], parsed in `catalog::sink`), topic mapping for bridges ([`Mapping`]) and delivery
//! status ([`Status`]).

mod definition;
mod mapping;
pub(crate) mod spec;
mod status;

pub use definition::{
    Address, Bridge, Format, Kafka, NumericIds, OverflowPolicy, Postgres, Sasl, SecretText, Sink,
    SpoolLimits, Target, Tls, Webhook,
};
pub use mapping::Mapping;
pub use status::{DeadLetter, LastError, State, Status};
