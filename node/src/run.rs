//! From the command line to an exit code: 0 well, 1 failed, 2 wrong usage, 3 the node was removed from its cluster, 64 the
//! configuration cannot be used.

use std::{
    io,
    mem::ManuallyDrop,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use anyhow::Result;
use tokio::signal::unix::{Signal, SignalKind, signal};
use umbel_actors::ports::Clock as _;
use umbel_ctl::{
    commands::{self, certificates::ca, provisioning::device},
    help,
    output::{complain, complain_in_json, error_chain, say},
    password,
};

use crate::{
    backup, cautions,
    cli::{
        Cli, ClusterCommand, Command, ConfigCommand, DevArgs, NodeArgs, RestoreArgs, UserCommand,
    },
    clock::SystemClock,
    compose::{Endpoints, Node, TlsListeners, count_reload},
    config::{self, Config, Loaded, LogFormat},
    dev, membership,
    ports_file::{ports_json, write_json},
    preflight::{self, Unfit},
    private, recover,
    systemd::{self, notify},
    telemetry, threads,
};

/// `EX_USAGE` of sysexits.h.
const USAGE: u8 = 64;
/// Nobody is to start this node again: it was removed from its cluster.
pub(crate) const REMOVED: u8 = 3;
/// Printed by `umbel dev`, which the README starts with plain `cargo run`.
const UNOPTIMIZED: &str = "This is a debug build: it is slow, and unfit for benchmarks and production. \
                           For those, run `cargo build --release -p umbel-node`.";

/// How long the process waits at exit for blocking disk calls. The drain has already waited for those that matter.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Parses the command line and runs the command.
///
/// Synchronous on purpose: the binary would otherwise compile every future again.
#[inline(never)]
pub fn main() -> io::Result<ExitCode> {
    let cli = Cli::from_arguments();
    let runtime = threads::builder().build()?;
    let code = runtime.block_on(run(cli));
    if WAS_INTERRUPTED.load(Ordering::Acquire) {
        // The tasks of an interrupted start would report their cancellation as damage.
        let _ends_with_the_process = ManuallyDrop::new(runtime);
    } else {
        runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    }
    Ok(code)
}

/// Runs one command.
async fn run(cli: Cli) -> ExitCode {
    if cfg!(debug_assertions) && matches!(cli.command, Command::Dev(_)) {
        drop(say(UNOPTIMIZED));
    }
    let done = match cli.command {
        Command::Ctl(args) => return commands::run(args).await,
        Command::Dev(args) if args.nodes > 1 => Box::pin(dev_cluster(&args)).await,
        Command::Dev(args) => return Box::pin(dev_node(args)).await,
        Command::Node(args) => return Box::pin(node(args)).await,
        Command::Cluster(args) => return Box::pin(cluster_command(args.command)).await,
        Command::Backup(args) => backup::save(&args).await.and_then(say),
        Command::Restore(args) => return Box::pin(restore(&args)).await,
        Command::Config(args) => return config_command(&args.command).await,
        Command::Completion { shell } => say(help::completion(shell, Cli::documented())),
        Command::Ca(args) => return ca::run(args).await,
        Command::Device(args) => return device::run(args).await,
        Command::Token(args) => return commands::users::token(args).await,
        Command::User(args) => match args.command {
            UserCommand::Hash => password::hash_typed().and_then(say),
            UserCommand::People(command) => {
                return commands::users::user(&args.asker, command).await;
            },
        },
    };
    conclude(done)
}

/// How a node came to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Asked,
    Removed,
}

impl From<End> for ExitCode {
    fn from(end: End) -> Self {
        match end {
            End::Asked => Self::SUCCESS,
            End::Removed => Self::from(REMOVED),
        }
    }
}

fn conclude(done: Result<()>) -> ExitCode {
    concluded(done.map(|()| End::Asked))
}

fn concluded(done: Result<End>) -> ExitCode {
    match done {
        Ok(end) => end.into(),
        Err(error) => {
            complain(error_chain(&error));
            ExitCode::FAILURE
        },
    }
}

fn load(path: Option<&Path>) -> Result<Loaded, ExitCode> {
    config::load(path, std::env::vars_os()).map_err(|error| {
        complain(error);
        ExitCode::from(USAGE)
    })
}

/// What a start would use, or the exit code that it would end with.
fn judge(path: Option<&Path>) -> Result<Loaded, ExitCode> {
    preflight::judge(path).map_err(|unfit| refused(&unfit))
}

fn refused(unfit: &Unfit) -> ExitCode {
    complain(unfit);
    if unfit.is_configuration() {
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
            Ok(loaded) => conclude(say(config::show(&loaded, *origin).trim_end())),
        },
        ConfigCommand::Reference => conclude(say(config::reference().trim_end())),
    }
}

