//! Profiles: declarative adapters that map the topics and payloads of third-party devices to the
//! registry, presence, shadows, metrics, events and commands.
//!
//! [`Profile::interpret`] decodes a message, [`CommandRule`] renders a command, and
//! [`Profile::role`] identifies a client. `catalog/profile` parses the spec. Commits, queues and
//! routing happen outside this module.

mod admission;
#[cfg(test)]
mod bridge_tests;
mod command;
mod definition;
mod downlink_topics;
mod message;
mod naming;
mod parameter;
mod pattern;
mod registration;
mod shipped;
pub(crate) mod spec;
mod spelling;
mod template;
#[cfg(test)]
mod tests;
mod time;
mod trial;

pub use admission::{Role, is_secondary_client};
pub use command::{CommandMessage, CommandRule, RESTORE_ID_PREFIX};
pub use definition::{CONNECTED, Profile, Profiles, RelayOptions};
pub use downlink_topics::DownlinkTopics;
pub use message::{CommandResponse, Interpretation};
pub use shipped::{SHIPPED, shipped};
pub use spelling::Spelling;
pub use trial::DryRun;

pub(crate) use admission::CertificateRule;
pub(crate) use message::MessageRule;
pub(crate) use naming::Naming;
pub(crate) use parameter::Parameter;
pub(crate) use pattern::{Affixes, TopicPattern};
pub(crate) use template::{Template, TextTemplate};
