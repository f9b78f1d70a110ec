//! Fleet and broker, which know each other.

use std::{sync::Arc, time::Duration};

use tokio_util::task::AbortOnDropHandle;
use umbel_actors::{
    FleetRouter, LocalFleet, Rounds, Running, Timing,
    ports::{Clock, Outbox},
};
use umbel_cluster::meta::Source;
use umbel_core::{device, stream::SinkPort};
use umbel_mqtt::broker::{self, Broker};
use umbel_storage::Ledger;

use super::{cluster::Cluster, disk::Disk, error::StartError, streams};
use crate::{
    config::{Admission, Config},
    configurations,
    history::LocalHistory,
    identity::{self, AccessControl},
    media::LocalMedia,
    sinks,
};

/// Everything that serves devices.
pub(super) struct Services {
    pub(super) broker: Arc<Broker>,
    /// The broker reaches the fleets through this as long as the node is there.
    pub(super) router: Arc<FleetRouter>,
    pub(super) sinks: sinks::Running,
    pub(super) history: LocalHistory,
    pub(super) media: LocalMedia,
    media_rounds: AbortOnDropHandle<()>,
    rounds: Rounds,
    running: Running,
    _streams: AbortOnDropHandle<()>,
}

impl Services {
    /// Starts fleet and broker, and takes up what was stored: at once in a cluster of one, and else shard by shard,
    /// whenever one comes.
    pub(super) async fn start(
        config: &Config,
        disk: &Disk,
        cluster: &mut Cluster,
        (clock, access): (&Arc<dyn Clock>, &Arc<AccessControl>),
    ) -> Result<Self, StartError> {
        let ledger = Arc::clone(&disk.shards) as Arc<dyn Ledger>;
        let broker = cluster.broker(broker_config(config), &ledger, clock);
        broker.require(Arc::clone(access) as Arc<dyn broker::CatalogLease>);
        let judge = Arc::clone(access);
        broker.judge_wills_by(Box::new(move |client, session| {
            judge.policy_of(client, session)
        }));
        let outbox = Arc::clone(&broker) as Arc<dyn Outbox>;
        let nodes = Arc::clone(&cluster.nodes);
        let (settings, time) = (fleet_config(config), Arc::clone(clock));
        let (fleet, running) = LocalFleet::start(settings, ledger, nodes, outbox, time).await?;
        let history = LocalHistory::start(config, &fleet, clock).map_err(StartError::History)?;
        let (router, rounds) = FleetRouter::start(fleet, cluster.fleets(), Timing::default());
        let shards = disk.shards.shards();
        let media = LocalMedia::start(config, (&router, shards), &cluster.nodes, clock);
        let (media, media_rounds) = media.map_err(StartError::Media)?;
        let router = Arc::new(router);
        let cache = || cluster.freshness.cache(Source::Catalog);
        let streams = streams::follow(&cluster.catalog, &router, cache());
        broker.attach(Arc::new(Arc::downgrade(&router)));
        let known = (&cluster.catalog, &cluster.nodes);
        let sinks = sinks::Running::start(config, known, &broker, clock, cache()).await;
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

fn fleet_config(config: &Config) -> umbel_actors::Config {
    let mut rules = device::Rules {
        grace: config.actors.reconnect_grace,
        forget_unproven: config.devices.forget_unproven_after,
        heartbeats: config.devices.heartbeats.clone(),
        shadow_fields: config.devices.shadow_fields.clone(),
        ..Default::default()
    };
    rules.admission = match config.devices.admission {
        Admission::Open => device::Admission::Open,
        Admission::Listed => device::Admission::Listed,
    };
    rules.proofs = identity::proofs(config);
    rules.shadow.document_bytes = config.shadows.max_document_size;
    rules.shadow.depth = config.shadows.max_depth;
    rules.configuration = configurations::terms(config);
    umbel_actors::Config {
        configurations_per_second: config.configurations.devices_per_second,
        sleep_after: config.actors.sleep_after.unwrap_or_default(),
        awake_max: config.actors.awake_max,
        events: config.events.limits,
        named_shadows_max: config.quotas.named_shadows,
        audit_kept: config.audit.keep,
        rules,
        ..Default::default()
    }
}

fn broker_config(config: &Config) -> broker::Config {
    let mqtt = &config.mqtt;
    broker::Config {
        session_expiry_max: mqtt.session_expiry_max,
        keep_alive_max: mqtt.keep_alive_max,
        receive_maximum: mqtt.receive_maximum,
        packet_bytes_max: mqtt.max_packet_size,
        topic_alias_max: mqtt.topic_alias_maximum,
        subscriptions_max: mqtt.subscriptions_max,
        sessions_max: mqtt.sessions_max,
        topics: umbel_core::topic::Limits {
            bytes_max: mqtt.topic_bytes_max,
            levels_max: mqtt.topic_levels_max,
        },
        queue_messages_max: mqtt.queue_messages_max,
        queue_bytes_max: mqtt.queue_bytes_max,
        stored_messages_max: mqtt.queue_messages_max as u64,
        stored_bytes_max: mqtt.queue_bytes_max as u64,
        retained_messages_max: mqtt.retained_messages_max,
        retained_bytes_max: mqtt.retained_bytes_max as u64,
        retained_messages_per_client: config.quotas.retained_messages,
        delta_on_subscribe: config.shadows.delta_on_subscribe,
        retained_bytes_per_client: config.quotas.retained_bytes,
        ..Default::default()
    }
}
