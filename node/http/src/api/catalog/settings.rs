//! The schema of settings in the catalog.

use serde::Deserialize;
use utoipa::ToSchema;

/// The setting `events` selects the optional AWS events that Umbel publishes under `$aws/events`. The setting `hold` has no
/// fields: while it exists, devices get no rollout, job or command that is older than it.
#[derive(Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
#[expect(clippy::struct_excessive_bools, reason = "describes what core checks")]
pub(crate) struct SettingSpec {
    /// Publish events about devices.
    thing: bool,
    /// Publish events about groups.
    thing_group: bool,
    /// Publish events about device types.
    thing_type: bool,
    /// Publish an event when a device joins or leaves a group.
    thing_group_membership: bool,
    /// Publish an event when a group gains or loses a parent.
    thing_group_hierarchy: bool,
    /// Publish an event when a device gains or loses a type.
    thing_type_association: bool,
    /// Publish events about jobs.
    job: bool,
    /// Publish events about job executions.
    job_execution: bool,
}
