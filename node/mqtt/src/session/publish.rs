//! Handles PUBLISH and PUBREL from the client.

use std::num::NonZeroU16;

use umbel_actors::{PublishAdmission, Urgency};
use umbel_core::{
    extensions::Extensions,
    message::{Message, Qos},
    streams::Author,
    topic::{allows_retained, check_name, is_bridge_state},
};

use super::{RequestError, Session, reply::AckKind, topic_error_detail};
use crate::{
    broker::{Connections, Inbound, Outcome, Pending, Ticket, metrics},
    close::{Close, CloseCause},
    outgoing::Outgoing,
    packet::{Ack, AckProperties, Packet, Publish},
    reason::ReasonCode,
};

impl Session {
    /// Handles a message whose alias is resolved.
    pub(super) fn on_publish(
        &mut self,
        publish: Publish,
        mut admission: PublishAdmission,
        out: &mut Outgoing,
    ) -> Result<(), Close> {
        self.connections.meters().received(publish.qos);
        if publish.qos > self.connections.config().maximum_qos {
            return Err(Close::with_reason(
                ReasonCode::QosNotSupported,
                CloseCause::ProtocolError,
            ));
        }
        if publish.qos > Qos::AtMostOnce && self.is_duplicate(&publish)? {
            return self.acknowledge_duplicate(&publish, out);
        }
        if let Some(error) = self.check_publish(&publish) {
            return self.reject_publish(&publish, error, out);
        }

        self.is_corked |= admission.is_rejected;
        // A report that waited for the next round would keep its permit from the queued clients.
        admission.urgency = if self.connections.backpressure.is_congested() {
            Urgency::Now
        } else {
            self.urgency
        };
        let qos = publish.qos;
        let id = publish.packet_id;
        match (qos, id) {
            (Qos::AtLeastOnce, Some(id)) => {
                let message = self.message(publish);
                let retry = self.retry_mode(&message);
                let effect =
                    self.connections
                        .accept(message, self.author(), !self.speaks_v5(), admission);
                self.reply_with_retry(retry, AckKind::PubAck(id), effect, out)
            },
            (Qos::ExactlyOnce, Some(id)) => self.accept_exactly_once(publish, id, admission, out),
            (Qos::AtMostOnce, _) => {
                self.accept_at_most_once(self.message(publish), admission);
                Ok(())
            },
            (Qos::AtLeastOnce | Qos::ExactlyOnce, None) => Err(Close::protocol_error()),
        }
    }

    /// PUBREL: the identifier is free once its row is gone.
    pub(super) fn on_pubrel(&mut self, ack: &Ack, out: &mut Outgoing) -> Result<(), Close> {
        let id = ack.packet_id;
        let is_durable = self.mailbox.is_proxy();
        let is_known = {
            let mut state = self.state()?;
            let is_known = matches!(state.inbound(id), Some(Inbound::Received));
            if is_known && !is_durable {
                state.inbound.remove(&id);
                state.shrink_if_idle();
            }
            is_known
        };
        if !is_known {
            let not_found_ack = Ack::new(id, ReasonCode::PacketIdentifierNotFound);
            self.reply_with_packet(Packet::PubComp(not_found_ack), out);
            return Ok(());
        }

        let release = if is_durable {
            // Delete the row before PUBCOMP. Otherwise, after a crash, the next message with this
            // identifier would count as a duplicate.
            let mailbox = std::sync::Arc::clone(&self.mailbox);
            let release = self
                .connections
                .release_inbound_id(&mailbox, self.epoch, id);
            release.map_outcome(move |outcome| {
                if outcome.is_done() {
                    mailbox.lock().inbound.remove(&id);
                }
                outcome
            })
        } else {
            Pending::Ready(Outcome::Done)
        };
        self.reply(AckKind::PubComp(id), release, out)
    }

    /// Replaces an alias with its topic, so that authorization always sees the topic (T9).
    pub(super) fn resolve_alias(&mut self, mut publish: Publish) -> Result<Publish, Close> {
        let invalid =
            || Close::with_reason(ReasonCode::TopicAliasInvalid, CloseCause::TopicAliasInvalid);
        let alias = publish
            .properties
            .as_ref()
            .and_then(|properties| properties.topic_alias);
        let Some(alias) = alias else {
            if publish.topic.is_empty() {
                return Err(Close::protocol_error());
            }
            return Ok(publish);
        };

        if alias.get() > self.connections.config().topic_alias_max {
            return Err(invalid());
        }
        if publish.topic.is_empty() {
            let topic = self
                .aliases
                .as_ref()
                .and_then(|aliases| aliases.resolve(alias));
            topic
                .ok_or_else(Close::protocol_error)?
                .clone_into(&mut publish.topic);
        } else {
            self.aliases
                .get_or_insert_default()
                .insert_inbound(alias, &publish.topic);
        }
        Ok(publish)
    }

    /// Returns whether this is a duplicate QoS 2 message (MQTT-4.3.3-10).
    pub(super) fn is_duplicate(&self, publish: &Publish) -> Result<bool, Close> {
        let (Qos::ExactlyOnce, Some(id)) = (publish.qos, publish.packet_id) else {
            return Ok(false);
        };
        Ok(self.state()?.inbound(id).is_some())
    }

