//! Limits and field parsers for incoming events.

use base64::{
    Engine as _, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use bytes::Bytes;
use serde_json::Value;
use umbel_core::{events::Confidence, time::Timestamp};

use crate::api::history::time_range;

/// Maximum number of events per request.
pub(crate) const EVENTS_MAX: usize = 1_000;
/// Maximum request size. It holds about 40 typical pictures in base64, but not quite ten of 256
/// KiB.
pub(crate) const BATCH_BYTES_MAX: usize = 3 << 20;

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Decodes base64, also with line breaks or as a `data:` URL.
pub(crate) fn decode_base64(field: &str, text: &str) -> Result<Bytes, String> {
    let url = text
        .strip_prefix("data:")
        .and_then(|url| url.split_once(','));
    let mut encoded = url.map_or(text, |(_, encoded)| encoded).as_bytes().to_vec();
    encoded.retain(|byte| !byte.is_ascii_whitespace());
    let bytes = BASE64.decode(encoded).map(Bytes::from);
    bytes.map_err(|_error| format!("`{field}` is not base64"))
}

/// Parses a device's timestamp leniently. The default time zone is UTC.
pub(crate) fn time(field: &str, value: &Value) -> Result<Option<Timestamp>, String> {
    let parse_epoch = |text: &str| {
        let is_number = text
            .bytes()
            .all(|byte| byte.is_ascii_digit() || byte == b'.');
        time_range::time(text, &umbel_core::zone::Zone::UTC, Timestamp::default())
            .filter(|_| is_number)
    };

    let parsed = match value {
        Value::Null => return Ok(None),
        Value::String(text) => Timestamp::parse_lenient(text.trim())
            // Python's `isoformat() + "Z"` of a time that has a zone.
            .or_else(|| Timestamp::parse(text.strip_suffix('Z')?))
            .or_else(|| parse_epoch(text)),
        Value::Number(number) => parse_epoch(&number.to_string()),
        Value::Bool(_) | Value::Array(_) | Value::Object(_) => None,
    };

    let invalid = || format!("`{field}` must be a time like 2026-12-05T08:00:00Z");
    parsed.map(Some).ok_or_else(invalid)
}

pub(crate) fn confidence(value: &Value) -> Result<Option<Confidence>, String> {
    // A confidence computed as `1 - distance` may be slightly out of range.
    let in_range = value
        .as_f64()
        .filter(|number| (-0.01..=1.01).contains(number));
    match in_range.and_then(|number| Confidence::new(number.clamp(0.0, 1.0))) {
        None if !value.is_null() => Err("`confidence` must be a number from 0 to 1".to_owned()),
        confidence => Ok(confidence),
    }
}
