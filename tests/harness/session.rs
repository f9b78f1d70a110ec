//! A minimal MQTT client for what command-line clients cannot show: packet order on one connection,
//! wills and disconnects.

use std::{collections::VecDeque, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use crate::{RawMqtt, framed, mqtt::tls_config};

/// The reason code "No matching subscribers", which counts as success.
const NO_SUBSCRIBERS: u8 = 0x10;

/// A received message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    pub topic: String,
    pub payload: String,
    pub qos: u8,
    /// Whether this is a retained message from before the subscription.
    pub retain: bool,
}

/// The message to publish if the connection ends without a DISCONNECT.
#[derive(Clone, Debug)]
pub struct Will {
    pub topic: String,
    pub payload: String,
}

/// An MQTT 5 client that acknowledges the messages it receives.
pub struct Session {
    client: String,
    clean: bool,
    expiry: u32,
    keep_alive: u16,
    will: Option<Will>,
    tls: Option<Arc<rustls::ClientConfig>>,
    connection: Option<RawMqtt>,
    buffered: VecDeque<Message>,
    next_id: u16,
    /// The Session Present flag of the CONNACK.
    pub was_present: bool,
    /// Reason of the server's DISCONNECT, if it sent one.
    pub disconnect_reason: Option<u8>,
}

impl Session {
    /// A client with a clean session.
    pub fn new(client: &str) -> Self {
        Self {
            client: client.to_owned(),
            clean: true,
            expiry: 0,
            keep_alive: 60,
            will: None,
            tls: None,
            connection: None,
            buffered: VecDeque::new(),
            next_id: 0,
            was_present: false,
            disconnect_reason: None,
        }
    }

    /// Requests a persistent session that expires `expiry` seconds after the disconnect.
    #[must_use]
    pub fn durable(mut self, expiry: u32) -> Self {
        self.clean = false;
        self.expiry = expiry;
        self
    }

    #[must_use]
    pub fn keep_alive(mut self, seconds: u16) -> Self {
        self.keep_alive = seconds;
        self
    }

    #[must_use]
    pub fn with_will(mut self, topic: &str, payload: &str) -> Self {
        self.will = Some(Will {
            topic: topic.to_owned(),
            payload: payload.to_owned(),
        });
        self
    }

    /// Uses TLS with this CA and client certificate.
    #[must_use]
    pub fn with_certificate(mut self, ca: &Path, certificate: &Path, key: &Path) -> Self {
        self.tls = Some(tls_config(ca, certificate, key));
        self
    }

    /// Connects; panics with the reason when refused.
    pub(crate) fn open(&mut self, server: SocketAddr) {
        let code = self.try_open(server);
        assert_eq!(code, Some(0), "CONNACK of {}", self.client);
    }

    /// Connects and returns the CONNACK reason code, if one arrives.
    pub fn try_open(&mut self, server: SocketAddr) -> Option<u8> {
        let mut connection = match &self.tls {
            Some(tls) => RawMqtt::open_tls(server, Arc::clone(tls)),
            None => RawMqtt::open(server),
        };
        connection.send(&self.connect());
        let connack = connection.packet()?;
        let [0x20, _, present, code, ..] = connack[..] else {
            return None;
        };
        self.was_present = present & 1 == 1;
        self.connection = Some(connection);
        Some(code)
    }

    fn connect(&self) -> Vec<u8> {
        let mut flags = if self.clean { 0x02 } else { 0 };
        let mut body = Vec::new();
        text(&mut body, "MQTT");
        if self.will.is_some() {
            flags |= 0x04 | 0x08;
        }
        body.extend([5, flags]);
        body.extend(self.keep_alive.to_be_bytes());

        let properties = if self.expiry > 0 {
            [&[0x11][..], &self.expiry.to_be_bytes()].concat()
        } else {
            Vec::new()
        };
        body.push(u8::try_from(properties.len()).unwrap());
        body.extend(properties);

        text(&mut body, &self.client);
        if let Some(will) = &self.will {
            body.push(0);
            text(&mut body, &will.topic);
            text(&mut body, &will.payload);
        }
        framed(0x10, &body)
    }

    fn wire(&mut self) -> &mut RawMqtt {
        self.connection.as_mut().unwrap()
    }

    fn id(&mut self) -> u16 {
        self.next_id += 1;
        self.next_id
    }

    /// Subscribes and returns the SUBACK reason code.
    pub fn subscribe(&mut self, filter: &str, qos: u8) -> u8 {
        let id = self.id();
        let mut body = id.to_be_bytes().to_vec();
        body.push(0);
        text(&mut body, filter);
        body.push(qos);
        self.wire().send(&framed(0x82, &body));
        let suback = self.wait_for_ack(0x90, id);
        *suback.last().unwrap()
    }

