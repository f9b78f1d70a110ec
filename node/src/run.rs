//! Runs a command and returns its exit code: 0 success, 1 failure, 2 usage error, 3 node removed
//! from its cluster, 64 invalid configuration.

use std::{
    io,
    mem::ManuallyDrop,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use anyhow::Result;
use tokio::signal::unix::{SignalKind, signal};
use umbel_actors::ports::Clock as _;
use umbel_core::supervision::critical;
use umbel_ctl::{
    commands::{self, certificates::ca, provisioning::device},
    help,
    output::{enable_json_errors, error_chain, print_error, print_line},
    password,
};

use crate::{
    backup,
    cli::{
        Cli, ClusterCommand, Command, ConfigCommand, DevArgs, NodeArgs, RestoreArgs, UserCommand,
    },
    clock::SystemClock,
    compose::{Endpoints, Node},
    config::{self, Config, LoadedConfig, LogFormat},
    dev, init, maintenance, membership,
    ports_file::{ports_json, write_json},
    preflight::{self, PreflightError},
    private, recover,
    reload::{TlsWatcher, log_config_warnings, reload_on_sighup},
    shutdown::{Parent, ShutdownSignals},
    supervisor,
    systemd::{self, notify},
    telemetry, threads, warnings,
};

/// `EX_USAGE` of sysexits.h.
const USAGE: u8 = 64;
/// The node was removed from its cluster and must not be restarted.
pub(crate) const REMOVED: u8 = 3;
/// Printed by `umbel dev`, which the README starts with plain `cargo run`.
const UNOPTIMIZED: &str = "This is a debug build: it is slow, and unfit for benchmarks and production. \
                           For those, run `cargo build --release -p umbel-node`.";

/// How long the process waits at exit for blocking disk calls. The drain has already waited for those that matter.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Parses the command line and runs the command.
pub fn main() -> io::Result<ExitCode> {
    main_with(|_, _| ())
}

/// Like [`main`]. The command `node` also calls `on_ready` once the node serves.
///
/// Synchronous on purpose: the binary would otherwise compile every future again.
#[inline(never)]
pub fn main_with(on_ready: fn(&Config, &mut Node)) -> io::Result<ExitCode> {
    let cli = Cli::from_arguments();
    let runtime = threads::builder().build()?;
    let code = runtime.block_on(run(cli, on_ready));
    if WAS_INTERRUPTED.load(Ordering::Acquire) {
        // The tasks of an interrupted start would report their cancellation as damage.
        let _ends_with_the_process = ManuallyDrop::new(runtime);
    } else {
        runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    }
    Ok(code)
}

async fn run(cli: Cli, on_ready: fn(&Config, &mut Node)) -> ExitCode {
    if cfg!(debug_assertions) && matches!(cli.command, Command::Dev(_)) {
        drop(print_line(UNOPTIMIZED));
    }

    let result = match cli.command {
        Command::Ctl(args) => return commands::run(args).await,
        Command::Dev(args) if args.nodes > 1 => Box::pin(dev_cluster(&args)).await,
        Command::Dev(args) => return Box::pin(dev_node(args)).await,
        Command::Init(args) => Box::pin(init::run(&args)).await.and_then(print_line),
        Command::Node(args) => return Box::pin(node(args, on_ready)).await,
        Command::Cluster(args) => return Box::pin(cluster_command(args.command)).await,
        Command::Backup(args) => backup::run(&args).await,
        Command::Restore(args) => return Box::pin(restore(&args)).await,
        Command::Config(args) => return config_command(&args.command).await,
        Command::Completion { shell } => print_line(help::completion(shell, Cli::documented())),
        Command::Ca(args) => return ca::run(args).await,
        Command::Device(args) => return device::run(args).await,
        Command::Import(command) => return commands::import::run(command).await,
        Command::Token(args) => return commands::users::token(args).await,
        Command::User(args) => match args.command {
            UserCommand::Hash => password::read_and_hash().and_then(print_line),
            UserCommand::People(command) => {
                return commands::users::user(&args.client, command).await;
            },
        },
    };
    to_exit_code(result)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExitReason {
    Requested,
    Removed,
}

impl From<ExitReason> for ExitCode {
    fn from(reason: ExitReason) -> Self {
        match reason {
            ExitReason::Requested => Self::SUCCESS,
            ExitReason::Removed => Self::from(REMOVED),
        }
    }
}

fn to_exit_code(result: Result<()>) -> ExitCode {
    to_node_exit_code(result.map(|()| ExitReason::Requested))
}

fn to_node_exit_code(result: Result<ExitReason>) -> ExitCode {
    match result {
        Ok(reason) => reason.into(),
        Err(error) => {
            print_error(error_chain(&error));
            ExitCode::FAILURE
        },
    }
}

fn load(path: Option<&Path>) -> Result<LoadedConfig, ExitCode> {
    config::load(path, std::env::vars_os()).map_err(|error| {
        print_error(error);
        ExitCode::from(USAGE)
    })
}

/// Runs the preflight checks. Returns the configuration or the exit code.
fn run_preflight(path: Option<&Path>) -> Result<LoadedConfig, ExitCode> {
    preflight::load_and_check(path).map_err(|error| preflight_exit_code(&error))
}

fn preflight_exit_code(error: &PreflightError) -> ExitCode {
    print_error(error);
    if error.is_configuration() {
        ExitCode::from(USAGE)
    } else {
        ExitCode::FAILURE
    }
}

async fn config_command(command: &ConfigCommand) -> ExitCode {
    match command {
        ConfigCommand::Check { config } => {
            check(config.as_deref()).await.unwrap_or_else(|code| code)
        },
        ConfigCommand::Show { config, origin } => match load(config.as_deref()) {
            Err(code) => code,
            Ok(loaded) => to_exit_code(print_line(config::show(&loaded, *origin).trim_end())),
        },
        ConfigCommand::Reference => to_exit_code(print_line(config::reference().trim_end())),
    }
}

async fn check(path: Option<&Path>) -> Result<ExitCode, ExitCode> {
    let loaded = run_preflight(path)?;
    let to_do = preflight::check_environment(&loaded, path).await;
    for to_do in to_do.map_err(|error| preflight_exit_code(&error))? {
        print_error(format_args!("to do: {to_do}"));
    }
    for warning in warnings::collect_warnings(&loaded.config, SystemClock::start().wall()) {
        print_error(format_args!("warning: {warning}"));
    }
    Ok(ExitCode::SUCCESS)
}

/// Transfers files that root created to the owner of the data directory, even if the command
/// failed.
fn restore_ownership(config: &Config) {
    match private::chown_to_owner(&config.node.data_dir) {
        Ok(None) => {},
        Ok(Some(warning)) => print_error(warning),
        Err(error) => {
            print_error(format_args!(
                "the owner of the data folder does not get all files: {error}"
            ));
        },
    }
}

/// Enables human-readable warnings for commands that work directly on the data directory.
fn start_warning_log() {
    let log = config::Log {
        level: "warn".to_owned(),
        format: LogFormat::Human,
    };
    if let Err(error) = telemetry::start_log(&log) {
        print_error(error);
    }
}

async fn restore(args: &RestoreArgs) -> ExitCode {
    match load(Some(&args.config)) {
        Err(code) => code,
        Ok(loaded) => {
            start_warning_log();
            let result = backup::restore(args, &loaded.config).await;
            restore_ownership(&loaded.config);
            to_exit_code(result.and_then(print_line))
        },
    }
}

async fn cluster_command(command: ClusterCommand) -> ExitCode {
    let (ClusterCommand::Init { config }
    | ClusterCommand::Join { config, .. }
    | ClusterCommand::Recover { config, .. }) = &command;

    match load(Some(config)) {
        Err(code) => code,
        Ok(loaded) if loaded.config.node.is_drill => {
            print_error(
                "the data directory holds a restore drill, which cannot be part of a cluster: empty it first",
            );
            ExitCode::FAILURE
        },
        Ok(loaded) if loaded.config.cluster.link.is_none() => {
            print_error("cluster.bind is not set: other nodes could not reach this one");
            ExitCode::from(USAGE)
        },
        Ok(loaded) => {
            start_warning_log();
            let result = match &command {
                ClusterCommand::Init { .. } => membership::init(&loaded.config).await,
                ClusterCommand::Join { seed, token, .. } => {
                    membership::join(&loaded.config, seed, token).await
                },
                ClusterCommand::Recover {
                    other_nodes_are_lost,
                    ..
                } => recover::recover(&loaded.config, *other_nodes_are_lost).await,
            };
            restore_ownership(&loaded.config);
            to_exit_code(result.and_then(print_line))
        },
    }
}

async fn node(args: NodeArgs, on_ready: fn(&Config, &mut Node)) -> ExitCode {
    // Print fatal errors in the log's format.
    let preloaded = config::load(args.config.as_deref(), std::env::vars_os());
    let is_service = std::env::var_os("JOURNAL_STREAM").is_some();
    if preloaded
        .as_ref()
        .is_ok_and(|preloaded| match preloaded.config.log.format {
            LogFormat::Json => true,
            LogFormat::Auto => is_service,
            LogFormat::Human => false,
        })
    {
        enable_json_errors();
    }

    // Precedes the preflight checks, which reject an unfinished restore.
    if let (Ok(loaded), Some(file)) = (preloaded, &args.maintenance_file)
        && file.exists()
    {
        return to_exit_code(Box::pin(maintenance::wait(&loaded.config, file)).await);
    }

    match run_preflight(args.config.as_deref()) {
        Err(code) => code,
        Ok(loaded) => {
            let parent = Parent {
                is_watched: args.until_eof,
            };
            let path = args.config.as_deref();
            let notify_ready = |node: &mut Node| on_ready(&loaded.config, node);
            to_node_exit_code(
                serve(
                    &loaded.config,
                    path,
                    args.ports_file,
                    None,
                    parent,
                    notify_ready,
                )
                .await,
            )
        },
    }
}

/// A cluster of child processes.
async fn dev_cluster(args: &DevArgs) -> Result<()> {
    let files = dev::prepare(args)?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let shutdown = async {
        tokio::select! {
            _ = terminate.recv() => {},
            _ = interrupt.recv() => {},
        }
    };
    Box::pin(dev::cluster(args, &files, shutdown, |line| {
        drop(print_line(line));
    }))
    .await
}

async fn dev_node(args: DevArgs) -> ExitCode {
    let files = match dev::prepare(&args) {
        Ok(files) => files,
        Err(error) => return to_exit_code(Err(error)),
    };

    match load(Some(&files.config_file)) {
        Err(code) => code,
        Ok(loaded) => {
            let on_ready = |node: &mut Node| {
                let endpoints = node.endpoints();
                drop(print_line(dev::startup_banner(
                    &files,
                    endpoints,
                    args.devices,
                )));
                let ports = ports_json(endpoints, Some(&files.ca_file));
                files
                    .profiles
                    .startup_messages(&ports)
                    .for_each(|line| drop(print_line(line)));
                if let Some(http) = endpoints.http {
                    drop(print_line(dev::console::login_hint(
                        &files,
                        &files.config_file,
                        http,
                    )));
                }
                endpoints.listeners.get("mqtt").map(|broker| {
                    let print = |line: &str| drop(print_line(line));
                    dev::start_simulation(&files, args.devices, ports, vec![*broker], print)
                })
            };

            to_node_exit_code(
                serve(
                    &loaded.config,
                    Some(&files.config_file),
                    args.ports_file,
                    Some(&files),
                    Parent::default(),
                    on_ready,
                )
                .await
                .map_err(dev::with_hint),
            )
        },
    }
}

/// Set if a start was interrupted. Its tasks run until the process exits.
static WAS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Starts a node, announces its addresses and drains it on shutdown. The value that `on_ready`
/// returns is dropped before the drain.
async fn serve<T>(
    config: &Config,
    config_path: Option<&Path>,
    ports_file: Option<PathBuf>,
    dev_files: Option<&dev::Files>,
    parent: Parent,
    on_ready: impl FnOnce(&mut Node) -> T,
) -> Result<ExitReason> {
    telemetry::start_log(&config.log)?;
    supervisor::install();
    let metrics = telemetry::start_metrics()?;
    let mut shutdown = ShutdownSignals::register(parent)?;
    log_config_warnings(config);
    let has_other_owner = warn_of_owner(&config.node.data_dir);

    // Register early, so that a SIGHUP during start-up does not kill the process.
    let hangup = signal(SignalKind::hangup())?;
    let tls_watcher = TlsWatcher::new(config);
    // Never dropped: an interrupted start ends with the process, as in a crash, because closing
    // could hang on an unresponsive disk.
    let mut startup = ManuallyDrop::new(Box::pin(Node::start(config, metrics)));
    let mut node = tokio::select! {
        started = &mut *startup => started?,
        never = systemd::extend_start_timeout() => match never {},
        signal = shutdown.recv() => {
            tracing::info!(signal, "stopped during startup");
            WAS_INTERRUPTED.store(true, Ordering::Release);
            return Ok(ExitReason::Requested);
        },
    };

    announce(node.endpoints(), ports_file, dev_files).await?;
    notify(sd_notify::NotifyState::Status("serves"));
    notify(sd_notify::NotifyState::Ready);
    let ready_guard = on_ready(&mut node);

    let watchdog = systemd::watchdog();
    let reload_task = tokio::spawn(critical(
        "config_reload",
        reload_on_sighup(
            hangup,
            config_path.map(Path::to_owned),
            node.tls_listeners(),
        ),
    ));
    let tls_watch_task = tls_watcher.start(node.tls_listeners());

    let stop_cause = tokio::select! {
        signal = shutdown.recv() => Ok(signal),
        reported_by = node.removed() => Err(reported_by),
    };
    let exit_reason = match stop_cause {
        Ok(signal) => {
            tracing::info!(signal, "draining");
            ExitReason::Requested
        },
        Err(reported_by) => {
            tracing::error!(
                node = node.id(),
                said_by = reported_by,
                data_dir = %config.node.data_dir.display(),
                "this node was removed from the cluster and exits: to reuse the machine, empty the data directory and join \
                 with a new token"
            );
            ExitReason::Removed
        },
    };

    reload_task.abort();
    drop(tls_watch_task);
    systemd::stopping(config.node.drain);
    drop(ready_guard);
    node.shutdown(config.node.drain).await;
    drop(watchdog);
    if has_other_owner {
        restore_ownership(config);
    }
    tracing::info!("ended");
    Ok(exit_reason)
}

/// Warns and returns true if root runs the node in another user's directory.
fn warn_of_owner(data_dir: &Path) -> bool {
    let owner = private::non_root_owner(data_dir);
    if let Some(user) = owner {
        tracing::warn!(
            user,
            data_dir = %data_dir.display(),
            "running as root in another user's data directory: the node returns the files to that user when it stops; after a \
             crash, run `chown -R` before that user starts the node"
        );
    }
    owner.is_some()
}

/// Writes the ports file after applying the profiles of `umbel dev`, which scripts rely on.
async fn announce(
    endpoints: &Endpoints,
    ports_file: Option<PathBuf>,
    dev_files: Option<&dev::Files>,
) -> Result<()> {
    let mut ports = ports_json(endpoints, dev_files.map(|files| files.ca_file.as_path()));
    if let Some(files) = dev_files {
        Box::pin(files.profiles.apply(endpoints.http.as_slice())).await?;
        files.add_app_address(&mut ports);
    }
    ports_file.map_or(Ok(()), |path| write_json(&path, &ports))
}
