//! Devices and apps: presence, sessions, wills, and what people say of them, as one pure machine.
//!
//! [`handle`] takes a record and one [`Input`] and returns a [`Change`]: the next record and an ordered list of
//! [`Effect`]s. Nothing is mutated; the shell adopts the next record after its writes are committed. Laws, each with
//! a test: *epochs never repeat*, *at most one will per epoch*, *an epoch that is over changes nothing*,
//! *a timer that is late, early or doubled does no harm*, *an open connection alone says whether its client is there*, unless
//! the device says otherwise in so many words ([`Announcement`]).

mod announcement;
mod attributes;
mod condition;
pub(crate) mod config_failure;
pub(crate) mod config_shadow;
mod config_version;
mod derived;
mod effect;
mod enrolment;
pub mod events;
mod expiry;
mod health;
mod heartbeat;
mod input;
mod machine;
mod mirror;
mod ownership;
mod presence;
#[cfg(test)]
mod properties;
mod record;
mod registry;
mod session;
#[cfg(test)]
mod tests;
mod will;

pub use announcement::Announcement;
pub use attributes::{
    ATTRIBUTE_BYTES_MAX, Attributes, AttributesError, ENTRIES_MAX, FACT_BYTES_MAX, GROUPS_MAX,
    Location, NAME_BYTES_MAX, TAG_BYTES_MAX,
};
pub use condition::Condition;
pub use config_shadow::{Held, Issued, REMINDER, Terms, VERSION, issued, running};
pub use config_version::{Label, NoVersion, Version};
pub use derived::{Derived, REGISTRATION, ShadowFields};
pub use effect::{Change, Effect, EvictReason, Opened, RecordChange, RecordWrite, Reply};
pub use enrolment::{
    ENROLMENT, ENROLMENT_ALLOWED, NotEnrolled, enrolled_with, enrolment_note, may_enrol,
};
pub use health::Health;
pub use heartbeat::{Heartbeat, HeartbeatRule, MISSED_HEARTBEATS, Speaker};
pub use input::{
    Admission, Connect, Disconnect, DisconnectReason, FlappingRule, Gateway, Input, Rules, Timer,
};
pub use machine::handle;
pub use mirror::{Mirror, Seen};
pub use ownership::{ATTRIBUTE as PROFILE_ATTRIBUTE, Proof, Proofs, SHARED_MARK};
pub use record::{
    DeviceRecord, Evidence, Flaps, Kind, LastError, Link, NEVER_EXPIRES, PendingWill, Presence,
    Reason, Session, VersionNumber, Will,
};
