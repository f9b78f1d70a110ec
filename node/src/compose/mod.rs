//! Composition root: assembles storage, shards, fleet, broker and listeners into a node. Startup
//! proceeds from storage outward, and shutdown in reverse.

mod bootstrap;
mod cgroup;
mod cluster;
mod compaction;
mod disk;
mod disk_space;
mod edges;
mod endpoints;
mod engine;
mod error;
mod health;
mod lease_guard;
mod link;
mod open_files;
mod overload;
mod process;
mod raft_runtime;
mod readiness;
mod replica_check;
mod sampler;
mod settings;
mod sys_topics;
mod tls;
mod trust;
mod waiting;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use metrics_exporter_prometheus::PrometheusHandle;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;
use umbel_actors::{ports::Clock, tasks::TaskHandle};
use umbel_cluster::link::Transport;
use umbel_core::ids::NodeId;
use umbel_mqtt::{admission::BrokerAdmission, listener::Listeners};
use umbel_services::{
    Dependencies, Services, alerts,
    cameras::telegram,
    certificates::revocations,
    cluster::ClusterService,
    configurations,
    identity::{AccessControl, RevocationList},
    provisioning, rollouts, sites,
    users::{self, Gatekeeper, UserService},
};
use umbel_storage::Ledger;

use self::{
    cluster::Cluster,
    disk::{Disk, DiskFullPolicy, LocalIdentity, Stores},
    edges::{Backends, NodeListeners},
    engine::Engine,
    health::Health,
    link::Link,
    raft_runtime::RaftRuntime,
};
use crate::{clock::SystemClock, config::Config, datadir, membership, renewal, warnings};

pub(crate) use self::{
    disk::OfflineStore,
    open_files::mqtt_descriptors,
    process::memory_limit_bytes,
    tls::{TlsListeners, count_reload},
    waiting::WaitingServers,
};
pub use self::{endpoints::Endpoints, error::StartError};

/// Fraction of the drain timeout used to disconnect clients. The rest is for their sessions and
/// storage.
const DISCONNECT_FRACTION: f64 = 0.5;

/// Time limit for transferring shard ownership at shutdown. An election is not much slower.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for saving latest values at shutdown, both before and after that transfer.
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for sinks and rules to confirm their changes at shutdown. The next owner repeats the rest.
const CHANGE_DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for the next owners to recover their shards at shutdown, and to query the published wills.
const WILL_DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

fn log_ready(node: NodeId, shards: u16, started_at: Instant) {
    let took_ms = u64::try_from(started_at.elapsed().as_millis()).unwrap_or(u64::MAX);
    let version = env!("CARGO_PKG_VERSION");
    tracing::info!(node = node.0, shards, version, took_ms, "ready");
}

fn block_outbound_in_drill(config: &Config) {
    if config.node.is_drill {
        umbel_web::outbound::block();
        tracing::warn!("restore drill: this node runs alone and contacts no outside system");
    }
}

/// A running node.
pub struct Node {
    disk: Disk,
    cluster: Cluster,
    engine: Engine,
    listeners: NodeListeners,
    health: Arc<Health>,
    services: Arc<Services>,
    /// Background tasks for users, policies, certificates, configurations, rollouts, alerts, sites
    /// and startup readiness.
    _tasks: Vec<TaskHandle>,
    _bootstrap: AbortOnDropHandle<()>,
    /// Dropped last. `None` on a standalone node.
    _raft_runtime: Option<RaftRuntime>,
}

