//! Reloads the TLS files on SIGHUP, and when their contents change. A failed reload changes nothing.

use std::{
    fs,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    path::PathBuf,
};

use anyhow::Result;
use tokio::{signal::unix::Signal, task::spawn_blocking};
use umbel_actors::{
    ports::Clock as _,
    tasks::{Next, Task, TaskHandle},
};
use umbel_ctl::output::error_chain;

use crate::{
    clock::SystemClock,
    compose::{TlsListeners, count_reload},
    config::{self, Config},
    warnings,
};

pub(crate) fn log_config_warnings(config: &Config) {
    for warning in warnings::collect_warnings(config, SystemClock::start().wall()) {
        tracing::warn!("{warning}");
    }
}

/// Uses the paths in the current configuration file. Other settings need a restart.
pub(crate) async fn reload_on_sighup(
    mut hangup: Signal,
    path: Option<PathBuf>,
    listeners: TlsListeners,
) {
    while hangup.recv().await.is_some() {
        let path = path.clone();
        let listeners = listeners.clone();
        let result = spawn_blocking(move || {
            let loaded = config::load(path.as_deref(), std::env::vars_os())?;
            reload(&listeners, &loaded.config)
        });
        report(&result.await.map_err(anyhow::Error::from).flatten());
    }
}

/// Polls the contents of the files, because Kubernetes and certbot replace symbolic links to them.
#[derive(Clone, Copy)]
pub(crate) struct TlsWatcher {
    /// The fingerprint at the last poll.
    polled_fingerprint: u64,
    /// The fingerprint at the last reload, successful or not.
    reloaded_fingerprint: u64,
}

impl TlsWatcher {
    /// Call this before the listeners read the files, so that no change is missed.
    pub(crate) fn new(config: &Config) -> Self {
        let polled_fingerprint = fingerprint(config);
        Self {
            polled_fingerprint,
            reloaded_fingerprint: polled_fingerprint,
        }
    }

    /// Returns `None` if there is nothing to watch.
    pub(crate) fn start(self, listeners: TlsListeners) -> Option<TaskHandle> {
        let config = listeners.config();
        config.tls_files().next()?;
        let task = Task::new("tls_reload").every(config.tls_reload_interval?);
        Some(task.spawn((self, listeners), |(watcher, listeners)| {
            let previous = *watcher;
            let listeners = listeners.clone();
            Box::pin(async move {
                *watcher = spawn_blocking(move || previous.poll(&listeners)).await?;
                Ok(Next::Scheduled)
            })
        }))
    }

    fn poll(mut self, listeners: &TlsListeners) -> Self {
        let config = listeners.config();
        let current = fingerprint(&config);
        // Two polls must agree. A half-written list of CAs is valid, and would disconnect devices.
        if current == self.polled_fingerprint && current != self.reloaded_fingerprint {
            self.reloaded_fingerprint = current;
            report(&reload(listeners, &config));
        }
        self.polled_fingerprint = current;
        self
    }
}

fn fingerprint(config: &Config) -> u64 {
    let mut hasher = DefaultHasher::new();
    for path in config.tls_files() {
        fs::read(path).ok().hash(&mut hasher);
    }
    hasher.finish()
}

fn reload(listeners: &TlsListeners, config: &Config) -> Result<()> {
    config.check_tls_files()?;
    listeners.reload(config)?;
    log_config_warnings(config);
    Ok(())
}

fn report(result: &Result<()>) {
    count_reload(result.is_ok());
    match result {
        Ok(()) => tracing::info!("certificates reloaded"),
        Err(error) => {
            let reason = error_chain(error);
            tracing::error!(
                why = reason,
                "certificates not reloaded: the previous ones stay in use"
            );
        },
    }
}
