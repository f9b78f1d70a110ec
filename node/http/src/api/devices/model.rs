//! API representation of devices: their state and attributes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use umbel_actors::{ConfigurationProgress, DeviceView, HeartbeatPayload};
use umbel_core::{
    configurations::Version,
    device::{
        self, ATTRIBUTE_BYTES_MAX, Attributes, ENTRIES_MAX, FACT_BYTES_MAX, GROUPS_MAX, Location,
        NAME_BYTES_MAX, TAG_BYTES_MAX,
    },
    ids::Name,
};
use umbel_services::{clients::Session, devices::State, time::Moment};
use utoipa::{
    ToSchema,
    openapi::{
        Array, ArrayBuilder, ObjectBuilder,
        schema::{AdditionalProperties, Object, SchemaType, Type},
    },
};

use super::inventory::{DeviceLocation, Inventory};
use crate::api::streams::model::{LatestState, LatestValue};

/// A device and its presence.
#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
pub(crate) struct Device {
    /// The device ID.
    #[schema(pattern = "^[a-zA-Z0-9:_-]{1,128}$", example = "camera-1")]
    pub id: String,
    /// The presence state.
    pub state: State,
    /// The reason for the state, such as `MQTT_KEEP_ALIVE_TIMEOUT`.
    pub reason: Option<String>,
    /// When the state began.
    pub since: Option<Moment>,
    /// The observation that the state is based on, such as `socket closed`.
    pub evidence: Option<String>,
    /// The client ID of the bridge or gateway that the state depends on.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub relay: Option<String>,
    /// Whether the device recently lost its connection too often.
    pub flapping: bool,
    /// When the device was last active. Exact while the device is connected to this node. Kept in memory only.
    pub last_seen: Option<Moment>,
    /// The last HTTP heartbeat, if the shard owner has received one. Omitted in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub heartbeat: Option<LastHeartbeat>,
    /// The latest value of each metric, if the shard owner has received any. Omitted in lists.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(required = false)]
    pub metrics: BTreeMap<String, LatestValue>,
    /// The latest value of each state. Omitted in lists, and with `metrics` if the lookup fails.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(required = false)]
    pub states: BTreeMap<String, LatestState>,
    /// The fields that are omitted because their lookup failed: `heartbeat`, `metrics` or both. Retry to get them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>, required = false)]
    pub unavailable: Vec<&'static str>,
    /// The device's most recent error.
    pub last_error: Option<LastError>,
    /// When the device's block ends. Until then, Umbel rejects all certificates that the device had before the block. Omitted if
    /// the device is not blocked, and in responses to writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub blocked_until: Option<Moment>,
    /// The epoch of the last accepted connection. It increases with each connection, with gaps, and never repeats.
    pub epoch: u64,
    /// The MQTT session, if the device has one.
    pub session: Option<Session>,
    /// The configuration version that the device reported, as a number: `v2.3` is 2000003.
    pub config_version: Option<u64>,
    /// The reported configuration version as text.
    #[schema(example = "v2.3")]
    pub configuration: Option<String>,
    /// The device type, such as `camera` or `controller`.
    pub r#type: Option<String>,
    /// The site of the device.
    pub site: Option<String>,
    /// The region of the site.
    pub region: Option<String>,
    /// The static groups of the device. Dynamic groups are not included.
    #[schema(schema_with = groups)]
    pub groups: BTreeSet<Name>,
    /// Key-value pairs for selecting devices.
    pub tags: BTreeMap<String, String>,
    /// Custom attributes.
    pub attributes: BTreeMap<String, String>,
    /// The location within the site, as set by an operator or else as reported by the device.
    #[serde(skip_serializing_if = "Location::is_empty")]
    #[schema(value_type = DeviceLocation, required = false)]
    pub location: Location,
    /// Whether the device is in maintenance.
    pub maintenance: bool,
    /// The customer who owns the device. An end user sees only their own ID.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// For an end user: `owner`, `control` or `view`, if they are a customer of the device.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access: Option<&'static str>,
    /// The inventory that the device reports.
    #[serde(flatten)]
    pub inventory: Inventory,
    /// The revision of the attributes. It increases with each change and serves as the `ETag`.
    pub revision: u64,
    /// Whether the device was registered explicitly, rather than by connecting.
    pub listed: bool,
    /// When the record was created.
    pub created_at: Option<Moment>,
}

