//! Storing a batch of events whose pictures came inside it, in whichever format.

use base64::{
    Engine as _, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use serde_json::Value;
use umbel_core::{
    event::{Confidence, Outcome, Part},
    ids::DeviceId,
    time::Timestamp,
};
use umbel_media::{Media, MediaError, Stored};

use crate::{
    api::{Context, history::time_range},
    problem::{Kind, Problem},
};

/// Most events of one request.
pub(crate) const EVENTS_MAX: usize = 1_000;
/// Most bytes of one request: ten pictures of 256 KiB do not quite fit in base64, and ten usual ones do four times.
pub(crate) const BATCH_BYTES_MAX: usize = 3 << 20;
/// Files of one request that are written at once.
const FILES_AT_ONCE: usize = 8;

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// An attachment that came inside its event.
pub(crate) struct Inline {
    pub(crate) name: String,
    pub(crate) content_type: String,
    pub(crate) bytes: Bytes,
}

/// An event that could be read, or why not.
pub(crate) type Incoming = Result<(Part, Vec<Inline>), String>;

/// Bytes in base64, also in lines or as a `data:` URL.
pub(crate) fn decoded(member: &str, text: &str) -> Result<Bytes, String> {
    let url = text
        .strip_prefix("data:")
        .and_then(|url| url.split_once(','));
    let mut digits = url.map_or(text, |(_, digits)| digits).as_bytes().to_vec();
    digits.retain(|byte| !byte.is_ascii_whitespace());
    let bytes = BASE64.decode(digits).map(Bytes::from);
    bytes.map_err(|_malformed| format!("`{member}` is not base64"))
}

/// A time as devices write it. Without a zone it is UTC.
pub(crate) fn time(member: &str, value: &Value) -> Result<Option<Timestamp>, String> {
    let counted = |text: &str| {
        let is_number = text
            .bytes()
            .all(|byte| byte.is_ascii_digit() || byte == b'.');
        time_range::time(text, &umbel_core::zone::Zone::UTC, Timestamp::default())
            .filter(|_| is_number)
    };
    let read = match value {
        Value::Null => return Ok(None),
        Value::String(text) => Timestamp::parse_lenient(text.trim())
            // Python's `isoformat() + "Z"` of a time that has a zone.
            .or_else(|| Timestamp::parse(text.strip_suffix('Z')?))
            .or_else(|| counted(text)),
        Value::Number(number) => counted(&number.to_string()),
        Value::Bool(_) | Value::Array(_) | Value::Object(_) => None,
    };
    let wrong = || format!("`{member}` must be a time like 2026-12-05T08:00:00Z");
    read.map(Some).ok_or_else(wrong)
}

pub(crate) fn confidence(value: &Value) -> Result<Option<Confidence>, String> {
    // One less a distance may be a little outside.
    let near = value
        .as_f64()
        .filter(|number| (-0.01..=1.01).contains(number));
    match near.and_then(|number| Confidence::new(number.clamp(0.0, 1.0))) {
        None if !value.is_null() => Err("`confidence` must be a number from 0 to 1".to_owned()),
        read => Ok(read),
    }
}

async fn store(
    media: &Media,
    device: &DeviceId,
    files: Vec<Inline>,
) -> Result<Option<Stored>, MediaError> {
    if files.is_empty() {
        return Ok(None);
    }
    let mut upload = media.upload(device, u64::MAX).await?;
    for file in files {
        upload.begin(&file.name, &file.content_type);
        upload = upload.put(file.bytes).await?;
    }
    upload.finish().await.map(Some)
}

/// Stores what could be read, and says of each whether it is new, or why it will never be taken. What may be taken later is a
/// problem of the whole request, which can be sent again.
pub(crate) async fn ingest(
    context: &Context,
    device: &DeviceId,
    all: Vec<Incoming>,
) -> Result<Vec<Result<bool, String>>, Problem> {
    let events = &super::events(context)?;
    context.event_rate.check(device.as_str())?;
    let sizes = all.iter().flatten().map(|(part, files)| {
        let names = files
            .iter()
            .map(|one| one.name.len() + one.content_type.len());
        part.variable_bytes() + names.sum::<usize>()
    });
    context.event_rate.charge(device.as_str(), sizes.sum());
    let prepare = |incoming: Incoming| async move {
        let (part, files) = incoming?;
        part.check().map_err(|why| why.to_string())?;
        match store(events.media(), device, files).await {
            Err(why @ MediaError::TooLarge(_)) => Err(why.to_string()),
            stored => Ok((part, stored)),
        }
    };
    let all: Vec<_> = all.into_iter().map(prepare).collect();
    let all: Vec<Result<_, String>> = stream::iter(all).buffered(FILES_AT_ONCE).collect().await;
    let (mut results, mut parts, mut trouble) = (Vec::new(), Vec::new(), None);
    for prepared in all {
        results.push(prepared.map(|(part, stored)| {
            // An event matters more than its picture, which the next try may add.
            let stored = stored.map_err(|why| trouble = Some(why));
            parts.push((part, stored.unwrap_or_default()));
            false
        }));
    }
    let outcomes = events.write(device, parts).await?;
    let outcomes = outcomes.ok_or_else(|| Problem::not_found("device", device.as_str()))?;
    let written = results.iter_mut().filter(|result| result.is_ok());
    for (result, outcome) in written.zip(outcomes) {
        *result = is_new(outcome)?;
    }
    trouble.map_or(Ok(results), |why| Err(why.into()))
}

pub(super) fn is_new(outcome: Outcome) -> Result<Result<bool, String>, Problem> {
    match outcome {
        Outcome::Rejected(why) if why.is_full() => {
            Err(Problem::new(Kind::StorageFull).with_detail(why.to_string()))
        },
        Outcome::Rejected(why) => Ok(Err(why.to_string())),
        Outcome::Created => Ok(Ok(true)),
        Outcome::Merged | Outcome::Unchanged => Ok(Ok(false)),
    }
}
