//! Fuzzes profiles. The input is a topic, a payload and a profile in YAML, separated by line breaks.

use std::sync::LazyLock;

use bytes::Bytes;
use umbel_core::{
    catalog::document::{self, Format},
    json,
    profiles::{Profile, SHIPPED},
    time::Timestamp,
};

static BUILT_IN: LazyLock<[Profile; SHIPPED.len()]> =
    LazyLock::new(|| SHIPPED.map(|(name, _)| Profile::shipped(name).expect("a valid profile")));

/// Decodes the message with the input's profile and with each built-in one. Invariant: no metric is
/// infinite or NaN.
pub fn run(data: &[u8]) -> bool {
    let mut parts = data.splitn(3, |byte| *byte == b'\n');
    let topic = String::from_utf8_lossy(parts.next().unwrap_or_default());
    let payload = Bytes::copy_from_slice(parts.next().unwrap_or_default());
    let custom = parts.next().and_then(parse);

    let now = Timestamp::from_millis(1_800_000_000_000);
    let mut is_decoded = false;
    for profile in BUILT_IN.iter().chain(&custom) {
        let result = profile.dry_run(&topic, payload.clone(), None, now);
        assert!(result.metrics.values().all(|value| value.is_finite()));
        is_decoded |= result.error.is_none();
    }
    is_decoded
}

fn parse(yaml: &[u8]) -> Option<Profile> {
    let document = document::read(yaml, Format::Yaml).ok()?.pop()?;
    Profile::from_spec(&document.name, &json::members(&document.spec).ok()?).ok()
}
