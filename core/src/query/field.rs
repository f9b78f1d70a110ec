//! The queryable fields.

use crate::{
    device::{Customer, CustomerAccess, DeviceRecord},
    json::truncate_for_display,
    spelling::nearest,
};

/// A queryable field of a device.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Field {
    /// A term without a field name.
    Any,
    Id,
    /// `never`, `online`, `stale` or `offline`.
    State,
    /// The reason for the state.
    Reason,
    Flapping,
    /// Whether an operator registered the device.
    Listed,
    Type,
    Site,
    Region,
    /// A static group.
    Group,
    /// The tag with this name. An empty name matches any tag.
    Tag(Box<str>),
    /// The free attribute with this name. An empty name matches any.
    Attribute(Box<str>),
    ConfigVersion,
    /// The AWS thing version.
    Revision,
    Connected,
    /// The time of the last connect or disconnect.
    ConnectionChanged,
    /// Only the shard owner's memory has the current value.
    LastSeen,
    DisconnectReason,
    Maintenance,
    Position,
    /// The zone, the floor or a value derived from a shadow, by query name. An empty name matches
    /// any of these.
    Fact(Box<str>),
    /// The latest value of a metric. It exists only in the shard owner's memory.
    Metric(Box<str>),
    /// The latest value of a boolean or a text in telemetry. It is stored like a metric.
    ReportedState(Box<str>),
    /// The ID of a customer with this access, or with any.
    Customer(Relation),
    /// A field that records do not have yet.
    Unsupported(Box<str>),
}

/// Selects some of a device's customers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Relation {
    Any,
    Owner,
    /// A guest who cannot control the device.
    Viewer,
}

impl Relation {
    pub(super) fn select(self, record: &DeviceRecord) -> impl Iterator<Item = &Customer> {
        record
            .customers()
            .iter()
            .filter(move |customer| match self {
                Self::Any => true,
                Self::Owner => customer.access == CustomerAccess::Owner,
                Self::Viewer => customer.access == CustomerAccess::View,
            })
    }
}

/// Field names for "did you mean" hints. A trailing dot is followed by a key.
const FIELD_NAMES: [&str; 36] = [
    "id",
    "state",
    "reason",
    "flapping",
    "listed",
    "last_seen",
    "type",
    "site",
    "region",
    "group",
    "tags.",
    "attributes.",
    "config_version",
    "connectivity.connected",
    "connectivity.timestamp",
    "connectivity.disconnectReason",
    "registry.version",
    "thingName",
    "thingTypeName",
    "thingGroupNames",
    "firmware",
    "capability",
    "models.",
    "network.",
    "zone",
    "floor",
    "near",
    "bbox",
    "polygon",
    "maintenance",
    "owner",
    "customer",
    "viewer",
    "shadow.",
    "metrics.",
    "states.",
];

impl Field {
    /// Parses a field by which devices can be grouped and counted.
    pub fn parse_grouping(name: &str) -> Result<Self, String> {
        let field = Self::parse(name)?;
        match &field {
            Self::Tag(name) | Self::Attribute(name) if name.is_empty() => {
                Err("specify a key, like `tags.floor` or `attributes.model`".to_owned())
            },
            Self::Any
            | Self::Id
            | Self::ConnectionChanged
            | Self::LastSeen
            | Self::Position
            | Self::Customer(_)
            | Self::Metric(_) => Err(format!(
                "devices cannot be counted by `{name}`: almost every device has a different value"
            )),
            Self::ReportedState(_) => Err(format!(
                "devices cannot be counted by `{name}`: count the matches of `{name}:VALUE`"
            )),
            Self::Unsupported(name) => Err(format!("devices cannot be queried by `{name}` yet")),
            Self::State
            | Self::Reason
            | Self::Flapping
            | Self::Listed
            | Self::Maintenance
            | Self::Fact(_)
            | Self::Type
            | Self::Site
            | Self::Region
            | Self::Group
            | Self::Tag(_)
            | Self::Attribute(_)
            | Self::ConfigVersion
            | Self::Revision
            | Self::Connected
            | Self::DisconnectReason => Ok(field),
        }
    }

