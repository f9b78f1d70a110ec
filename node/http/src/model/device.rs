//! Devices: what the fleet tells of them, and what people say.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use umbel_actors::{ConfigurationProgress, DeviceView, LastWords};
use umbel_core::{
    catalog::Name,
    configuration::Version,
    device::{
        self, ATTRIBUTE_BYTES_MAX, Attributes, ENTRIES_MAX, FACT_BYTES_MAX, GROUPS_MAX, Location,
        NAME_BYTES_MAX, Presence, TAG_BYTES_MAX,
    },
};
use utoipa::{
    ToSchema,
    openapi::{
        Array, ArrayBuilder, ObjectBuilder,
        schema::{AdditionalProperties, Object, SchemaType, Type},
    },
};

use super::{
    client::Session,
    inventory::{DeviceLocation, Inventory},
    stream::LatestValue,
};
use crate::time::Moment;

/// Whether a device is there, as its owner knows it.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// Listed, never connected.
    Never,
    /// Connected, or heard of by its heartbeats.
    Online,
    /// Its gateway is gone; the grace period is not over.
    Stale,
    /// Neither.
    Offline,
}

impl From<Presence> for State {
    fn from(presence: Presence) -> Self {
        match presence {
            Presence::Never => Self::Never,
            Presence::Online => Self::Online,
            Presence::Stale => Self::Stale,
            Presence::Offline => Self::Offline,
        }
    }
}

/// The presence of this name.
pub(crate) fn presence(name: &str) -> Option<Presence> {
    [
        Presence::Never,
        Presence::Online,
        Presence::Stale,
        Presence::Offline,
    ]
    .into_iter()
    .find(|presence| presence.as_str() == name)
}

/// A device and what is known about its presence.
#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
pub struct Device {
    /// Its name.
    #[schema(pattern = "^[a-zA-Z0-9:_-]{1,128}$", example = "camera-1")]
    pub id: String,
    /// Whether it is there.
    pub state: State,
    /// Why it is in this state, for example `KEEP_ALIVE_TIMEOUT`.
    pub reason: Option<String>,
    /// Since when.
    pub since: Option<Moment>,
    /// What this rests on, for example `socket closed`.
    pub evidence: Option<String>,
    /// It came and went too often lately.
    pub flapping: bool,
    /// When something was last heard of it. Exact while connected to this node; kept in memory only.
    pub last_seen: Option<Moment>,
    /// What it said with its last heartbeat over HTTP, if its owner has heard one. Not in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub heartbeat: Option<LastHeartbeat>,
    /// The latest value of each of its metrics, if its owner has heard any. Not in lists.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(required = false)]
    pub metrics: BTreeMap<String, LatestValue>,
    /// The last thing that went wrong with it.
    pub last_error: Option<LastError>,
    /// The end of its block. Until then, Umbel rejects all certificates that the device had before the block. Absent if the device
    /// is not blocked, and in the responses to writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub blocked_until: Option<Moment>,
    /// Of its last accepted connection. Rises with each, not by one, and never repeats.
    pub epoch: u64,
    /// Its MQTT session, if it has one.
    pub session: Option<Session>,
    /// The version of its configuration that it reported, as a number: `v2.3` is 2000003.
    pub config_version: Option<u64>,
    /// The same, as people write it.
    #[schema(example = "v2.3")]
    pub configuration: Option<String>,
    /// What it is: camera, controller, …
    pub r#type: Option<String>,
    /// Where it is.
    pub site: Option<String>,
    /// Where the site is.
    pub region: Option<String>,
    /// The groups that somebody put it into. Those whose query it matches are not among them.
    #[schema(schema_with = groups)]
    pub groups: BTreeSet<Name>,
    /// Short facts by which devices are chosen.
    pub tags: BTreeMap<String, String>,
    /// Anything else that people say about it.
    pub attributes: BTreeMap<String, String>,
    /// Where in its site people say that it is, or else it itself.
    #[serde(skip_serializing_if = "Location::is_empty")]
    #[schema(value_type = DeviceLocation, required = false)]
    pub location: Location,
    /// Whether somebody has taken it out of service.
    pub maintenance: bool,
    /// What it reports of itself.
    #[serde(flatten)]
    pub inventory: Inventory,
    /// Counts the changes of what people say about it; the entity tag.
    pub revision: u64,
    /// Whether somebody put it on the list of devices, or it came by itself.
    pub listed: bool,
    /// When it became known.
    pub created_at: Option<Moment>,
}

