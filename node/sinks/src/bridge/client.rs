//! One interface for rumqttc's two clients, with the packet types of MQTT 5.

use std::{sync::Arc, time::Duration};

use rumqttc::{
    NetworkOptions, Outgoing, TlsConfiguration, Transport,
    v5::{
        self,
        mqttbytes::{
            QoS,
            v5::{
                ConnAckProperties, Filter, Packet, PubAckReason, Publish, RetainForwardRule,
                SubscribeReasonCode,
            },
        },
    },
};
use rustls::ClientConfig;
use umbel_core::sinks::{Address, Bridge, MqttVersion};

const KEEP_ALIVE: Duration = Duration::from_secs(20);
const CONNECT_TIMEOUT_SECONDS: u64 = 10;
/// Requests that wait for the socket, mostly acknowledgements. Mosquitto before 2.0.13 ignores Receive Maximum, and rumqttc reads
/// up to nine packets for each that it writes, so most of a backlog waits here. The queue allocates only what it holds.
const REQUESTS_MAX: usize = 1 << 18;
/// An MQTT 5 broker drops larger packets.
pub(super) const PACKET_BYTES_MAX: u32 = 1 << 20;
/// MQTT 3.1.1 cannot announce a limit, so the bridge must read a large packet to acknowledge it.
const V311_PACKET_BYTES_MAX: usize = 64 << 20;
/// Session expiry interval requested from the remote broker.
const SESSION_SECONDS: u32 = 86_400;

pub(super) struct Options<'a> {
    pub(super) target: &'a Bridge,
    pub(super) tls: Option<ClientConfig>,
    pub(super) client_id: String,
    pub(super) in_flight_max: u16,
    /// Uses a persistent session and manual acknowledgements.
    pub(super) is_inbound: bool,
}

pub(super) struct Link {
    pub(super) client: Client,
    pub(super) events: Events,
    /// The limits of an MQTT 5 broker.
    pub(super) limits: Option<Box<ConnAckProperties>>,
}

pub(super) enum ConnectError {
    /// Some brokers reject a client ID by closing the connection without a CONNACK.
    Rejected(String),
    Unreachable(String),
}

impl From<ConnectError> for String {
    fn from(error: ConnectError) -> Self {
        let (ConnectError::Rejected(reason) | ConnectError::Unreachable(reason)) = error;
        reason
    }
}

pub(super) enum Client {
    V311(rumqttc::AsyncClient),
    V5(v5::AsyncClient),
}

pub(super) struct Events {
    address: Address,
    event_loop: EventLoop,
    /// The broker has rejected or closed the connection.
    is_rejected: bool,
}

enum EventLoop {
    V311(Box<rumqttc::EventLoop>),
    V5(Box<v5::EventLoop>),
}

pub(super) enum Event {
    Connected(Option<Box<ConnAckProperties>>),
    Subscribed(Vec<SubscribeReasonCode>),
    Received(Box<Publish>),
    /// The next queued message got this packet ID.
    Sent(u16),
    Acknowledged(u16, PubAckReason),
    Other,
}

