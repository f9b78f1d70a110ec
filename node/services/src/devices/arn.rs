//! ARNs and IDs of resources, in the format of AWS.

use ring::digest::{SHA256, digest};
use umbel_actors::DeviceView;
use umbel_core::{device::DeviceRecord, ids::Name};

/// Placeholder account ID. Umbel has no AWS accounts, but scripts expect twelve digits.
pub const ACCOUNT: &str = "000000000000";

pub fn arn(region: &str, kind: &str, name: &str) -> String {
    format!("arn:aws:iot:{region}:{ACCOUNT}:{kind}/{name}")
}

/// Derives a thing ID. A recreated device gets a different one.
pub fn thing_id(device: &DeviceView) -> String {
    thing_id_of(device.id.as_str(), &device.record)
}

pub(super) fn thing_id_of(name: &str, record: &DeviceRecord) -> String {
    id(&format!("{name}/{}", record.created_at.millis()))
}

/// Derives a deterministic UUID from a text.
pub fn id(text: &str) -> String {
    let hash = digest(&SHA256, text.as_bytes());
    let bytes = hash.as_ref().first_chunk().copied().unwrap_or_default();
    // UUID version 8 allows custom content.
    let id = u128::from_be_bytes(bytes) & !((0xf << 76) | (0x3 << 62));
    let id = id | (0x8 << 76) | (0x2 << 62);
    let mut text = format!("{id:032x}");
    for dash_index in [20, 16, 12, 8] {
        text.insert(dash_index, '-');
    }
    text
}

pub const THING_GROUP: &str = "thinggroup";
pub const THING_TYPE: &str = "thingtype";

/// The stable ID of a catalog resource. `kind` is the resource type in its ARN.
pub fn resource_id(kind: &str, name: &Name) -> String {
    id(&format!("{kind}/{name}"))
}