impl Device {
    /// Omits the vendor's data, which can name other devices and people.
    pub(crate) fn for_end_user(view: &DeviceView, customer: &device::CustomerId) -> Self {
        let mut record = device::DeviceRecord::clone(&view.record);
        let access = record
            .customers()
            .iter()
            .find(|member| member.id == *customer)
            .map(|member| member.access.as_str());
        record.attributes = Attributes {
            device_type: record.attributes.device_type,
            derived: record.attributes.derived,
            ..Attributes::default()
        };
        let fields = &mut record.attributes.derived.fields;
        fields.retain(|name, _| !name.starts_with("network."));
        record.session = None;
        record.relay_state = None;
        record.last_error = None;

        let mut device = Self::from(&DeviceView {
            record: record.into(),
            ..view.clone()
        });
        device.owner.take_if(|owner| owner != customer.as_str());
        Self { access, ..device }
    }
}

impl From<&DeviceView> for Device {
    fn from(view: &DeviceView) -> Self {
        let record = view.record.as_ref();
        let attributes = &record.attributes;
        let find_attribute = |key| {
            attributes
                .derived_fields()
                .find(|(name, _)| *name == key)
                .map(|(_, value)| value.to_owned())
        };

        Self {
            id: view.id.as_str().to_owned(),
            state: record.presence.into(),
            reason: Some(record.reason.as_str().to_owned()),
            since: Some(record.since.into()),
            evidence: Some(record.evidence.as_str().to_owned()),
            relay: record
                .relay_state
                .as_ref()
                .and_then(|state| Some(state.relay.as_ref()?.client.to_string())),
            flapping: view.flapping,
            last_seen: view.last_seen.or(record.last_seen).map(Into::into),
            heartbeat: None,
            blocked_until: None,
            metrics: BTreeMap::new(),
            states: BTreeMap::new(),
            unavailable: Vec::new(),
            last_error: record.last_error.as_ref().map(Into::into),
            epoch: record.epoch.0,
            session: record.session.as_ref().map(Into::into),
            config_version: (record.config_version > 0).then_some(record.config_version),
            configuration: Version::from_number(record.config_version)
                .map(|version| version.to_string()),
            r#type: attributes.device_type.clone(),
            site: attributes.site.clone(),
            region: attributes.region.clone(),
            groups: attributes.groups.clone(),
            tags: attributes.tags.clone(),
            attributes: attributes.free_form.clone(),
            location: Location {
                zone: find_attribute("zone"),
                floor: find_attribute("floor"),
                description: attributes.location.description.clone(),
                gps: attributes.position(),
            },
            owner: record.customers().first().map(|owner| owner.id.to_string()),
            access: None,
            maintenance: attributes.maintenance,
            inventory: attributes.into(),
            revision: record.revision,
            listed: record.listed,
            created_at: Some(record.created_at.into()),
        }
    }
}

/// The last HTTP heartbeat of a device.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct LastHeartbeat {
    /// The time of receipt.
    pub at: Moment,
    /// The body of the heartbeat. Numbers keep their full precision.
    #[schema(value_type = Object)]
    pub said: Box<RawValue>,
}

impl LastHeartbeat {
    pub(crate) fn new(payload: HeartbeatPayload) -> Option<Self> {
        Some(Self {
            at: payload.at.into(),
            said: RawValue::from_string(payload.json).ok()?,
        })
    }
}

impl PartialEq for LastHeartbeat {
    fn eq(&self, other: &Self) -> bool {
        self.at == other.at && self.said.get() == other.said.get()
    }
}

/// An error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct LastError {
    /// The timestamp.
    pub at: Moment,
    /// The error message.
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

/// The progress of configuration delivery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[expect(
    clippy::struct_field_names,
    reason = "matches the name of the JSON field"
)]
#[schema(as = ConfigurationProgress)]
pub(crate) struct Following {
    /// Number of devices that report their desired configuration.
    pub following: u64,
    /// Number of devices that have been or will be sent their configuration, and have not reported it yet.
    pub waiting: u64,
    /// Number of devices that are skipped because another application uses their shadow `config`.
    pub left_alone: u64,
    /// Number of devices whose configuration cannot be applied. The `last_error` of each device has the reason.
    pub misfits: u64,
    /// Whether all devices have been checked since the last change. If not, the counts date from before that change.
    pub complete: bool,
    /// Up to 20 of the devices counted in `misfits` and `left_alone`.
    pub stuck: Vec<StuckDevice>,
}