impl From<&DeviceView> for Device {
    fn from(view: &DeviceView) -> Self {
        let record = view.record.as_ref();
        let said = &record.attributes;
        let place = |wanted| {
            said.facts()
                .find(|(name, _)| *name == wanted)
                .map(|(_, value)| value.to_owned())
        };
        Self {
            id: view.id.as_str().to_owned(),
            state: record.presence.into(),
            reason: Some(record.reason.as_str().to_owned()),
            since: Some(record.since.into()),
            evidence: Some(record.evidence.as_str().to_owned()),
            flapping: view.flapping,
            last_seen: view.last_seen.or(record.last_seen).map(Into::into),
            heartbeat: None,
            blocked_until: None,
            metrics: BTreeMap::new(),
            last_error: record.last_error.as_ref().map(Into::into),
            epoch: record.epoch.0,
            session: record.session.as_ref().map(Into::into),
            config_version: (record.config_version > 0).then_some(record.config_version),
            configuration: Version::from_number(record.config_version)
                .map(|version| version.to_string()),
            r#type: said.device_type.clone(),
            site: said.site.clone(),
            region: said.region.clone(),
            groups: said.groups.clone(),
            tags: said.tags.clone(),
            attributes: said.free.clone(),
            location: Location {
                zone: place("zone"),
                floor: place("floor"),
                description: said.location.description.clone(),
                gps: said.position(),
            },
            maintenance: said.maintenance,
            inventory: said.into(),
            revision: record.revision,
            listed: record.listed,
            created_at: Some(record.created_at.into()),
        }
    }
}

/// What a device said with a heartbeat.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct LastHeartbeat {
    /// When it came.
    pub at: Moment,
    /// Its words, with every digit.
    #[schema(value_type = Object)]
    pub said: Box<RawValue>,
}

impl LastHeartbeat {
    pub(crate) fn new(words: LastWords) -> Option<Self> {
        Some(Self {
            at: words.at.into(),
            said: RawValue::from_string(words.said).ok()?,
        })
    }
}

impl PartialEq for LastHeartbeat {
    fn eq(&self, other: &Self) -> bool {
        self.at == other.at && self.said.get() == other.said.get()
    }
}

/// Something that went wrong.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct LastError {
    /// When.
    pub at: Moment,
    /// What.
    pub message: String,
}

impl From<&device::LastError> for LastError {
    fn from(error: &device::LastError) -> Self {
        Self {
            at: error.at.into(),
            message: error.message.clone(),
        }
    }
}

/// How far devices are with their configurations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(clippy::struct_field_names, reason = "the member is called so")]
pub struct Following {
    /// They say that they run what they should.
    pub following: u64,
    /// They were told, or are about to be, and have not said that they run it.
    pub waiting: u64,
    /// Somebody else made the shadow that would carry it.
    pub left_alone: u64,
    /// They cannot have what is for them: `last_error` of the device says why.
    pub misfits: u64,
    /// Whether all devices were looked at since the last change. Until then numbers are from before it.
    pub complete: bool,
    /// Up to 20 of the misfits and of those that are left alone.
    pub stuck: Vec<StuckDevice>,
}

/// A device that does not get its configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct StuckDevice {
    /// Its name.
    pub id: String,
    /// Why.
    pub reason: Option<String>,
}

impl From<&ConfigurationProgress> for Following {
    fn from(progress: &ConfigurationProgress) -> Self {
        Self {
            following: progress.following,
            waiting: progress.waiting,
            left_alone: progress.left_alone,
            misfits: progress.misfits,
            complete: progress.shards_to_look_through == 0,
            stuck: Vec::new(),
        }
    }
}