impl Options<'_> {
    pub(super) async fn connect(self) -> Result<Link, ConnectError> {
        let (client, event_loop) = match self.target.version {
            MqttVersion::V311 => self.client_v311(),
            MqttVersion::V5 => self.client_v5(),
        };
        let address = self.target.address.clone();
        let mut events = Events {
            address,
            event_loop,
            is_rejected: false,
        };

        let limits = match events.poll().await {
            Ok(Event::Connected(limits)) => limits,
            Ok(_) => {
                let reason = format!("{} did not answer with CONNACK", events.address);
                return Err(ConnectError::Rejected(reason));
            },
            Err(reason) if events.is_rejected => return Err(ConnectError::Rejected(reason)),
            Err(reason) => return Err(ConnectError::Unreachable(reason)),
        };
        Ok(Link {
            client,
            events,
            limits,
        })
    }

    fn client_v5(&self) -> (Client, EventLoop) {
        let Address { host, port } = &self.target.address;
        let mut options = v5::MqttOptions::new(&self.client_id, host, *port);
        options
            .set_keep_alive(KEEP_ALIVE)
            .set_connection_timeout(CONNECT_TIMEOUT_SECONDS)
            .set_network_options(network_options())
            .set_transport(self.transport())
            .set_outgoing_inflight_upper_limit(self.in_flight_max);
        if let Some(username) = &self.target.username {
            options.set_credentials(username, self.password());
        }
        if self.is_inbound {
            options
                .set_clean_start(false)
                .set_session_expiry_interval(Some(SESSION_SECONDS))
                .set_receive_maximum(Some(self.in_flight_max))
                .set_max_packet_size(Some(PACKET_BYTES_MAX))
                .set_manual_acks(true);
        }

        let (client, events) = v5::AsyncClient::new(options, REQUESTS_MAX);
        (Client::V5(client), EventLoop::V5(Box::new(events)))
    }

    fn client_v311(&self) -> (Client, EventLoop) {
        let Address { host, port } = &self.target.address;
        let mut options = rumqttc::MqttOptions::new(&self.client_id, host, *port);
        options
            .set_keep_alive(KEEP_ALIVE)
            .set_transport(self.transport())
            .set_inflight(self.in_flight_max)
            .set_max_packet_size(V311_PACKET_BYTES_MAX, V311_PACKET_BYTES_MAX)
            .set_clean_session(!self.is_inbound)
            .set_manual_acks(self.is_inbound);
        if let Some(username) = &self.target.username {
            options.set_credentials(username, self.password());
        }

        let (client, mut events) = rumqttc::AsyncClient::new(options, REQUESTS_MAX);
        events.set_network_options(network_options());
        (Client::V311(client), EventLoop::V311(Box::new(events)))
    }

    fn password(&self) -> &str {
        let password = self.target.password.as_ref();
        password.map_or("", |password| password.expose())
    }

    fn transport(&self) -> Transport {
        match self.tls.clone() {
            Some(tls) => Transport::Tls(TlsConfiguration::Rustls(Arc::new(tls))),
            None => Transport::Tcp,
        }
    }
}

fn network_options() -> NetworkOptions {
    let mut network = NetworkOptions::new();
    network.set_tcp_nodelay(true);
    network.set_connection_timeout(CONNECT_TIMEOUT_SECONDS);
    network
}

impl Client {
    pub(super) fn subscribe<'a>(
        &self,
        filters: impl Iterator<Item = &'a str>,
        retain_rule: &RetainForwardRule,
    ) -> Result<(), String> {
        match self {
            Self::V311(client) => {
                let filters = filters.map(|filter| {
                    rumqttc::SubscribeFilter::new(filter.to_owned(), rumqttc::QoS::AtLeastOnce)
                });
                client
                    .try_subscribe_many(filters)
                    .map_err(|error| error.to_string())
            },
            Self::V5(client) => {
                let filters = filters.map(|filter| Filter {
                    preserve_retain: true,
                    retain_forward_rule: retain_rule.clone(),
                    ..Filter::new(filter, QoS::AtLeastOnce)
                });
                client
                    .try_subscribe_many(filters)
                    .map_err(|error| error.to_string())
            },
        }
    }

    pub(super) fn unsubscribe(&self, filter: &str) -> Result<(), String> {
        match self {
            Self::V311(client) => client
                .try_unsubscribe(filter)
                .map_err(|error| error.to_string()),
            Self::V5(client) => client
                .try_unsubscribe(filter)
                .map_err(|error| error.to_string()),
        }
    }

    /// Queues a message with QoS 1.
    pub(super) fn publish(&self, packet: Publish) -> Result<(), String> {
        let topic = String::from_utf8_lossy(&packet.topic).into_owned();
        match self {
            Self::V311(client) => client
                .try_publish(
                    topic,
                    rumqttc::QoS::AtLeastOnce,
                    packet.retain,
                    packet.payload,
                )
                .map_err(|error| error.to_string()),
            Self::V5(client) => client
                .try_publish_with_properties(
                    topic,
                    QoS::AtLeastOnce,
                    packet.retain,
                    packet.payload,
                    packet.properties.unwrap_or_default(),
                )
                .map_err(|error| error.to_string()),
        }
    }

    /// Returns `false` if the queue of requests is full.
    pub(super) fn acknowledge(&self, packet: &Publish) -> bool {
        match self {
            Self::V311(client) => {
                let qos = match packet.qos {
                    QoS::AtMostOnce => return true,
                    QoS::AtLeastOnce => rumqttc::QoS::AtLeastOnce,
                    QoS::ExactlyOnce => rumqttc::QoS::ExactlyOnce,
                };
                let header = rumqttc::Publish {
                    pkid: packet.pkid,
                    ..rumqttc::Publish::new("", qos, "")
                };
                client.try_ack(&header).is_ok()
            },
            Self::V5(client) => client.try_ack(packet).is_ok(),
        }
    }
}

