//! Exposes device fields to queries.

use super::{FieldValues, field::Field, value::Value};
use crate::{
    device::{Attributes, DeviceRecord, Link, Presence, Reason, StatusFlags},
    geo::Position,
    time::Timestamp,
};

/// The view of a device that queries evaluate.
#[derive(Clone, Copy, Debug)]
pub struct QueryableDevice<'a> {
    pub id: &'a str,
    pub record: &'a DeviceRecord,
    /// Computed by the caller, because it depends on the current time.
    pub flapping: bool,
}

type ValuePredicate<'a> = &'a mut dyn FnMut(Value<'_>) -> bool;

impl FieldValues for QueryableDevice<'_> {
    fn any(&self, field: &Field, passes: ValuePredicate<'_>) -> Option<bool> {
        let record = self.record;
        let said = &record.attributes;
        let mut text = |text: Option<&str>| text.is_some_and(|text| passes(Value::Text(text)));
        Some(match field {
            Field::Any => self.any_field(text),
            Field::Id => text(Some(self.id)),
            Field::State
            | Field::Reason
            | Field::Flapping
            | Field::Listed
            | Field::Maintenance
            | Field::Connected
            | Field::DisconnectReason => {
                return StatusFlags::from_record(record, self.flapping).any(field, passes);
            },
            Field::Type => text(said.device_type.as_deref()),
            Field::Site => text(said.site.as_deref()),
            Field::Region => text(said.region.as_deref()),
            Field::Group => {
                let mut groups = said.groups.iter();
                groups.any(|group| text(Some(group.as_str())))
            },
            Field::Tag(name) => any_of(&said.tags, name, text),
            Field::Attribute(name) => any_of(&said.free, name, text),
            Field::Fact(name) => said.any_fact(name, text),
            Field::Position => said
                .position()
                .is_some_and(|at| passes(Value::Position(at))),
            Field::ConfigVersion => {
                record.config_version > 0 && passes(number(record.config_version))
            },
            Field::Revision => passes(number(record.thing_version())),
            Field::ConnectionChanged => {
                let changed = record.connection_changed();
                changed.is_some_and(|at| passes(number(at.millis())))
            },
            Field::LastSeen => record.last_seen.is_some_and(|at| passes(at.into())),
            Field::Metric(_) | Field::Unsupported(_) => return None,
        })
    }
}

impl QueryableDevice<'_> {
    /// Searches all fields, for a query term without a field name.
    fn any_field(&self, mut text: impl FnMut(Option<&str>) -> bool) -> bool {
        let said = &self.record.attributes;
        let named = [Some(self.id), Some(self.record.presence.as_str())];
        let facts = [&said.device_type, &said.site, &said.region];
        let facts = facts.into_iter().map(|fact| fact.as_deref());
        let groups = said.groups.iter().map(|group| Some(group.as_str()));
        let more = said.tags.values().chain(said.free.values());
        let more = more.map(|value| Some(value.as_str()));
        let known = named.into_iter().chain(facts).chain(groups);
        known.chain(more).any(&mut text) || said.any_fact("", text)
    }
}

impl Attributes {
    /// Returns the values of each [`Field::Fact`]. A location set by a user overrides the one that
    /// the device reports.
    pub fn facts(&self) -> impl Iterator<Item = (&str, &str)> {
        // Self-registration stores the zone as a free attribute.
        let zone = self
            .location
            .zone
            .as_ref()
            .or_else(|| self.free.get("zone"));
        let places = [("zone", zone), ("floor", self.location.floor.as_ref())];
        let places = places.into_iter().filter_map(|(name, said)| {
            Some((
                name,
                said.map(String::as_str)
                    .or_else(|| self.derived.first(name))?,
            ))
        });
        let is_place =
            |name: &str| matches!(name.split('.').next(), Some("zone" | "floor" | "gps"));
        let others = self
            .derived
            .fields
            .iter()
            .filter(move |(name, _)| !is_place(name));
        places.chain(
            others.flat_map(|(name, values)| {
                values.iter().map(|value| (name.as_str(), value.as_str()))
            }),
        )
    }

    fn any_fact(&self, wanted: &str, mut text: impl FnMut(Option<&str>) -> bool) -> bool {
        self.facts()
            .any(|(name, value)| (wanted.is_empty() || name == wanted) && text(Some(value)))
    }

    /// Returns the position set by a user, or else the one that the device reports.
    pub fn position(&self) -> Option<Position> {
        let degrees = |name| self.derived.first(name)?.parse().ok();
        self.location
            .gps
            .or_else(|| Position::new(degrees("gps.lat")?, degrees("gps.lng")?).ok())
    }
}

fn any_of(
    entries: &std::collections::BTreeMap<String, String>,
    name: &str,
    mut text: impl FnMut(Option<&str>) -> bool,
) -> bool {
    if name.is_empty() {
        return entries.values().any(|value| text(Some(value)));
    }
    text(entries.get(name).map(String::as_str))
}

#[expect(
    clippy::cast_precision_loss,
    reason = "times and versions are far below 2^53"
)]
fn number(number: u64) -> Value<'static> {
    Value::Number(number as f64)
}

impl From<Timestamp> for Value<'_> {
    fn from(at: Timestamp) -> Self {
        number(at.millis())
    }
}

impl DeviceRecord {
    /// Returns the time of the last connect or disconnect.
    pub fn connection_changed(&self) -> Option<Timestamp> {
        match &self.session {
            Some(session) => Some(match session.link {
                Link::Up => session.connected_at,
                Link::Lost { since } | Link::Down { since } => since,
            }),
            None => (self.presence != Presence::Never).then_some(self.since),
        }
    }
}

impl FieldValues for StatusFlags {
    fn any(&self, field: &Field, passes: &mut dyn FnMut(Value<'_>) -> bool) -> Option<bool> {
        let text = match field {
            Field::State => self.presence.as_str(),
            Field::Reason => self.reason.as_str(),
            Field::Flapping => bool_text(self.is_flapping),
            Field::Listed => bool_text(self.is_listed),
            Field::Maintenance => bool_text(self.is_in_maintenance),
            Field::Connected => bool_text(self.is_connected),
            Field::DisconnectReason => match self.reason {
                Reason::Disconnected(reason) => reason.as_str(),
                Reason::NeverConnected
                | Reason::Connected
                | Reason::HeardAgain
                | Reason::GatewayLost
                | Reason::SiteAway
                | Reason::HeartbeatLate => return Some(false),
            },
            Field::Any
            | Field::Id
            | Field::Type
            | Field::Site
            | Field::Region
            | Field::Group
            | Field::Tag(_)
            | Field::Attribute(_)
            | Field::ConfigVersion
            | Field::Revision
            | Field::Fact(_)
            | Field::Position
            | Field::ConnectionChanged
            | Field::LastSeen
            | Field::Metric(_)
            | Field::Unsupported(_) => return None,
        };
        Some(passes(Value::Text(text)))
    }
}

const fn bool_text(is_so: bool) -> &'static str {
    if is_so { "true" } else { "false" }
}
