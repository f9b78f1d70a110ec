//! Applies the catalog to devices: dynamic group membership, and restrictions on record changes.

use std::sync::Arc;

use super::{device_type::DeviceType, spec::Group};
use crate::{
    device::{Attributes, ShadowFields},
    geo::Position,
    ids::Name,
    query::{Field, FieldValues, Query, QueryError},
    resource::{Catalog, InvalidField, Kind, Resource, Resources},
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

    /// Expands dynamic groups and site positions in a query, because device records contain
    /// neither.
    pub fn expand_query(&self, query: &Query) -> Result<Query, QueryError> {
        self.expand_with_groups(query, |_, _| true)
    }

    fn expand_with_groups(
        &self,
        query: &Query,
        is_included: impl Fn(&Name, &Query) -> bool,
    ) -> Result<Query, QueryError> {
        let query = query.expand_groups(|| {
            // Each scope of each token is expanded, so parse only the groups that it names.
            let groups = self.groups_with_query();
            let groups =
                groups.filter(|(name, _)| query.selects_value(&Field::Group, name.as_str()));
            let queries = groups.filter_map(|(name, group)| {
                let query = Group::from_resource(group).query?;
                is_included(name, &query).then(|| (name.clone(), query))
            });
            queries.collect()
        })?;
        query.expand_sites(|| self.site_positions())
    }

    /// Returns the sites that have a position.
    pub fn site_positions(&self) -> Vec<(Name, Position)> {
        let sites = self.list(Kind::Site, None);
        let positions =
            sites.filter_map(|(name, site)| Some((name.clone(), sites::spec::position(site)?)));
        positions.collect()
    }

    /// Parses and expands a device scope.
    pub fn selector(&self, text: &str) -> Result<Query, QueryError> {
        self.expand_query(&Query::parse_stored(text)?)
    }

    /// Parses and expands the scope of a role. It is `None` if it depends on shadow fields, because
    /// nodes may index different ones. A pattern skips the groups that read such fields.
    pub(crate) fn role_selector(&self, text: &str) -> Option<Query> {
        let is_usable = |query: &Query| query.check_indexed(&ShadowFields::default()).is_ok();
        let scope = Query::parse_stored(text).ok()?;
        let expanded = self.expand_with_groups(&scope, |name, query| {
            is_usable(query) || scope.names_or_excludes_group(name.as_str())
        });
        expanded.ok().filter(is_usable)
    }

    /// The groups that a device is in because it matches their query.
    pub fn matched_groups(&self, device: &dyn FieldValues) -> Vec<Name> {
        let groups = self.groups_with_query();
        let matched = groups.filter(|(_, group)| {
            let query = Group::from_resource(group).query;
            let query = query.and_then(|query| query.expand_sites(|| self.site_positions()).ok());
            query.is_some_and(|query| query.matches(device))
        });
        matched.map(|(name, _)| name.clone()).collect()
    }

    /// Validates a change of a device's attributes. Values that the device already has are always
    /// allowed.
    pub fn check_attribute_change(
        &self,
        current: &Attributes,
        next: &Attributes,
    ) -> Result<(), InvalidField> {
        if let Some(type_name) = &next.device_type
            && current.device_type != next.device_type
            && let Ok(name) = Name::parse(type_name)
            && let Some(resource) = self.get(Kind::Type, &name)
            && DeviceType::from_resource(resource).is_deprecated
        {
            let detail = format!("the type `{name}` is deprecated and accepts no new devices");
            return Err(InvalidField::new("/type", detail));
        }

        let mut added_groups = next.groups.difference(&current.groups);
        let has_query = |name: &&Name| {
            let group = self.get(Kind::Group, name);
            group.is_some_and(|group| Group::from_resource(group).query.is_some())
        };
        match added_groups.find(has_query) {
            Some(name) => {
                let detail = format!(
                    "the group `{name}` has a query that selects its devices: you cannot add devices to it"
                );
                Err(InvalidField::new("/groups", detail))
            },
            None => Ok(()),
        }
    }
}