async fn check(path: Option<&Path>) -> Result<ExitCode, ExitCode> {
    let loaded = judge(path)?;
    let to_do = preflight::foresee(&loaded, path).await;
    for to_do in to_do.map_err(|unfit| refused(&unfit))? {
        complain(format_args!("to do: {to_do}"));
    }
    for caution in cautions::of(&loaded.config, SystemClock::start().wall()) {
        complain(format_args!("warning: {caution}"));
    }
    Ok(ExitCode::SUCCESS)
}

/// Root made files in a data folder: they go to its owner, whatever came of the command.
fn hand_over(config: &Config) {
    match private::hand_over(&config.node.data_dir) {
        Ok(None) => {},
        Ok(Some(word)) => complain(word),
        Err(error) => {
            complain(format_args!(
                "the owner of the data folder does not get all files: {error}"
            ));
        },
    }
}

/// What goes wrong below a command that works on the data folder itself is told to whoever waits for it.
fn warn_in_words() {
    let log = config::Log {
        level: "warn".to_owned(),
        format: LogFormat::Human,
    };
    if let Err(error) = telemetry::start_log(&log) {
        complain(error);
    }
}

async fn restore(args: &RestoreArgs) -> ExitCode {
    match load(Some(&args.config)) {
        Err(code) => code,
        Ok(loaded) => {
            warn_in_words();
            let done = backup::restore(args, &loaded.config).await;
            hand_over(&loaded.config);
            conclude(done.and_then(say))
        },
    }
}

async fn cluster_command(command: ClusterCommand) -> ExitCode {
    let (ClusterCommand::Init { config }
    | ClusterCommand::Join { config, .. }
    | ClusterCommand::Recover { config, .. }) = &command;
    match load(Some(config)) {
        Err(code) => code,
        Ok(loaded) if loaded.config.cluster.link.is_none() => {
            complain("cluster.bind is not set: other nodes could not reach this one");
            ExitCode::from(USAGE)
        },
        Ok(loaded) => {
            warn_in_words();
            let done = match &command {
                ClusterCommand::Init { .. } => membership::init(&loaded.config).await,
                ClusterCommand::Join { seed, token, .. } => {
                    membership::join(&loaded.config, seed, token).await
                },
                ClusterCommand::Recover {
                    other_nodes_are_lost,
                    ..
                } => recover::recover(&loaded.config, *other_nodes_are_lost).await,
            };
            hand_over(&loaded.config);
            conclude(done.and_then(say))
        },
    }
}

async fn node(args: NodeArgs) -> ExitCode {
    // Whoever reads the log of the service reads its last words, too.
    let asked = config::load(args.config.as_deref(), std::env::vars_os());
    let is_service = std::env::var_os("JOURNAL_STREAM").is_some();
    if asked.is_ok_and(|asked| match asked.config.log.format {
        LogFormat::Json => true,
        LogFormat::Auto => is_service,
        LogFormat::Human => false,
    }) {
        complain_in_json();
    }
    match judge(args.config.as_deref()) {
        Err(code) => code,
        Ok(loaded) => {
            let parent = Parent {
                is_watched: args.until_eof,
            };
            let path = args.config.as_deref();
            concluded(serve(&loaded.config, path, args.ports_file, None, parent, |_| ()).await)
        },
    }
}

/// A cluster of child processes.
async fn dev_cluster(args: &DevArgs) -> Result<()> {
    let files = dev::prepare(args)?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let ended = async {
        tokio::select! {
            _ = terminate.recv() => {},
            _ = interrupt.recv() => {},
        }
    };
    Box::pin(dev::cluster(args, &files, ended, |line| drop(say(line)))).await
}

async fn dev_node(args: DevArgs) -> ExitCode {
    let files = match dev::prepare(&args) {
        Ok(files) => files,
        Err(error) => return conclude(Err(error)),
    };
    match load(Some(&files.config)) {
        Err(code) => code,
        Ok(loaded) => {
            let fleet = dev::Fleet::of(&args);
            let greet = |at: &Endpoints| {
                drop(say(dev::welcome(&files, at, args.devices)));
                let ports = ports_json(at, Some(&files.ca));
                files
                    .profiles
                    .welcome(&ports)
                    .for_each(|line| drop(say(line)));
                if let Some(http) = at.http {
                    drop(say(dev::console::invitation(&files, &files.config, http)));
                }
                at.listeners
                    .get("mqtt")
                    .map(|broker| fleet.start(at.http, vec![*broker], |line| drop(say(line))))
            };
            concluded(
                serve(
                    &loaded.config,
                    Some(&files.config),
                    args.ports_file,
                    Some(&files),
                    Parent::default(),
                    greet,
                )
                .await
                .map_err(dev::with_hint),
            )
        },
    }
}

/// The process that started this one, if this one is to end with it.
#[derive(Default)]
struct Parent {
    is_watched: bool,
}

impl Parent {
    /// Resolves when it closed our standard input, as its end does.
    async fn gone(&self) {
        if !self.is_watched {
            return std::future::pending().await;
        }
        let (done, ended) = tokio::sync::oneshot::channel();
        // A thread of its own: a read of standard input cannot be given up, and must not hold up the end.
        std::thread::spawn(move || {
            // Ended or broken: either way nobody is there any more.
            drop(io::copy(&mut io::stdin(), &mut io::sink()));
            done.send(()).unwrap_or_default();
        });
        drop(ended.await);
    }
}

