//! What a device is made of, and where it is.

use std::collections::BTreeMap;

use serde::Serialize;
use umbel_core::device::Attributes;
use utoipa::ToSchema;

/// What a device reports in its shadow `registration`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub struct Inventory {
    /// `firmware` in queries.
    #[serde(skip_serializing_if = "Option::is_none")]
    firmware_version: Option<String>,
    /// What it can do; `capability` in queries.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    capabilities: Vec<String>,
    /// Its models by their task; `models.TASK` in queries.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    cv_model_versions: BTreeMap<String, String>,
    /// Its addresses; `network.NAME` in queries.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    network: BTreeMap<String, String>,
}

impl From<&Attributes> for Inventory {
    fn from(said: &Attributes) -> Self {
        let mut all = Self::default();
        for (field, values) in &said.derived.fields {
            match field.split_once('.').unwrap_or((field, "")) {
                ("firmware", "") => all.firmware_version = values.first().cloned(),
                ("capability", "") => all.capabilities.clone_from(values),
                ("models", name) => drop(
                    all.cv_model_versions
                        .insert(name.to_owned(), values.join(", ")),
                ),
                ("network", name) => drop(all.network.insert(name.to_owned(), values.join(", "))),
                _ => {},
            }
        }
        all
    }
}

/// Where in its site a device is.
#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct DeviceLocation {
    /// A room, hall or yard.
    zone: Option<String>,
    /// A number or a text; answered as a text.
    floor: Option<serde_json::Value>,
    /// For who has to find it.
    description: Option<String>,
    /// Where on the earth.
    gps: Option<Gps>,
}

/// Degrees (WGS 84), north and east positive.
#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Gps {
    #[schema(minimum = -90, maximum = 90)]
    lat: f64,
    #[schema(minimum = -180, maximum = 180)]
    lng: f64,
}
