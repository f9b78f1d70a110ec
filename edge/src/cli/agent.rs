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

pub(super) fn run(dir: &Path, args: &RunArgs) -> Result<()> {
    let folder = Folder::new(dir);
    log::to_terminal_and_file(&folder);

    let signal_error = |error| Error::file(Path::new("signals"), error);
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_io().build().map_err(signal_error)?;
    let (mut terminate, mut interrupt) = {
        let _guard = runtime.enter();
        let listen = |kind| signal(kind).map_err(signal_error);
        (
            listen(SignalKind::terminate())?,
            listen(SignalKind::interrupt())?,
        )
    };

    let client = with_hooks(builder(dir, args), &folder, &args.hooks).start()?;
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

fn builder(dir: &Path, args: &RunArgs) -> ClientBuilder {
    let limits = Limits {
        max_bytes: args.queue.size,
        max_age: Some(args.queue.age),
        overflow: match args.queue.overflow {
            WhenFull::DropOldest => Overflow::DropOldest,
            WhenFull::RefuseNew => Overflow::RefuseNew,
        },
        ..Limits::default()
    };

    let mut builder = Client::builder(dir)
        .limits(limits)
        .backoff(
            Duration::from_secs(1).min(args.backoff_max),
            args.backoff_max,
        )
        .configuration_shadow(&args.config_shadow);

    if let Some(url) = &args.place.server {
        builder = builder.server(url);
    }
    if let Some(address) = &args.place.mqtt {
        builder = builder.mqtt(address);
    }
    if let Some(file) = &args.place.ca {
        builder = builder.ca(file);
    }
    if let Some(secret) = args.passphrase.secret() {
        builder = builder.secret(secret);
    }
    if args.without_mqtt {
        builder = builder.without_mqtt();
    }

    builder
}

fn with_hooks(builder: ClientBuilder, folder: &Folder, hooks: &Hooks) -> ClientBuilder {
    let hook = |command_line: Option<&str>, timeout| Hook::new(command_line?, folder, timeout);
    let confirm_timeout = hooks.confirm_within;
    let healthy_for = hooks
        .healthy_for
        .unwrap_or_else(|| HEALTHY_FOR.min(confirm_timeout / 4));
    let mut builder = builder
        .confirm_within(confirm_timeout)
        .healthy_for(healthy_for);

    // Kill a hanging hook before the client's timeout, so that it cannot overlap the rollback hook.
    if let Some(hook) = hook(hooks.on_config.as_deref(), confirm_timeout / 10 * 9) {
        builder = builder.on_configuration(move |configuration| hook.apply(configuration));
    }
    if let Some(hook) = hook(hooks.health_check.as_deref(), confirm_timeout / 2) {
        builder = builder.health_check(move || hook.check());
    }

    if let Some(hook) = hook(hooks.on_command.as_deref(), hooks.timeout) {
        builder = builder.on_command(move |command| hook.execute(command));
    }
    if let Some(hook) = hook(hooks.on_job.as_deref(), hooks.timeout) {
        builder = builder.on_job(move |job| hook.execute(job));
    }

    if let Some((version_hook, install_hook)) =
        hook(hooks.firmware_version.as_deref(), hooks.timeout)
            .zip(hook(hooks.on_firmware.as_deref(), hooks.timeout))
    {
        builder = builder.on_firmware(
            move || version_hook.output(),
            move |firmware| install_hook.install(firmware),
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