impl Node {
    /// Starts the node. All ports are listening when this returns.
    pub async fn start(config: &Config, metrics: PrometheusHandle) -> Result<Self, StartError> {
        describe_metrics();
        block_outbound_in_drill(config);
        crate::threads::set_batching_delay(config.node.batching_delay);

        let started_at = Instant::now();
        let system_clock = Arc::new(SystemClock::start());
        let clock = Arc::clone(&system_clock) as Arc<dyn Clock>;
        let (access, passwords) = trust::build_access_control(config, &clock);
        let (disk, mut cluster, raft_runtime, probe_servers) =
            open_disk_and_join(config, &system_clock, &metrics).await?;
        trust::load_users_and_policies(&cluster, &access).await;
        access.set_revocation_list(Arc::clone(&cluster.revocations) as Arc<dyn RevocationList>);

        let engine = Engine::start(config, &disk, &mut cluster, &clock, &access).await?;
        access.set_registry(Arc::new(Arc::downgrade(&engine.router)));
        let readiness = cluster.readiness(disk.shards.shards());
        let health = Health::new(&disk, readiness, &engine.broker, metrics, config.http);

        let cluster_service = cluster.start_service(config, &disk, &engine, &clock, &access);
        start_statistics(config, &health, &cluster_service);
        let dependencies = Dependencies {
            cluster: cluster_service,
            fleet: engine.router.as_ref().clone(),
            catalog: Arc::clone(&cluster.catalog),
            revocations: Arc::clone(&cluster.revocations),
            passwords,
            health: health.probes(),
        };
        let services = Services::new(settings::services(config, cluster.nodes.me()), dependencies);
        services.feed.load_recent(&config.node.data_dir).await;

        let user_settings = settings::users(config);
        let users = UserService::new(&user_settings, &services.catalog, &cluster.freshness);
        let users = Arc::new(users);
        let backends = Backends {
            services: Arc::clone(&services),
            gatekeeper: Arc::clone(&users) as Arc<dyn Gatekeeper>,
            stopping: health.stopping(),
        };

        let message_tasks = start_message_tasks(&services, &cluster);
        probe_servers.stop().await;
        let mut listeners = match NodeListeners::start(config, &backends) {
            Ok(listeners) => listeners,
            Err(error) => {
                let abort = abort_startup(&health, engine, cluster, disk, config.node.drain);
                Box::pin(abort).await;
                return Err(error);
            },
        };
        listeners.add_cluster_endpoints(cluster.addresses());

        let mut tasks = start_tasks(
            &services,
            &access,
            &cluster,
            &engine,
            &listeners,
            system_clock,
        );
        let signers = &services.issuer.signers;
        tasks.extend(message_tasks);
        tasks.extend(start_storage_tasks(config, &services, &disk, &cluster));
        let bootstrap =
            users::bootstrap(&user_settings, &users, signers, cluster.starts_alone()).await;
        health.mark_started();
        tasks.push(Arc::clone(&services.sites).start(listeners.endpoints().api));
        tasks.push(health.log_slow_start());
        let data_dir = &config.node.data_dir;
        tasks.push(health.replica_check.start(&services.cluster, data_dir));

        log_ready(cluster.nodes.me(), disk.shards.shards(), started_at);
        Ok(Self {
            disk,
            cluster,
            engine,
            listeners,
            health,
            services,
            _tasks: tasks,
            _bootstrap: bootstrap,
            _raft_runtime: raft_runtime,
        })
    }

    /// Returns the bound addresses.
    pub fn endpoints(&self) -> &Endpoints {
        self.listeners.endpoints()
    }

    pub fn mqtt_listeners(&mut self) -> &mut Listeners<BrokerAdmission> {
        &mut self.listeners.mqtt
    }

    /// Waits until the cluster has removed this node, and returns the source of that information.
    pub async fn removed(&self) -> String {
        self.cluster.wait_for_removal().await
    }

    pub fn id(&self) -> u64 {
        self.cluster.nodes.me().0
    }

    /// Returns the TLS listeners, for reloading certificates at run time.
    pub(crate) fn tls_listeners(&self) -> TlsListeners {
        self.listeners.tls_listeners().clone()
    }

