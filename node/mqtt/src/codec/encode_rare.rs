//! Encodes the infrequent packets: CONNECT, SUBSCRIBE, UNSUBSCRIBE, their acknowledgments,
//! DISCONNECT and AUTH.

use bytes::{BufMut, BytesMut};
use umbel_core::message::{Properties, Qos};

use super::{
    encode::{TooLarge, put_header},
    wire::{VARINT_MAX, property as id, put_binary, put_varint},
};
use crate::{
    packet::{
        AckProperties, Auth, ConnAck, Connect, Disconnect, Packet, PacketKind, SubAck, Subscribe,
        Unsubscribe, UserProperties,
    },
    reason::{ProtocolVersion, ReasonCode},
};

/// Appends a packet. Omits the reason string and user properties if they would make it too large.
pub(super) fn encode(
    packet: &Packet,
    version: ProtocolVersion,
    packet_bytes_max: u32,
    buffer: &mut BytesMut,
) -> Result<(), TooLarge> {
    let kind = packet.kind();
    let is_request = matches!(kind, PacketKind::Subscribe | PacketKind::Unsubscribe);
    let flags = if is_request { 0b0010 } else { 0 };

    for with_diagnostics in [true, false] {
        let mut body = Body {
            bytes: BytesMut::new(),
            version,
            with_diagnostics,
            is_too_long: false,
        };
        body.packet(packet)?;
        let is_written = !body.is_too_long
            && put_header(kind, flags, body.bytes.len(), packet_bytes_max, buffer).is_ok();
        if is_written {
            buffer.put_slice(&body.bytes);
            return Ok(());
        }
    }
    Err(TooLarge)
}

/// The variable header and payload of a packet.
struct Body {
    bytes: BytesMut,
    version: ProtocolVersion,
    with_diagnostics: bool,
    /// A field exceeded the protocol's length limit.
    is_too_long: bool,
}

impl Body {
    fn packet(&mut self, packet: &Packet) -> Result<(), TooLarge> {
        match packet {
            Packet::Connect(connect) => self.connect(connect),
            Packet::ConnAck(ack) => self.connack(ack),
            Packet::Subscribe(subscribe) => self.subscribe(subscribe),
            Packet::Unsubscribe(unsubscribe) => self.unsubscribe(unsubscribe),
            Packet::SubAck(ack) => self.suback(ack, PacketKind::SubAck),
            Packet::UnsubAck(ack) => self.suback(ack, PacketKind::UnsubAck),
            Packet::Disconnect(disconnect) => self.disconnect(disconnect),
            Packet::Auth(auth) if self.version.is_v5() => self.auth(auth),
            // No such packet before MQTT 5, or written by `super::encode`.
            Packet::Auth(_)
            | Packet::Publish(_)
            | Packet::PubAck(_)
            | Packet::PubRec(_)
            | Packet::PubRel(_)
            | Packet::PubComp(_)
            | Packet::PingReq
            | Packet::PingResp => return Err(TooLarge),
        }
        Ok(())
    }

    fn connect(&mut self, connect: &Connect) {
        let protocol_name: &[u8] = match self.version {
            ProtocolVersion::V31 => b"MQIsdp",
            ProtocolVersion::V311 | ProtocolVersion::V5 => b"MQTT",
        };
        self.binary(protocol_name);
        let bridge_bit = if connect.is_bridge { 0x80 } else { 0 };
        self.bytes.put_u8(self.version.level() | bridge_bit);

        let will = connect.will.as_ref().map_or(0, |will| {
            0b100 | (will.qos as u8) << 3 | u8::from(will.retain) << 5
        });
        let flags = u8::from(connect.clean_start) << 1
            | will
            | u8::from(connect.password.is_some()) << 6
            | u8::from(connect.username.is_some()) << 7;
        self.bytes.put_u8(flags);
        self.bytes.put_u16(connect.keep_alive);

        self.properties(|block| {
            block.u32_property(id::SESSION_EXPIRY, connect.session_expiry);
            let receive_maximum = connect.receive_maximum.get();
            block.u16_property(
                id::RECEIVE_MAXIMUM,
                (receive_maximum < u16::MAX).then_some(receive_maximum),
            );
            let max_packet_size = connect.maximum_packet_size.map(std::num::NonZeroU32::get);
            block.u32_property(id::MAXIMUM_PACKET_SIZE, max_packet_size);
            let alias_max = connect.topic_alias_maximum;
            block.u16_property(
                id::TOPIC_ALIAS_MAXIMUM,
                (alias_max > 0).then_some(alias_max),
            );

            let wants_response_info = connect.request_response_information;
            block.flag_property(
                id::REQUEST_RESPONSE_INFORMATION,
                wants_response_info.then_some(true),
            );
            let declines_problem_info = !connect.request_problem_information;
            block.flag_property(
                id::REQUEST_PROBLEM_INFORMATION,
                declines_problem_info.then_some(false),
            );
            block.text_property(
                id::AUTHENTICATION_METHOD,
                connect.authentication_method.as_deref(),
            );
            block.binary_property(
                id::AUTHENTICATION_DATA,
                connect.authentication_data.as_deref(),
            );
            block.user_properties(&connect.user_properties);
        });

        self.binary(connect.client_id.as_bytes());
        if let Some(will) = &connect.will {
            self.properties(|block| {
                block.u32_property(
                    id::WILL_DELAY,
                    (will.delay_seconds > 0).then_some(will.delay_seconds),
                );
                block.u32_property(id::MESSAGE_EXPIRY, will.message_expiry);
                if let Some(properties) = &will.properties {
                    block.message_properties(properties);
                }
            });
            self.binary(will.topic.as_bytes());
            self.binary(&will.payload);
        }

        if let Some(username) = &connect.username {
            self.binary(username.as_bytes());
        }
        if let Some(password) = &connect.password {
            self.binary(password);
        }
    }

