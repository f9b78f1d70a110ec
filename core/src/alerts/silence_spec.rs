//! A silence as a resource.

use super::silence::Silence;
use crate::{
    ids::Name,
    query::spec::query,
    resource::{Catalog, InvalidField, Kind, Resource, Spec},
};

/// Bounds the cost of matching every open alert against every silence.
pub(crate) const SILENCES_MAX: usize = 1_000;

impl Catalog {
    /// Returns all silences, including expired ones.
    pub fn silences(&self) -> Vec<Silence> {
        let resources = self.list(Kind::Silence, None);
        resources
            .filter_map(|(name, resource)| Silence::from_resource(name, resource))
            .collect()
    }
}

impl Silence {
    pub fn from_resource(name: &Name, resource: &Resource) -> Option<Self> {
        let silence = read(name, &Spec::new(&resource.fields())).ok()?;
        Some(Self {
            author: resource.changed_by.clone(),
            ..silence
        })
    }
}

pub(crate) fn read(name: &Name, spec: &Spec<'_>) -> Result<Silence, InvalidField> {
    spec.deny_unknown_fields(&[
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
        starts_at: spec.timestamp("starts_at")?,
        ends_at: spec.required("ends_at", Spec::timestamp)?,
        comment: spec.text("comment")?.map(str::to_owned),
        author: String::new(),
    };

    if silence.starts_at >= Some(silence.ends_at) {
        return Err(spec.error("ends_at", "must be after `starts_at`"));
    }
    if silence.devices.is_some() && silence.group.is_some() {
        return Err(spec.error(
            "group",
            "cannot be combined with `devices`: add the group to that query",
        ));
    }
    Ok(silence)
}