    /// Whether only an edit of the device's registration changes the field.
    pub(super) const fn is_registered(&self) -> bool {
        matches!(
            self,
            Self::Id
                | Self::Listed
                | Self::Type
                | Self::Site
                | Self::Region
                | Self::Group
                | Self::Tag(_)
                | Self::Attribute(_)
                | Self::Maintenance
        )
    }

    /// Whether this is one of the `shadow.` fields.
    pub fn is_shadow_field(&self) -> bool {
        matches!(self, Self::Fact(name) if name.starts_with("shadow."))
    }

    /// Returns whether the values compare as versions, so that 2.10 is after 2.9.
    pub(super) fn holds_versions(&self) -> bool {
        matches!(self, Self::Fact(name) if &**name == "firmware" || name.starts_with("models."))
    }

    /// Whether the name of a tag, an attribute or a shadow field indicates a version.
    pub(super) fn is_named_version(&self) -> bool {
        let (Self::Tag(name) | Self::Attribute(name) | Self::Fact(name)) = self else {
            return false;
        };
        let name = name.to_ascii_lowercase();
        name.ends_with("version") || name.ends_with("firmware")
    }

    /// Parses a field name. The error suggests a correction.
    pub fn parse(name: &str) -> Result<Self, String> {
        Ok(match name {
            "id" | "thingName" => Self::Id,
            "state" => Self::State,
            "reason" => Self::Reason,
            "flapping" => Self::Flapping,
            "last_seen" => Self::LastSeen,
            "listed" => Self::Listed,
            "type" | "thingTypeName" => Self::Type,
            "site" => Self::Site,
            "region" => Self::Region,
            "group" | "groups" | "thingGroupNames" => Self::Group,
            "tags" => Self::Tag(Box::default()),
            "attributes" => Self::Attribute(Box::default()),
            "config_version" => Self::ConfigVersion,
            "registry.version" => Self::Revision,
            "connectivity.connected" => Self::Connected,
            "connectivity.timestamp" => Self::ConnectionChanged,
            "connectivity.disconnectReason" => Self::DisconnectReason,
            "maintenance" => Self::Maintenance,
            "customer" => Self::Customer(Relation::Any),
            "owner" => Self::Customer(Relation::Owner),
            "viewer" => Self::Customer(Relation::Viewer),
            "near" | "bbox" | "polygon" => Self::Position,
            "firmware" | "firmware_version" => Self::Fact("firmware".into()),
            "capability" | "capabilities" => Self::Fact("capability".into()),
            "zone" | "floor" => Self::Fact(name.into()),
            "thingId" => Self::Unsupported(name.into()),
            _ => match name.split_once('.') {
                Some(("tags", tag)) if !tag.is_empty() => Self::Tag(tag.into()),
                Some(("attributes", key)) if !key.is_empty() => Self::Attribute(key.into()),
                Some(("metrics", metric)) if !metric.is_empty() => Self::Metric(metric.into()),
                Some(("states", state)) if !state.is_empty() => Self::ReportedState(state.into()),
                Some(("shadow" | "models" | "network", path)) if !path.is_empty() => {
                    Self::Fact(name.into())
                },
                Some(_) | None => return Err(unknown_field_error(name)),
            },
        })
    }
}

fn unknown_field_error(name: &str) -> String {
    let short_name = truncate_for_display(name);
    let hint = match nearest(&short_name, FIELD_NAMES.into_iter()) {
        Some(suggestion) => format!("did you mean `{suggestion}`?"),
        None => format!("expected one of {}", FIELD_NAMES.join(", ")),
    };
    format!("unknown field `{short_name}`; {hint}")
}
