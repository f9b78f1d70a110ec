//! `umbel-edge run`: a client whose handlers are shell commands.

use std::{path::Path, time::Duration};

use tokio::signal::unix::{SignalKind, signal};

use super::{
    args::{Hooks, RunArgs, WhenFull},
    hook::Hook,
    log,
};
use crate::{Client, ClientBuilder, Error, Limits, Overflow, Result, folder::Folder};

const HEALTHY_FOR: Duration = Duration::from_secs(10);

pub(super) fn run(dir: &Path, asked: &RunArgs) -> Result<()> {
    let folder = Folder::new(dir);
    log::to_terminal_and_file(&folder);
    let failed = |error| Error::file(Path::new("signals"), error);
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_io().build().map_err(failed)?;
    let (mut terminate, mut interrupt) = {
        let _inside = runtime.enter();
        let listen = |kind| signal(kind).map_err(failed);
        (
            listen(SignalKind::terminate())?,
            listen(SignalKind::interrupt())?,
        )
    };
    let client = with_hooks(builder(dir, asked), &folder, &asked.hooks).start()?;
    let version = env!("CARGO_PKG_VERSION");
    tracing::info!(device = client.device_id(), version, "started");
    runtime.block_on(async {
        tokio::select! {
            _ = terminate.recv() => {},
            _ = interrupt.recv() => {},
        }
    });
    tracing::info!("stopping after running hooks finish");
    client.stop();
    Ok(())
}

fn builder(dir: &Path, asked: &RunArgs) -> ClientBuilder {
    let limits = Limits {
        max_bytes: asked.queue.size,
        max_age: Some(asked.queue.age),
        overflow: match asked.queue.overflow {
            WhenFull::DropOldest => Overflow::DropOldest,
            WhenFull::RefuseNew => Overflow::RefuseNew,
        },
        ..Limits::default()
    };
    let mut builder = Client::builder(dir)
        .limits(limits)
        .backoff(
            Duration::from_secs(1).min(asked.backoff_max),
            asked.backoff_max,
        )
        .configuration_shadow(&asked.config_shadow);
    if let Some(url) = &asked.place.server {
        builder = builder.server(url);
    }
    if let Some(address) = &asked.place.mqtt {
        builder = builder.mqtt(address);
    }
    if let Some(file) = &asked.place.ca {
        builder = builder.ca(file);
    }
    if let Some(secret) = asked.passphrase.secret() {
        builder = builder.secret(secret);
    }
    if asked.without_mqtt {
        builder = builder.without_mqtt();
    }
    builder
}

fn with_hooks(builder: ClientBuilder, folder: &Folder, hooks: &Hooks) -> ClientBuilder {
    let hook = |line: Option<&str>, timeout| Hook::new(line?, folder, timeout);
    let deadline = hooks.confirm_within;
    let healthy_for = hooks
        .healthy_for
        .unwrap_or_else(|| HEALTHY_FOR.min(deadline / 4));
    let mut builder = builder.confirm_within(deadline).healthy_for(healthy_for);
    // Kill a hanging hook before the client's timeout, so that it cannot overlap the rollback hook.
    if let Some(hook) = hook(hooks.on_config.as_deref(), deadline / 10 * 9) {
        builder = builder.on_configuration(move |configuration| hook.apply(configuration));
    }
    if let Some(hook) = hook(hooks.health_check.as_deref(), deadline / 2) {
        builder = builder.health_check(move || hook.check());
    }
    if let Some(hook) = hook(hooks.on_command.as_deref(), hooks.timeout) {
        builder = builder.on_command(move |command| hook.execute(command));
    }
    if let Some(hook) = hook(hooks.on_job.as_deref(), hooks.timeout) {
        builder = builder.on_job(move |job| hook.execute(job));
    }
    if let Some((version, install)) = hook(hooks.firmware_version.as_deref(), hooks.timeout)
        .zip(hook(hooks.on_firmware.as_deref(), hooks.timeout))
    {
        builder = builder.on_firmware(
            move || version.output(),
            move |firmware| install.install(firmware),
        );
    }
    if let Some(hook) = hook(hooks.on_interrupted.as_deref(), hooks.timeout) {
        builder = builder.on_interrupted(move |execution| hook.execute(execution));
    }
    if let Some(hook) = hook(hooks.on_delta.as_deref(), hooks.timeout) {
        builder = builder.on_delta(None, move |delta| hook.notify_delta(delta));
    }
    builder
}
