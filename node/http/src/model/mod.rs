//! What our API shows: wire types with their schema, made from what fleet and broker tell. Field names are part of the
//! API.

pub(crate) mod alert;
mod audit;
mod catalog;
mod certificate;
mod client;
mod count;
mod device;
mod event;
mod fleet;
pub(crate) mod history;
mod inventory;
mod people;
mod profile;
mod provisioning;
mod rollout;
mod setting;
mod shadow;
mod sink;
mod stream;

use serde::Serialize;
use utoipa::ToSchema;

pub use audit::{AuditEntries, AuditEntry};
pub(crate) use catalog::{
    AnyDefinition, AnyResource, AnyResources, AnyRevisions, AuthoritySpec, ConfigurationSpec,
    FromFile, GroupSpec, Place, PolicySpec, RoleSpec, SessionSpec, SiteSpec, TemplateSpec,
    TokenSpec, TypeSpec, UserSpec,
};
pub(crate) use certificate::short;
pub use certificate::{
    Certificate, CertificateEnds, Certificates, CertificatesChanged, DeviceRevocation,
    NewCertificate,
};
pub(crate) use client::Subscriptions;
pub use client::{Client, Clients, Session};
pub use count::{DeviceCount, DeviceCounts, ValueCount};
pub(crate) use device::presence;
pub use device::{
    Device, Devices, Following, LastError, LastHeartbeat, Quarantine, Quarantined, Registration,
    State, StuckDevice,
};
pub use event::{CHANGES, Change, Event};
pub(crate) use fleet::{Digest, FleetSummary, PlaceCounts, StateCounts};
pub use inventory::Inventory;
pub(crate) use people::{LoginSession, LoginSessions, Me, UserSessions};
pub(crate) use profile::ProfileSpec;
pub(crate) use provisioning::{ProvisioningEntry, ProvisioningLog};
pub(crate) use rollout::{
    CommandSpec, Execution, Executions, NewCommand, RolloutOrder, RolloutSpec, RolloutStatus,
};
pub(crate) use setting::SettingSpec;
pub(crate) use shadow::CLASSIC;
pub use shadow::{Shadow, ShadowSections, ShadowWritten, Shadows};
pub(crate) use sink::{DeadLetterCount, DeadLetters, SinkSpec, SinkStatus};
pub use stream::LatestValue;
pub(crate) use stream::{StreamSpec, latest_values};

/// The readiness of this node.
#[derive(Debug, Serialize, ToSchema)]
pub struct Readiness {
    /// Whether all checks pass.
    pub ready: bool,
    /// The failing checks, or all checks with `?verbose`.
    pub checks: Vec<CheckResult>,
    /// With `?verbose`: problems that need attention but do not affect readiness, such as an expired certificate.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub warnings: Vec<String>,
}

/// The result of a readiness check.
#[derive(Debug, Serialize, ToSchema)]
pub struct CheckResult {
    /// The stable name of the check.
    pub name: String,
    /// Whether the check passes.
    pub ok: bool,
    /// The problem, or details of the healthy state.
    pub detail: String,
}
