//! Stores an upload: receives it into a temporary file, unpacks it into the permanent file, and
//! only then references it from the event. An earlier failure leaves nothing behind.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use ring::hmac;
use serde_json::Map;
use tokio::{task::spawn_blocking, time::sleep};
use umbel_actors::{EditError, EventStore, caller};
use umbel_core::{
    cameras::{self, Entry},
    changes::{Author, AuthorKind},
    events::{Attachment, Data, EventPart, NAME_BYTES_MAX, Outcome},
    ids::{DeviceId, EventId},
};
use umbel_media::{ArchiveError, Upload, unpack};

use super::{CameraService, secrets::CameraSecretError};
use crate::{
    error::{Kind, ServiceError},
    events::EventService,
};

/// Event data field with the recording's file name. It outlives the recording.
pub const RECORDING_FILE: &str = "recording_filename";
/// Event data field with the upload's activity type. `activity/start` takes precedence.
pub const UPLOADED_AS: &str = "upload_activity_type";
/// Wait for `activity/start` before the upload's type becomes final.
const ACTIVITY_START_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of conflicting recordings with one event ID.
const RECORDINGS_MAX: u32 = 32;
/// AES block size.
const BLOCK_BYTES: u64 = 16;

/// The camera and event of an upload.
pub struct UploadInfo {
    camera: DeviceId,
    pub event: EventId,
    activity: Option<String>,
    file_name: String,
}

impl UploadInfo {
    /// A file without any event ID gets its own event, named after `unique_suffix`.
    pub fn new(
        camera: DeviceId,
        event: Option<String>,
        activity: Option<String>,
        file_name: &str,
        unique_suffix: &dyn fmt::Display,
    ) -> Result<Self, ServiceError> {
        let event = event.or_else(|| cameras::event_id_of_file(file_name).map(str::to_owned));
        if matches!(event.as_deref(), Some("." | "..")) {
            let detail = "the event ID cannot be `.` or `..`, because a URL cannot contain it";
            return Err(ServiceError::new(Kind::InvalidRequest).with_detail(detail));
        }

        let event = EventId::parse(&event.unwrap_or_else(|| format!("upload_{unique_suffix}")));
        let invalid = |error| {
            ServiceError::new(Kind::InvalidRequest)
                .with_detail(format!("invalid event ID: {error}"))
        };
        Ok(Self {
            camera,
            event: event.map_err(invalid)?,
            activity: activity.filter(|kind| kind.len() <= NAME_BYTES_MAX),
            file_name: file_name.to_owned(),
        })
    }

    /// Returns the event data that the upload contributes.
    fn data(&self, event: &EventId, entries: &[Entry]) -> Data {
        let is_recording = entries
            .iter()
            .any(|entry| matches!(entry, Entry::Segment { .. }));
        let fields = [
            (
                RECORDING_FILE,
                is_recording.then_some(self.file_name.as_str()),
            ),
            (UPLOADED_AS, self.activity.as_deref()),
            (
                cameras::CONTINUES,
                (*event != self.event).then_some(self.event.as_str()),
            ),
        ];
        let fields = fields
            .into_iter()
            .filter_map(|(name, text)| Some((name.to_owned(), text?.into())));

        // The values are short, so this cannot fail.
        Data::from_fields(&fields.collect::<Map<_, _>>()).unwrap_or_default()
    }
}

impl From<ArchiveError> for ServiceError {
    fn from(error: ArchiveError) -> Self {
        let kind = match error {
            ArchiveError::Media(error) => return error.into(),
            ArchiveError::TooLarge(_) | ArchiveError::TooManyEntries => Kind::TooLarge,
            ArchiveError::Damaged(_) | ArchiveError::Entry { .. } | ArchiveError::Empty => {
                Kind::InvalidRequest
            },
        };
        Self::new(kind).with_detail(error.to_string())
    }
}

/// Sets an event's type from its upload, unless `activity/start` arrives soon. The first type is
/// final.
async fn set_kind_after_timeout(store: EventStore, camera: DeviceId, id: EventId, kind: String) {
    sleep(ACTIVITY_START_TIMEOUT).await;
    let event = store.get(&camera, &id).await.ok().flatten();
    if event.is_some_and(|event| event.merged.kind.is_none()) {
        let part = EventPart {
            kind: Some(kind),
            ..EventPart::new(id)
        };
        if let Err(error) = store.write(&camera, vec![part]).await {
            tracing::debug!(why = %error, "cannot set the event's kind from its upload");
        }
    }
}

/// Finds an event that can take the recording: the named one, or else `{event}-2` and so on, with
/// the type and time of the first.
///
/// An event keeps only the first file of each name, and a camera deletes its copy after a 200
/// response.
async fn find_event_for_recording(
    events: &EventService,
    upload: &UploadInfo,
    attachments: &BTreeMap<String, Attachment>,
) -> Result<EventPart, ServiceError> {
    let mut first_kind_and_time = None;
    let continuation_ids =
        (2..=RECORDINGS_MAX).map_while(|n| EventId::parse(&format!("{}-{n}", upload.event)).ok());

    for id in std::iter::once(upload.event.clone()).chain(continuation_ids) {
        let event = events.store.get(&upload.camera, &id).await?;
        let stored = event.map_or_else(|| EventPart::new(id.clone()), |event| event.merged);
        let (kind, at) = first_kind_and_time
            .get_or_insert_with(|| (stored.kind.clone(), stored.at))
            .clone();
        if attachments_match(events, &stored.attachments, attachments).await {
            return Ok(EventPart {
                kind,
                at,
                ..EventPart::new(id)
            });
        }
    }

    Err(ServiceError::new(Kind::Conflict).with_detail("the event already has too many recordings"))
}