    fn connack(&mut self, ack: &ConnAck) {
        // MQTT 3.1 has no such flag, and reserves the byte.
        let session_present = ack.session_present && self.version != ProtocolVersion::V31;
        self.bytes.put_u8(u8::from(session_present));
        if !self.version.is_v5() {
            self.bytes.put_u8(ack.reason.connack_v3());
            return;
        }

        // A code that CONNACK does not allow becomes a retryable one.
        let reason = allowed_code_or(
            ack.reason,
            PacketKind::ConnAck,
            ReasonCode::ServerUnavailable,
        );
        self.bytes.put_u8(reason);

        let with_diagnostics = self.with_diagnostics;
        self.properties(|block| {
            block.u32_property(id::SESSION_EXPIRY, ack.session_expiry);
            let receive_maximum = ack.receive_maximum.map(std::num::NonZeroU16::get);
            block.u16_property(id::RECEIVE_MAXIMUM, receive_maximum);
            // Without a value it is 2.
            let is_qos_limited = ack.maximum_qos < Qos::ExactlyOnce;
            block.flag_property(
                id::MAXIMUM_QOS,
                is_qos_limited.then_some(ack.maximum_qos == Qos::AtLeastOnce),
            );
            block.availability(id::RETAIN_AVAILABLE, ack.retain_available);

            block.u32_property(id::MAXIMUM_PACKET_SIZE, ack.maximum_packet_size);
            block.text_property(id::ASSIGNED_CLIENT_ID, ack.assigned_client_id.as_deref());
            let alias_max = ack.topic_alias_maximum;
            block.u16_property(
                id::TOPIC_ALIAS_MAXIMUM,
                (alias_max > 0).then_some(alias_max),
            );

            block.availability(id::WILDCARD_AVAILABLE, ack.wildcard_available);
            block.availability(
                id::SUBSCRIPTION_IDS_AVAILABLE,
                ack.subscription_ids_available,
            );
            block.availability(id::SHARED_AVAILABLE, ack.shared_available);

            block.u16_property(id::SERVER_KEEP_ALIVE, ack.server_keep_alive);
            block.text_property(
                id::RESPONSE_INFORMATION,
                ack.response_information.as_deref(),
            );
            block.text_property(id::SERVER_REFERENCE, ack.server_reference.as_deref());
            if with_diagnostics {
                block.text_property(id::REASON_STRING, ack.reason_string.as_deref());
                block.user_properties(&ack.user_properties);
            }
        });
    }

    fn subscribe(&mut self, subscribe: &Subscribe) {
        self.bytes.put_u16(subscribe.packet_id.get());
        self.properties(|block| {
            if let Some(subscription_id) = subscribe.subscription_id {
                block.bytes.put_u8(id::SUBSCRIPTION_ID);
                put_varint(&mut block.bytes, subscription_id.get());
            }
            block.user_properties(&subscribe.user_properties);
        });

        for entry in &subscribe.filters {
            self.binary(entry.filter.as_bytes());
            let options = entry.options;
            let v5_options = u8::from(options.no_local) << 2
                | u8::from(options.retain_as_published) << 3
                | (options.retain_handling as u8) << 4;
            let v5_options = if self.version.is_v5() { v5_options } else { 0 };
            self.bytes.put_u8(options.qos as u8 | v5_options);
        }
    }

    fn unsubscribe(&mut self, unsubscribe: &Unsubscribe) {
        self.bytes.put_u16(unsubscribe.packet_id.get());
        self.properties(|block| block.user_properties(&unsubscribe.user_properties));
        for filter in &unsubscribe.filters {
            self.binary(filter.as_bytes());
        }
    }

