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
    device::Presence,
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
    /// A file without any event ID gets its own event, named after `unique`.
    pub fn new(
        camera: DeviceId,
        event: Option<String>,
        activity: Option<String>,
        file_name: &str,
        unique: &dyn fmt::Display,
    ) -> Result<Self, ServiceError> {
        let event = event.or_else(|| cameras::event_of_file(file_name).map(str::to_owned));
        if matches!(event.as_deref(), Some("." | "..")) {
            let detail = "the event ID cannot be `.` or `..`, because a URL cannot contain it";
            return Err(ServiceError::new(Kind::InvalidRequest).with_detail(detail));
        }
        let event = EventId::parse(&event.unwrap_or_else(|| format!("upload_{unique}")));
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
        let said = [
            (
                RECORDING_FILE,
                Some(self.file_name.as_str()).filter(|_| is_recording),
            ),
            (UPLOADED_AS, self.activity.as_deref()),
            (
                cameras::CONTINUES,
                (*event != self.event).then_some(self.event.as_str()),
            ),
        ];
        let said = said
            .into_iter()
            .filter_map(|(name, text)| Some((name.to_owned(), text?.into())));
        // The values are short, so this cannot fail.
        Data::from_fields(&said.collect::<Map<_, _>>()).unwrap_or_default()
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
    if event.is_some_and(|event| event.known.kind.is_none()) {
        let part = EventPart {
            kind: Some(kind),
            ..EventPart::new(id)
        };
        if let Err(why) = store.write(&camera, vec![part]).await {
            tracing::debug!(%why, "cannot set the event's kind from its upload");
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
    about: &UploadInfo,
    new: &BTreeMap<String, Attachment>,
) -> Result<EventPart, ServiceError> {
    let mut first = None;
    let later =
        (2..=RECORDINGS_MAX).map_while(|n| EventId::parse(&format!("{}-{n}", about.event)).ok());
    for id in std::iter::once(about.event.clone()).chain(later) {
        let event = events.store.get(&about.camera, &id).await?;
        let known = event.map_or_else(|| EventPart::new(id.clone()), |event| event.known);
        let (kind, at) = first
            .get_or_insert_with(|| (known.kind.clone(), known.at))
            .clone();
        if attachments_match(events, &known.attachments, new).await {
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
    kept: &BTreeMap<String, Attachment>,
    new: &BTreeMap<String, Attachment>,
) -> bool {
    let last_block = |whole: &Attachment| {
        let size = whole.size.min(BLOCK_BYTES);
        let offset = whole.offset + whole.size - size;
        Attachment {
            offset,
            size,
            ..whole.clone()
        }
    };
    for (name, one) in new {
        let Some(other) = kept.get(name).filter(|_| name != cameras::THUMBNAIL) else {
            continue;
        };
        let (ends, other_ends) = (
            events.read(&last_block(one)).await,
            events.read(&last_block(other)).await,
        );
        if one.size != other.size || ends.is_err() || ends != other_ends {
            return false;
        }
    }
    true
}

impl CameraService {
    /// Checks a camera's admission. Rejects other kinds of devices, so that this listener cannot
    /// add events to them.
    pub async fn admit(&self, said: &str) -> Result<DeviceId, ServiceError> {
        let unknown = || {
            let shown = umbel_core::json::truncate_for_display(said);
            ServiceError::not_found("camera", &shown)
        };
        let id = cameras::parse_camera_id(said).ok_or_else(unknown)?;
        let is_admitted = match self.services.devices.get(&id).await? {
            Some(device) => {
                let (record, attributes) = (&device.record, &device.record.attributes);
                let is_blank =
                    attributes.device_type.is_none() && record.presence == Presence::Never;
                (self.settings.admits_all || record.listed)
                    && (cameras::is_camera(attributes) || is_blank)
            },
            None => self.settings.admits_all,
        };
        is_admitted.then_some(id).ok_or_else(unknown)
    }

    /// Opens the temporary file that receives an upload.
    pub async fn begin_upload(&self) -> Result<Upload, ServiceError> {
        let nobody =
            DeviceId::parse(cameras::PROFILE).map_err(|_odd| ServiceError::new(Kind::Internal))?;
        let events = EventService::from_backend(&self.services)?;
        let file = events
            .media()
            .upload(&nobody, self.settings.upload_bytes_max)
            .await?;
        Ok(file)
    }

    pub async fn upload_key(&self) -> Result<hmac::Key, ServiceError> {
        let key = self.secrets.upload_key().await;
        key.map_err(
            |(CameraSecretError::Missing(why) | CameraSecretError::Unavailable(why))| {
                ServiceError::new(Kind::NoQuorum).with_detail(why)
            },
        )
    }

    /// Returns when the files are durable, and their event is replicated.
    pub async fn store(&self, about: &UploadInfo, file: Upload) -> Result<(), ServiceError> {
        let (events, max) = (
            EventService::from_backend(&self.services)?,
            self.settings.upload_bytes_max,
        );
        let turn = Arc::clone(&self.unpacking).acquire_owned().await;
        let mut kept = events.media().upload(&about.camera, max).await?;
        let unpacked = spawn_blocking(move || {
            let _turn = turn;
            unpack(file.reader()?, &mut kept, max).map(|entries| (kept, entries))
        });
        let (kept, entries) = unpacked
            .await
            .map_err(|_panic| ServiceError::new(Kind::Internal))??;
        self.register(&about.camera).await?;
        let kept = kept.finish().await?;
        let mut part = find_event_for_recording(&events, about, &kept.attachments).await?;
        part.data = about.data(&part.id, &entries);
        let id = part.id.clone();
        let unconfirmed = about.activity.clone().filter(|_| part.kind.is_none());
        let parts = vec![(part, Some(kept))];
        match events.write(&about.camera, parts).await?.as_deref() {
            None => Err(ServiceError::not_found("camera", about.camera.as_str())),
            Some([Outcome::Rejected(why)]) => {
                let kind = if why.is_full() {
                    Kind::StorageFull
                } else {
                    Kind::TooLarge
                };
                Err(ServiceError::new(kind).with_detail(why.to_string()))
            },
            Some(_) => {
                if let Some(kind) = unconfirmed {
                    let (store, camera) = (events.store, about.camera.clone());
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
        let typed = Bytes::from(format!(r#"{{"type":"{}"}}"#, cameras::PROFILE));
        let write = match self.services.devices.get(id).await? {
            Some(device) if cameras::is_camera(&device.record.attributes) => return Ok(()),
            Some(_) => self.services.devices.patch(id, typed, None),
            None if self.settings.admits_all => self.services.devices.create(id, typed),
            None => return Err(ServiceError::not_found("camera", id.as_str())),
        };
        match caller::with_author(Author::new(AuthorKind::Device, id.as_str()), write).await {
            Ok(_) | Err(EditError::Exists) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
