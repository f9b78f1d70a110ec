//! End-to-end tests of listener, driver, session, broker and fleet with a third-party client
//! library.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use rumqttc::{
    AsyncClient, Event, EventLoop, Incoming, MqttOptions, QoS,
    v5::{self, mqttbytes::v5::Packet as PacketV5},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};
use umbel_actors::{
    Config as FleetConfig, FleetRouter, GatewayTasks, LocalFleet, Running, Timing,
    ports::{BoxFuture, NoPeers, Outbox},
};
use umbel_core::{
    device::{Kind, Presence},
    ids::{ClientId, DeviceId, NodeId},
    policy::{Context, Policy},
};
use umbel_storage::{
    Ledger,
    memory::{MemoryLedger, OneNode},
};

use super::{costs::connect, fixture::TestClock};
use crate::{
    admission::BrokerAdmission,
    authenticate::{AuthError, Authenticator, Credentials, Identity},
    broker::{Broker, CatalogLease, Config},
    edge::ServerContext,
    limits::Limits,
    listener::{ListenerConfig, Listeners, TransportConfig},
    peer::ListenerId,
};

struct AllowAll;

impl Authenticator for AllowAll {
    fn identify<'a>(
        &'a self,
        credentials: Credentials<'a>,
    ) -> BoxFuture<'a, Result<Identity, AuthError>> {
        Box::pin(async move {
            let client =
                ClientId::parse(credentials.client_id).map_err(|_bad| AuthError::ClientId)?;
            Ok(Identity {
                expires_at: None,
                profile: None,
                claim: umbel_core::device::IdClaim::Listener,
                is_attached: false,
                kind: Kind::Device,
                device: DeviceId::parse(credentials.client_id).ok(),
                principal: "anyone".to_owned(),
                policy: Policy::open().compile(&Context::new(client.clone())),
                client,
            })
        })
    }
}

pub(super) struct Node {
    pub(super) broker: Arc<Broker>,
    pub(super) log: MemoryLedger,
    pub(super) edge: Arc<ServerContext<BrokerAdmission>>,
    router: FleetRouter,
    address: SocketAddr,
    _running: Running,
    _rounds: GatewayTasks,
    _listeners: Listeners<BrokerAdmission>,
}

impl Node {
    pub(super) async fn start() -> Self {
        let clock: Arc<TestClock> = Arc::default();
        let log = MemoryLedger::new(4);
        let ledger: Arc<dyn Ledger> = Arc::new(log.clone());
        let broker = Broker::standalone(
            Config::default(),
            Arc::clone(&ledger),
            Arc::clone(&clock) as _,
        );
        let outbox: Arc<dyn Outbox> = Arc::clone(&broker) as _;
        let nodes = OneNode::new(NodeId(1), Arc::clone(&ledger));
        let (fleet, running) = LocalFleet::start(
            FleetConfig {
                shedder: broker.shedder().clone(),
                ..FleetConfig::default()
            },
            ledger,
            Arc::new(nodes),
            outbox,
            Arc::clone(&clock) as _,
        )
        .await
        .expect("starts");
        let (router, rounds) = FleetRouter::start(fleet, Arc::new(NoPeers), Timing::default());
        broker.attach(Arc::new(router.clone()));
        router.local().recover().await;
        let admission = Arc::new(BrokerAdmission::new(
            Arc::clone(&broker),
            Arc::new(AllowAll),
        ));
        let edge = ServerContext::new(admission, clock, Limits::default());
        let config = ListenerConfig {
            id: ListenerId::new("test"),
            bind: SocketAddr::from(([127, 0, 0, 1], 0)),
            transport: TransportConfig::Tcp,
            proxy_protocol: false,
            tls_record_bytes_max: None,
        };
        let listeners = Listeners::start(vec![config], &edge).expect("a free port");
        let address = listeners.address("test").expect("started");
        Self {
            broker,
            log,
            edge,
            router,
            address,
            _running: running,
            _rounds: rounds,
            _listeners: listeners,
        }
    }

    fn v3_client(&self, name: &str, clean: bool) -> (AsyncClient, EventLoop) {
        let mut options =
            MqttOptions::new(name, self.address.ip().to_string(), self.address.port());
        options.set_clean_session(clean);
        AsyncClient::new(options, 100)
    }