/// A device that does not receive its configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct StuckDevice {
    /// The device ID.
    pub id: String,
    /// The reason.
    pub reason: Option<String>,
}

impl From<&ConfigurationProgress> for Following {
    fn from(progress: &ConfigurationProgress) -> Self {
        Self {
            following: progress.in_sync,
            waiting: progress.pending,
            left_alone: progress.unmanaged,
            misfits: progress.incompatible,
            complete: progress.unscanned_shards == 0,
            stuck: Vec::new(),
        }
    }
}

/// A page of devices.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Devices {
    /// The devices, in the requested order.
    pub items: Vec<Device>,
    /// The cursor of the next page. Omitted on the last page. The `Link` header has the full URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// The writable fields of a device. PATCH merges them (RFC 7396: `null` removes a field). PUT removes omitted fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Registration {
    /// The device type, such as `camera` or `controller`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(schema_with = fact)]
    pub r#type: Option<String>,
    /// The site of the device.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(schema_with = fact)]
    pub site: Option<String>,
    /// The region of the site.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(schema_with = fact)]
    pub region: Option<String>,
    /// The static groups of the device, at most 10. The list replaces all groups, even with PATCH.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    #[schema(schema_with = groups, required = false)]
    pub groups: BTreeSet<Name>,
    /// Key-value pairs for selecting devices.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(schema_with = tags, required = false)]
    pub tags: BTreeMap<String, String>,
    /// Custom attributes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(schema_with = attributes, required = false)]
    pub attributes: BTreeMap<String, String>,
    /// The location within the site. It overrides the location that the device reports.
    #[serde(default, skip_serializing_if = "Location::is_empty")]
    #[schema(value_type = Option<DeviceLocation>, required = false)]
    pub location: Location,
    /// Whether the device is in maintenance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<bool>,
}

impl From<&Attributes> for Registration {
    fn from(attributes: &Attributes) -> Self {
        Self {
            r#type: attributes.device_type.clone(),
            site: attributes.site.clone(),
            region: attributes.region.clone(),
            groups: attributes.groups.clone(),
            tags: attributes.tags.clone(),
            attributes: attributes.free_form.clone(),
            location: attributes.location.clone(),
            maintenance: attributes.maintenance.then_some(true),
        }
    }
}

const TEXT: &str = r"^[^\u0000-\u001f\u007f-\u009f]*$";
const NAME: &str = "^[a-zA-Z0-9_.,@/:#-]+$";
const TAG_NAME: &str = r"^([a-zA-Z0-9_.,@/:# =+-]|[^\u0000-\u009f])+$";

fn fact() -> Object {
    let types = SchemaType::from_iter([Type::String, Type::Null]);
    text_schema(FACT_BYTES_MAX).schema_type(types).build()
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
    string_map_schema(TAG_NAME, TAG_BYTES_MAX)
}

fn attributes() -> Object {
    string_map_schema(NAME, ATTRIBUTE_BYTES_MAX)
}

/// The limits are in bytes but a schema counts characters, so a value that passes the schema may
/// still be too long.
fn text_schema(bytes_max: usize) -> ObjectBuilder {
    ObjectBuilder::new()
        .schema_type(Type::String)
        .pattern(Some(TEXT))
        .max_length(Some(bytes_max))
}

fn string_map_schema(name_pattern: &str, bytes_max: usize) -> Object {
    let name = ObjectBuilder::new()
        .schema_type(Type::String)
        .pattern(Some(name_pattern))
        .min_length(Some(1))
        .max_length(Some(NAME_BYTES_MAX));

    ObjectBuilder::new()
        .schema_type(Type::Object)
        .property_names(Some(name.build()))
        .additional_properties(Some(AdditionalProperties::RefOr(
            text_schema(bytes_max).build().into(),
        )))
        .max_properties(Some(ENTRIES_MAX))
        .build()
}

/// A device that is quarantined because its actor failed too often.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct Quarantined {
    /// The device ID.
    pub id: String,
    /// A description of the failure.
    pub reason: String,
    /// When the state began.
    pub since: Option<Moment>,
}

impl From<umbel_actors::Quarantined> for Quarantined {
    fn from(entry: umbel_actors::Quarantined) -> Self {
        Self {
            id: entry.device.into(),
            reason: format!("{} failures, the last: {}", entry.failures, entry.message),
            since: Some(entry.since.into()),
        }
    }
}

/// All quarantined devices.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Quarantine {
    /// The devices, sorted by ID.
    pub items: Vec<Quarantined>,
}
