//! The nouns and global options of `umbel ctl`.

use std::{
    convert::Infallible,
    ffi::OsString,
    fmt::Display,
    io::{Read, stdin},
    path::PathBuf,
    str::FromStr,
    time::Duration,
};

use clap::{Args, Subcommand, ValueEnum};
use umbel_core::{json::Json, text};

use super::{
    alerts::{AlertArgs, ChannelCommand},
    artifacts::ArtifactCommand,
    audit::AuditFilter,
    catalog::{ResourceCommand, Verb},
    certificates::CertificateCommand,
    changes::ChangeArgs,
    client::read_json,
    clients::ClientCommand,
    cluster::{ClusterCommand, NodeCommand, ShardCommand},
    configurations::ConfigurationCommand,
    connection::{Connection, GLOBAL_OPTIONS},
    controllers::ControllerCommand,
    customers::CustomerCommand,
    devices::args::DeviceArgs,
    diagnostics::TraceArgs,
    events::EventArgs,
    failure::CommandError,
    history::HistoryCommand,
    legacy::Legacy,
    lists::EnrollmentArgs,
    profiles::ProfileCommand,
    provisioning::ProvisioningCommand,
    rollouts::{CommandArgs, RolloutCommand},
    rules::RuleCommand,
    shadows::ShadowCommand,
    shared_subscriptions::PoolCommand,
    sinks::SinkCommand,
    sites::SiteArgs,
    streams::StreamCommand,
};

/// Inspect and manage a running node through its API.
///
/// Exit codes: 0 success; 1 failure; 2 usage error; 3 not found, or not in the expected state.
#[derive(Clone, Debug, Args)]
pub struct CtlArgs {
    /// Connection and output options.
    #[command(flatten)]
    pub client: ClientArgs,
    /// Disable colored output.
    #[arg(
        long,
        global = true, help_heading = GLOBAL_OPTIONS, display_order = 100,
        env = "NO_COLOR",
        hide_env_values = true,
        num_args = 0..=1,
        default_missing_value = "1",
        hide_possible_values = true
    )]
    pub no_color: Option<OsString>,
    /// Do not ask before a bulk action. Commands ask only on a terminal, and never if their output is captured, JSON or YAML.
    #[arg(
        short, long, global = true, help_heading = GLOBAL_OPTIONS, display_order = 100,
        env = "UMBEL_YES",
        hide_env_values = true,
        value_parser = clap::builder::FalseyValueParser::new()
    )]
    pub yes: bool,
    /// Subcommand to run.
    #[command(subcommand)]
    pub command: Command,
}

/// Connection and output options.
#[derive(Clone, Debug, Args)]
pub struct ClientArgs {
    /// Server address and credentials.
    #[command(flatten)]
    pub connection: Connection,
    /// Output format.
    #[arg(short, long, global = true, help_heading = GLOBAL_OPTIONS, display_order = 100, value_enum, default_value_t = Output::Table)]
    pub output: Output,
}

/// Arguments of `umbel ctl login`.
#[derive(Clone, Debug, Args)]
pub struct Login {
    /// API URL of a node: `https://HOST:8444`.
    pub url: String,
    /// Name of the saved context. Default: the host and port.
    pub name: Option<String>,
    /// User name. The password is read from standard input. To log in with an API token, use --token instead.
    #[arg(long)]
    pub user: Option<String>,
}

/// Output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Human-readable table.
    #[default]
    Table,
    /// JSON as returned by the API.
    Json,
    /// The same data as YAML.
    Yaml,
}

/// Subcommands of `umbel ctl`.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Show the health of the node and its cluster. Exits with code 1 only if this node is not ready.
    Status,
    /// Log in with a password or an API token. Later commands use the saved login.
    Login(Login),
    /// End the current login session.
    Logout,
    /// List the saved contexts (servers), or switch to one.
    Context {
        /// Context to switch to. `local` is the node on this machine.
        name: Option<String>,
    },
    /// List, create, edit and delete devices.
    Device(Box<DeviceArgs>),
    /// Read and write shadows.
    #[command(subcommand)]
    Shadow(ShadowCommand),
    /// Show the changes of shadows, presence and the registry, with their authors.
    Changes(ChangeArgs),
    /// Inspect and disconnect MQTT clients.
    #[command(subcommand)]
    Client(ClientCommand),
    /// Manage worker pools: shared subscriptions and their queues.
    #[command(subcommand)]
    Pool(PoolCommand),
    /// Trace a device's MQTT activity live. Shows connections, subscriptions, messages and rejections.
    Trace(TraceArgs),
    /// Manage sites, the places that have devices.
    #[command(subcommand)]
    Site(SiteCommand),
    /// Manage device groups.
    #[command(subcommand)]
    Group(Verb),
    /// Manage the owners and guests of devices, and issue claim codes.
    #[command(subcommand)]
    Customer(CustomerCommand),
    /// Send commands to devices.
    #[command(name = "command")]
    Send(CommandArgs),
    /// Manage versioned device configurations.
    #[command(subcommand)]
    Configuration(ConfigurationCommand),
    /// Create, monitor and control staged rollouts.
    #[command(subcommand)]
    Rollout(RolloutCommand),
    /// Manage streams, which decode telemetry.
    #[command(subcommand)]
    Stream(StreamCommand),
    /// Manage sinks, which forward data to other systems.
    #[command(subcommand)]
    Sink(SinkCommand),
    /// Manage rules, which route messages with SQL.
    #[command(subcommand)]
    Rule(RuleCommand),
    /// Manage artifacts, which are firmware files.
    #[command(subcommand)]
    Artifact(ArtifactCommand),
    /// Manage authorizers, which are external services that authenticate clients.
    #[command(subcommand)]
    Authorizer(Verb),
    /// List, download and delete device events.
    #[command(alias = "events")]
    Event(EventArgs),
    /// Manage profiles, the adapters for third-party devices.
    #[command(subcommand)]
    Profile(ProfileCommand),
    /// Manage F2 controller metadata. It names the sensor on each pin, and how to decode its frames.
    #[command(subcommand, alias = "controllers")]
    Controller(ControllerCommand),
    /// Manage enrollment lists, such as faces or badges.
    #[command(aliases = ["enrollments", "enrolments"])]
    Enrollment(EnrollmentArgs),
    /// Metric history, timelines and presence history.
    #[command(flatten)]
    History(HistoryCommand),
    /// List, acknowledge and silence alerts.
    #[command(alias = "alerts")]
    Alert(AlertArgs),
    /// Manage alert rules.
    #[command(subcommand)]
    AlertRule(Verb),
    /// Manage and test notification channels.
    #[command(subcommand)]
    Channel(ChannelCommand),
    /// Issue, inspect and revoke device certificates.
    #[command(subcommand)]
    Certificate(CertificateCommand),
    /// Manage MQTT access policies.
    #[command(subcommand)]
    Policy(Verb),
    /// Show the provisioning log, or test a template.
    #[command(subcommand)]
    Provisioning(ProvisioningCommand),
    /// Show the audit log. It lists changes and denied requests, newest first.
    Audit(AuditFilter),
    /// Manage resources of any kind, such as types and roles.
    #[command(subcommand)]
    Resource(ResourceCommand),
    /// Create or update resources from files. Other resources are not changed. Idempotent.
    Apply(Files),
    /// Show what `apply` would change. Exits with code 3 if there are differences.
    Diff(Files),
    /// List, drain and remove nodes.
    #[command(subcommand)]
    Node(NodeCommand),
    /// List shards and transfer their ownership.
    #[command(subcommand)]
    Shard(ShardCommand),
    /// Create join tokens, rebalance connections and change cluster settings.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Link edge sites that run their own cluster.
    #[command(alias = "sites")]
    SiteLink(SiteArgs),
    /// Spellings of earlier releases.
    #[command(flatten)]
    Legacy(Legacy),
}

