//! The scope of a permission.

use serde::{Deserialize, Serialize};

use super::{Area, Verb};
use crate::{
    query::{Field, FieldValues, Query, Value},
    resource::Kind,
};

/// The devices that a permission covers: the union of the roles' queries.
pub type Selector = Query;

/// The scope of a caller's permission for one verb in one area.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessScope {
    Nothing,
    /// Only the data of matching devices. Other devices appear not to exist.
    Devices(Selector),
    Everything,
}

impl AccessScope {
    pub(crate) fn union(&self, other: &Self) -> Self {
        match (self, other) {
            (Self::Everything, _) | (_, Self::Everything) => Self::Everything,
            (Self::Nothing, scope) | (scope, Self::Nothing) => scope.clone(),
            (Self::Devices(left), Self::Devices(right)) => Self::Devices(left.or(right)),
        }
    }

    pub(crate) fn intersection(&self, other: &Self) -> Self {
        match (self, other) {
            (Self::Nothing, _) | (_, Self::Nothing) => Self::Nothing,
            (Self::Everything, scope) | (scope, Self::Everything) => scope.clone(),
            // The shorter form stays comparable with the scope of a role.
            (Self::Devices(left), Self::Devices(right))
                if left.tree().has_alternatives_of(right.tree()) =>
            {
                other.clone()
            },
            (Self::Devices(left), Self::Devices(right)) => Self::Devices(left.and(right)),
        }
    }

    /// Applies a device scope to a permission. Fleet-wide resources become read-only, and the audit log is hidden.
    pub(crate) fn for_device_scope(area: Area, verb: Verb, selector: &Selector) -> Self {
        match area {
            Area::Devices
            | Area::Shadows
            | Area::Clients
            | Area::Certificates
            | Area::Enrollments
            | Area::Events
            | Area::Alerts
            | Area::Catalog(Kind::Site) => Self::Devices(selector.clone()),
            // These contain data or counts of devices, which the handlers filter.
            Area::Cluster
            | Area::Catalog(
                Kind::Configuration | Kind::Rollout | Kind::Sink | Kind::Rule | Kind::Stream,
            ) if verb == Verb::Read => Self::Devices(selector.clone()),
            Area::Catalog(_) if verb == Verb::Read => Self::Everything,
            Area::Cluster | Area::Catalog(_) | Area::Audit => Self::Nothing,
        }
    }

    /// Returns whether the scope covers a site, as `site:hq` covers `hq`. Reading requires that
    /// some device of the site could match. Changing requires that all of them match.
    pub fn covers_site(&self, verb: Verb, site: &str) -> bool {
        match self {
            Self::Nothing => false,
            Self::Everything => true,
            Self::Devices(selector) if verb == Verb::Read => {
                !selector.excludes(&AnyDeviceAtSite(site))
            },
            Self::Devices(selector) => selector.matches(&AnyDeviceAtSite(site)),
        }
    }
}

/// A hypothetical device of which only the site is known.
struct AnyDeviceAtSite<'a>(&'a str);

impl FieldValues for AnyDeviceAtSite<'_> {
    fn any(&self, field: &Field, predicate: &mut dyn FnMut(Value<'_>) -> bool) -> Option<bool> {
        (*field == Field::Site).then(|| predicate(Value::Text(self.0)))
    }
}