    /// Shuts down gracefully: fails readiness, stops accepting, disconnects clients, finishes
    /// in-flight work and closes storage.
    pub async fn shutdown(self, timeout: Duration) {
        let started_at = Instant::now();
        self.health.stop();
        self.listeners
            .drain(timeout.mul_f64(DISCONNECT_FRACTION), timeout)
            .await;

        // Save while this node still owns its shards: if all nodes stop, there is no next owner.
        let router = Arc::clone(&self.engine.router);
        let save_latest_values = || {
            router.save_latest_values(
                SAVE_TIMEOUT.min(timeout.saturating_sub(started_at.elapsed()) / 3),
            )
        };
        save_latest_values().await;

        let save_timeout = SAVE_TIMEOUT.min(timeout.saturating_sub(started_at.elapsed()) / 3);
        let save_events = Box::pin(self.services.feed.save_recent());
        if tokio::time::timeout(save_timeout, save_events)
            .await
            .is_err()
        {
            tracing::warn!("timed out saving recent events: event streams will report a gap");
        }
        drop(self.services);

        let remaining = timeout.saturating_sub(started_at.elapsed());
        router
            .local()
            .drain_changes(CHANGE_DRAIN_TIMEOUT.min(remaining / 3))
            .await;

        // Transfer ownership before stopping the actors, so that no request waits for an election.
        let remaining = timeout.saturating_sub(started_at.elapsed());
        self.cluster
            .hand_over(&self.disk, HANDOVER_TIMEOUT.min(remaining))
            .await;
        // Reports from other nodes kept arriving until the shards moved.
        save_latest_values().await;

        let will_timeout = WILL_DRAIN_TIMEOUT.min(timeout.saturating_sub(started_at.elapsed()) / 3);
        if !router.local().drain_wills(will_timeout).await {
            tracing::warn!(
                "timed out waiting for the next shard owners: they may repeat some wills"
            );
        }
        drop(router);

        self.engine
            .stop(timeout.saturating_sub(started_at.elapsed()))
            .await;
        // A stalled disk must not block shutdown. A message may then be delivered twice, which QoS
        // 1 allows.
        let remaining = timeout.saturating_sub(started_at.elapsed());
        if tokio::time::timeout(remaining, self.health.finish())
            .await
            .is_err()
        {
            tracing::warn!(
                "timed out saving the latest acknowledgments: some messages may be redelivered after the next start"
            );
        }
        self.cluster.leave().await;
        self.disk.close().await;
    }
}

/// Starts the background tasks of the services.
fn start_tasks(
    services: &Services,
    access: &Arc<AccessControl>,
    cluster: &Cluster,
    engine: &Engine,
    listeners: &NodeListeners,
    clock: Arc<dyn Clock>,
) -> Vec<TaskHandle> {
    let tls_listeners = listeners.tls_listeners().clone();
    let signers = &services.issuer.signers;
    let endpoints = listeners.endpoints();
    let mut tasks = vec![
        trust::follow(
            access,
            cluster,
            &engine.broker,
            signers,
            tls_listeners.clone(),
        ),
        renewal::start(signers, tls_listeners.clone(), cluster.catalog.watch()),
        revocations::spawn_enforcer(
            access,
            &cluster.revocations,
            &cluster.freshness,
            &engine.broker,
            Box::new(move || tls_listeners.reauthorize()),
        ),
    ];

    tasks.extend(revocations::start_maintenance(
        access,
        &services.certificates,
    ));
    tasks.extend(umbel_services::identity::start_rechecks(&services.cluster));
    tasks.extend(configurations::spawn_tasks(
        &cluster.catalog,
        engine.router.local(),
    ));
    tasks.extend(rollouts::start(
        &cluster.catalog,
        &engine.router,
        services,
        clock,
    ));

    tasks.extend(services.cluster.start_handover_tasks());
    tasks.extend(services.cluster.start_history_archive());
    tasks.push(services.history.load_restore_gaps());
    tasks.push(services.history.erasures.start());
    tasks.push(services.history.publish_local_data());
    tasks.extend(services.history.load_cluster_identity());
    tasks.extend(services.history.start_clickhouse_maintenance());
    tasks.push(umbel_services::artifacts::start(&services.cluster));
    tasks.push(services.alerts.start(endpoints.api, endpoints.http));
    tasks
}

