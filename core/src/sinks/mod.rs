//! Sinks deliver reports and messages to external systems. This module has the definition
//! ([`Sink`], parsed in `catalog::sink`), topic mapping for bridges ([`Mapping`]) and delivery
//! status ([`Status`]).

mod definition;
pub mod filters;
mod mapping;
pub(crate) mod spec;
mod status;

pub use definition::{
    Address, AwsService, AwsTarget, Bridge, Format, Kafka, MqttVersion, NumericIds, OverflowPolicy,
    Postgres, Sasl, SecretText, Sink, SpoolLimits, Target, Tls, Webhook, WebhookProtocol,
};
pub use mapping::Mapping;
pub use status::{DeadLetter, LastError, State, Status};