    fn v5_client(&self, name: &str) -> (v5::AsyncClient, v5::EventLoop) {
        let host = self.address.ip().to_string();
        let options = v5::MqttOptions::new(name, host, self.address.port());
        v5::AsyncClient::new(options, 100)
    }
}

const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Polls the client's event loop until `seen` returns a value.
async fn until<T>(events: &mut EventLoop, seen: impl Fn(&Incoming) -> Option<T>) -> T {
    let turning = async {
        loop {
            if let Event::Incoming(incoming) = events.poll().await.expect("connected")
                && let Some(found) = seen(&incoming)
            {
                return found;
            }
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, turning)
        .await
        .expect("seen in time")
}

async fn until_five<T>(events: &mut v5::EventLoop, seen: impl Fn(&PacketV5) -> Option<T>) -> T {
    let turning = async {
        loop {
            if let v5::Event::Incoming(incoming) = events.poll().await.expect("connected")
                && let Some(found) = seen(&incoming)
            {
                return found;
            }
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, turning)
        .await
        .expect("seen in time")
}

/// A lease whose renewals arrive after they have expired. It counts the waits.
#[derive(Default)]
struct SlowLease(AtomicUsize);

impl CatalogLease for SlowLease {
    fn is_current(&self) -> bool {
        false
    }

    fn confirm(&self) -> BoxFuture<'_, bool> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Box::pin(std::future::ready(true))
    }
}

#[tokio::test]
async fn messages_that_arrive_together_wait_for_one_confirmation_of_the_catalog() {
    const CONNECT: &[u8] = b"\x10\x0d\0\x04MQTT\x04\x02\0\x3c\0\x01d";
    const PUBLISH: &[u8] = b"\x30\x04\0\x01tx";
    const PINGREQ: &[u8] = b"\xc0\0";
    let (node, lease) = (Node::start().await, Arc::new(SlowLease::default()));
    node.broker.require_lease(Arc::clone(&lease) as _);
    let mut stream = TcpStream::connect(node.address).await.expect("connects");
    stream.write_all(CONNECT).await.expect("sent");
    assert_eq!(stream.read_u32().await.expect("CONNACK"), 0x2002_0000);
    for expected_waits in 1..=2 {
        let burst = [PUBLISH, PUBLISH, PUBLISH, PINGREQ].concat();
        stream.write_all(&burst).await.expect("sent");
        let response = tokio::time::timeout(TEST_TIMEOUT, stream.read_u16()).await;
        assert_eq!(response.expect("in time").expect("PINGRESP"), 0xd000);
        assert_eq!(lease.0.load(Ordering::Relaxed), expected_waits);
    }
}

struct LostLease;

impl CatalogLease for LostLease {
    fn is_current(&self) -> bool {
        false
    }

    fn confirm(&self) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(false))
    }
}

#[tokio::test(start_paused = true)]
async fn g7_a_publisher_on_a_stale_node_gets_its_pingresp_and_then_its_grace_period() {
    let node = Node::start().await;
    let mut stream = connect(&node, b'd', &Arc::default()).await;
    node.broker.require_lease(Arc::new(LostLease));

    let qos_1_publish = b"\x32\x06\0\x01t\0\x01x";
    stream.write_all(qos_1_publish).await.expect("sent");
    tokio::time::sleep(Duration::from_secs(1)).await;
    stream.write_all(b"\xC0\0").await.expect("sent");
    assert_eq!(stream.read_u16().await.expect("a PINGRESP"), 0xD000);
    assert!(stream.read_u8().await.is_err(), "closed without a PUBACK");

    let client = ClientId::parse("d").expect("valid");
    let view = node.router.client(&client).await.expect("served");
    assert_eq!(view.expect("known").record.presence, Presence::Stale);
}

