//! Stores a batch of events with their inline files.

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use umbel_core::{
    events::{Outcome, Part},
    ids::DeviceId,
};
use umbel_media::{Media, MediaError, Stored};

use super::EventService;
use crate::{
    access::ByteRate,
    error::{Kind, ServiceError},
};

/// Files of one request that are written at once.
const FILES_AT_ONCE: usize = 8;

/// An attachment that came inside its event.
pub struct Inline {
    pub name: String,
    pub content_type: String,
    pub bytes: Bytes,
}

/// An event that could be read, or why not.
pub type Incoming = Result<(Part, Vec<Inline>), String>;

impl EventService {
    /// Stores what could be read, and says of each whether it is new, or why it will never be taken. What may be taken later is a
    /// problem of the whole request, which can be sent again.
    pub async fn ingest(
        &self,
        rate: &ByteRate,
        device: &DeviceId,
        all: Vec<Incoming>,
    ) -> Result<Vec<Result<bool, String>>, ServiceError> {
        rate.check(device.as_str())?;
        let sizes = all.iter().flatten().map(|(part, files)| {
            let names = files
                .iter()
                .map(|one| one.name.len() + one.content_type.len());
            part.variable_bytes() + names.sum::<usize>()
        });
        rate.charge(device.as_str(), sizes.sum());
        let prepare = |incoming: Incoming| async move {
            let (part, files) = incoming?;
            part.check().map_err(|why| why.to_string())?;
            match store(self.media(), device, files).await {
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
        let outcomes = self.write(device, parts).await?;
        let outcomes =
            outcomes.ok_or_else(|| ServiceError::not_found("device", device.as_str()))?;
        let written = results.iter_mut().filter(|result| result.is_ok());
        for (result, outcome) in written.zip(outcomes) {
            *result = is_new(outcome)?;
        }
        trouble.map_or(Ok(results), |why| Err(why.into()))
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

pub fn is_new(outcome: Outcome) -> Result<Result<bool, String>, ServiceError> {
    match outcome {
        Outcome::Rejected(why) if why.is_full() => {
            Err(ServiceError::new(Kind::StorageFull).with_detail(why.to_string()))
        },
        Outcome::Rejected(why) => Ok(Err(why.to_string())),
        Outcome::Created => Ok(Ok(true)),
        Outcome::Merged | Outcome::Unchanged => Ok(Ok(false)),
    }
}
