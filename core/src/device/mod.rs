//! The pure state machine of devices and apps: presence, sessions, wills and attributes.
//!
//! [`handle`] takes a record and one [`Input`], and returns a [`Change`]: the next record and an
//! ordered list of [`Effect`]s. The caller adopts the new record after its writes are committed.
//!
//! # Invariants
//! Each has a test.
//!
//! * Epochs never repeat.
//! * An epoch publishes at most one will.
//! * Input from a closed epoch has no effect.
//! * Late, early and duplicate timers are harmless.
//! * An open connection alone determines presence, unless the device sends an [`Announcement`].

mod announcement;
mod attributes;
mod binding;
mod condition;
pub(crate) mod config_failure;
pub(crate) mod config_shadow;
mod config_version;
mod counters;
mod customers;
mod derived;
mod edit_times;
mod effect;
mod encoding;
pub mod events;
mod expiry;
mod health;
mod heartbeat;
mod id_claim;
mod in_service;
mod input;
mod machine;
mod mirror;
mod ownership;
mod presence;
#[cfg(test)]
mod properties;
mod record;
mod registry;
mod relay;
mod session;
#[cfg(test)]
mod tests;
mod will;

pub use announcement::Announcement;
pub use attributes::{
    ATTRIBUTE_BYTES_MAX, Attributes, AttributesError, ENTRIES_MAX, FACT_BYTES_MAX, GROUPS_MAX,
    Location, NAME_BYTES_MAX, TAG_BYTES_MAX,
};
pub use binding::{
    Applicant, BindRequest, Binding, BindingEvent, BindingState, ENROLLMENT_ALLOWED,
    ENROLLMENT_ATTRIBUTE, EditSource, EnrollmentDeniedError, HOLDER_KEYS_MAX, Holder,
    HolderEvidence, Withdrawal, enrollment_marker,
};
pub use condition::StatusFlags;
pub use config_shadow::{
    ConfigDelivery, ConfigShadow, IssuedHashes, REPUBLISH_DELTA, VERSION, record_issued,
    reported_version,
};
pub use config_version::{Label, ParseVersionError, Version};
pub use derived::{Derived, REGISTRATION, ShadowFields};
pub use effect::{Change, Effect, EvictReason, Opened, RecordChange, RecordWrite, Reply};
pub use health::Health;
pub use heartbeat::{Heartbeat, HeartbeatRule, HeartbeatSender, MISSED_HEARTBEATS};
pub use id_claim::{IdClaim, UnattachedUse};
pub use input::{
    Admission, Connect, Disconnect, DisconnectReason, FlappingRule, GatewayStatus, Input, Rules,
    Timer,
};
pub use machine::handle;
pub use mirror::{Mirror, SitePresence};
pub use ownership::{ClientIdProof, ListenerProofs, PROFILE_ATTRIBUTE, PROFILE_SEPARATOR};
pub use record::{
    DeviceRecord, Evidence, FlapCounter, Kind, LastError, Link, NEVER_EXPIRES, PendingWill,
    Presence, Reason, Session, VersionNumber, Will,
};
pub use relay::{
    BRIDGE_PUBLISHER_PREFIX, Relay, RelayState, RelayStatus, RelayWatch, RelayedMessage, Signal,
};
pub use will::CONNECT_DELAY_MAX;

pub use customers::{
    CodeHash, CodeOrigin, Customer, CustomerAccess, CustomerChange, CustomerError, CustomerId,
    CustomerRequest, Customers, INVITATION_LIFETIME, new_code,
};
pub use edit_times::EditTimes;
