//! An MQTT 5 or 3.1.1 connection, with the codec of `rumqttc`. `None` means that the connection is unusable.

use std::{
    collections::{BTreeSet, VecDeque},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use bytes::BytesMut;
use rumqttc::v5::mqttbytes::{
    Error, QoS,
    v5::{
        Connect, ConnectProperties, ConnectReturnCode, Filter, LastWill, Packet, PingReq, PubAck,
        PubAckReason, PubComp, PubRec, PubRecReason, Publish, Subscribe, SubscribeReasonCode,
        UnsubAckReason, Unsubscribe,
    },
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream},
    time::{Instant, timeout, timeout_at},
};

use super::{Clients, mqtt311, pause, socket};
use crate::{machine::Process, trace};

pub(super) const KEEP_ALIVE_SECONDS: u16 = 3;
/// Longer than the broker's own timeout for a shadow request.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);
const PING_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Connection {
    pub(super) gateway: Arc<Process>,
    pub(super) address: SocketAddr,
    pub(super) has_session: bool,
    /// The QoS 2 messages that await their PUBREL. A persistent session keeps them for its next connection.
    pub(super) unreleased: BTreeSet<u16>,
    pub(super) ack_timeout: Duration,
    pub(super) is_mqtt311: bool,
    client: String,
    stream: DuplexStream,
    buffer: BytesMut,
    /// Messages that arrived before an awaited acknowledgement.
    backlog: VecDeque<Publish>,
    last_packet_id: u16,
    ping_at: Instant,
}

pub(super) struct SessionOptions {
    pub(super) is_mqtt311: bool,
    /// `None` for a clean session.
    pub(super) expiry_seconds: Option<u32>,
    pub(super) will: Option<LastWill>,
}

impl Connection {
    /// Makes one attempt, after a short backoff.
    pub(super) async fn open(
        clients: &Clients,
        client: &str,
        is_persistent: bool,
        will: Option<LastWill>,
    ) -> Option<Self> {
        let options = SessionOptions {
            is_mqtt311: rand::random_bool(0.35),
            // Outlasts the clock jumps.
            expiry_seconds: is_persistent.then_some(86_400),
            will,
        };
        Self::open_with(clients, client, options).await
    }

    pub(super) async fn open_with(
        clients: &Clients,
        client: &str,
        options: SessionOptions,
    ) -> Option<Self> {
        pause(10..500).await;
        let gateway = clients.pick_process()?;
        let closed_at = socket::ClosedAt::default();
        let address = socket::new_address();
        let mut connection = Self {
            address,
            stream: socket::connect(&gateway, address, Arc::clone(&closed_at))?,
            unreleased: BTreeSet::new(),
            is_mqtt311: options.is_mqtt311,
            gateway,
            has_session: false,
            ack_timeout: RESPONSE_TIMEOUT,
            client: client.to_owned(),
            buffer: BytesMut::new(),
            backlog: VecDeque::new(),
            last_packet_id: 0,
            ping_at: Instant::now(),
        };
        let connect = Connect {
            keep_alive: KEEP_ALIVE_SECONDS,
            client_id: client.to_owned(),
            clean_start: options.expiry_seconds.is_none(),
            properties: options.expiry_seconds.map(|seconds| ConnectProperties {
                session_expiry_interval: Some(seconds),
                ..ConnectProperties::new()
            }),
        };
        connection
            .send(Packet::Connect(connect, options.will, None))
            .await?;

        let Ok(response) = timeout(RESPONSE_TIMEOUT, connection.read()).await else {
            clients
                .unanswered
                .lock()
                .push((client.to_owned(), closed_at));
            return None;
        };
        trace::count("checked: MQTT 3.1.1 connects", connection.is_mqtt311.into());
        let Packet::ConnAck(ack) = response? else {
            return None;
        };
        connection.has_session = ack.session_present;
        (ack.code == ConnectReturnCode::Success).then_some(connection)
    }

    pub(super) async fn subscribe(&mut self, filters: &[String], qos: QoS) -> Option<()> {
        let filters = filters.iter().map(|filter| Filter::new(filter, qos));
        self.subscribe_with(filters.collect()).await
    }

    pub(super) async fn subscribe_with(&mut self, filters: Vec<Filter>) -> Option<()> {
        let pkid = self.next_packet_id();
        self.send(Packet::Subscribe(Subscribe {
            pkid,
            ..Subscribe::new_many(filters, None)
        }))
        .await?;
        let Packet::SubAck(ack) = self.acknowledgement().await? else {
            return None;
        };
        ack.return_codes
            .iter()
            .all(|code| matches!(code, SubscribeReasonCode::Success(_)))
            .then_some(())
    }

    pub(super) async fn unsubscribe(&mut self, filter: String) -> Option<()> {
        let pkid = self.next_packet_id();
        self.send(Packet::Unsubscribe(Unsubscribe {
            pkid,
            ..Unsubscribe::new(filter, None)
        }))
        .await?;
        let Packet::UnsubAck(ack) = self.acknowledgement().await? else {
            return None;
        };
        let is_removed = |reason: &UnsubAckReason| {
            matches!(
                reason,
                UnsubAckReason::Success | UnsubAckReason::NoSubscriptionExisted
            )
        };
        ack.reasons.iter().all(is_removed).then_some(())
    }

