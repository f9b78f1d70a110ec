//! Fleet and broker, which know each other.

use std::{sync::Arc, time::Duration};

use umbel_actors::{
    FleetRouter, LocalFleet, Rounds, Running, Timing,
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

use super::{cluster::Cluster, disk::Disk, error::StartError, settings};
use crate::config::Config;

/// Everything that serves devices.
pub(super) struct Engine {
    pub(super) broker: Arc<Broker>,
    /// The broker reaches the fleets through this as long as the node is there.
    pub(super) router: Arc<FleetRouter>,
    pub(super) sinks: SinkRunner,
    pub(super) history: LocalHistory,
    pub(super) media: LocalMedia,
    media_rounds: [TaskHandle; 2],
    rounds: Rounds,
    running: Running,
    _streams: TaskHandle,
}

impl Engine {
    /// Starts fleet and broker, and takes up what was stored: at once in a cluster of one, and else shard by shard,
    /// whenever one comes.
    pub(super) async fn start(
        config: &Config,
        disk: &Disk,
        cluster: &mut Cluster,
        (clock, access): (&Arc<dyn Clock>, &Arc<AccessControl>),
    ) -> Result<Self, StartError> {
        let ledger = Arc::clone(&disk.shards) as Arc<dyn Ledger>;
        let broker = cluster.broker(settings::broker(config), &ledger, clock);
        broker.require(Arc::clone(access) as Arc<dyn broker::CatalogLease>);
        let judge = Arc::clone(access);
        broker.judge_wills_by(Box::new(move |client, session| {
            judge.policy_of(client, session)
        }));
        let outbox = Arc::clone(&broker) as Arc<dyn Outbox>;
        let nodes = Arc::clone(&cluster.nodes);
        let (settings, time) = (settings::fleet(config), Arc::clone(clock));
        let (fleet, running) = LocalFleet::start(settings, ledger, nodes, outbox, time).await?;
        let history =
            LocalHistory::start(config.history.clone(), &config.node.data_dir, &fleet, clock)
                .map_err(StartError::History)?;
        let (router, rounds) = FleetRouter::start(fleet, cluster.fleets(), Timing::default());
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
        router.deliver_to(Arc::clone(&sinks.sinks) as Arc<dyn SinkPort>);
        if cluster.is_alone() {
            recover_alone(router.local(), &broker).await?;
        } else {
            router.local().recover().await;
            broker.start();
            cluster.serve(config, disk, &broker, &router);
        }
        broker.start_upkeep();
        Ok(Self {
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

    /// Finishes what is in flight.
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

/// Takes up what was stored, before the first connection.
async fn recover_alone(fleet: &LocalFleet, broker: &Arc<Broker>) -> Result<(), StartError> {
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
