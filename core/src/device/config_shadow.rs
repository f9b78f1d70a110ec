//! Reads configuration versions from the shadow that carries them.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

use super::config_version::{Label, Version};
use crate::{
    ids::ShadowName,
    json::{self, Json, JsonError, JsonObject},
    shadow::{self, Node, Scalar, Shadow},
    time::Timestamp,
    topic::ShadowKind,
};

/// The version field in both `desired` and `reported`.
pub const VERSION: &str = "version";
/// Maximum content hashes in a device record. The running version is disambiguated even beyond this
/// limit.
const ISSUED_HASHES_MAX: usize = 8;

/// The content of a device's configuration shadow.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ConfigShadow {
    pub desired: JsonObject,
    pub reported: JsonObject,
    /// The shadow's version, or `None` if the shadow does not exist.
    pub version: Option<u64>,
    /// The time at which the desired version was last written.
    pub desired_at: Option<Timestamp>,
}

impl ConfigShadow {
    pub fn from_shadow(shadow: &Shadow) -> Self {
        let Some(document) = shadow.document() else {
            return Self::default();
        };

        let section = |section: &Option<shadow::Section>| {
            let fields = section.as_ref().map(|section| members(section.json()));
            fields.unwrap_or_default()
        };
        let desired_at = document.desired.as_ref().and_then(|desired| {
            let seconds = match desired.tree().get(VERSION)? {
                Node::Leaf(_, at) => *at,
                Node::Array(_) | Node::Object(_) => return None,
            };
            Some(timestamp_from_seconds(seconds))
        });

        Self {
            desired: section(&document.desired),
            reported: section(&document.reported),
            version: Some(shadow.version()),
            desired_at,
        }
    }

    /// Parses the accepted response to a shadow GET.
    pub fn from_response(response: &str) -> Result<Self, JsonError> {
        let response = json::members(response)?;
        let section_of = |part: &str, section: &str| {
            let part = response.get(part).and_then(Json::as_object)?;
            part.get(section)?.as_object().cloned()
        };
        let number_field = |fields: &JsonObject, name: &str| match fields.get(name) {
            Some(Json::Number(number)) => number.as_u64(),
            _ => None,
        };

        let desired_metadata = section_of("metadata", "desired").unwrap_or_default();
        let version_metadata = desired_metadata.get(VERSION).and_then(Json::as_object);
        Ok(Self {
            desired: section_of("state", "desired").unwrap_or_default(),
            reported: section_of("state", "reported").unwrap_or_default(),
            version: number_field(&response, "version"),
            desired_at: version_metadata
                .and_then(|version_metadata| number_field(version_metadata, "timestamp"))
                .map(timestamp_from_seconds),
        })
    }

    /// Returns the desired label, if Umbel manages this shadow.
    pub fn label(&self) -> Option<Label> {
        label(&self.desired)
    }

    /// Returns the label that the device reports.
    pub fn reported_label(&self) -> Option<Label> {
        label(&self.reported)
    }

    /// Returns the desired configuration without its version field.
    pub fn body(&self) -> JsonObject {
        let mut body = self.desired.clone();
        body.remove(VERSION);
        body
    }
}

/// Parses stored JSON, which was validated when it was written.
fn members(text: &str) -> JsonObject {
    json::members(text).unwrap_or_default()
}

fn timestamp_from_seconds(seconds: u64) -> Timestamp {
    Timestamp::from_millis(seconds.saturating_mul(1000))
}

pub(crate) fn label(section: &JsonObject) -> Option<Label> {
    section.get(VERSION)?.as_str()?.parse().ok()
}

/// Returns the version that a device reports in its configuration shadow.
pub fn reported_version(shadow: &Shadow) -> Option<Version> {
    Some(label_in(shadow.document()?.reported.as_ref()?)?.version)
}

fn label_in(section: &shadow::Section) -> Option<Label> {
    match section.tree().get(VERSION)? {
        Node::Leaf(Scalar::Text(text), _) => text.parse().ok(),
        Node::Leaf(..) | Node::Array(_) | Node::Object(_) => None,
    }
}

/// An update that changes nothing, so that the shadow publishes its delta again, in order with all other updates.
pub const REPUBLISH_DELTA: &str = r#"{"state":{"desired":{}}}"#;

/// The content hash that each version had when it was first sent to a device.
pub type IssuedHashes = BTreeMap<Version, u32>;

/// Returns the updated hashes if the shadow has a version that is not recorded yet.
pub fn record_issued(previous: &IssuedHashes, shadow: &Shadow) -> Option<IssuedHashes> {
    let label = label_in(shadow.document()?.desired.as_ref()?)?;
    if label.hash.is_some() || previous.contains_key(&label.version) {
        return None;
    }

    let mut issued_hashes = previous.clone();
    if issued_hashes.len() >= ISSUED_HASHES_MAX {
        issued_hashes.pop_first();
    }
    issued_hashes.insert(
        label.version,
        content_hash(&ConfigShadow::from_shadow(shadow).body()),
    );
    Some(issued_hashes)
}

pub(crate) fn content_hash(body: &JsonObject) -> u32 {
    let mut text = String::new();
    json::write_value(&mut text, &Json::Object(body.clone()));
    let [a, b, c, d, ..] = xxh3_64(text.as_bytes()).to_be_bytes();
    u32::from_be_bytes([a, b, c, d])
}

/// Settings for delivering configurations to devices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigDelivery {
    /// The named shadow that carries configurations. `None` disables delivery.
    pub shadow: Option<ShadowName>,
    /// Maximum size of an effective configuration. The reported state needs the same space again.
    pub bytes_max: usize,
    /// Maximum nesting of objects and arrays.
    pub depth_max: usize,
}

impl Default for ConfigDelivery {
    /// Uses the shadow `config`, and half of the 8 KiB document limit.
    fn default() -> Self {
        Self {
            shadow: ShadowName::parse("config").ok(),
            bytes_max: 4 << 10,
            depth_max: 8,
        }
    }
}

impl ConfigDelivery {
    pub fn is_config_shadow(&self, shadow: &ShadowKind) -> bool {
        match shadow {
            ShadowKind::Classic => false,
            ShadowKind::Named(name) => self.shadow.as_ref() == Some(name),
        }
    }
}
