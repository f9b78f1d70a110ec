//! Starts the engine, and attaches history, media, streams and sinks to it.

use std::{sync::Arc, time::Duration};

use umbel_actors::{FleetRouter, ports::Clock, tasks::TaskHandle};
use umbel_cluster::meta::Source;
use umbel_core::streams::SinkPort;
use umbel_engine::EngineConfig;
use umbel_mqtt::broker::{self, Broker};
use umbel_services::{
    events::LocalMedia,
    history::{ClickHouse, LocalHistory},
    identity::AccessControl,
    sinks::SinkRunner,
    streams,
};
use umbel_storage::Ledger;

use super::{cluster::Cluster, disk::Disk, error::StartError, overload, settings};
use crate::config::Config;

/// Everything that serves devices.
pub(super) struct Engine {
    pub(super) broker: Arc<Broker>,
    pub(super) router: Arc<FleetRouter>,
    pub(super) sinks: SinkRunner,
    pub(super) history: LocalHistory,
    pub(super) media: LocalMedia,
    media_tasks: [TaskHandle; 2],
    core: umbel_engine::Engine,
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
        clock: &Arc<dyn Clock>,
        access: &Arc<AccessControl>,
    ) -> Result<Self, StartError> {
        let ledger = Arc::clone(&disk.shards) as Arc<dyn Ledger>;
        let settings = EngineConfig {
            broker: settings::broker(config),
            fleet: settings::fleet(config),
        };
        let core =
            umbel_engine::Engine::new(settings, ledger, &cluster.nodes, cluster.transport(), clock)
                .await?;
        let broker = Arc::clone(&core.broker);
        let router = Arc::clone(&core.router);

        broker.require_lease(Arc::clone(access) as Arc<dyn broker::CatalogLease>);
        let authorizer = Arc::clone(access);
        broker.set_will_authorizer(Box::new(move |client, session| {
            authorizer.policy_of(client, session)
        }));
        let tokens = Arc::clone(access);
        broker.set_withdrawal_check(move |session| tokens.was_token_deleted(session));

        let clickhouse = config.clickhouse.as_deref();
        let history = LocalHistory::start(
            config.history.clone(),
            clickhouse.map(|settings| ClickHouse::start(settings, &cluster.nodes)),
            &config.node.data_dir,
            router.local(),
            clock,
        )
        .map_err(StartError::History)?;
        let shard_count = disk.shards.shards();
        let media = LocalMedia::start(
            settings::media(config),
            &router,
            shard_count,
            &cluster.nodes,
            clock,
        );
        let (media, media_tasks) = media.map_err(StartError::Media)?;

        let register_cache = || cluster.freshness.register_cache(Source::Catalog);
        let streams = streams::follow(&cluster.catalog, &router, register_cache());
        let kv = router.weak_kv();
        let sinks = SinkRunner::start(
            &settings::sinks(config),
            &cluster.catalog,
            &cluster.nodes,
            &broker,
            kv,
            clock,
            register_cache(),
        )
        .await;
        router.attach_sinks(Arc::clone(&sinks.sinks) as Arc<dyn SinkPort>);

        umbel_services::configurations::load_contracts(&cluster.catalog, router.local());
        router.local().expect_change_consumers();
        let handler = core.serve().await;
        cluster.fleet_handler = handler.map_err(|panic| StartError::Open(panic.to_string()))?;
        cluster.start_drainer(config, disk, &broker);

        Ok(Self {
            _load_shedding: overload::start(config.memory, &broker),
            broker,
            router,
            sinks,
            history,
            media,
            media_tasks,
            core,
            _streams: streams,
        })
    }

    /// Finishes in-flight work and stops.
    pub(super) async fn stop(self, timeout: Duration) {
        drop(self.media_tasks);
        let started_at = std::time::Instant::now();
        self.core.stop(timeout).await;
        self.sinks
            .stop(timeout.saturating_sub(started_at.elapsed()))
            .await;
        self.history.stop().await;
    }
}
