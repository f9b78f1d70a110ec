//! Passes events to the sinks on the owner node, as reports of the stream [`STREAM`].

use umbel_core::{
    events::{Event, STREAM},
    extensions::Extensions,
    message::{Message, Qos},
    streams::{self, Readings, Report, SinkPort, SpoolFuture, StreamOutput},
};

/// Returns `None` if no sink takes the event, or it has no kind yet.
pub(super) fn offer(sinks: &dyn SinkPort, event: &Event) -> Option<SpoolFuture> {
    let kind = event.merged.kind.clone()?;
    let device = &event.device;
    let data = event.anonymized_json();
    let topic = format!("umbel/devices/{device}/events");
    let payload = data.clone().into();
    let message = Message::from_cluster(topic, payload, Qos::AtLeastOnce, event.received_at);

    let report = Report {
        device: device.clone(),
        stream: STREAM.into(),
        at: event.time(),
        received_at: event.received_at,
        readings: Readings::default(),
        event: Some(Box::new(streams::Event { kind, data })),
        states: None,
        extensions: Extensions::NONE,
    };

    sinks.offer(StreamOutput {
        ids: None,
        stream: STREAM,
        sinks: &[],
        message: &message,
        device: Some(device),
        reports: &[report],
    })
}
