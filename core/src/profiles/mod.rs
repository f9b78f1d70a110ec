//! Profiles: data that maps the topics and payloads of somebody else's devices to the registry, presence, shadows, metrics, events
//! and commands.
//!
//! [`Profile::interpret`] says what a message means, [`CommandRule`] what is published for a command, and [`Profile::role`] who a
//! client is. The spec that people write is read in `catalog/profile`. Commits, queues and other nodes are not known here.

mod admission;
mod command;
mod definition;
mod message;
mod naming;
mod parameter;
mod pattern;
mod shipped;
pub(crate) mod spec;
mod spelling;
mod template;
#[cfg(test)]
mod tests;
mod trial;

pub use admission::{Role, is_further_client};
pub use command::{CommandRule, Published, RESTORE};
pub use definition::{CONNECTED, Profile, Profiles};
pub use message::{Answer, Interpretation};
pub use shipped::{SHIPPED, shipped};
pub use spelling::Spelling;
pub use trial::Trial;

pub(crate) use admission::CertificateRule;
pub(crate) use message::MessageRule;
pub(crate) use naming::Naming;
pub(crate) use parameter::Parameter;
pub(crate) use pattern::{Affixes, TopicPattern};
pub(crate) use template::{Template, TextTemplate};