impl Command {
    /// Whether `--watch` is set.
    pub(super) const fn is_watched(&self) -> bool {
        if let Self::Node(NodeCommand::List(nodes)) | Self::Legacy(Legacy::Nodes(nodes)) = self {
            return nodes.watch;
        }
        matches!(self, Self::Shard(ShardCommand::List(shards)) | Self::Legacy(Legacy::Shards(shards)) if shards.watch)
    }
}

/// Subcommands of `umbel ctl site`.
#[derive(Clone, Debug, Subcommand)]
pub enum SiteCommand {
    #[command(flatten)]
    Resource(Verb),
    /// List the zones of a site with their device counts.
    Zones {
        /// Site name.
        site: String,
    },
}

/// Files that contain resources.
#[derive(Clone, Debug, Args)]
pub struct Files {
    /// A YAML, JSON or TOML file with one or more documents, a directory of such files, or - for standard input. Can be repeated.
    #[arg(short = 'f', long = "file", value_name = "FILE", required = true, num_args = 1..)]
    pub files: Vec<PathBuf>,
}

/// Delay before a node that is down is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplaceAfter {
    /// Only an operator replaces nodes.
    Never,
    /// Replace automatically after this time.
    Span(Duration),
}

/// Source of the JSON for a shadow section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JsonSource {
    /// The argument itself.
    Json(String),
    File(PathBuf),
    /// Standard input.
    Input,
}

impl FromStr for JsonSource {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        Ok(match text.strip_prefix('@') {
            Some(path) => Self::File(PathBuf::from(path)),
            None if text == "-" => Self::Input,
            None => Self::Json(text.to_owned()),
        })
    }
}

pub(super) fn span(text: &str) -> Result<Duration, String> {
    umbel_core::time::parse_span(text)
        .filter(|span| !span.is_zero())
        .ok_or_else(|| "write 10m, 1h or 1d".to_owned())
}

pub(super) fn replace_after(text: &str) -> Result<ReplaceAfter, String> {
    if text == "never" {
        return Ok(ReplaceAfter::Never);
    }
    let delay = umbel_core::time::parse_span(text).ok_or("write 10m, 6h, 2d or never")?;
    Ok(ReplaceAfter::Span(delay))
}

pub(super) fn limit(text: &str) -> Result<usize, String> {
    text.parse()
        .ok()
        .filter(|limit| *limit > 0)
        .ok_or_else(|| "must be 1 or more".to_owned())
}

pub(super) fn assignment(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

impl JsonSource {
    /// Reads the JSON object from the argument, a file or standard input.
    pub(super) fn read(&self, section: &str) -> Result<Json, CommandError> {
        let usage_error = |source: &dyn Display, error: &dyn Display| {
            CommandError::Usage(format!("{source}: {error}"))
        };

        let bytes = match self {
            Self::Json(text) => text.clone().into_bytes(),
            Self::File(path) => {
                std::fs::read(path).map_err(|error| usage_error(&path.display(), &error))?
            },
            Self::Input => {
                let mut bytes = Vec::new();
                let result = stdin().read_to_end(&mut bytes);
                result.map_err(|error| usage_error(&"standard input", &error))?;
                bytes
            },
        };

        let text =
            text::decode(&bytes).map_err(|error| usage_error(&format!("--{section}"), &error))?;
        match read_json(text.as_bytes()) {
            Ok(value @ (Json::Object(_) | Json::Null)) => Ok(value),
            Ok(_) => Err(CommandError::Usage(format!(
                "--{section} must be a JSON object or null"
            ))),
            Err(error) => Err(CommandError::Usage(format!("--{section}: {error}"))),
        }
    }
}
