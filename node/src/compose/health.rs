//! Readiness checks and the Prometheus metrics page.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use metrics_exporter_prometheus::PrometheusHandle;
use tokio::sync::watch;
use umbel_actors::{
    ports::Clock as _,
    tasks::{Next, Task, TaskHandle},
};
use umbel_cluster::Shards;
use umbel_mqtt::broker::Broker;
use umbel_services::health::{Check, HealthProbes};
use umbel_storage::{
    log::{GroupLog, Log, LogError},
    state::State,
    store::StateStore,
};

use super::{disk::Disk, overload, process, readiness::Readiness, replica_check::ReplicaCheck};
use crate::{clock::SystemClock, config::Http, warnings};

/// Maximum time that readiness waits for the subscriptions of other nodes.
const ROUTES_TIMEOUT: Duration = Duration::from_secs(10);

/// Startup takes less than this in a healthy cluster.
const SLOW_START_THRESHOLD: Duration = Duration::from_secs(10);
/// Poll interval of the start-up check.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A node's readiness and metrics.
pub(super) struct Health {
    readiness: Readiness,
    pub(super) replica_check: ReplicaCheck,
    log: Arc<Log>,
    state: Arc<StateStore>,
    shards: Arc<Shards>,
    broker: Arc<Broker>,
    metrics: PrometheusHandle,
    stopping: watch::Sender<bool>,
    started_at: Instant,
    /// Every listener is open, and a new cluster had time to create its first user.
    is_started: AtomicBool,
    /// The address of the unauthenticated API, if it is exposed to the network.
    exposed_address: Option<SocketAddr>,
}

impl Health {
    pub(super) fn new(
        disk: &Disk,
        readiness: Readiness,
        broker: &Arc<Broker>,
        metrics: PrometheusHandle,
        http: Option<Http>,
    ) -> Arc<Self> {
        let exposed = http.filter(|http| http.open_to_network && !http.bind.ip().is_loopback());
        Arc::new(Self {
            readiness,
            replica_check: ReplicaCheck::default(),
            log: Arc::clone(&disk.log),
            state: Arc::clone(&disk.state),
            shards: Arc::clone(&disk.shards),
            is_started: AtomicBool::new(false),
            broker: Arc::clone(broker),
            metrics,
            stopping: watch::channel(false).0,
            started_at: Instant::now(),
            exposed_address: exposed.map(|http| http.bind),
        })
    }

    /// Logs a warning with the reasons if the node is slow to become ready, and logs again once it
    /// is.
    pub(super) fn log_slow_start(self: &Arc<Self>) -> TaskHandle {
        let health = Arc::clone(self);
        let mut has_warned = false;
        let task = Task::new("startup_check").every(POLL_INTERVAL);

        task.spawn_fn(move || {
            let failing = health.checks().into_iter().filter(|check| !check.ok);
            let reasons: Vec<_> = failing.map(|check| check.detail).collect();
            if reasons.is_empty() {
                if has_warned {
                    tracing::info!("ready to serve");
                }
                return Next::Stop;
            }
            if !has_warned && health.started_at.elapsed() > SLOW_START_THRESHOLD {
                let reasons = reasons.join("; ");
                tracing::warn!(
                    why = reasons,
                    "the node has started but is not ready to serve"
                );
                has_warned = true;
            }
            Next::Scheduled
        })
    }

    pub(super) fn probes(self: &Arc<Self>) -> HealthProbes {
        let health_for_checks = Arc::clone(self);
        let health_for_metrics = Arc::clone(self);
        let shedder = self.broker.shedder().clone();
        let control_plane = Arc::clone(&self.readiness.control_plane);
        HealthProbes {
            checks: Box::new(move || health_for_checks.checks()),
            warnings: Box::new(move || {
                let mut messages = warnings::certificate_warnings(SystemClock::start().wall());
                messages.extend(overload::warning(&shedder));
                messages.extend(warnings::mode_warning(&control_plane.map()));
                messages.extend(super::readiness::cut_link_warning(&control_plane.links()));
                messages
            }),
            metrics: Box::new(move || health_for_metrics.render()),
        }
    }