/// What asks a node to end.
struct EndRequest {
    terminate: Signal,
    interrupt: Signal,
    parent: Parent,
}

impl EndRequest {
    fn heed(parent: Parent) -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            parent,
        })
    }

    /// Waits for it, and says what it was.
    async fn come(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
            () = self.parent.gone() => "end of input",
        }
    }
}

/// A start was interrupted, and goes on until the process ends.
static WAS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Starts a node, tells where it listens, and drains it when it is asked to end. What `ready` returns is dropped
/// before the drain.
async fn serve<T>(
    config: &Config,
    path: Option<&Path>,
    ports_file: Option<PathBuf>,
    dev: Option<&dev::Files>,
    parent: Parent,
    ready: impl FnOnce(&Endpoints) -> T,
) -> Result<End> {
    telemetry::start_log(&config.log)?;
    let metrics = telemetry::start_metrics()?;
    let mut end_request = EndRequest::heed(parent)?;
    warn_of_cautions(config);
    let is_of_another = warn_of_owner(&config.node.data_dir);
    // Until it serves there is nothing to reload, and nothing to die of either.
    let hangup = signal(SignalKind::hangup())?;
    // Never dropped: what a start has opened when it is interrupted ends with the process, as in a crash. A disk that does not
    // answer could not be closed.
    let mut starting = ManuallyDrop::new(Box::pin(Node::start(config, metrics)));
    let node = tokio::select! {
        started = &mut *starting => started?,
        never = systemd::ask_for_time() => match never {},
        signal = end_request.come() => {
            tracing::info!(signal, "stopped during startup");
            WAS_INTERRUPTED.store(true, Ordering::Release);
            return Ok(End::Asked);
        },
    };
    announce(node.endpoints(), ports_file, dev).await?;
    notify(sd_notify::NotifyState::Status("serves"));
    notify(sd_notify::NotifyState::Ready);
    let company = ready(node.endpoints());
    let watchdog = systemd::watchdog();
    let reloading = tokio::spawn(reload_when_asked(
        hangup,
        path.map(Path::to_owned),
        node.tls_listeners(),
    ));
    let asked = tokio::select! {
        signal = end_request.come() => Ok(signal),
        said_by = node.removed() => Err(said_by),
    };
    let end = match asked {
        Ok(signal) => {
            tracing::info!(signal, "draining");
            End::Asked
        },
        Err(said_by) => {
            tracing::error!(
                node = node.id(),
                said_by,
                data_dir = %config.node.data_dir.display(),
                "this node was removed from the cluster and exits: to reuse the machine, empty the data directory and join \
                 with a new token"
            );
            End::Removed
        },
    };
    reloading.abort();
    systemd::stopping(config.node.drain);
    drop(company);
    node.shutdown(config.node.drain).await;
    drop(watchdog);
    if is_of_another {
        hand_over(config);
    }
    tracing::info!("ended");
    Ok(end)
}

/// Whether root runs a node in somebody's folder.
fn warn_of_owner(data_dir: &Path) -> bool {
    let owner = private::owner_beside_root(data_dir);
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

fn warn_of_cautions(config: &Config) {
    for caution in cautions::of(config, SystemClock::start().wall()) {
        tracing::warn!("{caution}");
    }
}

/// Reads the certificates again whenever SIGHUP asks for it, from where the configuration file then says. What cannot be
/// used changes nothing, and everything else in the file waits for the next start.
async fn reload_when_asked(mut hangup: Signal, path: Option<PathBuf>, listeners: TlsListeners) {
    while hangup.recv().await.is_some() {
        let (path, listeners) = (path.clone(), listeners.clone());
        let renewed = tokio::task::spawn_blocking(move || -> Result<()> {
            let loaded = config::load(path.as_deref(), std::env::vars_os())?;
            listeners.reload(&loaded.config)?;
            warn_of_cautions(&loaded.config);
            Ok(())
        });
        let renewed = renewed.await.map_err(anyhow::Error::from).flatten();
        count_reload(renewed.is_ok());
        match renewed {
            Ok(()) => tracing::info!("certificates reloaded"),
            Err(error) => {
                let why = error_chain(&error);
                tracing::error!(
                    why,
                    "certificates not reloaded: the previous ones stay in use"
                );
            },
        }
    }
}

/// Whoever waits for the ports file finds the profiles of `umbel dev` applied.
async fn announce(
    at: &Endpoints,
    ports_file: Option<PathBuf>,
    dev: Option<&dev::Files>,
) -> Result<()> {
    if let Some(files) = dev {
        Box::pin(files.profiles.apply(at.http.as_slice())).await?;
    }
    let ports = ports_json(at, dev.map(|files| files.ca.as_path()));
    ports_file.map_or(Ok(()), |path| write_json(&path, &ports))
}