    /// Publishes without waiting for the acknowledgement.
    pub(super) async fn publish(&mut self, topic: &str, payload: String) -> Option<()> {
        self.publish_message(Publish::new(topic, QoS::AtLeastOnce, payload, None))
            .await
    }

    /// Assigns a packet ID unless the message has one.
    pub(super) async fn publish_message(&mut self, mut message: Publish) -> Option<()> {
        if message.pkid == 0 {
            message.pkid = self.next_packet_id();
        }
        self.last_packet_id = message.pkid;
        self.send(Packet::Publish(message)).await
    }

    /// Waits for the broker to accept or reject the last message.
    pub(super) async fn is_accepted(&mut self) -> Option<bool> {
        match self.acknowledgement().await? {
            Packet::PubAck(ack) => Some(matches!(
                ack.reason,
                PubAckReason::Success | PubAckReason::NoMatchingSubscribers
            )),
            Packet::PubRec(ack) => Some(matches!(
                ack.reason,
                PubRecReason::Success | PubRecReason::NoMatchingSubscribers
            )),
            _ => None,
        }
    }

    /// Returns the next message, and acknowledges it. Can be canceled.
    pub(super) async fn message(&mut self) -> Option<Publish> {
        loop {
            while self.backlog.is_empty() {
                self.poll().await?;
            }
            let message = self.backlog.pop_front()?;
            let ack = match message.qos {
                QoS::AtMostOnce => return Some(message),
                QoS::AtLeastOnce => Packet::PubAck(PubAck::new(message.pkid, None)),
                QoS::ExactlyOnce => Packet::PubRec(PubRec::new(message.pkid, None)),
            };
            // The next read notices a closed connection.
            self.send(ack).await;
            if message.qos == QoS::AtLeastOnce || self.unreleased.insert(message.pkid) {
                return Some(message);
            }
        }
    }

    fn decode(&mut self) -> Result<Option<Packet>, String> {
        if self.is_mqtt311 {
            return mqtt311::read(&mut self.buffer);
        }
        match Packet::read(&mut self.buffer, None) {
            Err(Error::InsufficientBytes(_)) => Ok(None),
            result => result.map(Some).map_err(|error| error.to_string()),
        }
    }

    /// Reads a packet, and sends nothing.
    pub(super) async fn read(&mut self) -> Option<Packet> {
        loop {
            match self.decode() {
                Ok(Some(packet)) => {
                    tracing::trace!("{} < node {}: {packet:?}", self.client, self.gateway.id);
                    return Some(packet).filter(|packet| !matches!(packet, Packet::Disconnect(_)));
                },
                Ok(None) => {},
                Err(error) => {
                    trace::violation(format_args!(
                        "{} got a malformed packet: {error}",
                        self.client
                    ));
                    return None;
                },
            }
            self.buffer.reserve(1_024);
            self.stream
                .read_buf(&mut self.buffer)
                .await
                .ok()
                .filter(|count| *count > 0)?;
            trace::hash(&self.buffer);
        }
    }

    pub(super) async fn send(&mut self, packet: Packet) -> Option<()> {
        tracing::trace!("{} > node {}: {packet:?}", self.client, self.gateway.id);
        let mut bytes = BytesMut::new();
        if self.is_mqtt311 {
            mqtt311::write(packet, &mut bytes);
        } else {
            packet.write(&mut bytes, None).expect("a valid packet");
        }
        trace::hash(&bytes);
        self.ping_at = Instant::now() + PING_INTERVAL;
        // The buffer is never full, so this does not yield.
        tokio::task::unconstrained(self.stream.write_all(&bytes))
            .await
            .ok()
    }

    /// Reads a packet, and keeps the connection alive meanwhile.
    pub(super) async fn poll(&mut self) -> Option<Packet> {
        loop {
            if let Ok(packet) = timeout_at(self.ping_at, self.read()).await {
                match &packet {
                    Some(Packet::Publish(message)) => self.backlog.push_back(message.clone()),
                    Some(Packet::PubRel(release)) => {
                        self.unreleased.remove(&release.pkid);
                        self.send(Packet::PubComp(PubComp::new(release.pkid, None)))
                            .await;
                    },
                    _ => {},
                }
                return packet;
            }
            self.send(Packet::PingReq(PingReq)).await?;
        }
    }

    pub(super) async fn acknowledgement(&mut self) -> Option<Packet> {
        let deadline = Instant::now() + self.ack_timeout;
        loop {
            let packet = timeout_at(deadline, self.poll()).await.ok()??;
            match &packet {
                Packet::PubAck(ack) if ack.pkid == self.last_packet_id => return Some(packet),
                Packet::SubAck(_)
                | Packet::UnsubAck(_)
                | Packet::PubRec(_)
                | Packet::PubComp(_) => return Some(packet),
                _ => {},
            }
        }
    }

    const fn next_packet_id(&mut self) -> u16 {
        self.last_packet_id += 1;
        self.last_packet_id
    }
}
