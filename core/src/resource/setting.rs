//! Cluster-wide runtime settings: `events` selects the optional AWS events to publish, and `hold`
//! holds back older rollouts and commands.

use super::{
    kind::Kind,
    spec::{InvalidField, Spec},
    store::Catalog,
};
use crate::ids::Name;

/// The name of the setting with a flag for each [`EventType`].
pub const EVENTS_SETTING: &str = "events";
/// The name of the setting that holds back rollouts and commands. It has no fields.
pub const HOLD_SETTING: &str = "hold";

/// A family of events below `$aws/events` that is published only on request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventType {
    /// A device was registered, changed or deleted.
    Thing,
    /// A group was created, changed or deleted.
    ThingGroup,
    /// A type was created, changed or deleted.
    ThingType,
    /// A device joined or left a group.
    ThingGroupMembership,
    /// A group got or lost its parent.
    ThingGroupHierarchy,
    /// A device got or lost its type.
    ThingTypeAssociation,
    /// A job ended.
    Job,
    /// A job ended for one device.
    JobExecution,
}

impl EventType {
    pub const ALL: [Self; 8] = [
        Self::Thing,
        Self::ThingGroup,
        Self::ThingType,
        Self::ThingGroupMembership,
        Self::ThingGroupHierarchy,
        Self::ThingTypeAssociation,
        Self::Job,
        Self::JobExecution,
    ];

    /// Returns the field name in the setting. AWS uses the same name in upper case.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Thing => "thing",
            Self::ThingGroup => "thing_group",
            Self::ThingType => "thing_type",
            Self::ThingGroupMembership => "thing_group_membership",
            Self::ThingGroupHierarchy => "thing_group_hierarchy",
            Self::ThingTypeAssociation => "thing_type_association",
            Self::Job => "job",
            Self::JobExecution => "job_execution",
        }
    }
}

impl Catalog {
    /// Returns whether events of a type are enabled.
    pub fn publishes(&self, event_type: EventType) -> bool {
        self.list(Kind::Setting, None).any(|(name, setting)| {
            name.as_str() == EVENTS_SETTING
                && Spec::new(&setting.fields()).flag(event_type.as_str()) == Ok(true)
        })
    }
}

pub(crate) fn check(name: &Name, spec: &Spec<'_>) -> Result<(), InvalidField> {
    if name.as_str() == HOLD_SETTING {
        return spec.deny_unknown_fields(&[]);
    }
    let fields = EventType::ALL.map(EventType::as_str);
    spec.deny_unknown_fields(&fields)?;
    if name.as_str() != EVENTS_SETTING {
        let detail = format!("the settings are `{EVENTS_SETTING}` and `{HOLD_SETTING}`");
        return Err(InvalidField::new("/name", detail));
    }
    fields
        .iter()
        .try_for_each(|field| spec.flag(field).map(drop))
}
