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
mod spelling;
mod template;
#[cfg(test)]
mod tests;
mod trial;

pub use admission::{Role, is_further_client};
pub use command::{CommandRule, Published, RESTORE};
pub use definition::{ATTRIBUTE, CONNECTED, Profile, Profiles, STREAM_PREFIX};
pub use message::{Answer, Interpretation};
pub use shipped::{SHIPPED, shipped};
pub use spelling::Spelling;
pub use trial::Trial;

pub(crate) use admission::{CertificateRule, policy_of};
pub(crate) use command::{Body, Desired};
pub(crate) use message::{Condition, EventRule, MessageRule, PayloadKind, PresenceRule};
pub(crate) use naming::{Case, Naming};
pub(crate) use parameter::{Parameter, ValueType};
pub(crate) use pattern::{Affixes, TopicPattern};
pub(crate) use template::{Template, TextTemplate, Vocabulary, scalar};
