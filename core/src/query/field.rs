//! What can be asked for.

use crate::{json::shown, spelling::nearest};

/// A fact of a record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Field {
    /// Any of them: a value without a field.
    Any,
    /// The device's name.
    Id,
    /// `never`, `online`, `stale` or `offline`.
    State,
    /// Why the state is what it is.
    Reason,
    /// Whether it comes and goes too often.
    Flapping,
    /// Whether somebody put it on the list of devices.
    Listed,
    /// What it is.
    Type,
    /// Where it is.
    Site,
    /// Where the site is.
    Region,
    /// A group that somebody put it into.
    Group,
    /// A tag of this name; any tag if there is none.
    Tag(Box<str>),
    /// A free attribute of this name; any if there is none.
    Attribute(Box<str>),
    /// The version of its configuration.
    ConfigVersion,
    /// Counts changes of what people say of it.
    Revision,
    /// Whether it is connected.
    Connected,
    /// When it connected, or when its connection ended.
    ConnectionChanged,
    /// The last sign of life. Only the memory of the owner has the current value.
    LastSeen,
    /// Why its last connection ended.
    DisconnectReason,
    /// Whether somebody has taken it out of service.
    Maintenance,
    /// Where on the earth it is.
    Position,
    /// Its zone, its floor, or something that a shadow says, by its name in queries; any of these if there is none.
    Fact(Box<str>),
    /// The latest value of a metric. No record has it, only the memory of the device's owner.
    Metric(Box<str>),
    /// What no record has yet.
    NotKept(Box<str>),
}

/// What people write, for "did you mean". A dot is followed by a name.
const WORDS: [&str; 32] = [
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
    "shadow.",
    "metrics.",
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
            | Self::Metric(_) => Err(format!(
                "devices cannot be counted by `{name}`: almost every device has a different value"
            )),
            Self::NotKept(name) => Err(format!("devices cannot be queried by `{name}` yet")),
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

    /// Whether its values are versions: 2.10 is after 2.9.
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

    /// The field of this name, or what was meant.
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
            "near" | "bbox" | "polygon" => Self::Position,
            "firmware" | "firmware_version" => Self::Fact("firmware".into()),
            "capability" | "capabilities" => Self::Fact("capability".into()),
            "zone" | "floor" => Self::Fact(name.into()),
            "thingId" => Self::NotKept(name.into()),
            _ => match name.split_once('.') {
                Some(("tags", tag)) if !tag.is_empty() => Self::Tag(tag.into()),
                Some(("attributes", one)) if !one.is_empty() => Self::Attribute(one.into()),
                Some(("metrics", metric)) if !metric.is_empty() => Self::Metric(metric.into()),
                Some(("shadow" | "models" | "network", path)) if !path.is_empty() => {
                    Self::Fact(name.into())
                },
                Some(_) | None => return Err(meant(name)),
            },
        })
    }
}

fn meant(name: &str) -> String {
    let shown = shown(name);
    let meant = match nearest(&shown, WORDS.into_iter()) {
        Some(word) => format!("did you mean `{word}`?"),
        None => format!("expected one of {}", WORDS.join(", ")),
    };
    format!("unknown field `{shown}`; {meant}")
}