impl Events {
    pub(super) async fn poll(&mut self) -> Result<Event, String> {
        let address = &self.address;
        match &mut self.event_loop {
            EventLoop::V311(events) => match Box::pin(events.poll()).await {
                Ok(event) => Ok(Event::from_v311(event)),
                Err(rumqttc::ConnectionError::ConnectionRefused(code)) => {
                    self.is_rejected = true;
                    Err(format!("{address} refuses the connection: {code:?}"))
                },
                Err(error) => {
                    self.is_rejected = matches!(error, rumqttc::ConnectionError::MqttState(_));
                    Err(format!("no connection to {address}: {error}"))
                },
            },
            EventLoop::V5(events) => match Box::pin(events.poll()).await {
                Ok(event) => Ok(Event::from_v5(event)),
                Err(v5::ConnectionError::ConnectionRefused(code)) => {
                    self.is_rejected = true;
                    Err(format!("{address} refuses the connection: {code:?}"))
                },
                Err(v5::ConnectionError::MqttState(
                    error
                    @ (v5::StateError::Deserialization(_) | v5::StateError::ConnectionAborted),
                )) => {
                    self.is_rejected = true;
                    Err(format!(
                        "{address} ended the connection, or does not speak MQTT 5 and needs `mqtt_version: 3.1.1`: {error}"
                    ))
                },
                Err(error) => {
                    self.is_rejected = matches!(error, v5::ConnectionError::MqttState(_));
                    Err(format!("no connection to {address}: {error}"))
                },
            },
        }
    }
}

impl Event {
    fn from_v5(event: v5::Event) -> Self {
        use v5::Event::{Incoming, Outgoing as OutgoingEvent};

        match event {
            Incoming(Packet::ConnAck(ack)) => Self::Connected(ack.properties.map(Box::new)),
            Incoming(Packet::SubAck(ack)) => Self::Subscribed(ack.return_codes),
            Incoming(Packet::Publish(packet)) => Self::Received(Box::new(packet)),
            Incoming(Packet::PubAck(ack)) => Self::Acknowledged(ack.pkid, ack.reason),
            OutgoingEvent(Outgoing::Publish(id)) => Self::Sent(id),
            Incoming(_) | OutgoingEvent(_) => Self::Other,
        }
    }

    fn from_v311(event: rumqttc::Event) -> Self {
        use rumqttc::Event::{Incoming, Outgoing as OutgoingEvent};

        let to_v5_qos = |level| match level {
            rumqttc::QoS::AtMostOnce => QoS::AtMostOnce,
            rumqttc::QoS::AtLeastOnce => QoS::AtLeastOnce,
            rumqttc::QoS::ExactlyOnce => QoS::ExactlyOnce,
        };
        let to_v5_reason = |code| match code {
            rumqttc::SubscribeReasonCode::Success(level) => {
                SubscribeReasonCode::Success(to_v5_qos(level))
            },
            rumqttc::SubscribeReasonCode::Failure => SubscribeReasonCode::Failure,
        };

        match event {
            Incoming(rumqttc::Packet::ConnAck(_)) => Self::Connected(None),
            Incoming(rumqttc::Packet::SubAck(ack)) => {
                Self::Subscribed(ack.return_codes.into_iter().map(to_v5_reason).collect())
            },
            Incoming(rumqttc::Packet::Publish(packet)) => Self::Received(Box::new(Publish {
                retain: packet.retain,
                pkid: packet.pkid,
                ..Publish::new(packet.topic, to_v5_qos(packet.qos), packet.payload, None)
            })),
            Incoming(rumqttc::Packet::PubAck(ack)) => {
                Self::Acknowledged(ack.pkid, PubAckReason::Success)
            },
            OutgoingEvent(Outgoing::Publish(id)) => Self::Sent(id),
            Incoming(_) | OutgoingEvent(_) => Self::Other,
        }
    }
}
