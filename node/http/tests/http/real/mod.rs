//! The edge over the real fleet and broker, which keep everything in memory.

mod clients;
mod data;
mod limits;

use std::{num::NonZeroU16, sync::Arc, time::Duration};

use axum::Router;
use serde_json::Value;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use umbel_actors::{FleetRouter, LocalFleet, Rounds, Running, ports::Clock};
use umbel_core::{
    device::Kind,
    ids::{ClientId, DeviceId, NodeId},
    message::Message,
    policy::{Context, Policy},
    time::{Tick, Timestamp},
};
use umbel_http::{
    Api, Caller, Elsewhere, Instruments, Limits,
    port::{Backend, BoxFuture, Check, EventStream},
};
use umbel_mqtt::{
    authenticate::Identity,
    broker::{Broker, ClientView, Config, Kick, SubscriptionView},
    packet::{Connect, ProtocolVersion},
    peer::{ListenerId, Peer, Transport},
    session::Session,
};
use umbel_storage::memory::{MemoryLedger, OneNode};

use crate::{
    api_catalog::Shelf,
    api_certificates::Drawer,
    api_cluster::Paper,
    memory::NOW,
    support::{Answer, aws_as, call, open},
};

const PATIENCE: Duration = Duration::from_secs(10);

struct Uptime(Instant);

impl Clock for Uptime {
    fn wall(&self) -> Timestamp {
        NOW + self.0.elapsed()
    }

    fn tick(&self) -> Tick {
        Tick::from_millis(0) + self.0.elapsed()
    }
}

/// There are no other nodes.
struct Nowhere;

fn now<T: Send + 'static>(value: T) -> BoxFuture<'static, T> {
    Box::pin(std::future::ready(value))
}

impl Elsewhere for Nowhere {
    fn is_nowhere(&self) -> bool {
        true
    }

    fn clients(&self, _: Option<ClientId>, _: usize) -> BoxFuture<'_, Vec<ClientView>> {
        now(Vec::new())
    }

    fn client(&self, _: ClientId) -> BoxFuture<'_, Vec<ClientView>> {
        now(Vec::new())
    }

    fn subscriptions(&self, _: ClientId) -> BoxFuture<'_, Option<Vec<SubscriptionView>>> {
        now(None)
    }

    fn kick(&self, _: ClientId, _: Kick) -> BoxFuture<'_, bool> {
        now(false)
    }

    fn events(&self) -> EventStream {
        Box::pin(futures_util::stream::pending())
    }

    fn send_direct(&self, _: ClientId, _: Message) -> BoxFuture<'_, bool> {
        now(false)
    }
}

struct World {
    api: Router,
    aws: Router,
    broker: Arc<Broker>,
    ledger: MemoryLedger,
    running: Option<Running>,
    _rounds: Rounds,
    _stop: watch::Sender<bool>,
}

impl World {
    async fn new() -> Self {
        let clock: Arc<dyn Clock> = Arc::new(Uptime(Instant::now()));
        let ledger = MemoryLedger::new(4);
        let shared = Arc::new(ledger.clone());
        let broker = Broker::alone(
            Config::default(),
            Arc::<MemoryLedger>::clone(&shared),
            Arc::clone(&clock),
        );
        let outbox = Arc::<Broker>::clone(&broker);
        let config = umbel_actors::Config::default();
        let nodes = Arc::new(OneNode::new(NodeId(1), Arc::<MemoryLedger>::clone(&shared)));
        let started = LocalFleet::start(config, shared, nodes, outbox, Arc::clone(&clock)).await;
        let (fleet, running) = started.expect("a fleet");
        let peers = Arc::new(umbel_actors::ports::NoPeers);
        let (fleet_router, rounds) =
            FleetRouter::start(fleet, peers, umbel_actors::Timing::default());
        broker.attach(Arc::new(fleet_router.clone()));
        fleet_router.local().recover().await;
        let check = || {
            vec![Check {
                name: "shards",
                ok: true,
                detail: "4 owned".to_owned(),
            }]
        };
        let instruments = Instruments {
            checks: Box::new(check),
            warnings: Box::new(Vec::new),
            metrics: Box::new(|| "# none\n".to_owned()),
            catalog: Arc::new(Shelf::default()),
            certificates: Arc::new(Drawer::default()),
            enrolment: None,
            alert_service: None,
            site_links: None,
            operator: Arc::new(Paper::default()),
            elsewhere: Arc::new(Nowhere),
        };
        let backend: Arc<dyn Backend> = Arc::new(Api::new(
            fleet_router,
            Arc::clone(&broker),
            clock,
            instruments,
        ));
        let anybody = ClientId::parse("anybody").expect("an id");
        let policy = Policy::open().compile(&Context::new(anybody));
        let caller = Caller {
            device: DeviceId::parse("anybody").expect("an id"),
            principal: "anybody".to_owned(),
            policy,
        };
        let (stop, stopped) = watch::channel(false);
        let limits = Limits::default();
        Self {
            aws: aws_as(caller, Arc::clone(&backend)),
            api: open(backend, &limits, stopped),
            broker,
            ledger,
            running: Some(running),
            _rounds: rounds,
            _stop: stop,
        }
    }

    async fn get(&self, uri: &str) -> Answer {
        call(&self.api, "GET", uri, &[], "").await
    }

    async fn send(&self, method: &str, uri: &str, headers: &[(&str, &str)], body: &str) -> Answer {
        call(&self.api, method, uri, headers, body.to_owned()).await
    }

    /// Connects a device as its listener would.
    async fn connect(&self, device: &str) -> Session {
        let id = DeviceId::parse(device).expect("an id");
        let client = ClientId::from(id.clone());
        let identity = Identity {
            until: None,
            profile: None,
            kind: Kind::Device,
            device: Some(id),
            principal: "certificate-7".to_owned(),
            policy: Policy::open().compile(&Context::new(client.clone())),
            client,
        };
        let peer = Peer {
            address: "192.0.2.7:4711".parse().expect("an address"),
            target: None,
            listener: ListenerId::new("mqtts"),
            transport: Transport::Tls,
            certificates: None,
        };
        let (session, _) = self
            .broker
            .connect(hello(device), identity, peer)
            .await
            .expect("accepted");
        session
    }

    /// Waits until an answer looks as it should.
    async fn eventually(&self, uri: &str, looks: impl Fn(&Value) -> bool) -> Value {
        let wait = async {
            loop {
                let answer = self.get(uri).await;
                if answer.status == 200 && looks(&answer.json()) {
                    return answer.json();
                }
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(PATIENCE, wait).await.expect("in time")
    }
}

fn hello(client: &str) -> Connect {
    Connect {
        version: ProtocolVersion::V5,
        is_bridge: false,
        clean_start: false,
        keep_alive: 60,
        client_id: client.to_owned(),
        username: None,
        password: None,
        will: None,
        session_expiry: Some(3600),
        receive_maximum: NonZeroU16::MAX,
        maximum_packet_size: None,
        topic_alias_maximum: 0,
        request_response_information: false,
        request_problem_information: true,
        authentication_method: None,
        authentication_data: None,
        user: Vec::new(),
    }
}
