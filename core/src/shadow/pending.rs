//! The delta that a device gets when it subscribes.

use bytes::Bytes;

use crate::json::{self, Json, JsonLimits, JsonObject, write_value};

/// Builds the payload of `update/delta` from the response to a get. `None` if the shadow has no delta.
pub fn pending_delta(response: &[u8], omits_metadata: bool) -> Option<Bytes> {
    // The service wrote this document, within its own limits.
    let limits = JsonLimits {
        bytes: usize::MAX,
        depth: json::DEPTH_MAX,
        nodes: usize::MAX,
        wide_numbers: true,
        ..JsonLimits::default()
    };

    let response = json::read(response, &limits).ok()?;
    let response = response.as_object()?;
    let delta = response.get("state")?.as_object()?.get("delta")?;
    let metadata = response.get("metadata")?.as_object()?.get("desired")?;

    let mut payload = JsonObject::from_iter([
        ("version".into(), response.get("version")?.clone()),
        ("timestamp".into(), response.get("timestamp")?.clone()),
        ("state".into(), delta.clone()),
    ]);
    if !omits_metadata {
        payload.insert("metadata", filter_metadata(metadata, delta));
    }

    let mut text = String::new();
    write_value(&mut text, &Json::Object(payload));
    Some(text.into())
}

/// The metadata of only those fields that `delta` has.
fn filter_metadata(metadata: &Json, delta: &Json) -> Json {
    let (Some(metadata), Some(fields)) = (
        metadata.as_object(),
        delta.as_object().filter(|fields| !fields.is_empty()),
    ) else {
        return metadata.clone();
    };

    let filtered = fields.iter().filter_map(|(name, value)| {
        Some((
            std::sync::Arc::clone(name),
            filter_metadata(metadata.get(name)?, value),
        ))
    });
    Json::Object(filtered.collect())
}
