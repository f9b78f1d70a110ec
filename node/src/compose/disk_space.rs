//! Waits for free disk space at startup. Probes are answered meanwhile, because a silent node would
//! look dead and be restarted.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use metrics_exporter_prometheus::PrometheusHandle;
use sd_notify::NotifyState;
use umbel_http::WaitingFor;
use umbel_storage::space::{DiskSpace, WritePurpose};

use super::{error::StartError, waiting::WaitingServers};
use crate::{config::Config, systemd::notify};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const LOG_INTERVAL: Duration = Duration::from_secs(30);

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

    let shared_space = Arc::clone(space);
    let reason = move || shared_space.status_message();
    let servers = WaitingServers::start(config, WaitingFor::DiskSpace, reason, metrics)?;

    let mut logged_at: Option<Instant> = None;
    while !space.admits(WritePurpose::Maintenance) {
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            logged_at = Some(Instant::now());
            let message = space.status_message();
            tracing::error!(
                why = message,
                "the node does not start yet: it is waiting for free disk space"
            );
        }
        notify(NotifyState::Status("waiting for free disk space"));
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    servers.stop().await;
    Ok(())
}