    /// Publishes with QoS 1 and returns the PUBACK reason code. Maps `NO_SUBSCRIBERS` to 0.
    pub fn publish(&mut self, topic: &str, payload: &str) -> u8 {
        self.publish_with(0x32, topic, payload)
    }

    /// Like [`Self::publish`], with the retain flag.
    pub fn retain(&mut self, topic: &str, payload: &str) -> u8 {
        self.publish_with(0x33, topic, payload)
    }

    fn publish_with(&mut self, first_byte: u8, topic: &str, payload: &str) -> u8 {
        let id = self.id();
        let mut body = Vec::new();
        text(&mut body, topic);
        body.extend(id.to_be_bytes());
        body.push(0);
        body.extend(payload.as_bytes());
        self.wire().send(&framed(first_byte, &body));
        let puback = self.wait_for_ack(0x40, id);
        let code = puback.get(4).copied().unwrap_or(0);
        if code == NO_SUBSCRIBERS { 0 } else { code }
    }

    /// Waits for the acknowledgment of packet `id`, buffering messages that arrive first.
    fn wait_for_ack(&mut self, first_byte: u8, id: u16) -> Vec<u8> {
        loop {
            let packet = self.packet().unwrap_or_else(|| {
                panic!(
                    "{}: the connection ended: {:?}",
                    self.client, self.disconnect_reason
                )
            });
            if packet[0] == first_byte && packet[2..4] == id.to_be_bytes() {
                return packet;
            }
            if let Some(message) = self.handle_incoming(&packet) {
                self.buffered.push_back(message);
            }
        }
    }

    /// Returns the next message, or `None` on timeout or disconnect.
    pub fn message(&mut self, timeout: Duration) -> Option<Message> {
        if let Some(message) = self.buffered.pop_front() {
            return Some(message);
        }

        self.wire().set_read_timeout(timeout);
        let message = loop {
            let Some(packet) = self.packet() else {
                break None;
            };
            if let Some(message) = self.handle_incoming(&packet) {
                break Some(message);
            }
        };
        self.wire().set_read_timeout(crate::TEST_TIMEOUT);
        message
    }

    /// Waits until the server has read everything sent so far. A TCP reset would discard unread
    /// data.
    pub fn ping(&mut self) {
        self.wire().send(&[0xc0, 0]);
        loop {
            let packet = self
                .packet()
                .unwrap_or_else(|| panic!("{}: the connection ended", self.client));
            if packet[0] == 0xd0 {
                return;
            }
            if let Some(message) = self.handle_incoming(&packet) {
                self.buffered.push_back(message);
            }
        }
    }

    /// Waits until the server closes the connection. Returns its DISCONNECT reason code.
    pub fn wait_for_close(&mut self) -> Option<u8> {
        while self.packet().is_some() {}
        self.disconnect_reason
    }

    /// Reads the next packet of any type.
    fn packet(&mut self) -> Option<Vec<u8>> {
        let packet = self.wire().packet()?;
        if packet[0] == 0xe0 {
            self.disconnect_reason = Some(packet.get(2).copied().unwrap_or(0));
        }
        Some(packet)
    }

    /// Acknowledges `packet` and returns its message if it is a PUBLISH.
    fn handle_incoming(&mut self, packet: &[u8]) -> Option<Message> {
        if packet[0] == 0x62 {
            // Respond to PUBREL with PUBCOMP.
            self.wire().send(&framed(0x70, &packet[2..4]));
            return None;
        }
        if packet[0] & 0xf0 != 0x30 {
            return None;
        }

        let header_length = 1 + packet[1..].iter().position(|b| b & 0x80 == 0).unwrap() + 1;
        let body = &packet[header_length..];
        let length = usize::from(u16::from_be_bytes([body[0], body[1]]));
        let topic = String::from_utf8(body[2..2 + length].to_vec()).unwrap();
        let mut rest = &body[2 + length..];

        let qos = packet[0] >> 1 & 3;
        if qos > 0 {
            let ack_type = if qos == 1 { 0x40 } else { 0x50 };
            self.wire().send(&framed(ack_type, &rest[..2]));
            rest = &rest[2..];
        }

        let properties_length = usize::from(rest[0]);
        Some(Message {
            topic,
            payload: String::from_utf8(rest[1 + properties_length..].to_vec()).unwrap(),
            qos,
            retain: packet[0] & 1 == 1,
        })
    }

    /// Sends DISCONNECT.
    pub fn disconnect(mut self) {
        self.wire().send(&[0xe0, 0]);
    }

    /// Resets the TCP connection without a DISCONNECT.
    pub fn reset(mut self) {
        if let Some(connection) = self.connection.take() {
            connection.reset();
        }
    }
}

fn text(body: &mut Vec<u8>, text: &str) {
    body.extend(u16::try_from(text.len()).unwrap().to_be_bytes());
    body.extend(text.as_bytes());
}
