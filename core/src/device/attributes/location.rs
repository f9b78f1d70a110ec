//! The user-assigned location of a device within its site.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{AttributesError, optional_text, truncate_name};
use crate::geo::Position;

/// A location within a site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Value")]
pub struct Location {
    /// A room, hall or yard.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// A string, to allow labels such as `G`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub floor: Option<String>,
    /// Directions for finding the device.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gps: Option<Position>,
}

impl Location {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Applies a merge patch. A position is replaced as a whole.
    pub(super) fn patched(mut self, patch: Value) -> Result<Self, AttributesError> {
        if patch.is_null() {
            return Ok(Self::default());
        }
        let Value::Object(fields) = patch else {
            return Err(AttributesError::NotAnObject { field: "location" });
        };

        for (key, value) in fields {
            match key.as_str() {
                "zone" => self.zone = optional_text("location.zone", value)?,
                "floor" if value.is_number() => self.floor = Some(value.to_string()),
                "floor" => self.floor = optional_text("location.floor", value)?,
                "description" => self.description = optional_text("location.description", value)?,
                // Reject arrays, because the order of latitude and longitude is ambiguous.
                "gps" if value.is_array() => {
                    return Err(AttributesError::NotAnObject {
                        field: "location.gps",
                    });
                },
                "gps" => {
                    let gps = serde_json::from_value(value);
                    self.gps = gps.map_err(|error| AttributesError::Position(error.to_string()))?;
                },
                _ => {
                    return Err(AttributesError::Unknown(truncate_name(&format!(
                        "location.{key}"
                    ))));
                },
            }
        }
        Ok(self)
    }
}

impl TryFrom<Value> for Location {
    type Error = AttributesError;

    fn try_from(value: Value) -> Result<Self, AttributesError> {
        Self::default().patched(value)
    }
}
