//! The share of the catalog's limits that an imported resource needs.

use serde::{Deserialize, Serialize};

use crate::{
    groups::{Group, spec::DYNAMIC_GROUPS_MAX},
    ids::Name,
    resource::{BYTES_MAX, Catalog, Kind, RESOURCES_MAX, Resource, resource_bytes},
    rules::RULES_MAX,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitUse {
    /// The limited quantity, such as `rules`.
    pub unit: String,
    pub max: usize,
    pub used: usize,
    pub needed: usize,
}

pub fn limit_uses(catalog: &Catalog, kind: Kind, name: &Name, next: &Resource) -> Vec<LimitUse> {
    let build_limit_use = |unit: &str, max, used, additional| LimitUse {
        unit: unit.to_owned(),
        max,
        used,
        needed: additional,
    };

    let current = catalog.get_stored(kind, name);
    let freed_bytes = current.map_or(0, |current| resource_bytes(name, current));
    let added_bytes = resource_bytes(name, next).saturating_sub(freed_bytes);
    let mut uses = vec![build_limit_use(
        "bytes",
        BYTES_MAX,
        catalog.bytes(),
        added_bytes,
    )];
    if current.is_some() {
        return uses;
    }

    uses.push(build_limit_use(
        "resources",
        RESOURCES_MAX,
        catalog.len(),
        1,
    ));
    if kind == Kind::Rule {
        uses.push(build_limit_use(
            "rules",
            RULES_MAX,
            catalog.list(kind, None).count(),
            1,
        ));
    } else if kind == Kind::Group && Group::from_resource(next).query.is_some() {
        let count = catalog.groups_with_query().count();
        uses.push(build_limit_use(
            "groups with a query",
            DYNAMIC_GROUPS_MAX,
            count,
            1,
        ));
    }
    uses
}
