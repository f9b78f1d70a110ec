//! From the spool to the other broker, with QoS 1.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use rumqttc::{
    Outgoing,
    v5::{
        AsyncClient, Event, EventLoop,
        mqttbytes::{
            QoS,
            v5::{Packet, PubAckReason, Publish, PublishProperties},
        },
    },
};
use rustls::ClientConfig;
use tokio::time::timeout;
use umbel_core::{
    catalog::Name,
    sink::{Bridge, Mapping},
};

use super::{REQUESTS_MAX, VIA, explain, options};
use crate::{
    connection::{Connection, Failure, Item, Outcome},
    host::Host,
    record::{Body, Record},
};

/// Messages in flight, unless the broker allows fewer.
const WINDOW_MAX: u16 = 256;
const ACKNOWLEDGED_WITHIN: Duration = Duration::from_secs(30);
/// How often a message may end a connection before it is a dead letter: some brokers refuse in no other way.
const ATTEMPTS: u32 = 5;

/// The connection of this node.
pub(crate) struct Outbound {
    target: Bridge,
    cluster: String,
    host: Arc<dyn Host>,
    client: AsyncClient,
    events: EventLoop,
    window: usize,
    packet_bytes_max: usize,
    can_retain: bool,
}

impl Outbound {
    pub(crate) async fn connect(
        sink: &Name,
        target: Bridge,
        tls: Option<ClientConfig>,
        cluster: String,
        host: Arc<dyn Host>,
    ) -> Result<Self, String> {
        let role = format!("out-{}", host.node().0);
        let mut options = options((sink, &target), tls, &cluster, &role);
        options.set_outgoing_inflight_upper_limit(WINDOW_MAX);
        let (client, mut events) = AsyncClient::new(options, REQUESTS_MAX);
        let first = Box::pin(events.poll()).await;
        let Event::Incoming(Packet::ConnAck(answer)) = first.map_err(|e| explain(&target, &e))?
        else {
            return Err(format!("{} did not answer with CONNACK", target.address));
        };
        let said = answer.properties.as_ref();
        if said.is_some_and(|said| said.max_qos == Some(0)) {
            return Err(format!("{} takes no messages with QoS 1", target.address));
        }
        let window = said.and_then(|said| said.receive_max).unwrap_or(WINDOW_MAX);
        let bytes_max = said.and_then(|said| said.max_packet_size?.try_into().ok());
        Ok(Self {
            target,
            cluster,
            host,
            client,
            events,
            window: window.clamp(1, WINDOW_MAX).into(),
            packet_bytes_max: bytes_max.unwrap_or(usize::MAX),
            can_retain: said.is_none_or(|said| said.retain_available != Some(0)),
        })
    }

    /// The packet for a record, or what becomes of it without one.
    fn packet(&self, record: &Record) -> Result<Publish, Outcome> {
        let Body::Message(message) = &record.body else {
            return Err(Outcome::Skipped);
        };
        let topic =
            Mapping::apply(&self.target.outbound, &message.topic).ok_or(Outcome::Skipped)?;
        let left = message.expires_at.map(|at| at.since(self.host.now()));
        if left.is_some_and(|left| left.is_zero()) {
            return Err(Outcome::Skipped);
        }
        let mut said = message.properties.as_deref().cloned().unwrap_or_default();
        said.user.push((VIA.to_owned(), self.cluster.clone()));
        if record.is_late {
            said.user.push(("umbel-late".to_owned(), "true".to_owned()));
        }
        let seconds = |left: Duration| {
            left.as_millis()
                .div_ceil(1000)
                .try_into()
                .unwrap_or(u32::MAX)
        };
        let properties = PublishProperties {
            payload_format_indicator: said.payload_is_utf8.map(u8::from),
            message_expiry_interval: left.map(seconds),
            response_topic: said.response_topic,
            correlation_data: said.correlation_data,
            user_properties: said.user,
            content_type: said.content_type,
            ..PublishProperties::default()
        };
        let packet = Publish {
            retain: message.retain && self.can_retain,
            // Counts for its size; the client gives it the real one.
            pkid: 1,
            ..Publish::new(
                topic,
                QoS::AtLeastOnce,
                message.payload.clone(),
                Some(properties),
            )
        };
        let (bytes, max) = (packet.size(), self.packet_bytes_max);
        if bytes > max {
            let why = format!("the broker takes {max} bytes, and the message has {bytes}");
            return Err(Outcome::Refused(why));
        }
        Ok(packet)
    }

    /// Sends as many as may be in flight, and waits for all answers: so no packet id is ever in use twice, from which
    /// rumqttc does not recover after a refusal.
    async fn send_window(&mut self, items: &mut [Item]) -> Result<(), String> {
        let mut queued = Vec::new();
        for item in items {
            match self.packet(&item.record) {
                Err(outcome) => item.outcome = Some(outcome),
                Ok(packet) => {
                    let topic = String::from_utf8_lossy(&packet.topic).into_owned();
                    let said = packet.properties.unwrap_or_default();
                    self.client
                        .try_publish_with_properties(
                            topic,
                            packet.qos,
                            packet.retain,
                            packet.payload,
                            said,
                        )
                        .map_err(|error| error.to_string())?;
                    queued.push(item);
                },
            }
        }
        queued.reverse();
        let mut in_flight = BTreeMap::new();
        while !queued.is_empty() || !in_flight.is_empty() {
            let event = timeout(ACKNOWLEDGED_WITHIN, Box::pin(self.events.poll())).await;
            let event =
                event.map_err(|_late| format!("{} does not answer", self.target.address))?;
            let event = event.map_err(|error| explain(&self.target, &error))?;
            if let Event::Outgoing(Outgoing::Publish(id)) = event {
                in_flight.extend(queued.pop().map(|item| (id, item)));
            } else if let Event::Incoming(Packet::PubAck(answer)) = event
                && let Some(item) = in_flight.remove(&answer.pkid)
            {
                item.outcome = Some(self.outcome(answer.reason)?);
            }
        }
        Ok(())
    }

    fn outcome(&self, reason: PubAckReason) -> Result<Outcome, String> {
        let why = format!("{} answered {reason:?}", self.target.address);
        match reason {
            PubAckReason::Success | PubAckReason::NoMatchingSubscribers => Ok(Outcome::Delivered),
            PubAckReason::NotAuthorized
            | PubAckReason::TopicNameInvalid
            | PubAckReason::PayloadFormatInvalid => Ok(Outcome::Refused(why)),
            PubAckReason::UnspecifiedError
            | PubAckReason::ImplementationSpecificError
            | PubAckReason::PacketIdentifierInUse
            | PubAckReason::QuotaExceeded => Err(why),
        }
    }

    async fn send_all(&mut self, mut items: &mut [Item]) -> Result<(), Failure> {
        while let Some(first) = items.first() {
            let is_suspect = first.failures > 0;
            let count = if is_suspect {
                1
            } else {
                self.window.min(items.len())
            };
            let (window, rest) = items.split_at_mut(count);
            if let Err(why) = self.send_window(window).await {
                // Any of them may be the cause: each will go by itself.
                for item in window.iter_mut().filter(|item| item.outcome.is_none()) {
                    item.suspect(&why, ATTEMPTS);
                }
                return Err(why.into());
            }
            items = rest;
        }
        Ok(())
    }
}

impl Connection for Outbound {
    fn batch_max(&self) -> usize {
        1024
    }

    fn send<'a>(&'a mut self, items: &'a mut [Item]) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(self.send_all(items))
    }

    fn idle(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async { while Box::pin(self.events.poll()).await.is_ok() {} })
    }
}
