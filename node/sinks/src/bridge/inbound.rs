//! Inbound direction: from the remote broker to this cluster.
//!
//! Every node uses the same persistent session, and acknowledges a message only after publishing it
//! locally. The remote broker therefore queues messages while no node is connected, and two nodes
//! that both consider themselves the receiver get no duplicates.

use std::{collections::BTreeSet, convert::Infallible, pin::pin, sync::OnceLock, time::Duration};

use futures_util::{StreamExt as _, stream};
use rumqttc::v5::{
    AsyncClient, Event, EventLoop,
    mqttbytes::{
        QoS,
        v5::{Filter, Packet, Publish, RetainForwardRule, SubscribeReasonCode},
    },
};
use tokio::{
    sync::{Mutex, mpsc},
    time::sleep,
};
use umbel_core::{
    ids::{ClientId, Name, ShardId},
    message::{Message, Properties, Qos},
    sinks::{Bridge, Mapping, Target},
    topic::{device_scope, mix},
};

use super::{PUBLISHER_PREFIX, VIA, explain, options, truncate_name};
use crate::{
    connection::tls_config,
    delivery::BACKOFF,
    host::{BridgePublishError, DecryptedSink},
    queue::Queue,
    stats::{Direction, LossReason},
};

/// Maximum concurrent local publishes.
const IN_FLIGHT_MAX: u16 = 64;
/// Acknowledgements that wait for the socket. Mosquitto before 2.0.13 ignores Receive Maximum, and rumqttc reads up to nine
/// packets for each that it writes, so most of a backlog waits here. The queue allocates only what it holds.
const ACKNOWLEDGEMENTS_MAX: usize = 1 << 18;
/// Number of devices whose requests can be in flight concurrently.
const LANES: u16 = 16;
/// The remote broker drops larger packets.
const PACKET_BYTES_MAX: u32 = 1 << 20;
/// Session expiry interval requested from the remote broker.
const SESSION_SECONDS: u32 = 86_400;
const DELAY_REPORT_INTERVAL: Duration = Duration::from_secs(15);
const ROLE_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Receives messages whenever this node is the designated receiver. Never returns.
pub(crate) async fn receive(sink: &Name, queue: &Queue, seed: u64) {
    let turn = async |is_wanted: bool| {
        while queue.host.runs_inbound_bridges() != is_wanted {
            sleep(ROLE_POLL_INTERVAL).await;
        }
    };
    let mut failures = 0_u32;
    loop {
        turn(true).await;
        let before = queue.stats.status().received;
        tokio::select! {
            () = turn(false) => queue.stats.succeeded(Direction::In),
            Err(why) = Box::pin(session(sink, queue)) => {
                if queue.stats.status().received > before {
                    failures = 0;
                }
                queue.stats.failed(Direction::In, &why);
                sleep(BACKOFF.delay(failures, mix(seed, failures.into()))).await;
                failures = failures.saturating_add(1);
                if !queue.host.runs_inbound_bridges() {
                    queue.stats.succeeded(Direction::In);
                }
            },
        }
    }
}

struct Session<'a> {
    queue: &'a Queue,
    target: Bridge,
    cluster: String,
    publisher: Option<ClientId>,
    client: AsyncClient,
    /// The mutexes are FIFO, which preserves the order within a lane.
    lanes: Vec<Mutex<()>>,
    /// Once set, nothing more is published, because the broker will redeliver it.
    failure: OnceLock<String>,
}

