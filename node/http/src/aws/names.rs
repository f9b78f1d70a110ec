//! Names of resources, as AWS has them.

use ring::digest::{SHA256, digest};
use umbel_actors::DeviceView;

use super::error::AwsError;

/// There are no accounts here, and scripts expect twelve digits.
pub(super) const ACCOUNT: &str = "000000000000";

/// The ARN of something.
pub(super) fn arn(region: &str, kind: &str, name: &str) -> String {
    format!("arn:aws:iot:{region}:{ACCOUNT}:{kind}/{name}")
}

/// The name of something that a call names so, or by its ARN.
pub(super) fn name_of(
    kind: &str,
    name: Option<&str>,
    arn: Option<&str>,
) -> Result<String, AwsError> {
    let named = match (name, arn) {
        (Some(name), _) => Some(name),
        (None, Some(arn)) => arn.split_once(&format!(":{kind}/")).map(|(_, name)| name),
        (None, None) => None,
    };
    let named = named.map(str::to_owned);
    named.ok_or_else(|| AwsError::invalid(format!("the name or the ARN of a {kind} is required")))
}

/// The id of a thing: that of a device which was deleted is not used again for the next one of its name.
pub(super) fn thing_id(device: &DeviceView) -> String {
    let created_at = device.record.created_at.millis();
    id(&format!("{}/{created_at}", device.id))
}

/// An id that follows from a text, in the form of a UUID.
pub(super) fn id(text: &str) -> String {
    let hash = digest(&SHA256, text.as_bytes());
    let bytes = hash.as_ref().first_chunk().copied().unwrap_or_default();
    // A UUID of version 8: what is in it is ours to say.
    let id = u128::from_be_bytes(bytes) & !((0xf << 76) | (0x3 << 62));
    let id = id | (0x8 << 76) | (0x2 << 62);
    let mut text = format!("{id:032x}");
    for dash in [20, 16, 12, 8] {
        text.insert(dash, '-');
    }
    text
}
