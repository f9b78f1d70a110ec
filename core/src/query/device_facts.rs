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
    fn any(&self, field: &Field, predicate: ValuePredicate<'_>) -> Option<bool> {
        let record = self.record;
        let attributes = &record.attributes;
        let mut text = |text: Option<&str>| text.is_some_and(|text| predicate(Value::Text(text)));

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
                return StatusFlags::from_record(record, self.flapping).any(field, predicate);
            },
            Field::Type => text(attributes.device_type.as_deref()),
            Field::Site => text(attributes.site.as_deref()),
            Field::Region => text(attributes.region.as_deref()),
            Field::Group => {
                let mut groups = attributes.groups.iter();
                groups.any(|group| text(Some(group.as_str())))
            },
            Field::Customer(relation) => relation
                .select(record)
                .any(|customer| text(Some(customer.id.as_str()))),
            Field::Tag(name) => any_entry_matches(&attributes.tags, name, text),
            Field::Attribute(name) => any_entry_matches(&attributes.free_form, name, text),
            Field::Fact(name) => attributes.any_fact(name, text),
            Field::Position => attributes
                .position()
                .is_some_and(|at| predicate(Value::Position(at))),
            Field::ConfigVersion => {
                record.config_version > 0 && predicate(number(record.config_version))
            },
            Field::Revision => predicate(number(record.thing_version())),
            Field::ConnectionChanged => {
                let changed_at = record.connection_changed_at();
                changed_at.is_some_and(|at| predicate(number(at.millis())))
            },
            Field::LastSeen => record.last_seen.is_some_and(|at| predicate(at.into())),
            Field::Metric(_) | Field::ReportedState(_) | Field::Unsupported(_) => return None,
        })
    }
}

/// A device whose state is unknown.
pub(super) struct RegisteredFields<'a>(pub(super) QueryableDevice<'a>);

impl FieldValues for RegisteredFields<'_> {
    fn any(&self, field: &Field, predicate: ValuePredicate<'_>) -> Option<bool> {
        field
            .is_registered()
            .then(|| self.0.any(field, predicate))?
    }
}

impl QueryableDevice<'_> {
    /// Searches all fields, for a query term without a field name.
    fn any_field(&self, mut predicate: impl FnMut(Option<&str>) -> bool) -> bool {
        let attributes = &self.record.attributes;
        let id_and_state = [Some(self.id), Some(self.record.presence.as_str())];
        let standard_fields = [
            &attributes.device_type,
            &attributes.site,
            &attributes.region,
        ];
        let standard_fields = standard_fields.into_iter().map(|field| field.as_deref());
        let groups = attributes.groups.iter().map(|group| Some(group.as_str()));
        let custom_values = attributes
            .tags
            .values()
            .chain(attributes.free_form.values());
        let custom_values = custom_values.map(|value| Some(value.as_str()));
        let built_in = id_and_state
            .into_iter()
            .chain(standard_fields)
            .chain(groups);
        built_in.chain(custom_values).any(&mut predicate) || attributes.any_fact("", predicate)
    }
}

impl Attributes {
    /// Returns the values of each [`Field::Fact`]. A location set by a user overrides the one that
    /// the device reports.
    pub fn derived_fields(&self) -> impl Iterator<Item = (&str, &str)> {
        // Self-registration stores the zone as a free attribute.
        let zone = self
            .location
            .zone
            .as_ref()
            .or_else(|| self.free_form.get("zone"));
        let location_fields = [("zone", zone), ("floor", self.location.floor.as_ref())];
        let location_fields = location_fields.into_iter().filter_map(|(name, explicit)| {
            Some((
                name,
                explicit
                    .map(String::as_str)
                    .or_else(|| self.derived.first(name))?,
            ))
        });

        let is_location_field =
            |name: &str| matches!(name.split('.').next(), Some("zone" | "floor" | "gps"));
        let other_fields = self
            .derived
            .fields
            .iter()
            .filter(move |(name, _)| !is_location_field(name));
        location_fields.chain(
            other_fields.flat_map(|(name, values)| {
                values.iter().map(|value| (name.as_str(), value.as_str()))
            }),
        )
    }

    fn any_fact(&self, fact_name: &str, mut predicate: impl FnMut(Option<&str>) -> bool) -> bool {
        self.derived_fields().any(|(name, value)| {
            (fact_name.is_empty() || name == fact_name) && predicate(Some(value))
        })
    }

    /// Returns the position set by a user, or else the one that the device reports.
    pub fn position(&self) -> Option<Position> {
        let read_degrees = |name| self.derived.first(name)?.parse().ok();
        self.location
            .gps
            .or_else(|| Position::new(read_degrees("gps.lat")?, read_degrees("gps.lng")?).ok())
    }
}

fn any_entry_matches(
    entries: &std::collections::BTreeMap<String, String>,
    name: &str,
    mut predicate: impl FnMut(Option<&str>) -> bool,
) -> bool {
    if name.is_empty() {
        return entries.values().any(|value| predicate(Some(value)));
    }
    predicate(entries.get(name).map(String::as_str))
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
    pub fn connection_changed_at(&self) -> Option<Timestamp> {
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
    fn any(&self, field: &Field, predicate: &mut dyn FnMut(Value<'_>) -> bool) -> Option<bool> {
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
            | Field::Customer(_)
            | Field::Position
            | Field::ConnectionChanged
            | Field::LastSeen
            | Field::Metric(_)
            | Field::ReportedState(_)
            | Field::Unsupported(_) => return None,
        };

        Some(predicate(Value::Text(text)))
    }
}

const fn bool_text(value: bool) -> &'static str {
    if value { "true" } else { "false" }
}
