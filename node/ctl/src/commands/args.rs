//! What can be asked.

use std::{convert::Infallible, ffi::OsString, path::PathBuf, str::FromStr, time::Duration};

use clap::{Args, Subcommand, ValueEnum};

use super::{
    alerts::AlertCommand,
    audit::AuditFilter,
    certificates::{CertificateCommand, CertificateFilter},
    config::ConfigArgs,
    controllers::ControllerCommand,
    history::HistoryCommand,
    list_sync::EnrollmentArgs,
    profiles::ProfileCommand,
    provisioning::ProvisioningCommand,
    rollouts::FleetCommand,
    streams::StreamCommand,
    target::Connection,
};

/// Inspect and manage a running node through its API.
///
/// Exit codes: 0 success; 1 failure; 2 usage error; 3 not found, or not in the expected state.
#[derive(Clone, Debug, Args)]
pub struct CtlArgs {
    /// Connection and output options.
    #[command(flatten)]
    pub asker: Asker,
    /// Disable colored output.
    #[arg(
        long,
        global = true,
        env = "NO_COLOR",
        hide_env_values = true,
        num_args = 0..=1,
        default_missing_value = "1",
        hide_possible_values = true
    )]
    pub no_color: Option<OsString>,
    /// Subcommand to run.
    #[command(subcommand)]
    pub command: Command,
}

/// Connection and output options.
#[derive(Clone, Debug, Args)]
pub struct Asker {
    /// Server address and credentials.
    #[command(flatten)]
    pub connection: Connection,
    /// Output format.
    #[arg(short, long, global = true, value_enum, default_value_t = Output::Table)]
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
}

