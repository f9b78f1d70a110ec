//! Inventory and location of a device.

use std::collections::BTreeMap;

use serde::Serialize;
use umbel_core::device::Attributes;
use utoipa::ToSchema;

/// The inventory that a device reports in its shadow `registration`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct Inventory {
    /// The firmware version. Query field: `firmware`.
    #[serde(skip_serializing_if = "Option::is_none")]
    firmware_version: Option<String>,
    /// The capabilities. Query field: `capability`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    capabilities: Vec<String>,
    /// The model versions by task. Query field: `models.TASK`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    cv_model_versions: BTreeMap<String, String>,
    /// The network addresses. Query field: `network.NAME`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    network: BTreeMap<String, String>,
}

impl From<&Attributes> for Inventory {
    fn from(attributes: &Attributes) -> Self {
        let mut inventory = Self::default();
        for (field, values) in &attributes.derived.fields {
            match field.split_once('.').unwrap_or((field, "")) {
                ("firmware", "") => inventory.firmware_version = values.first().cloned(),
                ("capability", "") => inventory.capabilities.clone_from(values),
                ("models", name) => drop(
                    inventory
                        .cv_model_versions
                        .insert(name.to_owned(), values.join(", ")),
                ),
                ("network", name) => {
                    drop(inventory.network.insert(name.to_owned(), values.join(", ")));
                },
                _ => {},
            }
        }
        inventory
    }
}

/// The location of a device within its site.
#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct DeviceLocation {
    /// A zone, such as a room, hall or yard.
    zone: Option<String>,
    /// The floor, as a number or a string. Responses always use a string.
    floor: Option<serde_json::Value>,
    /// Directions for finding the device.
    description: Option<String>,
    /// The geographic position.
    gps: Option<Gps>,
}

/// A position in degrees (WGS 84). North and east are positive.
#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Gps {
    /// In degrees, from -90 to 90.
    #[schema(minimum = -90, maximum = 90)]
    lat: f64,
    /// In degrees, from -180 to 180.
    #[schema(minimum = -180, maximum = 180)]
    lng: f64,
}