    pub(super) fn mark_started(&self) {
        self.is_started.store(true, Ordering::Release);
    }

    /// Fails readiness, so that load balancers route elsewhere, and ends open streams.
    pub(super) fn stop(&self) {
        self.stopping.send_replace(true);
    }

    /// Flushes the broker's deferred acknowledgments, so that those messages are not redelivered
    /// after a restart.
    pub(super) async fn finish(&self) {
        self.broker.finish().await;
    }

    /// Turns true when the node stops.
    pub(super) fn stopping(&self) -> watch::Receiver<bool> {
        self.stopping.subscribe()
    }

    /// Runs the named readiness checks.
    fn checks(&self) -> Vec<Check> {
        let damaged_shards = self.state.damaged();
        let write_admission = self.log.admit();
        let (owned_shards, rejecting_shards) = self.shards.count_owned_and_rejecting();
        let storage_detail = match &write_admission {
            Ok(()) if rejecting_shards > 0 => format!(
                "writes are refused for {rejecting_shards} of the {owned_shards} shards owned here: most of \
                 their replicas cannot write; `umbel ctl node list` shows whose disk is full"
            ),
            Ok(()) => "writes are accepted".to_owned(),
            Err(LogError::Full) => {
                format!("writes are refused: {}", self.log.space().status_message())
            },
            Err(error) => format!("writes are refused: {error}"),
        };

        let mut checks = self.readiness.checks();
        if !self.readiness.is_standalone {
            checks.extend([self.replica_check.check(), self.check_routes()]);
        }
        if !self.is_started.load(Ordering::Acquire) {
            checks.push(Check {
                name: "listeners",
                ok: false,
                detail: "the node is still starting".to_owned(),
            });
        }

        checks.push(Check {
            name: "storage",
            // If most of this node's shards reject writes, clients are better served by any other
            // node.
            ok: write_admission.is_ok() && rejecting_shards * 2 <= owned_shards,
            detail: storage_detail,
        });
        checks.push(Check {
            name: "state",
            // In a cluster, another replica serves the shard and repairs this one.
            ok: damaged_shards.is_empty() || !self.readiness.is_standalone,
            detail: match damaged_shards.first() {
                None => "no shard is damaged".to_owned(),
                Some(first) => {
                    format!("{} shards are damaged, first {first}", damaged_shards.len())
                },
            },
        });
        checks.extend(self.exposed_address.map(|address| Check {
            name: "open_to_network",
            // Only a warning: the node is still ready.
            ok: true,
            detail: format!(
                "any client that reaches {address} can read and change devices without authentication; use [api]"
            ),
        }));
        checks
    }

    /// Checks that remote subscriptions are known. Until then, a new node would forward every
    /// message to all nodes. Passes after a timeout, since any routes still missing belong to nodes
    /// or shards that are down.
    fn check_routes(&self) -> Check {
        let knows_routes = self.broker.knows_routes();
        Check {
            name: "routes",
            ok: knows_routes || self.started_at.elapsed() > ROUTES_TIMEOUT,
            detail: if knows_routes {
                "the subscriptions on other nodes are known".to_owned()
            } else {
                "not every node and shard has reported its subscriptions".to_owned()
            },
        }
    }

    /// The metrics, without the refresh in [`Self::render`], which visits every session.
    pub(super) fn metrics(&self) -> PrometheusHandle {
        self.metrics.clone()
    }

    /// Refreshes and renders the Prometheus metrics.
    pub(super) fn render(&self) -> String {
        self.broker.record_metrics();
        self.broker.shedder().record_metrics();
        self.readiness.record_metrics();
        process::record();
        self.metrics.render()
    }
}
