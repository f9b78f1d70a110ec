//! What the catalog says of devices: which groups they are in by a query, and what they must not become.

use std::sync::Arc;

use super::{device_type::DeviceType, spec::Group};
use crate::{
    device::Attributes,
    geo::Position,
    ids::Name,
    query::{Facts, Query, QueryError},
    resource::{Catalog, Fault, Kind, Resource, Resources},
    sites,
};

impl Catalog {
    /// The groups that choose their devices by a query.
    pub fn groups_with_query(&self) -> impl Iterator<Item = (&Name, &Arc<Resource>)> {
        self.dynamic_groups.iter()
    }

    /// The same groups as a map, which can be compared with an earlier one.
    pub const fn dynamic_groups(&self) -> &Resources {
        &self.dynamic_groups
    }

    /// A query as devices can be asked: they know those groups that they were put into, and not where their site is.
    pub fn asked(&self, query: &Query) -> Result<Query, QueryError> {
        let query = query.with_groups(|| {
            let groups = self.groups_with_query();
            let queries = groups.filter_map(|(name, group)| {
                let query = Group::of(group).query?;
                Some((name.clone(), query))
            });
            queries.collect()
        })?;
        query.with_sites(|| self.site_positions())
    }

    /// The sites that say where they are.
    pub fn site_positions(&self) -> Vec<(Name, Position)> {
        let sites = self.list(Kind::Site, None);
        let placed =
            sites.filter_map(|(name, site)| Some((name.clone(), sites::spec::position(site)?)));
        placed.collect()
    }

    /// The devices that a right is for, from its text.
    pub fn selector(&self, text: &str) -> Result<Query, QueryError> {
        self.asked(&Query::stored(text)?)
    }

    /// The groups that a device is in because it matches their query.
    pub fn matched_groups(&self, device: &dyn Facts) -> Vec<Name> {
        let groups = self.groups_with_query();
        let matched = groups.filter(|(_, group)| {
            let query = Group::of(group).query;
            let query = query.and_then(|query| query.with_sites(|| self.site_positions()).ok());
            query.is_some_and(|query| query.matches(device))
        });
        matched.map(|(name, _)| name.clone()).collect()
    }

    /// Whether a device may become what is said of it next. What it is already it stays.
    pub fn admits(&self, now: &Attributes, next: &Attributes) -> Result<(), Fault> {
        if let Some(word) = &next.device_type
            && now.device_type != next.device_type
            && let Ok(name) = Name::parse(word)
            && let Some(known) = self.get(Kind::Type, &name)
            && DeviceType::of(known).is_deprecated
        {
            let detail = format!("the type `{name}` is deprecated and accepts no new devices");
            return Err(Fault::new("/type", detail));
        }
        let mut new = next.groups.difference(&now.groups);
        let has_query = |name: &&Name| {
            let group = self.get(Kind::Group, name);
            group.is_some_and(|group| Group::of(group).query.is_some())
        };
        match new.find(has_query) {
            Some(name) => {
                let detail = format!(
                    "the group `{name}` has a query that selects its devices: you cannot add devices to it"
                );
                Err(Fault::new("/groups", detail))
            },
            None => Ok(()),
        }
    }
}
