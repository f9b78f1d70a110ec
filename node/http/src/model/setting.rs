//! The schema of settings in the catalog.

use serde::Deserialize;
use utoipa::ToSchema;

/// The setting `events`: which of AWS's optional events are published below `$aws/events`.
#[derive(Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
#[expect(clippy::struct_excessive_bools, reason = "describes what core checks")]
pub(crate) struct SettingSpec {
    /// Of devices.
    thing: bool,
    /// Of groups.
    thing_group: bool,
    /// Of types.
    thing_type: bool,
    /// Of devices that join or leave a group.
    thing_group_membership: bool,
    /// Of groups that get or lose a parent.
    thing_group_hierarchy: bool,
    /// Of devices that get or lose a type.
    thing_type_association: bool,
    /// Of jobs.
    job: bool,
    /// Of the executions of jobs.
    job_execution: bool,
}
