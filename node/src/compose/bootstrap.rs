//! Gives a node without data its cluster identity, if it has a bootstrap secret. Health probes are
//! answered meanwhile, because the wait for other nodes has no time limit.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::Result;
use metrics_exporter_prometheus::PrometheusHandle;
use parking_lot::Mutex;
use sd_notify::NotifyState;
use umbel_actors::ports::Clock;
use umbel_cluster::meta::{Bootstrap, BootstrapConfig, ClusterIdentity};
use umbel_core::ids::NodeId;
use umbel_http::WaitingFor;

use super::{error::StartError, waiting::WaitingServers};
use crate::{
    config::{Config, Link},
    datadir::DataDir,
    membership,
    systemd::notify,
};

/// Interval at which an unchanged reason is logged again.
const LOG_INTERVAL: Duration = Duration::from_secs(30);
/// Minimum interval between log lines. Reasons alternate when several members reject the node.
const LOG_INTERVAL_MIN: Duration = Duration::from_secs(2);

/// The reason for the wait, and the last log line about it.
struct WaitStatus {
    reason: String,
    last_logged: Option<(Instant, String)>,
}

impl WaitStatus {
    fn update(&mut self, reason: String) {
        let is_due = self.last_logged.as_ref().is_none_or(|(at, logged_reason)| {
            at.elapsed()
                >= if *logged_reason == reason {
                    LOG_INTERVAL
                } else {
                    LOG_INTERVAL_MIN
                }
        });
        if is_due {
            tracing::warn!(
                why = reason,
                "the node does not start yet: it is waiting for its cluster"
            );
            notify(NotifyState::Status("waiting for its cluster"));
            self.last_logged = Some((Instant::now(), reason.clone()));
        }
        self.reason = reason;
    }
}

/// Waits until this node has joined or founded a cluster. Returns at once if it has data or no
/// bootstrap secret.
pub(super) async fn ensure_identity(
    config: &Config,
    clock: &dyn Clock,
    metrics: &PrometheusHandle,
) -> Result<(), StartError> {
    let Some((link, settings)) = membership::pending_bootstrap(config) else {
        return Ok(());
    };
    let _lock = DataDir::open(&config.node.data_dir)?;

    let status = Arc::new(Mutex::new(WaitStatus {
        reason: "looking for the seeds".to_owned(),
        last_logged: None,
    }));
    let shared_status = Arc::clone(&status);
    let reason = move || shared_status.lock().reason.clone();
    let servers = WaitingServers::start(config, WaitingFor::Cluster, reason, metrics)?;

    let on_wait = |reason: String| status.lock().update(reason);
    let result = join_or_found(config, link, settings, clock, &on_wait).await;
    servers.stop().await;
    result.map_err(|error| StartError::Member(format!("{error:#}")))
}

async fn join_or_found(
    config: &Config,
    link: &Link,
    settings: &BootstrapConfig,
    clock: &dyn Clock,
    on_wait: &(dyn Fn(String) + Sync),
) -> Result<()> {
    let data_dir = &config.node.data_dir;
    membership::wait_until_resolved(link).await;
    let bootstrap = Bootstrap {
        config: settings,
        data_dir,
        bind: link.bind,
        seeds: &link.seeds,
        profile: membership::profile(config, link).await?,
        on_wait,
    };

    if let Some(identity) = Box::pin(bootstrap.run(clock.wall())).await? {
        tracing::info!(cluster = %identity.cluster, node = identity.node.0, "joined the cluster");
    } else {
        let node = NodeId(membership::DEFAULT_NODE_ID);
        let identity = ClusterIdentity::init(data_dir, node, config.cluster.shards, clock.wall())?;
        tracing::info!(cluster = %identity.cluster, "founded a new cluster");
    }
    Ok(())
}
