//! Hands new events to the sinks of their owner, as reports of the stream [`STREAM`].

use std::sync::Arc;

use umbel_core::{
    events::{Event, STREAM},
    message::{Message, Qos},
    streams::{self, Offer, Readings, Report, SinkPort},
};

use crate::ports::EventObserver;

pub(crate) struct ToSinks(pub(crate) Arc<dyn SinkPort>);

impl EventObserver for ToSinks {
    fn merged(&self, before: Option<&Event>, after: &Event) {
        let Some(kind) = after.newly_named(before) else {
            return;
        };
        let (device, data) = (&after.device, after.impersonal());
        let topic = format!("umbel/devices/{device}/events");
        let payload = data.clone().into();
        let message = Message::from_cluster(topic, payload, Qos::AtLeastOnce, after.received_at);
        let kind = kind.to_owned();
        let report = Report {
            device: device.clone(),
            stream: STREAM.into(),
            at: after.time(),
            received_at: after.received_at,
            readings: Readings::default(),
            event: Some(Box::new(streams::Event { kind, data })),
        };
        // Nobody waits for the spool: the event itself is safe.
        drop(self.0.offer(Offer {
            ids: None,
            stream: STREAM,
            sinks: &[],
            message: &message,
            device: Some(device),
            reports: &[report],
        }));
    }
}