#[tokio::test]
async fn a_shadow_is_updated_over_a_socket() {
    let node = Node::start().await;
    let (client, mut events) = node.v5_client("d1");
    let update_topic = "$aws/things/d1/shadow/update";
    client
        .subscribe(
            format!("{update_topic}/accepted"),
            v5::mqttbytes::QoS::AtLeastOnce,
        )
        .await
        .expect("asked");
    let body = r#"{"state":{"reported":{"on":true}}}"#;
    client
        .publish(update_topic, v5::mqttbytes::QoS::AtLeastOnce, false, body)
        .await
        .expect("asked");
    let response = until_five(&mut events, |packet| match packet {
        PacketV5::Publish(publish) => Some(publish.clone()),
        _ => None,
    })
    .await;
    assert!(String::from_utf8_lossy(&response.payload).contains(r#""version":1"#));
    until_five(&mut events, |packet| {
        matches!(packet, PacketV5::PubAck(_)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn every_qos_crosses_versions_and_is_queued_for_offline_clients() {
    let node = Node::start().await;
    let (reader, mut reader_events) = node.v3_client("reader", false);
    reader
        .subscribe("a/#", QoS::ExactlyOnce)
        .await
        .expect("asked");
    until(&mut reader_events, |incoming| {
        matches!(incoming, Incoming::SubAck(_)).then_some(())
    })
    .await;
    reader.disconnect().await.expect("asked");
    while reader_events.poll().await.is_ok() {}

    let (writer, mut writer_events) = node.v5_client("writer");
    let qos_levels = [
        v5::mqttbytes::QoS::AtLeastOnce,
        v5::mqttbytes::QoS::ExactlyOnce,
    ];
    for (number, qos) in qos_levels.into_iter().enumerate() {
        writer
            .publish(format!("a/{number}"), qos, true, "x")
            .await
            .expect("asked");
    }
    until_five(&mut writer_events, |packet| {
        matches!(packet, PacketV5::PubAck(_)).then_some(())
    })
    .await;
    until_five(&mut writer_events, |packet| {
        matches!(packet, PacketV5::PubComp(_)).then_some(())
    })
    .await;

    let (_reader, mut reader_events) = node.v3_client("reader", false);
    let session_present = until(&mut reader_events, |incoming| match incoming {
        Incoming::ConnAck(connack) => Some(connack.session_present),
        _ => None,
    })
    .await;
    assert!(session_present);
    for number in 0..2 {
        let topic = until(&mut reader_events, |incoming| match incoming {
            Incoming::Publish(publish) => Some(publish.topic.clone()),
            _ => None,
        })
        .await;
        assert_eq!(topic, format!("a/{number}"));
    }
    until(&mut reader_events, |incoming| {
        matches!(incoming, Incoming::PubRel(_)).then_some(())
    })
    .await;
    let (late_reader, mut late_events) = node.v3_client("late", true);
    late_reader
        .subscribe("a/1", QoS::AtMostOnce)
        .await
        .expect("asked");
    let retained = until(&mut late_events, |incoming| match incoming {
        Incoming::Publish(publish) => Some(publish.retain),
        _ => None,
    })
    .await;
    assert!(retained);
    assert_eq!(node.broker.totals().retained, 2);
}

#[tokio::test]
async fn g6_packets_behind_a_waiting_shadow_request_survive_a_close_and_a_takeover() {
    const CONNECT: &[u8] = b"\x10\x0E\0\x04MQTT\x04\x02\0\0\0\x02d0";
    const GET: &[u8] = b"\x30\x1B\0\x19$aws/things/d0/shadow/get";
    let node = Node::start().await;
    let (watcher, mut events) = node.v3_client("watcher", true);
    watcher
        .subscribe("$aws/events/presence/disconnected/d0", QoS::AtMostOnce)
        .await
        .expect("sent");
    until(&mut events, |packet| {
        matches!(packet, Incoming::SubAck(_)).then_some(())
    })
    .await;
    let _permits = super::overload::fill_window(&node.broker, "d0");
    let connect = async || {
        let mut stream = TcpStream::connect(node.address).await.expect("it listens");
        stream.write_all(CONNECT).await.expect("open");
        stream.read_exact(&mut [0; 4]).await.expect("a CONNACK");
        stream
    };

    for end_kind in ["close", "reset", "takeover"] {
        let mut device = connect().await;
        // The PINGRESP fails on a socket that was reset.
        device
            .write_all(&[&[0xC0, 0], GET, GET, &[0xE0, 0]].concat())
            .await
            .expect("open");
        if end_kind == "reset" {
            device.set_zero_linger().expect("supported");
        }
        let _successor = if end_kind == "takeover" {
            Some(connect().await)
        } else {
            drop(device);
            None
        };

        let event = until(&mut events, |packet| {
            let Incoming::Publish(event) = packet else {
                return None;
            };
            Some(String::from_utf8_lossy(&event.payload).into_owned())
        })
        .await;
        assert!(event.contains("CLIENT_INITIATED"), "{end_kind}: {event}");
    }
}