/// A page of devices.
#[derive(Debug, Serialize, ToSchema)]
pub struct Devices {
    /// The devices, in id order.
    pub items: Vec<Device>,
    /// Cursor of the next page, absent on the last. The `Link` header has the whole URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// What people say about a device. With PATCH it is merged (RFC 7396: `null` removes), with PUT what is absent
/// is removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Registration {
    /// What it is: camera, controller, …
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(schema_with = fact)]
    pub r#type: Option<String>,
    /// Where it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(schema_with = fact)]
    pub site: Option<String>,
    /// Where the site is.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(schema_with = fact)]
    pub region: Option<String>,
    /// The groups that it is in, at most ten. With PATCH, too, the list takes the place of all of them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    #[schema(schema_with = groups, required = false)]
    pub groups: BTreeSet<Name>,
    /// Short facts by which devices are chosen.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(schema_with = tags, required = false)]
    pub tags: BTreeMap<String, String>,
    /// Anything else.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(schema_with = attributes, required = false)]
    pub attributes: BTreeMap<String, String>,
    /// Where in its site it is. It wins over what the device reports.
    #[serde(default, skip_serializing_if = "Location::is_empty")]
    #[schema(value_type = Option<DeviceLocation>, required = false)]
    pub location: Location,
    /// Whether it is taken out of service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<bool>,
}

impl From<&Attributes> for Registration {
    fn from(said: &Attributes) -> Self {
        Self {
            r#type: said.device_type.clone(),
            site: said.site.clone(),
            region: said.region.clone(),
            groups: said.groups.clone(),
            tags: said.tags.clone(),
            attributes: said.free.clone(),
            location: said.location.clone(),
            maintenance: said.maintenance.then_some(true),
        }
    }
}

const TEXT: &str = r"^[^\u0000-\u001f\u007f-\u009f]*$";
const NAME: &str = "^[a-zA-Z0-9_.,@/:#-]+$";
const TAG_NAME: &str = r"^([a-zA-Z0-9_.,@/:# =+-]|[^\u0000-\u009f])+$";

fn fact() -> Object {
    let types = SchemaType::from_iter([Type::String, Type::Null]);
    text(FACT_BYTES_MAX).schema_type(types).build()
}

fn groups() -> Array {
    let name = ObjectBuilder::new()
        .schema_type(Type::String)
        .pattern(Some("^[a-zA-Z0-9_][a-zA-Z0-9_.:@+=,-]{0,127}$"));
    ArrayBuilder::new()
        .items(name.build())
        .unique_items(true)
        .max_items(Some(GROUPS_MAX))
        .build()
}

fn tags() -> Object {
    entries(TAG_NAME, TAG_BYTES_MAX)
}

fn attributes() -> Object {
    entries(NAME, ATTRIBUTE_BYTES_MAX)
}

/// Bounds are in bytes and a schema counts characters: what it admits may still be too long.
fn text(bytes_max: usize) -> ObjectBuilder {
    ObjectBuilder::new()
        .schema_type(Type::String)
        .pattern(Some(TEXT))
        .max_length(Some(bytes_max))
}

fn entries(names: &str, bytes_max: usize) -> Object {
    let name = ObjectBuilder::new()
        .schema_type(Type::String)
        .pattern(Some(names))
        .min_length(Some(1))
        .max_length(Some(NAME_BYTES_MAX));
    ObjectBuilder::new()
        .schema_type(Type::Object)
        .property_names(Some(name.build()))
        .additional_properties(Some(AdditionalProperties::RefOr(
            text(bytes_max).build().into(),
        )))
        .max_properties(Some(ENTRIES_MAX))
        .build()
}

/// A device whose actor failed too often.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct Quarantined {
    /// Its name.
    pub id: String,
    /// What went wrong.
    pub reason: String,
    /// Since when.
    pub since: Option<Moment>,
}

impl From<umbel_actors::Quarantined> for Quarantined {
    fn from(one: umbel_actors::Quarantined) -> Self {
        Self {
            id: one.device.into(),
            reason: format!("{} failures, the last: {}", one.failures, one.message),
            since: Some(one.since.into()),
        }
    }
}

/// All quarantined devices.
#[derive(Debug, Serialize, ToSchema)]
pub struct Quarantine {
    /// The devices, in id order.
    pub items: Vec<Quarantined>,
}