/// Subcommands of `umbel ctl`.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Show whether the node is ready and, if not, why.
    Status,
    /// Log in with a password or an API token, and save the login for later commands.
    Login(Login),
    /// End the current login session and remove it from this machine.
    Logout,
    /// List the saved contexts (servers), or switch to one.
    Context {
        /// Context to switch to. `local` is the node on this machine.
        name: Option<String>,
    },
    /// List devices.
    Devices(DeviceFilter),
    /// Show one device.
    Device {
        /// Device ID.
        id: String,
    },
    /// Delete a device, or a catalog resource by kind and name. A device's shadows are kept unless you add `--shadows`.
    Delete {
        /// Device ID, or a resource kind as in `umbel ctl get`.
        #[arg(value_name = "DEVICE|KIND")]
        id: String,
        /// Resource name.
        #[arg(conflicts_with = "shadows")]
        name: Option<String>,
        /// Also delete the device's shadows. Works even if the device is already deleted.
        #[arg(long)]
        shadows: bool,
        /// Also delete the device's retained messages.
        #[arg(long, conflicts_with = "name")]
        retained: bool,
        /// Delete the resource even if resources, devices or certificates depend on it.
        #[arg(long, requires = "name")]
        force: bool,
    },
    /// Show catalog resources: sites, groups, types, configurations, rollouts, commands, profiles, streams, sinks, alert-rules,
    /// channels, silences, policies, roles, users, tokens, authorities and templates.
    Get(Selection),
    /// Create or update catalog resources from files. Other resources are not changed. Idempotent.
    Apply(Files),
    /// Show what `apply` would change. Exits with code 3 if there are differences.
    Diff(Files),
    /// Read and write shadows.
    Shadow {
        /// Subcommand to run.
        #[command(subcommand)]
        command: ShadowCommand,
    },
    /// Test a stream with a payload, or show stream status. Use `apply` to define streams.
    Stream {
        /// Subcommand to run.
        #[command(subcommand)]
        command: StreamCommand,
    },
    /// Test, apply and monitor profiles, the adapters for third-party devices.
    Profile {
        /// Subcommand to run.
        #[command(subcommand)]
        command: ProfileCommand,
    },
    /// List MQTT clients.
    Clients {
        /// Maximum number of clients to list.
        #[arg(long, default_value_t = 100, value_parser = limit)]
        limit: usize,
        /// List all results.
        #[arg(long)]
        all: bool,
    },
    /// List the cluster's nodes with their status and problems.
    Nodes {
        /// Refresh the output every few seconds.
        #[arg(long)]
        watch: bool,
    },
    /// List the shards with their owners and replicas. Unavailable shards come first.
    Shards {
        /// Refresh the output every few seconds.
        #[arg(long)]
        watch: bool,
        /// List only unhealthy shards.
        #[arg(long)]
        trouble: bool,
    },
    /// Move shard ownership and clients off a node before a long stop or removal. The node keeps its replicas. A restart needs no
    /// drain: SIGTERM hands everything over within seconds.
    Drain {
        /// Node ID.
        node: u64,
        /// Wait until the node owns no shards and has no clients.
        #[arg(long)]
        wait: bool,
    },
    /// Let a drained node own shards and accept clients again.
    Undrain {
        /// Node ID.
        node: u64,
    },
    /// Permanently remove a drained node from the cluster. Its replicas move to other nodes first. The node cannot rejoin with
    /// the same ID.
    Remove {
        /// Node ID.
        node: u64,
        /// Remove a lost node immediately. Its shards rely on their remaining replicas.
        #[arg(long)]
        force: bool,
        /// Wait until the node is removed.
        #[arg(long)]
        wait: bool,
    },
    /// Transfer the ownership of a shard to another of its replicas.
    Transfer {
        /// Shard number.
        shard: u16,
        /// ID of the new owner node.
        node: u64,
    },
    /// Manage join tokens for new nodes.
    Token {
        /// Subcommand to run.
        #[command(subcommand)]
        command: TokenCommand,
    },
    /// Rotate the gossip encryption key, periodically or after a possible leak. No node restarts or loses access. An offline node
    /// gets the new key when it returns.
    RotateGossipKey {
        /// Wait until the nodes reject the old key (about 20 seconds).
        #[arg(long)]
        wait: bool,
        /// Only show when the key was created and whether a rotation is in progress.
        #[arg(long, conflicts_with = "wait")]
        dry_run: bool,
    },
    /// Set how long a node can be down before its replicas move to other nodes. Without a time, show the current setting.
    ReplaceAfter {
        /// A duration such as 10m, 6h or 2d. With `never`, the initial setting, you replace a node manually with `remove
        /// --force`.
        #[arg(value_name = "TIME", value_parser = replace_after)]
        after: Option<ReplaceAfter>,
    },
    /// Show a device's configuration and its sources, or how many devices are in sync. Use `apply` to define configurations.
    Config(ConfigArgs),
    /// Manage the enrollment lists that a site's devices hold, such as faces, badges or license plates.
    #[command(alias = "enrolments")]
    Enrollments(EnrollmentArgs),
    /// List device events, newest first. Also download or delete events, or delete all data about a person.
    Events(super::events::EventArgs),
    /// Manage F2 controller metadata: the sensor on each pin, and how to decode its frames.
    #[command(alias = "controller")]
    Controllers {
        /// Subcommand to run.
        #[command(subcommand)]
        command: ControllerCommand,
    },
    /// Manage edge sites that run their own cluster: link status, tokens, joining and conflicts.
    Sites(super::sites::SiteArgs),
    /// List the zones of a site with their device counts.
    Zones {
        /// Site name.
        site: String,
    },
    /// Trace a device's MQTT activity live: connections, subscriptions, messages and rejections.
    Trace(super::trace::TraceArgs),
    /// Rollouts, commands and bulk edits.
    #[command(flatten)]
    Fleet(FleetCommand),
    /// Manage a sink's dead letters, the records that its destination rejected. For sink status, use `get sinks`.
    Sink {
        /// Subcommand to run.
        #[command(subcommand)]
        command: super::sinks::SinkCommand,
    },
    /// Alerts and channels.
    #[command(flatten)]
    Alerting(AlertCommand),
    /// Metric history, timelines and presence history.
    #[command(flatten)]
    History(HistoryCommand),
    /// Show the audit log of changes and denied requests, newest first.
    Audit(AuditFilter),
    /// List registered device certificates, or count them by expiry month.
    Certificates(CertificateFilter),
    /// Inspect, register, revoke or activate a certificate.
    Certificate {
        /// Subcommand to run.
        #[command(subcommand)]
        command: CertificateCommand,
    },
    /// Show why provisioning requests failed, or test a provisioning template.
    Provisioning {
        /// Subcommand to run.
        #[command(subcommand)]
        command: ProvisioningCommand,
    },
    /// Disconnect an MQTT client.
    Kick {
        /// Client ID.
        id: String,
        /// Also delete the client's session.
        #[arg(long)]
        clean_session: bool,
        /// Do not publish the client's will message.
        #[arg(long)]
        prevent_will: bool,
    },
}

impl Command {
    /// Whether it is to be shown again and again.
    pub(super) const fn is_watched(&self) -> bool {
        matches!(
            self,
            Self::Nodes { watch: true } | Self::Shards { watch: true, .. }
        )
    }
}

/// Selection of catalog resources.
#[derive(Clone, Debug, Args)]
pub struct Selection {
    /// Resource kind, such as sites, groups, types, configurations, policies, roles, users, tokens, sessions, authorities or
    /// templates.
    pub kind: String,
    /// Resource name. Prints that resource as a document that `apply` accepts.
    pub name: Option<String>,
    /// Maximum number of resources to list.
    #[arg(long, default_value_t = 100, value_parser = limit)]
    pub limit: usize,
    /// List all results.
    #[arg(long)]
    pub all: bool,
}

