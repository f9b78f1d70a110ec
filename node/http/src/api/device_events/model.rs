//! An event as the API shows it.

use serde::Serialize;
use serde_json::{Map, Value};
use umbel_core::event::{Confidence, Event};
use utoipa::ToSchema;

use crate::time::Moment;

/// Something that a device saw or heard.
#[derive(Serialize, ToSchema)]
pub(super) struct DeviceEvent {
    /// Whose it is.
    device: String,
    /// As the device calls it.
    id: String,
    /// Rises with the order in which the device's events arrived, with gaps.
    number: u64,
    /// What happened, in the words of the device; null while only other parts came.
    kind: Option<String>,
    /// When, by the device's clock; as `received_at` if it did not say.
    at: Moment,
    /// When its first part came.
    received_at: Moment,
    /// When it was over.
    ended_at: Option<Moment>,
    /// Whom it is about.
    person: Option<String>,
    /// How sure the device is, from 0 to 1.
    confidence: Option<f64>,
    /// What else the device said.
    #[schema(value_type = HashMap<String, Value>)]
    data: Map<String, Value>,
    /// Pictures and recordings, until their time is over.
    attachments: Vec<EventAttachment>,
}

/// A picture or a recording.
#[derive(Serialize, ToSchema)]
pub(super) struct EventAttachment {
    /// Such as `image`.
    name: String,
    /// What its sender said that it is.
    content_type: String,
    /// Its bytes.
    size: u64,
    /// Its path, on any node.
    url: String,
}

/// A page of events.
#[derive(Serialize, ToSchema)]
pub(super) struct DeviceEvents {
    /// The events. With several filters there may be few or none, and still a next page.
    pub(super) items: Vec<DeviceEvent>,
    /// The cursor of the next page, if there may be one.
    pub(super) next: Option<String>,
}

/// Where an attachment is served.
pub(super) fn url(device: &str, event: &str, name: &str) -> String {
    let [event, name] = [event, name].map(crate::edge::segment);
    format!("/api/v1/devices/{device}/events/{event}/attachments/{name}")
}

impl From<Event> for DeviceEvent {
    fn from(event: Event) -> Self {
        let (at, known) = (event.time().into(), event.known);
        let attachments = known.attachments.into_iter();
        let attachments = attachments.map(|(name, one)| EventAttachment {
            url: url(event.device.as_str(), known.id.as_str(), &name),
            name,
            content_type: one.content_type,
            size: one.size,
        });
        Self {
            attachments: attachments.collect(),
            device: event.device.into(),
            id: known.id.into(),
            number: event.number,
            kind: known.kind,
            at,
            received_at: event.received_at.into(),
            ended_at: known.ended_at.map(Into::into),
            person: known.person.map(Into::into),
            confidence: known.confidence.map(Confidence::get),
            data: known.data.members(),
        }
    }
}
