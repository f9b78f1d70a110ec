//! API representation of device events.

use serde::Serialize;
use serde_json::{Map, Value};
use umbel_core::events::{Confidence, Event};
use umbel_services::time::Moment;
use utoipa::ToSchema;

/// An event that a device observed.
#[derive(Serialize, ToSchema)]
pub(super) struct DeviceEvent {
    /// The device ID.
    device: String,
    /// The event ID that the device assigned.
    id: String,
    /// A number that increases, with gaps, in the order in which the device's events arrived.
    number: u64,
    /// The event kind, as the device names it. Null until the part with the kind arrives.
    kind: Option<String>,
    /// The time of the event by the device's clock. Equal to `received_at` if the device sent no time.
    at: Moment,
    /// When the first part of the event was received.
    received_at: Moment,
    /// When the event ended.
    ended_at: Option<Moment>,
    /// The person that the event is about.
    person: Option<String>,
    /// The device's confidence, from 0 to 1.
    confidence: Option<f64>,
    /// Additional data from the device.
    #[schema(value_type = HashMap<String, Value>)]
    data: Map<String, Value>,
    /// The pictures and recordings that have not expired.
    attachments: Vec<EventAttachment>,
}

/// A picture or a recording.
#[derive(Serialize, ToSchema)]
pub(super) struct EventAttachment {
    /// The attachment name, such as `image`.
    name: String,
    /// The content type that the sender declared.
    content_type: String,
    /// The size in bytes.
    size: u64,
    /// The URL path, valid on any node.
    url: String,
}

/// A page of events.
#[derive(Serialize, ToSchema)]
pub(super) struct DeviceEvents {
    /// The events. With several filters, a page can be short or empty and still have a `next` cursor.
    pub(super) items: Vec<DeviceEvent>,
    /// The cursor of the next page, if more events might exist.
    pub(super) next: Option<String>,
}

/// Returns the URL of an attachment.
pub(super) fn url(device: &str, event: &str, name: &str) -> String {
    let [event, name] = [event, name].map(crate::server::layers::encode_path_segment);
    format!("/api/v1/devices/{device}/events/{event}/attachments/{name}")
}

impl From<Event> for DeviceEvent {
    fn from(event: Event) -> Self {
        let at = event.time().into();
        let details = event.merged;
        let attachments = details.attachments.into_iter();
        let attachments = attachments.map(|(name, attachment)| EventAttachment {
            url: url(event.device.as_str(), details.id.as_str(), &name),
            name,
            content_type: attachment.content_type,
            size: attachment.size,
        });

        Self {
            attachments: attachments.collect(),
            device: event.device.into(),
            id: details.id.into(),
            number: event.number,
            kind: details.kind,
            at,
            received_at: event.received_at.into(),
            ended_at: details.ended_at.map(Into::into),
            person: details.person.map(Into::into),
            confidence: details.confidence.map(Confidence::get),
            data: details.data.fields(),
        }
    }
}
