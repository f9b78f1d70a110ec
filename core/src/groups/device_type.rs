//! A type: what is known of devices whose `type` is its name. Devices may have types that are nowhere defined.

use super::spec::describe;
use crate::resource::{Fault, Resource, Spec};

/// Attributes by which devices of a type are looked for (AWS: the same).
const SEARCHABLE_MAX: usize = 3;

/// What is known of a type.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeviceType {
    /// Whether no more devices are to have it.
    pub is_deprecated: bool,
}

impl DeviceType {
    /// What a stored resource says.
    pub fn of(resource: &Resource) -> Self {
        read(&Spec::new(&resource.members())).unwrap_or_default()
    }
}

pub(crate) fn check(spec: &Spec<'_>) -> Result<(), Fault> {
    read(spec).map(drop)
}

fn read(spec: &Spec<'_>) -> Result<DeviceType, Fault> {
    spec.only(&["description", "searchable", "deprecated", "tags"])?;
    describe(spec)?;
    spec.names("searchable", SEARCHABLE_MAX)?;
    Ok(DeviceType {
        is_deprecated: spec.flag("deprecated")?,
    })
}