async fn session(name: &Name, queue: &Queue) -> Result<Infallible, String> {
    let DecryptedSink { sink, cluster } = queue.host.open(name.clone()).await?;
    let Target::Mqtt(target) = sink.target else {
        return Err("the sink is no longer a bridge".to_owned());
    };
    let tls = tls_config(sink.tls.as_ref()).await?;
    let mut options = options((name, &target), tls, &cluster, "in");
    options
        .set_clean_start(false)
        .set_session_expiry_interval(Some(SESSION_SECONDS))
        .set_receive_maximum(Some(IN_FLIGHT_MAX))
        .set_max_packet_size(Some(PACKET_BYTES_MAX))
        .set_outgoing_inflight_upper_limit(IN_FLIGHT_MAX)
        .set_manual_acks(true);
    let (client, events) = AsyncClient::new(options, ACKNOWLEDGEMENTS_MAX);
    let (subscribed, covered) = subscriptions(&target.inbound);
    for filter in covered {
        // The persistent session may still have it.
        client
            .try_unsubscribe(filter)
            .map_err(|error| error.to_string())?;
    }
    let filters = subscribed.iter().map(|filter| Filter {
        preserve_retain: true,
        retain_forward_rule: RetainForwardRule::OnNewSubscribe,
        ..Filter::new(*filter, QoS::AtLeastOnce)
    });
    let asked = client.try_subscribe_many(filters.collect::<Vec<_>>());
    asked.map_err(|error| error.to_string())?;
    let session = Session {
        queue,
        target,
        cluster,
        publisher: ClientId::parse(&format!("{PUBLISHER_PREFIX}{}", truncate_name(name))).ok(),
        client,
        lanes: (0..LANES).map(|_| Mutex::default()).collect(),
        failure: OnceLock::new(),
    };
    // Use two loops, so that a completed publish does not cancel the event loop in the middle of a
    // packet.
    let (arrived, arrivals) = mpsc::channel(IN_FLIGHT_MAX.into());
    tokio::select! {
        ended = Box::pin(session.read(events, arrived)) => ended,
        ended = Box::pin(session.publish_all(arrivals)) => ended,
    }
}

/// Splits the filters into those to subscribe to, and those that another one covers. Mosquitto sends a message once for each
/// subscription that matches.
fn subscriptions(mappings: &[Mapping]) -> (Vec<&str>, Vec<&str>) {
    let all: BTreeSet<_> = mappings.iter().map(|one| one.filter.as_str()).collect();
    let is_needed = |filter: &&str| {
        !all.iter()
            .any(|other| other != filter && covers(other, filter))
    };
    all.iter().copied().partition(is_needed)
}

/// Whether `wide` matches every topic that `narrow` matches.
fn covers(wide: &str, narrow: &str) -> bool {
    // A wildcard matches no leading `$`, and a shared subscription gets only some messages.
    if wide.starts_with('$') != narrow.starts_with('$') || wide.starts_with("$share/") {
        return false;
    }
    let mut narrow = narrow.split('/');
    for level in wide.split('/') {
        match (level, narrow.next()) {
            ("#", _) => return true,
            ("+", Some(other)) if other != "#" => {},
            (_, Some(other)) if level == other => {},
            _ => return false,
        }
    }
    narrow.next().is_none()
}