/// Returns `true` if the key and segments that both have are identical. It compares the last block,
/// which in CBC depends on all earlier ones. Unreadable data counts as different.
async fn attachments_match(
    events: &EventService,
    stored: &BTreeMap<String, Attachment>,
    uploaded: &BTreeMap<String, Attachment>,
) -> bool {
    let last_block = |file: &Attachment| {
        let size = file.size.min(BLOCK_BYTES);
        let offset = file.offset + file.size - size;
        Attachment {
            offset,
            size,
            ..file.clone()
        }
    };

    for (name, attachment) in uploaded {
        let Some(stored_attachment) = stored.get(name).filter(|_| name != cameras::THUMBNAIL)
        else {
            continue;
        };
        let tail = events.read(&last_block(attachment)).await;
        let stored_tail = events.read(&last_block(stored_attachment)).await;
        if attachment.size != stored_attachment.size || tail.is_err() || tail != stored_tail {
            return false;
        }
    }
    true
}

impl CameraService {
    /// Checks a camera's admission. Rejects other kinds of devices, so that this listener cannot
    /// add events to them.
    pub async fn admit(&self, raw_id: &str) -> Result<DeviceId, ServiceError> {
        let not_found = || {
            let display_id = umbel_core::json::truncate_for_display(raw_id);
            ServiceError::not_found("camera", &display_id)
        };
        let id = cameras::parse_camera_id(raw_id).ok_or_else(not_found)?;
        self.services.check_not_blocked(&id)?;

        let is_admitted = match self.services.devices.get(&id).await? {
            Some(device) => {
                let record = &device.record;
                let attributes = &device.record.attributes;
                let is_unused_record =
                    attributes.device_type.is_none() && !record.is_in_service_anywhere();
                (self.settings.admits_all || record.listed)
                    && (cameras::is_camera(attributes) || is_unused_record)
            },
            None => self.settings.admits_all,
        };
        is_admitted.then_some(id).ok_or_else(not_found)
    }

    /// Opens the temporary file that receives an upload.
    pub async fn begin_upload(&self) -> Result<Upload, ServiceError> {
        let placeholder = DeviceId::parse(cameras::PROFILE)
            .map_err(|_error| ServiceError::new(Kind::Internal))?;
        let events = EventService::from_backend(&self.services);
        let file = events
            .media()
            .upload(&placeholder, self.settings.upload_bytes_max)
            .await?;
        Ok(file)
    }

    pub async fn upload_key(&self) -> Result<hmac::Key, ServiceError> {
        let key = self.secrets.upload_key().await;
        key.map_err(
            |(CameraSecretError::Missing(reason) | CameraSecretError::Unavailable(reason))| {
                ServiceError::new(Kind::NoQuorum).with_detail(reason)
            },
        )
    }

    /// Returns when the files are durable, and their event is replicated.
    pub async fn store(&self, info: &UploadInfo, file: Upload) -> Result<(), ServiceError> {
        let events = EventService::from_backend(&self.services);
        let bytes_max = self.settings.upload_bytes_max;

        let permit = Arc::clone(&self.unpack_permits).acquire_owned().await;
        let mut media = events.media().upload(&info.camera, bytes_max).await?;
        let unpacked = spawn_blocking(move || {
            let _permit = permit;
            unpack(file.reader()?, &mut media, bytes_max).map(|entries| (media, entries))
        });
        let (media, entries) = unpacked
            .await
            .map_err(|_panic| ServiceError::new(Kind::Internal))??;

        self.register(&info.camera).await?;
        let media = media.finish().await?;
        let mut part = find_event_for_recording(&events, info, &media.attachments).await?;
        part.data = info.data(&part.id, &entries);
        let id = part.id.clone();
        let unconfirmed_kind = info.activity.clone().filter(|_| part.kind.is_none());

        let parts = vec![(part, Some(media))];
        match events.write(&info.camera, parts).await?.as_deref() {
            None => Err(ServiceError::not_found("camera", info.camera.as_str())),
            Some([Outcome::Rejected(reason)]) => {
                let kind = if reason.is_full() {
                    Kind::StorageFull
                } else {
                    Kind::TooLarge
                };
                Err(ServiceError::new(kind).with_detail(reason.to_string()))
            },
            Some(_) => {
                if let Some(kind) = unconfirmed_kind {
                    let store = events.store;
                    let camera = info.camera.clone();
                    drop(tokio::spawn(set_kind_after_timeout(
                        store, camera, id, kind,
                    )));
                }
                Ok(())
            },
        }
    }

    /// A camera may upload before it has ever connected.
    async fn register(&self, id: &DeviceId) -> Result<(), ServiceError> {
        let body = Bytes::from(format!(r#"{{"type":"{}"}}"#, cameras::PROFILE));
        let write = match self.services.devices.get(id).await? {
            Some(device) if cameras::is_camera(&device.record.attributes) => return Ok(()),
            Some(_) => self.services.devices.patch(id, body, None),
            None if self.settings.admits_all => self.services.devices.create(id, body),
            None => return Err(ServiceError::not_found("camera", id.as_str())),
        };
        match caller::with_author(Author::new(AuthorKind::Device, id.as_str()), write).await {
            Ok(_) | Err(EditError::Exists) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
