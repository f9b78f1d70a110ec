//! A start waits for room on its disk. Meanwhile it says so to whoever asks: one that is mute looks dead, and is started again.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use metrics_exporter_prometheus::PrometheusHandle;
use sd_notify::NotifyState;
use umbel_http::{
    server::{Role, Server},
    waiting_router,
};
use umbel_storage::space::{Purpose, Space};

use super::{edges, error::StartError, process};
use crate::{config::Config, systemd::notify};

/// How often a node that waits for room looks, and how often it says so.
const LOOK_EVERY: Duration = Duration::from_millis(250);
const TELL_EVERY: Duration = Duration::from_secs(30);
/// How long somebody may still read an answer while the node goes on.
const GRACE: Duration = Duration::from_secs(1);

/// Waits until there is room to open the stores: opening writes, and a store that is full half-way looks damaged.
pub(super) async fn wait(
    space: &Arc<Space>,
    config: &Config,
    metrics: &PrometheusHandle,
) -> Result<(), StartError> {
    if space.admits(Purpose::Upkeep) {
        return Ok(());
    }
    let probes = answer_probes(space, config, metrics.clone()).await?;
    let mut told_at: Option<Instant> = None;
    while !space.admits(Purpose::Upkeep) {
        if told_at.is_none_or(|at| at.elapsed() >= TELL_EVERY) {
            told_at = Some(Instant::now());
            let why = space.told();
            tracing::error!(
                why,
                "the node does not start yet: it waiting for free disk space"
            );
        }
        notify(NotifyState::Status("waiting for free disk space"));
        tokio::time::sleep(LOOK_EVERY).await;
    }
    for probes in probes {
        // The port is needed for the whole API.
        probes.shutdown(GRACE).await;
    }
    Ok(())
}

async fn answer_probes(
    space: &Arc<Space>,
    config: &Config,
    metrics: PrometheusHandle,
) -> Result<Vec<Server>, StartError> {
    let limits = umbel_http::Limits::default();
    let limits = config
        .http
        .map_or_else(|| limits.clone(), |http| edges::api_limits(http, &limits));
    let space = Arc::clone(space);
    let router = waiting_router(
        move || format!("the node does not start yet: {}", space.told()),
        move || {
            process::record();
            metrics.render()
        },
        &limits,
    );
    let http = config.http.map(|http| (http.bind, Role::Api));
    let monitoring = config.monitoring.map(|bind| (bind, Role::Monitoring));
    let mut servers = Vec::new();
    for (bind, role) in http.into_iter().chain(monitoring) {
        servers.push(edges::serve(bind, router.clone(), role, None, &limits).await?);
    }
    Ok(servers)
}
