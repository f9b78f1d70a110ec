//! The delta that a device gets when it subscribes.

use bytes::Bytes;

use crate::json::{self, Json, JsonLimits, JsonObject, write_value};

/// Builds the payload of `update/delta` from the response to a get. `None` if the shadow has no delta.
pub fn pending_delta(got: &[u8], omits_metadata: bool) -> Option<Bytes> {
    // The service wrote this document, within its own limits.
    let limits = JsonLimits {
        bytes: usize::MAX,
        depth: json::DEPTH_MAX,
        nodes: usize::MAX,
        wide_numbers: true,
        ..JsonLimits::default()
    };
    let got = json::read(got, &limits).ok()?;
    let got = got.as_object()?;
    let delta = got.get("state")?.as_object()?.get("delta")?;
    let times = got.get("metadata")?.as_object()?.get("desired")?;
    let mut payload = JsonObject::from_iter([
        ("version".into(), got.get("version")?.clone()),
        ("timestamp".into(), got.get("timestamp")?.clone()),
        ("state".into(), delta.clone()),
    ]);
    if !omits_metadata {
        payload.insert("metadata", filter_metadata(times, delta));
    }
    let mut text = String::new();
    write_value(&mut text, &Json::Object(payload));
    Some(text.into())
}

/// The metadata of only those fields that `delta` has.
fn filter_metadata(times: &Json, delta: &Json) -> Json {
    let (Some(times), Some(fields)) = (
        times.as_object(),
        delta.as_object().filter(|all| !all.is_empty()),
    ) else {
        return times.clone();
    };
    let kept = fields.iter().filter_map(|(name, value)| {
        Some((
            std::sync::Arc::clone(name),
            filter_metadata(times.get(name)?, value),
        ))
    });
    Json::Object(kept.collect())
}