/// Starts the tasks that must run before the first client connects.
fn start_message_tasks(services: &Arc<Services>, cluster: &Cluster) -> [TaskHandle; 3] {
    let tasks = [
        telegram::start(Arc::clone(services)),
        umbel_services::authorizers::start(services),
        umbel_services::rules::spawn_reload(
            services,
            cluster
                .freshness
                .register_cache(umbel_cluster::meta::Source::Catalog),
        ),
    ];
    umbel_services::changes::attach_consumers(services, Arc::clone(&cluster.freshness));
    tasks
}

/// Starts the tasks that read this node's metrics periodically.
fn start_statistics(config: &Config, health: &Arc<Health>, cluster: &ClusterService) {
    sys_topics::start(health, &cluster.0.broker, config.mqtt.sys_interval);
    sampler::start(cluster, health.metrics(), config);
}

fn start_storage_tasks(
    config: &Config,
    services: &Services,
    disk: &Disk,
    cluster: &Cluster,
) -> Vec<TaskHandle> {
    let erasures = &services.history.erasures;
    let scrub = erasures.start_scrub(config.scrub_interval, config.changes.retention);
    let backups = services.cluster.start_backups(config.backup.as_deref());
    let state = [
        disk.start_format_upgrade(&cluster.nodes),
        compaction::start(disk),
    ];
    scrub.into_iter().chain(backups).chain(state).collect()
}

/// Stops a partially started node after a listener failed to open.
async fn abort_startup(
    health: &Health,
    engine: Engine,
    cluster: Cluster,
    disk: Disk,
    timeout: Duration,
) {
    health.stop();
    engine.stop(timeout).await;
    cluster.leave().await;
    disk.close().await;
}

/// Opens storage and joins the cluster, if there is one. Raft and the cluster link get their own
/// runtime.
async fn open_disk_and_join(
    config: &Config,
    clock: &Arc<SystemClock>,
    metrics: &PrometheusHandle,
) -> Result<(Disk, Cluster, Option<RaftRuntime>, WaitingServers), StartError> {
    datadir::check_complete(&config.node.data_dir)?;
    Box::pin(bootstrap::ensure_identity(config, clock.as_ref(), metrics)).await?;

    let identity = membership::identity(config).map_err(StartError::Member)?;
    let local_identity = LocalIdentity::new(config, identity.as_ref());
    let mut stores = Stores::open(
        config,
        local_identity.shard_count,
        DiskFullPolicy::Wait(metrics),
    )
    .await?;
    let probe_servers = std::mem::take(&mut stores.probe_servers);
    let Some(identity) = identity else {
        let disk = Disk::start(config, local_identity, stores, None).await?;
        let cluster = Cluster::standalone(
            local_identity,
            &disk,
            &(Arc::clone(clock) as Arc<dyn Clock>),
        )?;
        return Ok((disk, cluster, None, probe_servers));
    };

    lease_guard::wait(&config.node.data_dir, config.cluster.election_max).await?;
    let raft_runtime = RaftRuntime::start().map_err(StartError::Runtime)?;
    let main_runtime = Handle::current();
    let link = raft_runtime
        .run(Box::pin(Link::start(
            config,
            identity,
            stores.boot,
            main_runtime,
        )))
        .await?;
    let transport = Arc::clone(&link.transport) as Arc<dyn Transport>;
    let disk = raft_runtime
        .run(Box::pin(Disk::start(
            config,
            local_identity,
            stores,
            Some(transport),
        )))
        .await?;
    let cluster = raft_runtime.call(|| Cluster::join(config, link, &disk, clock))?;
    Ok((disk, cluster, Some(raft_runtime), probe_servers))
}

fn describe_metrics() {
    process::describe();
    overload::describe();
    readiness::describe();
    revocations::describe();
    tls::describe();
    alerts::describe();
    sites::describe();
    umbel_services::backup::describe();
    warnings::describe();
    provisioning::describe();
    umbel_storage::metrics::describe();
    umbel_cluster::metrics::describe();
    umbel_actors::metrics::describe();
    umbel_history::metrics::describe();
    umbel_media::metrics::describe();
    umbel_mqtt::metrics::describe();
    umbel_mqtt::broker::metrics::describe();
    umbel_http::metrics::describe();
    umbel_sinks::metrics::describe();
}