impl Session<'_> {
    async fn read(
        &self,
        mut events: EventLoop,
        arrived: mpsc::Sender<Publish>,
    ) -> Result<Infallible, String> {
        loop {
            let event = Box::pin(events.poll()).await;
            let event = event.map_err(|error| explain(&self.target, &error))?;
            if let Event::Incoming(Packet::Publish(packet)) = event {
                arrived
                    .send(packet)
                    .await
                    .map_err(|error| error.to_string())?;
            } else if let Event::Incoming(Packet::SubAck(answer)) = event {
                self.subscribed(&answer.return_codes);
            }
        }
    }

    /// Handles the SUBACK. Granted filters keep working if another one is rejected.
    fn subscribed(&self, codes: &[SubscribeReasonCode]) {
        let mut answers = subscriptions(&self.target.inbound).0.into_iter().zip(codes);
        let refused = answers.find(|(_, code)| !matches!(code, SubscribeReasonCode::Success(_)));
        let Some((filter, code)) = refused else {
            return self.queue.stats.succeeded(Direction::In);
        };
        let address = &self.target.address;
        let why = format!("{address} refuses the subscription to `{filter}`: {code:?}");
        self.queue.stats.failed(Direction::In, &why);
    }

    async fn publish_all(
        &self,
        mut arrivals: mpsc::Receiver<Publish>,
    ) -> Result<Infallible, String> {
        let arrivals = stream::poll_fn(|context| arrivals.poll_recv(context));
        let published = arrivals.map(|packet| self.publish(packet));
        let mut published = pin!(published.buffered(IN_FLIGHT_MAX.into()));
        while let Some(packet) = published.next().await {
            let acknowledged = self.client.try_ack(&packet?);
            acknowledged.map_err(|_full| {
                "the broker sent more unacknowledged messages than allowed".to_owned()
            })?;
        }
        Err("the connection ended".to_owned())
    }

    /// Publishes a message, and returns the packet once it can be acknowledged.
    async fn publish(&self, packet: Publish) -> Result<Publish, String> {
        let stats = &self.queue.stats;
        let Some(message) = self.message(&packet) else {
            stats.skipped(1);
            return Ok(packet);
        };
        // Shadow requests queue at the shard owner. Many concurrent ones would time out, be applied
        // anyway, and be redelivered.
        let device = device_scope(&message.topic).filter(|_| message.topic.starts_with('$'));
        let lane = device.and_then(|device| {
            self.lanes
                .get(usize::from(ShardId::for_key(device.as_str(), LANES).0))
        });
        let _turn = match lane {
            Some(lane) => Some(lane.lock().await),
            None => None,
        };
        if let Some(why) = self.failure.get() {
            return Err(why.clone());
        }
        let mut publishing = self.queue.host.publish(message);
        let result = loop {
            match tokio::time::timeout(DELAY_REPORT_INTERVAL, &mut publishing).await {
                Ok(result) => break result,
                Err(_elapsed) => stats.record_error(
                    "an inbound message is delayed: a shard or a disk does not accept it yet",
                ),
            }
        };
        match result {
            Ok(()) => stats.received(),
            Err(BridgePublishError::Refused(why) | BridgePublishError::Busy(why)) => {
                stats.lost(LossReason::InboundRefused, 1);
                stats.record_error(&format!("an inbound message was rejected: {why}"));
            },
            Err(BridgePublishError::Unavailable(why)) => {
                let why = || format!("an inbound message is delayed: {why}");
                return Err(self.failure.get_or_init(why).clone());
            },
        }
        Ok(packet)
    }

    /// Converts a packet. Returns `None` if it has already passed through this cluster or matches
    /// no mapping.
    fn message(&self, packet: &Publish) -> Option<Message> {
        let topic = Mapping::apply(&self.target.inbound, str::from_utf8(&packet.topic).ok()?)?;
        let said = packet.properties.clone().unwrap_or_default();
        let is_ours = |(name, value): &(String, String)| name == VIA && *value == self.cluster;
        if said.user_properties.iter().any(is_ours) {
            return None;
        }
        let now = self.queue.host.now();
        let life = said.message_expiry_interval.map(u64::from);
        let properties = Properties {
            payload_is_utf8: said.payload_format_indicator.map(|format| format == 1),
            content_type: said.content_type,
            response_topic: said.response_topic,
            correlation_data: said.correlation_data,
            user: said.user_properties,
        };
        let qos = if packet.qos == QoS::AtMostOnce {
            Qos::AtMostOnce
        } else {
            Qos::AtLeastOnce
        };
        Some(Message {
            retain: packet.retain && !topic.starts_with('$'),
            publisher: self.publisher.clone(),
            expires_at: life.map(|seconds| now + Duration::from_secs(seconds)),
            properties: (properties != Properties::default()).then(|| Box::new(properties)),
            ..Message::from_cluster(topic, packet.payload.clone(), qos, now)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::future::{BoxFuture, ready};
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::{TcpListener, TcpStream},
    };
    use umbel_core::{
        ids::NodeId,
        sinks::{Address, OverflowPolicy, Sink, SpoolLimits},
        time::Timestamp,
        topic::{Filter as TopicFilter, Limits},
    };

    use super::*;
    use crate::{
        host::{DiskHeadroom, Host},
        stats::Stats,
    };

    const SPOOL: SpoolLimits = SpoolLimits {
        bytes_max: 1 << 20,
        when_full: OverflowPolicy::DropNewest,
    };

    /// A node with a bridge to this port.
    struct Node(u16);

    impl Host for Node {
        fn node(&self) -> NodeId {
            NodeId(1)
        }

        fn now(&self) -> Timestamp {
            Timestamp::default()
        }

        fn disk_headroom(&self) -> DiskHeadroom {
            DiskHeadroom::Plenty
        }

        fn open(&self, _sink: Name) -> BoxFuture<'_, Result<DecryptedSink, String>> {
            let bridge = Bridge {
                address: Address {
                    host: "127.0.0.1".to_owned(),
                    port: self.0,
                },
                client_id: None,
                username: None,
                password: None,
                outbound: Vec::new(),
                inbound: vec![Mapping {
                    filter: TopicFilter::parse("t", &Limits::default()).unwrap(),
                    strip: String::new(),
                    prefix: String::new(),
                }],
            };
            let sink = Sink {
                streams: Vec::new(),
                topics: Vec::new(),
                is_paused: false,
                spool: SPOOL,
                target: Target::Mqtt(bridge),
                tls: None,
            };
            let cluster = "test".to_owned();
            Box::pin(ready(Ok(DecryptedSink { sink, cluster })))
        }

        fn runs_inbound_bridges(&self) -> bool {
            true
        }

        fn publish(&self, _message: Message) -> BoxFuture<'_, Result<(), BridgePublishError>> {
            Box::pin(ready(Ok(())))
        }
    }

    /// The type and body of the next packet. The bridge sends none of 128 bytes or more here.
    async fn next_packet(socket: &mut TcpStream) -> (u8, Vec<u8>) {
        let kind = socket.read_u8().await.unwrap() >> 4;
        let mut body = vec![0; socket.read_u8().await.unwrap().into()];
        socket.read_exact(&mut body).await.unwrap();
        (kind, body)
    }

    /// Ignores Receive Maximum, as Mosquitto 2.0.11 does, and expects one PUBACK for each message, in order.
    async fn send_backlog(listener: TcpListener, count: u16) {
        const CONNACK: [u8; 5] = [0x20, 3, 0, 0, 0];
        const PUBACK: u8 = 4;
        let (mut socket, _) = listener.accept().await.unwrap();
        next_packet(&mut socket).await;
        let mut packets = CONNACK.to_vec();
        for id in 1..=count {
            let [high, low] = id.to_be_bytes();
            packets.extend([0x32, 7, 0, 1, b't', high, low, 0, b'x']);
        }
        socket.write_all(&packets).await.unwrap();
        let mut acknowledged = 0_u16;
        while acknowledged < count {
            if let (PUBACK, body) = next_packet(&mut socket).await {
                acknowledged += 1;
                assert!(body.starts_with(&acknowledged.to_be_bytes()));
            }
        }
    }

    #[tokio::test]
    async fn a_backlog_beyond_receive_maximum_arrives_once_over_one_connection() {
        const BACKLOG: u16 = 4000;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let host: Arc<dyn Host> = Arc::new(Node(listener.local_addr().unwrap().port()));
        let name: Name = "hub".parse().unwrap();
        let folder = tempfile::tempdir().unwrap();
        let stats = Stats::new(&name, Arc::clone(&host));
        let queue = Queue::new(folder.path(), host, stats, SPOOL);
        tokio::select! {
            Err(why) = Box::pin(session(&name, &queue)) => panic!("the bridge disconnected: {why}"),
            () = send_backlog(listener, BACKLOG) => {},
        }
        assert_eq!(queue.stats.status().received, u64::from(BACKLOG));
    }

    #[test]
    fn a_filter_covers_another_if_it_matches_all_of_its_topics() {
        for (wide, narrow) in [("a/#", "a/+/b"), ("a/#", "a"), ("+/+", "a/+"), ("#", "a/#")] {
            assert!(
                covers(wide, narrow) && !covers(narrow, wide),
                "{wide} {narrow}"
            );
        }
        for (one, other) in [("a/+", "+/b"), ("#", "$SYS/#"), ("a/+", "a/b/c")] {
            assert!(!covers(one, other) && !covers(other, one), "{one} {other}");
        }
    }
}
