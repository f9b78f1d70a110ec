//! A silence as a resource.

use super::silence::Silence;
use crate::{
    ids::Name,
    query::spec::query,
    resource::{Catalog, Fault, Kind, Resource, Spec},
};

/// Most silences: every open alert is compared with each.
pub(crate) const ALL_MAX: usize = 1_000;

impl Catalog {
    /// All silences, those that are over included.
    pub fn silences(&self) -> Vec<Silence> {
        let all = self.list(Kind::Silence, None);
        all.filter_map(|(name, resource)| Silence::of(name, resource))
            .collect()
    }
}

impl Silence {
    /// The silence that a resource is.
    pub fn of(name: &Name, resource: &Resource) -> Option<Self> {
        let silence = read(name, &Spec::new(&resource.members())).ok()?;
        Some(Self {
            by: resource.changed_by.clone(),
            ..silence
        })
    }
}

pub(crate) fn read(name: &Name, spec: &Spec<'_>) -> Result<Silence, Fault> {
    spec.only(&[
        "rule",
        "group",
        "devices",
        "starts_at",
        "ends_at",
        "comment",
    ])?;
    let silence = Silence {
        name: name.clone(),
        rule: spec.name("rule")?,
        group: spec.text("group")?.map(str::to_owned),
        devices: query(spec, "devices")?,
        starts_at: spec.moment("starts_at")?,
        ends_at: spec.needed("ends_at", Spec::moment)?,
        comment: spec.text("comment")?.map(str::to_owned),
        by: String::new(),
    };
    if silence.starts_at >= Some(silence.ends_at) {
        return Err(spec.fault("ends_at", "must be after `starts_at`"));
    }
    if silence.devices.is_some() && silence.group.is_some() {
        return Err(spec.fault(
            "group",
            "cannot be combined with `devices`: add the group to that query",
        ));
    }
    Ok(silence)
}
