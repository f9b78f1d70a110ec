//! Camera logic that the `hive-cam` profile cannot express as data: uploads, playback and chat
//! notifications.

mod files;
mod notification;

use crate::{device::Attributes, ids::DeviceId};

pub use files::{
    Category, Entry, FileNameError, KEY, THUMBNAIL, event_id_of_file, file_name, playlist, segments,
};
pub use notification::{CameraEventKind, activity_text, connection_text};

/// The cameras' profile name and device type.
pub const PROFILE: &str = "hive-cam";

/// The query that matches all cameras.
pub const QUERY: &str = "type:hive-cam OR attributes.profile:hive-cam";

/// The event data field that names the event whose recording this one continues.
pub const CONTINUES: &str = "continues";

/// Parses a camera ID, which is upper case in the registry.
pub fn parse_camera_id(text: &str) -> Option<DeviceId> {
    DeviceId::parse(&text.trim().to_ascii_uppercase()).ok()
}

/// Whether [`QUERY`] finds a device.
pub fn is_camera(attributes: &Attributes) -> bool {
    let profile = attributes.free_form.get("profile");
    attributes.device_type.as_deref() == Some(PROFILE)
        || profile.is_some_and(|profile| profile == PROFILE)
}

/// Returns the `name` attribute, which camera messages never change, or else the ID.
pub fn display_name<'a>(id: &'a str, attributes: &'a Attributes) -> &'a str {
    let custom_name = attributes.free_form.get("name").map(|name| name.trim());
    custom_name.filter(|name| !name.is_empty()).unwrap_or(id)
}
