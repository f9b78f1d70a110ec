//! What goes on behind the edges: is the node ready, and the page Prometheus reads.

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

use super::{disk::Disk, process, readiness::Readiness};
use crate::{cautions, clock::SystemClock, config::Http};

/// How long a start waits to hear what the sessions of other nodes want.
const ROUTES_WITHIN: Duration = Duration::from_secs(10);

/// How long a start takes in a cluster that is well.
const READY_WITHIN: Duration = Duration::from_secs(10);
/// How often it is looked whether it is over.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Readiness and numbers of a node.
pub(super) struct Health {
    readiness: Readiness,
    log: Arc<Log>,
    state: Arc<StateStore>,
    shards: Arc<Shards>,
    broker: Arc<Broker>,
    metrics: PrometheusHandle,
    stopping: watch::Sender<bool>,
    started: Instant,
    /// Every listener is open.
    is_listening: AtomicBool,
    /// Where everybody comes in without saying who they are.
    open_to: Option<SocketAddr>,
}

impl Health {
    pub(super) fn new(
        disk: &Disk,
        readiness: Readiness,
        broker: &Arc<Broker>,
        metrics: PrometheusHandle,
        http: Option<Http>,
    ) -> Arc<Self> {
        let open = http.filter(|http| http.open_to_network && !http.bind.ip().is_loopback());
        Arc::new(Self {
            readiness,
            log: Arc::clone(&disk.log),
            state: Arc::clone(&disk.state),
            shards: Arc::clone(&disk.shards),
            is_listening: AtomicBool::new(false),
            broker: Arc::clone(broker),
            metrics,
            stopping: watch::channel(false).0,
            started: Instant::now(),
            open_to: open.map(|http| http.bind),
        })
    }

    /// Says in the log that a node which was started does not serve, and why, and when it does.
    pub(super) fn tell_when_it_serves(self: &Arc<Self>) -> TaskHandle {
        let health = Arc::clone(self);
        let mut is_told = false;
        let task = Task::new("startup_check").every(LOOK_EVERY);
        task.spawn_fn(move || {
            let failing = health.checks().into_iter().filter(|check| !check.ok);
            let why: Vec<_> = failing.map(|check| check.detail).collect();
            if why.is_empty() {
                if is_told {
                    tracing::info!("ready to serve");
                }
                return Next::Stop;
            }
            if !is_told && health.started.elapsed() > READY_WITHIN {
                let why = why.join("; ");
                tracing::warn!(why, "the node has started but is not ready to serve");
                is_told = true;
            }
            Next::Scheduled
        })
    }

    pub(super) fn probes(self: &Arc<Self>) -> HealthProbes {
        let (checks, metrics) = (Arc::clone(self), Arc::clone(self));
        HealthProbes {
            checks: Box::new(move || checks.checks()),
            warnings: Box::new(|| cautions::of_certificates(SystemClock::start().wall())),
            metrics: Box::new(move || metrics.render()),
        }
    }

    /// Clients can connect from here on.
    pub(super) fn listening(&self) {
        self.is_listening.store(true, Ordering::Release);
    }

    /// Not ready from here on, so that load balancers look elsewhere; streams end.
    pub(super) fn stop(&self) {
        self.stopping.send_replace(true);
    }

    /// Work the broker put off: what clients acknowledged is not sent again after the next start.
    pub(super) async fn finish(&self) {
        self.broker.finish().await;
    }

    /// Turns true when the node stops.
    pub(super) fn stopping(&self) -> watch::Receiver<bool> {
        self.stopping.subscribe()
    }

    /// What has to hold for the node to serve, each by name.
    fn checks(&self) -> Vec<Check> {
        let damaged = self.state.damaged();
        let admitted = self.log.admit();
        let (owned, refusing) = self.shards.refusing();
        let space = match &admitted {
            Ok(()) if refusing > 0 => format!(
                "writes are refused for {refusing} of the {owned} shards owned here: most of \
                 their replicas cannot write; `umbel ctl nodes` shows whose disk is full"
            ),
            Ok(()) => "writes are accepted".to_owned(),
            Err(LogError::Full) => format!("writes are refused: {}", self.log.space().told()),
            Err(refusal) => format!("writes are refused: {refusal}"),
        };
        let mut checks = self.readiness.checks();
        if !self.readiness.is_alone {
            checks.push(self.routes());
        }
        if !self.is_listening.load(Ordering::Acquire) {
            checks.push(Check {
                name: "listeners",
                ok: false,
                detail: "not every listener is open yet".to_owned(),
            });
        }
        checks.push(Check {
            name: "storage",
            // A node that refuses most of what it owns is of less use to clients than any other.
            ok: admitted.is_ok() && refusing * 2 <= owned,
            detail: space,
        });
        checks.push(Check {
            name: "state",
            // With other nodes another copy serves, and this one is mended from it.
            ok: damaged.is_empty() || !self.readiness.is_alone,
            detail: match damaged.first() {
                None => "no shard is damaged".to_owned(),
                Some(first) => format!("{} shards are damaged, first {first}", damaged.len()),
            },
        });
        checks.extend(self.open_to.map(|address| Check {
            name: "open_to_network",
            // A caution: the node serves all the same.
            ok: true,
            detail: format!(
                "any client that reaches {address} can read and change devices without authentication; use [api]"
            ),
        }));
        checks
    }

    /// A node that was just started does not know yet who wants what, and would send every message everywhere. After a
    /// while it has to do: what is not known then is of nodes or shards that are down.
    fn routes(&self) -> Check {
        let knows = self.broker.knows_routes();
        Check {
            name: "routes",
            ok: knows || self.started.elapsed() > ROUTES_WITHIN,
            detail: if knows {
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

    /// The page that Prometheus reads.
    pub(super) fn render(&self) -> String {
        self.broker.record_metrics();
        self.readiness.record();
        process::record();
        self.metrics.render()
    }
}
