//! Stores a batch of events with their inline files.

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use umbel_core::{
    events::{EventPart, Outcome},
    ids::DeviceId,
};
use umbel_media::{Media, MediaError, StoredFile};

use super::EventService;
use crate::{
    access::ByteRate,
    error::{Kind, ServiceError},
};

/// Concurrent file writes per request.
const FILE_CONCURRENCY: usize = 8;

/// An attachment that came inside its event.
pub struct InlineAttachment {
    pub name: String,
    pub content_type: String,
    pub bytes: Bytes,
}

/// A parsed event or its parse error.
pub type ParsedEvent = Result<(EventPart, Vec<InlineAttachment>), String>;

impl EventService {
    /// Stores the parsed events. Returns for each whether it is new, or its permanent error. A
    /// transient error fails the whole request, which is safe to retry.
    pub async fn ingest(
        &self,
        rate_limit: &ByteRate,
        device: &DeviceId,
        events: Vec<ParsedEvent>,
    ) -> Result<Vec<Result<bool, String>>, ServiceError> {
        rate_limit.check(device.as_str())?;
        let sizes = events.iter().flatten().map(|(part, files)| {
            let names = files
                .iter()
                .map(|file| file.name.len() + file.content_type.len());
            part.variable_bytes() + names.sum::<usize>()
        });
        rate_limit.charge(device.as_str(), sizes.sum());

        let prepare = |incoming: ParsedEvent| async move {
            let (part, files) = incoming?;
            part.check().map_err(|error| error.to_string())?;
            match store_attachments(self.media(), device, files).await {
                Err(error @ MediaError::TooLarge(_)) => Err(error.to_string()),
                stored => Ok((part, stored)),
            }
        };
        let events: Vec<_> = events.into_iter().map(prepare).collect();
        let events: Vec<Result<_, String>> = stream::iter(events)
            .buffered(FILE_CONCURRENCY)
            .collect()
            .await;

        let mut results = Vec::new();
        let mut parts = Vec::new();
        let mut media_error = None;
        for prepared in events {
            results.push(prepared.map(|(part, stored)| {
                // Store the event even without its picture. A retry can add the picture.
                let stored = stored.map_err(|error| media_error = Some(error));
                parts.push((part, stored.unwrap_or_default()));
                false
            }));
        }

        let outcomes = self.write(device, parts).await?;
        let outcomes =
            outcomes.ok_or_else(|| ServiceError::not_found("device", device.as_str()))?;
        let written = results.iter_mut().filter(|result| result.is_ok());
        for (result, outcome) in written.zip(outcomes) {
            *result = is_new(outcome)?;
        }

        media_error.map_or(Ok(results), |error| Err(error.into()))
    }
}

async fn store_attachments(
    media: &Media,
    device: &DeviceId,
    files: Vec<InlineAttachment>,
) -> Result<Option<StoredFile>, MediaError> {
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

pub fn is_new(outcome: Outcome) -> Result<Result<bool, String>, ServiceError> {
    match outcome {
        Outcome::Rejected(reason) if reason.is_full() => {
            Err(ServiceError::new(Kind::StorageFull).with_detail(reason.to_string()))
        },
        Outcome::Rejected(reason) => Ok(Err(reason.to_string())),
        Outcome::Created => Ok(Ok(true)),
        Outcome::Merged | Outcome::Unchanged => Ok(Ok(false)),
    }
}
