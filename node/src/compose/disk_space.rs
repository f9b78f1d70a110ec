//! Waits for free disk space at startup. Probes are answered meanwhile, because a silent node would
//! look dead and be restarted.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use metrics_exporter_prometheus::PrometheusHandle;
use sd_notify::NotifyState;
use umbel_http::{
    server::{ListenerRole, Server},
    waiting_router,
};
use umbel_storage::space::{DiskSpace, WritePurpose};

use super::{edges, error::StartError, process};
use crate::{config::Config, systemd::notify};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const LOG_INTERVAL: Duration = Duration::from_secs(30);
/// Grace period for probe requests in flight when startup resumes.
const GRACE: Duration = Duration::from_secs(1);

/// Waits for enough free space to open the stores. Opening writes to disk, and a store that runs
/// out of space midway looks corrupt.
pub(super) async fn wait(
    space: &Arc<DiskSpace>,
    config: &Config,
    metrics: &PrometheusHandle,
) -> Result<(), StartError> {
    if space.admits(WritePurpose::Maintenance) {
        return Ok(());
    }
    let probes = answer_probes(space, config, metrics.clone()).await?;
    let mut logged_at: Option<Instant> = None;
    while !space.admits(WritePurpose::Maintenance) {
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            logged_at = Some(Instant::now());
            let why = space.status_message();
            tracing::error!(
                why,
                "the node does not start yet: it is waiting for free disk space"
            );
        }
        notify(NotifyState::Status("waiting for free disk space"));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    for probes in probes {
        // Free the port for the full API.
        probes.shutdown(GRACE).await;
    }
    Ok(())
}

async fn answer_probes(
    space: &Arc<DiskSpace>,
    config: &Config,
    metrics: PrometheusHandle,
) -> Result<Vec<Server>, StartError> {
    let limits = umbel_http::Limits::default();
    let limits = config
        .http
        .map_or_else(|| limits.clone(), |http| edges::api_limits(http, &limits));
    let space = Arc::clone(space);
    let router = waiting_router(
        move || format!("the node does not start yet: {}", space.status_message()),
        move || {
            process::record();
            metrics.render()
        },
        &limits,
    );
    let http = config.http.map(|http| (http.bind, ListenerRole::Api));
    let monitoring = config
        .monitoring
        .map(|bind| (bind, ListenerRole::Monitoring));
    let mut servers = Vec::new();
    for (bind, role) in http.into_iter().chain(monitoring) {
        servers.push(edges::serve(bind, router.clone(), role, None, &limits).await?);
    }
    Ok(servers)
}
