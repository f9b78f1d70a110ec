//! How far a right reaches.

use super::{Area, Verb};
use crate::{
    query::{Facts, Field, Query, Value},
    resource::Kind,
};

/// The devices that a right is for: those of one role's query or another's.
pub type Selector = Query;

/// How far somebody reaches with one verb in one area.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Not at all.
    Nothing,
    /// To what belongs to these devices. What belongs to others is hidden, as if it were not there.
    Devices(Selector),
    /// To all there is.
    Everything,
}

impl Reach {
    /// What either gives.
    pub(crate) fn or(&self, other: &Self) -> Self {
        match (self, other) {
            (Self::Everything, _) | (_, Self::Everything) => Self::Everything,
            (Self::Nothing, reach) | (reach, Self::Nothing) => reach.clone(),
            (Self::Devices(some), Self::Devices(others)) => Self::Devices(some.or(others)),
        }
    }

    /// What both give.
    pub(crate) fn and(&self, other: &Self) -> Self {
        match (self, other) {
            (Self::Nothing, _) | (_, Self::Nothing) => Self::Nothing,
            (Self::Everything, reach) | (reach, Self::Everything) => reach.clone(),
            (Self::Devices(some), Self::Devices(others)) => Self::Devices(some.and(others)),
        }
    }

    /// Applies a device scope to a permission. Fleet-wide resources become read-only, and the audit log is hidden.
    pub(crate) fn of_devices(area: Area, verb: Verb, devices: &Selector) -> Self {
        match area {
            Area::Devices
            | Area::Shadows
            | Area::Clients
            | Area::Certificates
            | Area::Enrollments
            | Area::Events
            | Area::Alerts
            | Area::Catalog(Kind::Site) => Self::Devices(devices.clone()),
            // These contain data or counts of devices, which the handlers filter.
            Area::Cluster
            | Area::Catalog(Kind::Configuration | Kind::Rollout | Kind::Sink | Kind::Stream)
                if verb == Verb::Read =>
            {
                Self::Devices(devices.clone())
            },
            Area::Catalog(_) if verb == Verb::Read => Self::Everything,
            Area::Cluster | Area::Catalog(_) | Area::Audit => Self::Nothing,
        }
    }

    /// Whether it reaches to a site: `site:hq` reaches to the site `hq`. To look at a site it is enough that one of the devices
    /// may be there; to change it, all that could be there must be meant.
    pub fn has_site(&self, verb: Verb, site: &str) -> bool {
        match self {
            Self::Nothing => false,
            Self::Everything => true,
            Self::Devices(devices) if verb == Verb::Read => !devices.excludes(&Site(site)),
            Self::Devices(devices) => devices.matches(&Site(site)),
        }
    }
}

/// Any device of a site: nothing else is known of it.
struct Site<'a>(&'a str);

impl Facts for Site<'_> {
    fn any(&self, field: &Field, passes: &mut dyn FnMut(Value<'_>) -> bool) -> Option<bool> {
        (*field == Field::Site).then(|| passes(Value::Text(self.0)))
    }
}
