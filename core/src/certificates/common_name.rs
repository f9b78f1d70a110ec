//! The common name of a certificate that is signed before its device is known.
//!
//! The author of a CSR chooses its name. Older nodes, edge sites and other brokers trust any common name that is a device ID, so
//! the signed name must never be one.

use crate::ids::DeviceId;

/// The common name that releases before 0.4 gave to all such certificates.
pub const UNNAMED: &str = "Umbel device";
const KEY_PREFIX: &str = "Umbel ";
const KEY_DIGITS: usize = 16;

/// Builds a name such as `meter-1 (Umbel 3fa9c2d1e0b47a65)`. `key_id` is the hash of the public key, in hex.
pub fn requested_common_name(requested_name: Option<&str>, key_id: &str) -> String {
    let key_label = format!("{KEY_PREFIX}{key_id:.KEY_DIGITS$}");
    match requested_name
        .filter(|name| name.len() <= DeviceId::MAX_BYTES && !name.contains(char::is_control))
    {
        Some(name) => format!("{name} ({key_label})"),
        None => key_label,
    }
}

/// Returns the part of a common name that policies may rely on. A requested name counts only if it is the ID of `device`.
pub fn proven_common_name<'a>(common_name: &'a str, device: Option<&DeviceId>) -> &'a str {
    let parts = common_name
        .strip_suffix(')')
        .and_then(|rest| rest.rsplit_once(" ("));
    let parts = parts.filter(|(_, key_label)| {
        key_label
            .strip_prefix(KEY_PREFIX)
            .is_some_and(|key| key.len() == KEY_DIGITS)
    });

    match parts {
        Some((requested_name, _))
            if device.is_some_and(|device| device.as_str() == requested_name) =>
        {
            requested_name
        },
        Some((_, key_label)) => key_label,
        None => common_name,
    }
}