    fn suback(&mut self, ack: &SubAck, kind: PacketKind) {
        self.bytes.put_u16(ack.packet_id.get());
        self.ack_properties(ack.properties.as_deref());

        if self.version.is_v5() {
            // Replace a code that the packet does not allow, so that the response is still sent.
            let codes = ack.reasons.iter().copied();
            let codes =
                codes.map(|reason| allowed_code_or(reason, kind, ReasonCode::UnspecifiedError));
            self.bytes.extend(codes);
        } else if kind == PacketKind::SubAck {
            let codes = ack.reasons.iter().map(|reason| reason.suback_v3());
            self.bytes.extend(codes);
        }
    }

    /// Always writes a property block, because some clients cannot parse the short form.
    fn disconnect(&mut self, disconnect: &Disconnect) {
        if !self.version.is_v5() {
            return;
        }

        self.bytes.put_u8(disconnect.reason.value());
        let with_diagnostics = self.with_diagnostics;
        self.properties(|block| {
            block.u32_property(id::SESSION_EXPIRY, disconnect.session_expiry);
            block.text_property(id::SERVER_REFERENCE, disconnect.server_reference.as_deref());
            if with_diagnostics {
                block.text_property(id::REASON_STRING, disconnect.reason_string.as_deref());
                block.user_properties(&disconnect.user_properties);
            }
        });
    }

    fn auth(&mut self, auth: &Auth) {
        self.bytes.put_u8(auth.reason.value());
        let with_diagnostics = self.with_diagnostics;
        self.properties(|block| {
            block.text_property(id::AUTHENTICATION_METHOD, auth.method.as_deref());
            block.binary_property(id::AUTHENTICATION_DATA, auth.data.as_deref());
            if with_diagnostics {
                block.text_property(id::REASON_STRING, auth.reason_string.as_deref());
                block.user_properties(&auth.user_properties);
            }
        });
    }

    fn ack_properties(&mut self, properties: Option<&AckProperties>) {
        let properties = properties.filter(|_| self.with_diagnostics);
        self.properties(|block| {
            if let Some(properties) = properties {
                block.text_property(id::REASON_STRING, properties.reason_string.as_deref());
                block.user_properties(&properties.user_properties);
            }
        });
    }

    /// A property block; MQTT 5 only.
    fn properties(&mut self, write: impl FnOnce(&mut Self)) {
        if !self.version.is_v5() {
            return;
        }

        let mut block = Self {
            bytes: BytesMut::new(),
            ..*self
        };
        write(&mut block);
        self.is_too_long |= block.is_too_long;

        match u32::try_from(block.bytes.len()) {
            Ok(len) if len <= VARINT_MAX => put_varint(&mut self.bytes, len),
            _ => self.is_too_long = true,
        }
        self.bytes.put_slice(&block.bytes);
    }

    fn binary(&mut self, bytes: &[u8]) {
        if u16::try_from(bytes.len()).is_ok() {
            put_binary(&mut self.bytes, bytes);
        } else {
            self.is_too_long = true;
        }
    }

    fn binary_property(&mut self, id: u8, bytes: Option<&[u8]>) {
        if let Some(bytes) = bytes {
            self.bytes.put_u8(id);
            self.binary(bytes);
        }
    }

    fn text_property(&mut self, id: u8, text: Option<&str>) {
        self.binary_property(id, text.map(str::as_bytes));
    }

    fn u16_property(&mut self, id: u8, value: Option<u16>) {
        if let Some(value) = value {
            self.bytes.put_u8(id);
            self.bytes.put_u16(value);
        }
    }

    fn u32_property(&mut self, id: u8, value: Option<u32>) {
        if let Some(value) = value {
            self.bytes.put_u8(id);
            self.bytes.put_u32(value);
        }
    }

    fn flag_property(&mut self, id: u8, value: Option<bool>) {
        if let Some(value) = value {
            self.bytes.put_slice(&[id, u8::from(value)]);
        }
    }

    /// Writes an availability flag. The default is true, so only false is written.
    fn availability(&mut self, id: u8, is_available: bool) {
        self.flag_property(id, (!is_available).then_some(false));
    }

    fn user_properties(&mut self, properties: &UserProperties) {
        for (name, value) in properties {
            self.text_property(id::USER, Some(name));
            self.binary(value.as_bytes());
        }
    }

    fn message_properties(&mut self, properties: &Properties) {
        self.flag_property(id::PAYLOAD_FORMAT, properties.payload_is_utf8);
        self.text_property(id::CONTENT_TYPE, properties.content_type.as_deref());
        self.text_property(id::RESPONSE_TOPIC, properties.response_topic.as_deref());
        self.binary_property(id::CORRELATION_DATA, properties.correlation_data.as_deref());
        self.user_properties(&properties.user);
    }
}

/// Returns the value of `reason`, or of `fallback` if the packet does not allow it.
fn allowed_code_or(reason: ReasonCode, kind: PacketKind, fallback: ReasonCode) -> u8 {
    if reason.is_allowed_in(kind) {
        reason.value()
    } else {
        fallback.value()
    }
}
