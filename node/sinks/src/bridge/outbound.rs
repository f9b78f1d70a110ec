//! Outbound direction: from the spool to the remote broker, with QoS 1.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use rumqttc::v5::mqttbytes::{
    QoS,
    v5::{PubAckReason, Publish, PublishProperties},
};
use rustls::ClientConfig;
use tokio::time::timeout;
use umbel_core::{
    changes::LoggedMessage,
    ids::Name,
    sinks::{Bridge, Mapping},
};

use super::{
    VIA,
    client::{Client, Event, Events, Link, Options},
    client_id,
};
use crate::{
    classify::ErrorClass,
    connection::{Connection, InFlightRecord, Outcome, SendError},
    host::Host,
    record::{Body, Record},
};

/// Messages in flight, unless the broker allows fewer.
const WINDOW_MAX: u16 = 256;
const ACK_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of disconnects that a message may cause before it becomes a dead letter. Some brokers
/// reject a message only by disconnecting.
const ATTEMPTS: u32 = 5;

/// In-flight records, oldest first, each with its packet ID once sent.
type Window<'a> = VecDeque<(Option<u16>, &'a mut InFlightRecord)>;

/// The connection of this node.
pub(crate) struct Outbound {
    target: Bridge,
    cluster_name: String,
    host: Arc<dyn Host>,
    client: Client,
    events: Events,
    window_size: usize,
    packet_bytes_max: usize,
    can_retain: bool,
}

impl Outbound {
    /// `role` is a part of the client ID.
    pub(crate) async fn connect(
        sink: &Name,
        role: &str,
        target: Bridge,
        tls: Option<ClientConfig>,
        cluster_name: String,
        host: Arc<dyn Host>,
    ) -> Result<Self, String> {
        let role = format!("{role}-{}", host.node().0);
        let options = Options {
            target: &target,
            tls,
            client_id: client_id(sink, &target, &cluster_name, &role),
            in_flight_max: WINDOW_MAX,
            is_inbound: false,
        };
        let Link {
            client,
            events,
            limits,
        } = Box::pin(options.connect()).await?;

        let limits = limits.as_deref();
        if limits.is_some_and(|limits| limits.max_qos == Some(0)) {
            return Err(format!("{} does not support QoS 1", target.address));
        }
        let window_size = limits
            .and_then(|limits| limits.receive_max)
            .unwrap_or(WINDOW_MAX);
        let bytes_max = limits.and_then(|limits| limits.max_packet_size?.try_into().ok());
        Ok(Self {
            target,
            cluster_name,
            host,
            client,
            events,
            window_size: window_size.clamp(1, WINDOW_MAX).into(),
            packet_bytes_max: bytes_max.unwrap_or(usize::MAX),
            can_retain: limits.is_none_or(|limits| limits.retain_available != Some(0)),
        })
    }

    /// Builds the packet for a record, or returns the outcome of a record that is not sent.
    fn packet(&self, record: &Record) -> Result<Publish, Outcome> {
        let Body::Message(message) = &record.body else {
            return Err(Outcome::Skipped);
        };
        let topic =
            Mapping::apply(&self.target.outbound, &message.topic).ok_or(Outcome::Skipped)?;
        let ttl = message.expires_at.map(|at| at.since(self.host.now()));
        if ttl.is_some_and(|ttl| ttl.is_zero()) {
            return Err(Outcome::Skipped);
        }

        let mut message_properties = message.properties.as_deref().cloned().unwrap_or_default();
        message_properties
            .user
            .push((VIA.to_owned(), self.cluster_name.clone()));
        if record.id.is_logged() {
            message_properties
                .user
                .push((LoggedMessage::ID_PROPERTY.to_owned(), record.id.to_string()));
        }
        if record.is_late {
            message_properties
                .user
                .push(("umbel-late".to_owned(), "true".to_owned()));
        }

        let to_seconds = |ttl: Duration| {
            ttl.as_millis()
                .div_ceil(1000)
                .try_into()
                .unwrap_or(u32::MAX)
        };
        let properties = PublishProperties {
            payload_format_indicator: message_properties.payload_is_utf8.map(u8::from),
            message_expiry_interval: ttl.map(to_seconds),
            response_topic: message_properties.response_topic,
            correlation_data: message_properties.correlation_data,
            user_properties: message_properties.user,
            content_type: message_properties.content_type,
            ..PublishProperties::default()
        };
        let packet = Publish {
            retain: message.retain && self.can_retain,
            // Placeholder for the size calculation. The client assigns the real ID.
            pkid: 1,
            ..Publish::new(
                topic,
                QoS::AtLeastOnce,
                message.payload.clone(),
                Some(properties),
            )
        };

        let packet_bytes = packet.size();
        let bytes_max = self.packet_bytes_max;
        if packet_bytes > bytes_max {
            let reason = format!(
                "the broker accepts at most {bytes_max} bytes, but the message has {packet_bytes}"
            );
            return Err(Outcome::Refused(reason));
        }
        Ok(packet)
    }

