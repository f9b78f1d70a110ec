//! Settings of the whole cluster that change while it runs. There is one, `events`: which of AWS's optional events are published.

use super::{
    kind::Kind,
    spec::{Fault, Spec},
    store::Catalog,
};
use crate::ids::Name;

/// The name of the setting that has a switch for each [`EventType`].
pub const EVENTS_SETTING: &str = "events";

/// A family of events below `$aws/events` that is published only on request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventType {
    /// A device was registered, changed or deleted.
    Thing,
    /// A group was made, changed or deleted.
    ThingGroup,
    /// A type was made, changed or deleted.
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
    /// Every one.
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

    /// Its member in the setting. AWS writes the same in capitals.
    pub const fn word(self) -> &'static str {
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
    /// Whether events of a type are switched on.
    pub fn publishes(&self, events: EventType) -> bool {
        self.list(Kind::Setting, None).any(|(name, setting)| {
            name.as_str() == EVENTS_SETTING
                && Spec::new(&setting.members()).flag(events.word()) == Ok(true)
        })
    }
}

pub(crate) fn check(name: &Name, spec: &Spec<'_>) -> Result<(), Fault> {
    let words = EventType::ALL.map(EventType::word);
    spec.only(&words)?;
    if name.as_str() != EVENTS_SETTING {
        let detail = format!("the only setting is `{EVENTS_SETTING}`");
        return Err(Fault::new("/name", detail));
    }
    words.iter().try_for_each(|word| spec.flag(word).map(drop))
}
