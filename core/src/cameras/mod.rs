//! What the profile `hive-cam` cannot say as data: the files that its cameras upload, how they are played, and what chats are
//! told.

mod files;
mod notification;

use crate::{device::Attributes, ids::DeviceId};

pub use files::{
    BadName, Category, Entry, KEY, THUMBNAIL, event_of_file, file_name, playlist, segments,
};
pub use notification::{Occasion, activity_text, connection_text};

/// The name of their profile, and their type.
pub const PROFILE: &str = "hive-cam";

/// The query that finds all of them.
pub const QUERY: &str = "type:hive-cam OR attributes.profile:hive-cam";

/// The member of an event's data that names the event whose recording it continues.
pub const CONTINUES: &str = "continues";

/// The id of a camera, which the registry has in upper case.
pub fn id(said: &str) -> Option<DeviceId> {
    DeviceId::parse(&said.trim().to_ascii_uppercase()).ok()
}

/// Whether [`QUERY`] finds a device.
pub fn is_camera(attributes: &Attributes) -> bool {
    let profile = attributes.free.get("profile");
    attributes.device_type.as_deref() == Some(PROFILE) || profile.is_some_and(|one| one == PROFILE)
}

/// What people call a camera: its attribute `name`, which no message changes, or else its id.
pub fn name<'a>(id: &'a str, attributes: &'a Attributes) -> &'a str {
    let given = attributes.free.get("name").map(|name| name.trim());
    given.filter(|name| !name.is_empty()).unwrap_or(id)
}