    /// Queues a record in the client. Returns whether to expect an acknowledgment.
    fn enqueue(&self, item: &mut InFlightRecord) -> Result<bool, String> {
        let packet = match self.packet(&item.record) {
            Ok(packet) => packet,
            Err(outcome) => {
                item.outcome = Some(outcome);
                return Ok(false);
            },
        };
        self.client.publish(packet).map(|()| true)
    }

    /// Sends with a sliding window that advances only when its oldest record is acknowledged. This
    /// prevents packet ID collisions, from which rumqttc does not recover after a rejection. A
    /// record that has failed before is sent alone.
    async fn send_windowed<'a>(
        &mut self,
        items: &'a mut [InFlightRecord],
        window: &mut Window<'a>,
    ) -> Result<(), String> {
        let mut items = items.iter_mut().peekable();
        loop {
            while window
                .front()
                .is_some_and(|(_, item)| item.outcome.is_some())
            {
                window.pop_front();
            }
            while let Some(item) = items.next_if(|next| {
                let has_no_failures = |(_, first): &(_, &mut InFlightRecord)| {
                    first.failures == 0 && next.failures == 0
                };
                window.len() < self.window_size && window.front().is_none_or(has_no_failures)
            }) {
                if self.enqueue(item)? {
                    window.push_back((None, item));
                }
            }
            if window.is_empty() {
                return Ok(());
            }

            let event = timeout(ACK_TIMEOUT, self.events.poll()).await;
            let event =
                event.map_err(|_elapsed| format!("{} does not answer", self.target.address))??;
            if let Event::Sent(id) = event {
                if let Some((id_slot, _)) = window.iter_mut().find(|(id, _)| id.is_none()) {
                    *id_slot = Some(id);
                }
            } else if let Event::Acknowledged(packet_id, reason) = event
                && let Some((_, item)) = window.iter_mut().find(|(id, _)| *id == Some(packet_id))
            {
                item.outcome = Some(self.outcome(reason)?);
            }
        }
    }

    fn outcome(&self, reason: PubAckReason) -> Result<Outcome, String> {
        let detail = format!("{} answered {reason:?}", self.target.address);
        match ErrorClass::from_mqtt(reason) {
            None => Ok(Outcome::Delivered),
            Some(ErrorClass::DeadLetter) => Ok(Outcome::Refused(detail)),
            Some(ErrorClass::Suspect | ErrorClass::RetryLater) => Err(detail),
        }
    }

    async fn send_all(&mut self, items: &mut [InFlightRecord]) -> Result<(), SendError> {
        let mut window = Window::new();
        let Err(error) = self.send_windowed(items, &mut window).await else {
            return Ok(());
        };
        // Any of them may be the cause, so each is retried alone.
        for (_, item) in window {
            if item.outcome.is_none() {
                item.record_failure(&error, ATTEMPTS);
            }
        }
        Err(error.into())
    }
}

impl Connection for Outbound {
    fn batch_max(&self) -> usize {
        1024
    }

    fn send<'a>(
        &'a mut self,
        items: &'a mut [InFlightRecord],
    ) -> BoxFuture<'a, Result<(), SendError>> {
        Box::pin(self.send_all(items))
    }

    fn idle(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async { while self.events.poll().await.is_ok() {} })
    }
}
