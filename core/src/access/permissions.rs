//! What somebody may do.

use std::collections::BTreeMap;

use super::{Area, Audience, Reach, Selector, Verb};
use crate::{
    device::ShadowFields,
    ids::Name,
    json::{Json, Members},
    resource::{Catalog, Kind},
};

/// Roles of one person or program that count. Their queries travel with each question to another node.
pub const ROLES_MAX: usize = 50;

/// What operators change.
const FOR_OPERATORS: [&str; 14] = [
    "alerts",
    "alert-rules",
    "silences",
    "devices",
    "enrollments",
    "events",
    "shadows",
    "clients",
    "certificates",
    "sites",
    "groups",
    "types",
    "commands",
    "rollouts",
];

/// The rights of somebody. What is not in it is refused.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rights(BTreeMap<(Area, Verb), Reach>);

impl Rights {
    /// All permissions on the devices, shadows and clients of the whole fleet. No policy can grant more.
    pub(crate) fn of_fleet() -> Self {
        Self::that(|area, _| matches!(area, Area::Devices | Area::Shadows | Area::Clients))
    }

    /// No right at all.
    pub fn none() -> Self {
        Self::default()
    }

    /// Every right.
    pub fn everything() -> Self {
        Self::that(|_, _| true)
    }

    /// Every right that nobody has to prove who they are for, on the machine of a node.
    pub fn of_strangers() -> Self {
        Self::that(|area, _| area.audience() == Audience::Local)
    }

    /// What a role gives that is there without a resource: `viewer`, `operator` or `admin`.
    pub fn built_in(name: &str) -> Option<Self> {
        // Enrolment lists hold biometric data, and events pictures of people.
        let is_seen = |area: Area| {
            area.audience() < Audience::Administrators
                && !matches!(area, Area::Enrollments | Area::Events)
        };
        match name {
            "viewer" => Some(Self::that(|area, verb| verb == Verb::Read && is_seen(area))),
            "operator" => Some(Self::that(|area, verb| {
                verb == Verb::Read && is_seen(area) || FOR_OPERATORS.contains(&area.word())
            })),
            "admin" => Some(Self::everything()),
            _ => None,
        }
    }

    /// What roles give together. One that is not there gives nothing.
    pub fn of_roles(catalog: &Catalog, roles: &[Name]) -> Self {
        let roles = roles.iter().take(ROLES_MAX);
        roles.fold(Self::none(), |rights, role| {
            rights.and(Self::of_role(catalog, role))
        })
    }

    fn of_role(catalog: &Catalog, name: &Name) -> Self {
        if let Some(rights) = Self::built_in(name.as_str()) {
            return rights;
        }
        let Some(role) = catalog.get(Kind::Role, name) else {
            return Self::none();
        };
        Self::of_spec(catalog, &role.members())
    }

    /// What the spec of a role says.
    pub(crate) fn of_spec(catalog: &Catalog, role: &Members) -> Self {
        let rights = role.get("rights").map_or(&[][..], Json::one_or_more);
        let names = |right: &Members, member: &str, word: &str| {
            let words = right.get(member).map_or(&[][..], Json::one_or_more);
            let mut words = words.iter().filter_map(Json::text);
            words.any(|named| named == word || named == "*")
        };
        let given = Self::that(|area, verb| {
            let mut rights = rights.iter().filter_map(Json::members);
            rights.any(|right| {
                names(right, "kinds", area.word()) && names(right, "verbs", verb.word())
            })
        });
        match role.get("devices").map(|devices| devices.text()) {
            None => given,
            // A query that cannot be read any more must not open what it closed.
            Some(text) => match text.map(|text| catalog.selector(text)) {
                // Nor must a field of shadows, which one node may index and the next one not.
                Some(Ok(devices)) if devices.indexed(&ShadowFields::default()).is_ok() => {
                    given.among(&devices)
                },
                Some(_) | None => Self::none(),
            },
        }
    }

    pub(crate) fn that(has: impl Fn(Area, Verb) -> bool) -> Self {
        let all = Area::all().flat_map(|area| Verb::ALL.map(|verb| (area, verb)));
        let given = all.filter(|(area, verb)| has(*area, *verb));
        Self(given.map(|right| (right, Reach::Everything)).collect())
    }

    /// Everything that either gives.
    #[must_use]
    pub fn and(mut self, other: Self) -> Self {
        for (right, more) in other.0 {
            let reach = self.0.entry(right).or_insert(Reach::Nothing);
            *reach = reach.or(&more);
        }
        self
    }

    /// Only what both give: a token never has more than its owner.
    #[must_use]
    pub fn only(self, mut scope: Self) -> Self {
        let both = self.0.into_iter().filter_map(|(right, reach)| {
            let both = reach.and(&scope.0.remove(&right)?);
            (both != Reach::Nothing).then_some((right, both))
        });
        Self(both.collect())
    }

    /// Only for these devices. Of what belongs to no device, reading is left.
    #[must_use]
    pub fn among(self, devices: &Selector) -> Self {
        self.map(|area, verb, reach| reach.and(&Reach::of_devices(area, verb, devices)))
    }

    fn map(self, next: impl Fn(Area, Verb, &Reach) -> Reach) -> Self {
        let reaches = self.0.into_iter();
        let next = reaches.map(|((area, verb), reach)| ((area, verb), next(area, verb, &reach)));
        Self(next.filter(|(_, reach)| *reach != Reach::Nothing).collect())
    }

    /// Whether these are all that others are, and maybe more. Queries are compared as they are written: one that means less
    /// in other words is taken for another.
    pub fn cover(&self, others: &Self) -> bool {
        self.missing(others).is_none()
    }

    /// The first permission of `others` that these do not cover.
    pub(crate) fn missing(&self, others: &Self) -> Option<(Area, Verb)> {
        let is_covered = |(area, verb), reach: &Reach| match (self.reach(area, verb), reach) {
            (Reach::Everything, _) | (_, Reach::Nothing) => true,
            (Reach::Devices(mine), Reach::Devices(others)) => mine == *others,
            (Reach::Nothing | Reach::Devices(_), _) => false,
        };
        let mut others = others.0.iter();
        let (permission, _) =
            others.find(|(permission, reach)| !is_covered(**permission, reach))?;
        Some(*permission)
    }

    /// The permissions that have a device scope.
    pub(crate) fn scopes(&self) -> impl Iterator<Item = ((Area, Verb), &Selector)> {
        self.0.iter().filter_map(|(permission, reach)| match reach {
            Reach::Devices(scope) => Some((*permission, scope)),
            Reach::Nothing | Reach::Everything => None,
        })
    }

    /// Whether any permission has a device scope.
    pub fn is_scoped(&self) -> bool {
        self.scopes().next().is_some()
    }

    /// Whether no write of a device's record can be refused, so that the record need not be read first.
    pub fn manages_all_devices(&self) -> bool {
        let certificates = self.reach(Area::Certificates, Verb::Write);
        certificates == Reach::Everything && !self.is_scoped() && self.cover(&Self::of_fleet())
    }

    /// How far they reach with one verb in one area.
    pub fn reach(&self, area: Area, verb: Verb) -> Reach {
        let reach = self.0.get(&(area, verb));
        reach.cloned().unwrap_or(Reach::Nothing)
    }
}
