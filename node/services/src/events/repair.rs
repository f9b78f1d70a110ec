//! Lets a repeated upload replace an attachment whose file is lost or unreachable.
//!
//! A device deletes its copy after a success. A repeated attachment is therefore discarded only if
//! the stored one can be read.

use umbel_core::{
    events::{Event, EventPart, FileId, Replacement},
    ids::DeviceId,
};
use umbel_media::MediaError;

use super::EventService;
use crate::error::{Kind, ServiceError};

impl EventService {
    /// Checks a part that was merged into an existing event. Returns the files of the part that
    /// replace stored ones.
    pub(super) async fn repair(
        &self,
        device: &DeviceId,
        part: EventPart,
    ) -> Result<Vec<FileId>, ServiceError> {
        let Some(event) = self.store.get(device, &part.id).await? else {
            return Ok(Vec::new());
        };

        let mut replacements = Vec::new();
        for replacement in Replacement::for_repeated(&event, &part) {
            if self.needs_replacement(&event, &replacement).await? {
                replacements.push(replacement);
            }
        }
        if replacements.is_empty() {
            return Ok(Vec::new());
        }

        let shard = self.store.device_shard(device);
        let referenced = self.store.replace_attachments(shard, replacements).await?;
        if referenced.is_empty() {
            let detail = "the lost attachment was not replaced, because its event changed meanwhile or the \
                          device's media quota is full: retry";
            return Err(ServiceError::new(Kind::Overloaded).with_detail(detail));
        }
        Ok(referenced)
    }

    /// Reads the last byte of the stored attachments, which also detects a truncated file.
    async fn needs_replacement(
        &self,
        event: &Event,
        replacement: &Replacement,
    ) -> Result<bool, MediaError> {
        let pairs = replacement.attachments.iter();
        let pairs =
            pairs.filter_map(|(name, new)| Some((event.merged.attachments.get(name)?, new)));
        let pairs: Vec<_> = pairs.collect();
        let end = pairs.iter().map(|(old, _)| old.offset + old.size).max();
        let Some(last_offset) = end.and_then(|end| end.checked_sub(1)) else {
            return Ok(false);
        };

        match self
            .cluster
            .read_media(replacement.old_file, last_offset, 1)
            .await
        {
            Ok(_) => Ok(false),
            Err(MediaError::Gone) => Ok(true),
            // The stored file may return, so only what looks like a retry may replace it.
            Err(_) if pairs.iter().all(|(old, new)| old.size == new.size) => Ok(true),
            Err(error) => Err(error),
        }
    }
}
