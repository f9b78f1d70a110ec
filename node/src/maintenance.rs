//! Maintenance mode: keeps a container running without its node, so that offline commands can use
//! the data directory.

use std::{env, os::unix::process::CommandExt as _, path::Path, process::Command, time::Duration};

use anyhow::{Context as _, Result};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::sleep,
};
use umbel_http::WaitingFor;

use crate::{
    compose::WaitingServers,
    config::Config,
    datadir,
    shutdown::{Parent, ShutdownSignals},
    telemetry,
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Answers probes while `file` exists or a command uses the data directory. Then restarts the
/// program, because the configuration and the data may have changed. Returns at a shutdown signal.
pub(crate) async fn wait(config: &Config, file: &Path) -> Result<()> {
    telemetry::start_log(&config.log)?;
    let mut shutdown = ShutdownSignals::register(Parent::default())?;
    // Without a handler, `systemctl reload` would end the process.
    let _hangup = signal(SignalKind::hangup())?;
    // Linux no longer reports this path after an upgrade has replaced the file.
    let program = env::current_exe()?;

    let metrics = telemetry::start_metrics()?;
    let reason = format!("it is in maintenance mode while {} exists", file.display());
    tracing::warn!(why = reason, "the node does not start yet");
    let servers = WaitingServers::start(
        config,
        WaitingFor::Maintenance,
        move || reason.clone(),
        &metrics,
    )?;

    while file.exists() || datadir::is_in_use(&config.node.data_dir) {
        tokio::select! {
            _ = shutdown.recv() => return Ok(()),
            () = sleep(POLL_INTERVAL) => {},
        }
    }

    servers.stop().await;
    let error = Command::new(program).args(env::args_os().skip(1)).exec();
    Err(error).context("cannot restart after the maintenance")
}
