//! Starts a node with the functions that `umbel node` uses, without sockets, files and services.

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc, time::Duration};

use anyhow::Result;
use parking_lot::Mutex;
use umbel_actors::ports::{BoxFuture, Clock};
use umbel_cluster::{Control, Shards, begin_boot, link::Transport, meta::MetaConfig};
use umbel_core::{
    cluster::{Addresses, ClusterCa, ClusterId, Init, Profile, Roles, Secret},
    device::Kind,
    ids::{ClientId, NodeId},
    policy::{Context, Policy},
};
use umbel_engine::{Engine, Member, drain::Drainer};
use umbel_mqtt::{
    admission::BrokerAdmission,
    authenticate::{AuthError, Authenticator, Credentials, Identity},
    edge::ServerContext,
    limits::Limits,
};

use crate::{
    clients::Clients,
    ledger::FaultyLedger,
    machine::{self, EPOCH, Process},
    network::{Endpoint, Network},
    settings::Settings,
    trace,
};

const GOSSIP_DELAY: Duration = Duration::from_secs(3);

pub(crate) struct Node {
    pub(crate) shards: Arc<Shards>,
    pub(crate) member: Member,
    pub(crate) engine: Engine,
    pub(crate) server: Arc<ServerContext<BrokerAdmission>>,
}

/// Runs until the process is killed. `peers` is the address book until the node is in its cluster map.
pub(crate) async fn run(
    process: Arc<Process>,
    network: Arc<Mutex<Network>>,
    settings: Settings,
    peers: BTreeSet<NodeId>,
    clients: Arc<Clients>,
) -> Result<()> {
    let (id, disk, is_founder) = (process.id, &process.disk, trace::now() == Duration::ZERO);
    let (clock, on_fatal) = (
        Arc::clone(&process) as Arc<dyn Clock>,
        Arc::new(machine::fail),
    );
    let boot = begin_boot(disk.as_ref()).await?;
    let transport: Arc<dyn Transport> = Endpoint::listen(&network, &process, boot);
    let control = Control::start(transport.as_ref());
    let config = umbel_cluster::Config {
        boot: Some(boot),
        ..settings.cluster(id)
    };
    let (log, state) = (Arc::clone(disk), Arc::new(disk.state.clone()));
    let shards = Shards::start(
        config,
        log,
        state,
        Some(Arc::clone(&transport)),
        Arc::clone(&on_fatal) as _,
    )
    .await?;
    tokio::spawn(Arc::clone(disk).sync_forever());
    if is_founder {
        shards.bootstrap().await?;
        shards.settled().await;
    }
    let meta_clock = Arc::clone(&clock);
    let config = MetaConfig {
        init: is_founder.then(|| init(id, settings.shards)),
        profile: profile(id),
        moving_max: 4,
        clock: Arc::new(move || meta_clock.shared()),
        on_fatal,
    };
    let member = Member::start(
        &shards,
        &transport,
        &control,
        &clock,
        Arc::clone(&process.shared_time),
        config,
    )?;
    let mut maps = member.meta.watch();
    tokio::spawn(async move {
        loop {
            let members: BTreeSet<_> = maps.borrow().members().map(|(id, _)| id).collect();
            let mut address_book = if members.contains(&id) {
                members
            } else {
                peers.clone()
            };
            // Gossip adds the nodes that have joined after this map.
            let newest = maps.borrow().nodes.keys().next_back().copied();
            address_book.extend(network.lock().running().filter(|node| Some(*node) > newest));
            network.lock().set_address_book(id, &address_book);
            if let Ok(Err(_closed)) = tokio::time::timeout(GOSSIP_DELAY, maps.changed()).await {
                return;
            }
        }
    });
    serve(&process, settings, shards, member, transport, clients).await
}

async fn serve(
    process: &Arc<Process>,
    settings: Settings,
    shards: Arc<Shards>,
    member: Member,
    transport: Arc<dyn Transport>,
    clients: Arc<Clients>,
) -> Result<()> {
    let clock = Arc::clone(process) as Arc<dyn Clock>;
    let ledger = FaultyLedger {
        shards: Arc::clone(&shards),
        process: Arc::clone(process),
    };
    let engine = Engine::new(
        settings.engine(),
        Arc::new(ledger),
        &member.nodes,
        Some(transport),
        &clock,
    )
    .await?;
    engine
        .router
        .local()
        .attach_observer(Arc::clone(&clients) as _);
    engine.router.local().attach_change_consumers(clients);
    let _handler = engine.serve().await?;
    let drainer = Drainer {
        meta: Arc::clone(&member.meta),
        nodes: Arc::clone(&member.nodes),
        shards: Arc::clone(&shards),
        broker: Arc::clone(&engine.broker),
        clients_per_second: 10,
    };
    let _drainer = drainer.start();
    let admission = BrokerAdmission::new(Arc::clone(&engine.broker), Arc::new(ByClientId));
    let server = ServerContext::new(Arc::new(admission), clock, Limits::default());
    let fleet = engine.router.local().clone();
    process.node.get_or_init(|| Node {
        shards,
        member,
        engine,
        server,
    });
    fleet.set_rollouts(Arc::default());
    fleet.run_executions().await;
    Ok(())
}

pub(crate) fn profile(id: NodeId) -> Profile {
    let address = SocketAddr::new(std::net::Ipv6Addr::from(u128::from(id.0)).into(), 7400);
    Profile {
        addresses: Addresses {
            link: address,
            gossip: address,
            client: None,
        },
        zone: String::new(),
        roles: Roles::default(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    }
}

/// The simulated network has no TLS and no gossip, so nothing reads the keys.
fn init(node: NodeId, shards: u16) -> Init {
    Init {
        cluster: ClusterId(1),
        shards,
        ca: ClusterCa {
            certificate: vec![0],
            key: Secret::new(vec![0]),
        },
        gossip_key: Secret::new(vec![0; 32]),
        node,
        profile: profile(node),
        created_at: EPOCH,
    }
}

/// Allows everything. A client is a device if its ID starts with `device`.
struct ByClientId;

impl Authenticator for ByClientId {
    fn identify<'a>(
        &'a self,
        credentials: Credentials<'a>,
    ) -> BoxFuture<'a, Result<Identity, AuthError>> {
        Box::pin(async move {
            let client =
                ClientId::parse(credentials.client_id).map_err(|_invalid| AuthError::ClientId)?;
            let device = client
                .as_device()
                .filter(|id| id.as_str().starts_with("device"));
            Ok(Identity {
                kind: if device.is_some() {
                    Kind::Device
                } else {
                    Kind::App
                },
                device,
                principal: client.to_string(),
                policy: Policy::open().compile(&Context::new(client.clone())),
                client,
                expires_at: None,
                profile: None,
                claim: umbel_core::device::IdClaim::Listener,
                is_attached: false,
            })
        })
    }
}
