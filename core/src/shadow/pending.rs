//! The delta that a device gets when it subscribes.

use bytes::Bytes;

use crate::json::{self, Json, JsonLimits, Members, write_value};

/// Builds the payload of `update/delta` from the response to a get. `None` if the shadow has no delta.
pub fn pending_delta(got: &[u8]) -> Option<Bytes> {
    // The service wrote this document, within its own limits.
    let limits = JsonLimits {
        bytes: usize::MAX,
        depth: json::DEPTH_MAX,
        nodes: usize::MAX,
        wide_numbers: true,
        ..JsonLimits::default()
    };
    let got = json::read(got, &limits).ok()?;
    let got = got.members()?;
    let delta = got.get("state")?.members()?.get("delta")?;
    let times = got.get("metadata")?.members()?.get("desired")?;
    let payload = Members::from_iter([
        ("version".into(), got.get("version")?.clone()),
        ("timestamp".into(), got.get("timestamp")?.clone()),
        ("state".into(), delta.clone()),
        ("metadata".into(), restricted(times, delta)),
    ]);
    let mut text = String::new();
    write_value(&mut text, &Json::Object(payload));
    Some(text.into())
}

/// The metadata of only those fields that `delta` has.
fn restricted(times: &Json, delta: &Json) -> Json {
    let (Some(times), Some(fields)) = (
        times.members(),
        delta.members().filter(|all| !all.is_empty()),
    ) else {
        return times.clone();
    };
    let kept = fields.iter().filter_map(|(name, value)| {
        Some((
            std::sync::Arc::clone(name),
            restricted(times.get(name)?, value),
        ))
    });
    Json::Object(kept.collect())
}
