//! Starts the fleet and the broker and connects them to each other.

use std::{sync::Arc, time::Duration};

use umbel_actors::{
    FleetRouter, GatewayTasks, LocalFleet, Running, Timing,
    ports::{Clock, Outbox},
    tasks::TaskHandle,
};
use umbel_cluster::meta::Source;
use umbel_core::streams::SinkPort;
use umbel_mqtt::broker::{self, Broker};
use umbel_services::{
    events::LocalMedia, history::LocalHistory, identity::AccessControl, sinks::SinkRunner, streams,
};
use umbel_storage::Ledger;

use super::{cluster::Cluster, disk::Disk, error::StartError, overload, settings};
use crate::config::Config;

/// Everything that serves devices.
pub(super) struct Engine {
    pub(super) broker: Arc<Broker>,
    /// Keeps the router alive. The broker holds only a weak reference.
    pub(super) router: Arc<FleetRouter>,
    pub(super) sinks: SinkRunner,
    pub(super) history: LocalHistory,
    pub(super) media: LocalMedia,
    media_rounds: [TaskHandle; 2],
    rounds: GatewayTasks,
    running: Running,
    _streams: TaskHandle,
    _load_shedding: [TaskHandle; 2],
}

impl Engine {
    /// Starts the fleet and the broker and recovers stored state: all at once on a standalone node,
    /// otherwise as each shard is acquired.
    pub(super) async fn start(
        config: &Config,
        disk: &Disk,
        cluster: &mut Cluster,
        (clock, access): (&Arc<dyn Clock>, &Arc<AccessControl>),
    ) -> Result<Self, StartError> {
        let ledger = Arc::clone(&disk.shards) as Arc<dyn Ledger>;
        let broker = cluster.broker(settings::broker(config), &ledger, clock);
        broker.require_lease(Arc::clone(access) as Arc<dyn broker::CatalogLease>);
        let judge = Arc::clone(access);
        broker.set_will_authorizer(Box::new(move |client, session| {
            judge.policy_of(client, session)
        }));
        let outbox = Arc::clone(&broker) as Arc<dyn Outbox>;
        let nodes = Arc::clone(&cluster.nodes);
        let (settings, time) = (settings::fleet(config, broker.shedder()), Arc::clone(clock));
        let (fleet, running) = LocalFleet::start(settings, ledger, nodes, outbox, time).await?;
        let history =
            LocalHistory::start(config.history.clone(), &config.node.data_dir, &fleet, clock)
                .map_err(StartError::History)?;
        let timing = Timing::default().scaled(config.cluster.timeout_scale);
        let (router, rounds) = FleetRouter::start(fleet, cluster.fleet_peers(), timing);
        let shards = disk.shards.shards();
        let media = LocalMedia::start(
            settings::media(config),
            (&router, shards),
            &cluster.nodes,
            clock,
        );
        let (media, media_rounds) = media.map_err(StartError::Media)?;
        let router = Arc::new(router);
        let cache = || cluster.freshness.cache(Source::Catalog);
        let streams = streams::follow(&cluster.catalog, &router, cache());
        broker.attach(Arc::new(Arc::downgrade(&router)));
        let known = (&cluster.catalog, &cluster.nodes);
        let sinks =
            SinkRunner::start(&settings::sinks(config), known, &broker, clock, cache()).await;
        router.attach_sinks(Arc::clone(&sinks.sinks) as Arc<dyn SinkPort>);
        if cluster.is_standalone() {
            recover_standalone(router.local(), &broker).await?;
        } else {
            router.local().recover().await;
            broker.start();
            cluster.serve(config, disk, &broker, &router);
        }
        broker.start_maintenance();
        Ok(Self {
            _load_shedding: overload::start(config.memory, &broker),
            broker,
            router,
            sinks,
            history,
            media,
            media_rounds,
            rounds,
            running,
            _streams: streams,
        })
    }

    /// Finishes in-flight work and stops.
    pub(super) async fn stop(self, patience: Duration) {
        drop(self.media_rounds);
        self.rounds.shutdown().await;
        let began = std::time::Instant::now();
        self.running.shutdown(patience).await;
        self.sinks
            .stop(patience.saturating_sub(began.elapsed()))
            .await;
        self.history.stop().await;
    }
}

/// Recovers stored state before the first connection is accepted.
async fn recover_standalone(fleet: &LocalFleet, broker: &Arc<Broker>) -> Result<(), StartError> {
    let recovering = Arc::clone(broker);
    tokio::task::spawn_blocking(move || recovering.recover())
        .await
        .map_err(|panic| StartError::Open(panic.to_string()))?;
    fleet.recover().await;
    let (known, recovered) = (fleet.clone(), Arc::clone(broker));
    tokio::task::spawn_blocking(move || {
        recovered.end_orphans(|client| {
            let view = known.client(client).ok()?;
            Some(view.is_some_and(|view| view.record.session.is_some()))
        })
    })
    .await
    .map_err(|panic| StartError::Open(panic.to_string()))?;
    Ok(())
}
