//! Where in its site a device is, as people say it.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{AttributesError, cut, fact};
use crate::geo::Position;

/// Where in its site a device is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Value")]
pub struct Location {
    /// A room, hall or yard.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// Text, because `G` is a floor, too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub floor: Option<String>,
    /// For who has to find it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// Where on the earth.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gps: Option<Position>,
}

impl Location {
    /// Whether nothing is said.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// After a merge patch. A position is replaced as a whole.
    pub(super) fn patched(mut self, patch: Value) -> Result<Self, AttributesError> {
        if patch.is_null() {
            return Ok(Self::default());
        }
        let Value::Object(members) = patch else {
            return Err(AttributesError::NotAnObject { field: "location" });
        };
        for (key, value) in members {
            match key.as_str() {
                "zone" => self.zone = fact("location.zone", value)?,
                "floor" if value.is_number() => self.floor = Some(value.to_string()),
                "floor" => self.floor = fact("location.floor", value)?,
                "description" => self.description = fact("location.description", value)?,
                // Pairs are written in both orders.
                "gps" if value.is_array() => {
                    return Err(AttributesError::NotAnObject {
                        field: "location.gps",
                    });
                },
                "gps" => {
                    let gps = serde_json::from_value(value);
                    self.gps = gps.map_err(|why| AttributesError::Position(why.to_string()))?;
                },
                _ => return Err(AttributesError::Unknown(cut(&format!("location.{key}")))),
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