/// Files that contain resources.
#[derive(Clone, Debug, Args)]
pub struct Files {
    /// A YAML, JSON or TOML file with one or more documents, a directory of such files, or - for standard input. Can be repeated.
    #[arg(short = 'f', long = "file", value_name = "FILE", required = true, num_args = 1..)]
    pub files: Vec<PathBuf>,
}

/// Device filter.
#[derive(Clone, Debug, Args)]
pub struct DeviceFilter {
    /// Filter by query, such as `state:offline AND site:hq AND NOT tags.floor:3`.
    #[arg(value_name = "QUERY", conflicts_with = "query")]
    pub wanted: Option<String>,
    /// Same as the QUERY argument.
    #[arg(short, long, value_name = "QUERY")]
    pub query: Option<String>,
    /// Print only the number of devices.
    #[arg(long)]
    pub count: bool,
    /// Count devices by the values of a field, such as site, type, state or tags.NAME.
    #[arg(long, value_name = "FIELD", conflicts_with = "count")]
    pub by: Option<String>,
    /// Filter by state: never, online, stale or offline. Can be repeated.
    #[arg(long)]
    pub state: Vec<String>,
    /// Filter by device type.
    #[arg(long = "type", value_name = "TYPE")]
    pub kind: Option<String>,
    /// Filter by site.
    #[arg(long)]
    pub site: Option<String>,
    /// Filter by region.
    #[arg(long)]
    pub region: Option<String>,
    /// Filter by tag. Can be repeated.
    #[arg(long, value_name = "NAME=VALUE")]
    pub tag: Vec<String>,
    /// Maximum number of devices to list, or of values to count.
    #[arg(long, default_value_t = 100, value_parser = limit)]
    pub limit: usize,
    /// List all results.
    #[arg(long)]
    pub all: bool,
}

/// When a node that is away is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplaceAfter {
    /// When an operator says so.
    Never,
    /// After so long.
    Span(Duration),
}

/// Subcommands of `umbel ctl token`.
#[derive(Clone, Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a join token for one node. The token is shown only once.
    Create {
        /// Lifetime of the token, such as 10m, 1h or 1d.
        #[arg(long, default_value = "1h", value_parser = span)]
        ttl: Duration,
    },
}

/// Subcommands of `umbel ctl shadow`.
#[derive(Clone, Debug, Subcommand)]
pub enum ShadowCommand {
    /// List the names of a device's shadows.
    List {
        /// Device ID.
        device: String,
    },
    /// Delete a shadow.
    Delete {
        /// Device ID.
        device: String,
        /// Shadow name. The default is the classic shadow.
        #[arg(default_value = "$classic")]
        name: String,
    },
    /// Show a shadow.
    Get {
        /// Device ID.
        device: String,
        /// Shadow name. The default is the classic shadow.
        #[arg(default_value = "$classic")]
        name: String,
    },
    /// Merge an update into a shadow.
    #[command(group = clap::ArgGroup::new("sections").required(true).multiple(true))]
    Set {
        /// Device ID.
        device: String,
        /// Shadow name. The default is the classic shadow.
        #[arg(default_value = "$classic")]
        name: String,
        /// Desired state: a JSON object, @FILE, or - for standard input. null clears the state.
        #[arg(long, group = "sections", value_name = "JSON")]
        desired: Option<ShadowText>,
        /// Reported state, as a device would send it.
        #[arg(long, group = "sections", value_name = "JSON")]
        reported: Option<ShadowText>,
        /// Update only if the shadow has this version.
        #[arg(long, value_name = "VERSION")]
        if_version: Option<u64>,
        /// Replace the whole shadow instead of merging.
        #[arg(long)]
        replace: bool,
    },
}

/// Where JSON comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShadowText {
    /// The argument itself.
    Json(String),
    /// A file.
    File(PathBuf),
    /// Standard input.
    Input,
}

impl FromStr for ShadowText {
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

fn replace_after(text: &str) -> Result<ReplaceAfter, String> {
    if text == "never" {
        return Ok(ReplaceAfter::Never);
    }
    let after = umbel_core::time::parse_span(text).ok_or("write 10m, 6h, 2d or never")?;
    Ok(ReplaceAfter::Span(after))
}

pub(super) fn limit(text: &str) -> Result<usize, String> {
    text.parse()
        .ok()
        .filter(|limit| *limit > 0)
        .ok_or_else(|| "must be 1 or more".to_owned())
}