    /// Acknowledges a duplicate QoS 2 message without processing it.
    pub(super) fn acknowledge_duplicate(
        &mut self,
        publish: &Publish,
        out: &mut Outgoing,
    ) -> Result<(), Close> {
        let Some(id) = publish.packet_id else {
            return Err(Close::protocol_error());
        };
        let entry = self.state()?.inbound(id);
        let effect = match entry {
            Some(Inbound::Committing(pending)) => pending,
            Some(Inbound::Received) | None => Pending::Ready(Outcome::Done),
        };
        self.reply(AckKind::PubRec(id), effect, out)
    }

    /// Validates and authorizes a message. Returns the error, if any.
    fn check_publish(&self, publish: &Publish) -> Option<RequestError> {
        let topic = publish.topic.as_str();
        if let Err(error) = check_name(topic, &self.connections.config().topic_limits) {
            return Some((ReasonCode::TopicNameInvalid, topic_error_detail(error)));
        }

        let is_bridge = is_bridge_state(self.client().as_str(), topic, &publish.payload)
            && self.policy.end_user().is_none();
        if !is_bridge && !self.policy.may_publish(topic, publish.retain) {
            metrics::count_denied("publish");
            return Some((
                ReasonCode::NotAuthorized,
                "publishing to this topic is not allowed",
            ));
        }
        if publish.retain && !allows_retained(topic) {
            metrics::count_denied("retain");
            // T8
            return Some((
                ReasonCode::NotAuthorized,
                "reserved topics do not support retained messages",
            ));
        }

        let properties = publish
            .properties
            .as_ref()
            .map(|properties| &properties.message);
        let claims_utf8 =
            properties.is_some_and(|properties| properties.payload_is_utf8 == Some(true));
        if claims_utf8 && std::str::from_utf8(&publish.payload).is_err() {
            return Some((ReasonCode::PayloadFormatInvalid, "the payload is not UTF-8"));
        }
        None
    }

    /// Rejects a message: with a reason code in MQTT 5, otherwise by closing the connection (MQTT
    /// 3.1.1, 3.3.5).
    pub(super) fn reject_publish(
        &mut self,
        publish: &Publish,
        (reason, detail): RequestError,
        out: &mut Outgoing,
    ) -> Result<(), Close> {
        self.rejected("publish", reason, &publish.topic, detail);
        if !self.speaks_v5() {
            self.is_reason_recorded = true;
            let is_forbidden = reason == ReasonCode::NotAuthorized;
            let cause = if is_forbidden {
                CloseCause::NotAuthorized
            } else {
                CloseCause::ProtocolError
            };
            return Err(Close::with_reason(reason, cause));
        }

        let Some(id) = publish.packet_id else {
            return Ok(());
        };
        let detail = AckProperties {
            reason_string: Some(detail.to_owned()),
            user_properties: Vec::new(),
        };
        let ack = Ack {
            properties: Some(Box::new(detail)),
            ..Ack::new(id, reason)
        };

        let packet = if publish.qos == Qos::AtLeastOnce {
            Packet::PubAck(ack)
        } else {
            Packet::PubRec(ack)
        };
        self.reply_with_packet(packet, out);
        Ok(())
    }

    /// Method A of MQTT 5.0, figure 4.3: the effect first, then the identifier, then PUBREC.
    fn accept_exactly_once(
        &mut self,
        publish: Publish,
        id: NonZeroU16,
        admission: PublishAdmission,
        out: &mut Outgoing,
    ) -> Result<(), Close> {
        let message = self.message(publish);
        let retry = self.retry_mode(&message);
        let pending = self.begin_exactly_once(id, || {
            self.connections
                .accept(message, self.author(), !self.speaks_v5(), admission)
        })?;
        self.reply_with_retry(retry, AckKind::PubRec(id), pending, out)
    }

    /// Processes a QoS 2 message and records its identifier. PUBREC waits for both.
    pub(super) fn begin_exactly_once(
        &self,
        id: NonZeroU16,
        start_effect: impl FnOnce() -> Pending,
    ) -> Result<Pending, Close> {
        let (completer, ticket) = Ticket::pair();
        let pending = Pending::Waiting(ticket);
        {
            let mut state = self.state()?;
            // A client may have every packet ID in flight: some clients send their whole queue at
            // once.
            state
                .inbound
                .insert(id, Inbound::Committing(pending.clone()));
        }
        if self.mailbox.is_proxy() {
            Connections::track_inbound(&self.mailbox, id, &pending);
        }

        let effect = start_effect();
        self.connections
            .remember_identifier(&self.mailbox, self.epoch, id, effect, completer);
        Ok(pending)
    }

    pub(super) fn author(&self) -> Author<'_> {
        Author::Client(&self.policy)
    }

    fn message(&self, publish: Publish) -> Message {
        let now = self.connections.common.now();
        let (expires_at, properties) = match publish.properties {
            Some(properties) => (
                properties
                    .message_expiry
                    .map(|seconds| now + std::time::Duration::from_secs(u64::from(seconds))),
                (properties.message != umbel_core::message::Properties::default())
                    .then(|| Box::new(properties.message)),
            ),
            None => (None, None),
        };

        Message {
            topic: publish.topic,
            payload: publish.payload,
            qos: publish.qos,
            retain: publish.retain,
            publisher: Some(self.mailbox.client().clone()),
            received_at: now,
            expires_at,
            properties,
            cause: None,
            is_logged: false,
            extensions: Extensions::NONE,
            epoch: self.epoch,
        }
    }
}
