//! The built-in profiles.

use super::Profile;
use crate::{
    json::members,
    resource::document::{Format, read},
};

/// The names and YAML sources of the bundled profiles.
pub const SHIPPED: [(&str, &str); 6] = [
    ("chirpstack", include_str!("shipped/chirpstack.yaml")),
    ("f2", include_str!("shipped/f2.yaml")),
    ("faces", include_str!("shipped/faces.yaml")),
    ("hive-cam", include_str!("shipped/hive-cam.yaml")),
    ("tasmota", include_str!("shipped/tasmota.yaml")),
    ("zigbee2mqtt", include_str!("shipped/zigbee2mqtt.yaml")),
];

/// Returns the YAML source of a bundled profile.
pub fn shipped(name: &str) -> Option<&'static str> {
    let entry = SHIPPED
        .into_iter()
        .find(|(shipped_name, _)| *shipped_name == name);
    entry.map(|(_, file)| file)
}

impl Profile {
    /// Parses a bundled profile.
    pub fn shipped(name: &str) -> Option<Self> {
        let document = read(shipped(name)?.as_bytes(), Format::Yaml).ok()?.pop()?;
        Self::from_spec(&document.name, &members(&document.spec).ok()?).ok()
    }
}
