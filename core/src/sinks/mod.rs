//! Sinks: where reports and messages go outside the cluster. What people define ([`Sink`]; it is read in `catalog::sink`), how
//! a bridge renames topics ([`Mapping`]), and how a sink is doing ([`Status`]).

mod definition;
mod mapping;
pub(crate) mod spec;
mod status;

pub use definition::{
    Address, Bridge, Format, Kafka, NumericIds, Postgres, Sasl, SecretText, Sink, SpoolLimits,
    Target, Tls, Webhook, WhenFull,
};
pub use mapping::Mapping;
pub use status::{DeadLetter, LastError, State, Status};
