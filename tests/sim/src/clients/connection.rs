//! An MQTT 5 connection, with the codec of `rumqttc`. `None` means that the connection is unusable.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use bytes::BytesMut;
use rumqttc::v5::mqttbytes::{
    Error, QoS,
    v5::{
        Connect, ConnectProperties, ConnectReturnCode, Filter, LastWill, Packet, PingReq, PubAck,
        PubAckReason, Publish, Subscribe, SubscribeReasonCode,
    },
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream},
    time::{Instant, timeout, timeout_at},
};

use super::{Clients, pause, socket};
use crate::{machine::Process, trace};

pub(super) const KEEP_ALIVE_SECONDS: u16 = 3;
/// Longer than the broker's own timeout for a shadow request.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);
const PING_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Connection {
    pub(super) gateway: Arc<Process>,
    pub(super) has_session: bool,
    client: String,
    stream: DuplexStream,
    buffer: BytesMut,
    /// Messages that arrived before an awaited acknowledgement.
    backlog: VecDeque<Publish>,
    last_packet_id: u16,
    ping_at: Instant,
}

impl Connection {
    /// Makes one attempt, after a short backoff.
    pub(super) async fn open(
        clients: &Clients,
        client: &str,
        is_persistent: bool,
        will: Option<LastWill>,
    ) -> Option<Self> {
        pause(10..500).await;
        let gateway = clients.pick_process()?;
        let mut connection = Self {
            stream: socket::connect(&gateway)?,
            gateway,
            has_session: false,
            client: client.to_owned(),
            buffer: BytesMut::new(),
            backlog: VecDeque::new(),
            last_packet_id: 0,
            ping_at: Instant::now(),
        };
        let connect = Connect {
            keep_alive: KEEP_ALIVE_SECONDS,
            client_id: client.to_owned(),
            clean_start: !is_persistent,
            // Outlasts the clock jumps.
            properties: is_persistent.then(|| ConnectProperties {
                session_expiry_interval: Some(86_400),
                ..ConnectProperties::new()
            }),
        };
        connection
            .send(Packet::Connect(connect, will, None))
            .await?;
        let Packet::ConnAck(ack) = timeout(RESPONSE_TIMEOUT, connection.read()).await.ok()?? else {
            return None;
        };
        connection.has_session = ack.session_present;
        (ack.code == ConnectReturnCode::Success).then_some(connection)
    }

    pub(super) async fn subscribe(&mut self, filters: &[String]) -> Option<()> {
        let filters = filters
            .iter()
            .map(|filter| Filter::new(filter, QoS::AtLeastOnce));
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

    /// Publishes without waiting for the acknowledgement.
    pub(super) async fn publish(&mut self, topic: &str, payload: String) -> Option<()> {
        let pkid = self.next_packet_id();
        self.send(Packet::Publish(Publish {
            pkid,
            ..Publish::new(topic, QoS::AtLeastOnce, payload, None)
        }))
        .await
    }

    /// Waits for the broker to accept or reject the last message.
    pub(super) async fn is_accepted(&mut self) -> Option<bool> {
        let Packet::PubAck(ack) = self.acknowledgement().await? else {
            return None;
        };
        Some(matches!(
            ack.reason,
            PubAckReason::Success | PubAckReason::NoMatchingSubscribers
        ))
    }

    /// Returns the next message, and acknowledges it. Can be canceled.
    pub(super) async fn message(&mut self) -> Option<Publish> {
        while self.backlog.is_empty() {
            self.poll().await?;
        }
        let message = self.backlog.pop_front()?;
        if message.qos != QoS::AtMostOnce {
            // The next read notices a closed connection.
            self.send(Packet::PubAck(PubAck::new(message.pkid, None)))
                .await;
        }
        Some(message)
    }

    /// Reads a packet, and sends nothing.
    pub(super) async fn read(&mut self) -> Option<Packet> {
        loop {
            match Packet::read(&mut self.buffer, None) {
                Ok(packet) => {
                    tracing::trace!("{} < node {}: {packet:?}", self.client, self.gateway.id);
                    return Some(packet).filter(|packet| !matches!(packet, Packet::Disconnect(_)));
                },
                Err(Error::InsufficientBytes(_)) => {},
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
        packet.write(&mut bytes, None).expect("a valid packet");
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
                if let Some(Packet::Publish(message)) = &packet {
                    self.backlog.push_back(message.clone());
                }
                return packet;
            }
            self.send(Packet::PingReq(PingReq)).await?;
        }
    }

    async fn acknowledgement(&mut self) -> Option<Packet> {
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        loop {
            let packet = timeout_at(deadline, self.poll()).await.ok()??;
            match &packet {
                Packet::PubAck(ack) if ack.pkid == self.last_packet_id => return Some(packet),
                Packet::SubAck(_) => return Some(packet),
                _ => {},
            }
        }
    }

    const fn next_packet_id(&mut self) -> u16 {
        self.last_packet_id += 1;
        self.last_packet_id
    }
}
