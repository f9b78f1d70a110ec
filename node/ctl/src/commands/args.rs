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

/// Look at and change a running node through its API.
///
/// Exit codes: 0 done; 1 it could not be done; 2 wrong usage; 3 no such thing, or not in the state asked for.
#[derive(Clone, Debug, Args)]
pub struct CtlArgs {
    /// Where to ask, and as whom.
    #[command(flatten)]
    pub asker: Asker,
    /// No colors.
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
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// Which node is asked, by whom, and for whom.
#[derive(Clone, Debug, Args)]
pub struct Asker {
    /// The node, and what says who asks.
    #[command(flatten)]
    pub connection: Connection,
    /// For people or for programs.
    #[arg(short, long, global = true, value_enum, default_value_t = Output::Table)]
    pub output: Output,
}

/// Who comes in, and where.
#[derive(Clone, Debug, Args)]
pub struct Login {
    /// The API of a node: `https://HOST:8444`.
    pub url: String,
    /// What to call it from now on; the host and port if nothing is given.
    pub name: Option<String>,
    /// A person. The password is read from standard input; a program has a token: --token.
    #[arg(long)]
    pub user: Option<String>,
}

/// How results are printed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Columns.
    #[default]
    Table,
    /// The API's JSON.
    Json,
}

/// What to do.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Whether the node can serve, and what is wrong if not.
    Status,
    /// Say who you are, with a password or a token, and remember it for the commands that follow.
    Login(Login),
    /// End the session in use, and forget it.
    Logout,
    /// Show the servers that are remembered, or use another one.
    Context {
        /// Which; `local` is the node of this machine.
        name: Option<String>,
    },
    /// List devices.
    Devices(DeviceFilter),
    /// Show one device.
    Device {
        /// Which.
        id: String,
    },
    /// Forget a device: its shadows stay and wait for it, unless they are to go, too. Or, with a kind and a name, delete what
    /// people defined.
    Delete {
        /// The device, or the kind, as `umbel ctl get` knows it.
        #[arg(value_name = "DEVICE|KIND")]
        id: String,
        /// The name of what people defined.
        #[arg(conflicts_with = "shadows")]
        name: Option<String>,
        /// Delete the shadows of the device, also if it is gone itself already.
        #[arg(long)]
        shadows: bool,
        /// Delete the resource even if resources, devices or certificates depend on it.
        #[arg(long, requires = "name")]
        force: bool,
    },
    /// Show what people defined: sites, groups, types, configurations, rollouts, commands, profiles, streams, sinks, alert-rules, channels, silences, policies, roles, users, tokens, authorities and templates.
    Get(Selection),
    /// Make the catalog say what these files say. What is not in them stays as it is; the same again changes nothing.
    Apply(Files),
    /// Show what `apply` would change. Exit code 3 if that is anything.
    Diff(Files),
    /// Read and write shadows.
    Shadow {
        /// What to do with it.
        #[command(subcommand)]
        command: ShadowCommand,
    },
    /// What devices send: try a payload, or see how streams are doing. They are defined with `apply`.
    Stream {
        /// What to do.
        #[command(subcommand)]
        command: StreamCommand,
    },
    /// Devices of somebody else: try a message, apply a profile that comes with the program, or see how profiles are doing.
    Profile {
        /// What to do.
        #[command(subcommand)]
        command: ProfileCommand,
    },
    /// List MQTT clients.
    Clients {
        /// Most clients to list.
        #[arg(long, default_value_t = 100, value_parser = limit)]
        limit: usize,
        /// List all of them.
        #[arg(long)]
        all: bool,
    },
    /// The nodes of the cluster: which are there, and what is wrong with those that are not.
    Nodes {
        /// Show it again and again, every few seconds.
        #[arg(long)]
        watch: bool,
    },
    /// The shards of the cluster: who owns them and who keeps copies. Those that cannot serve come first.
    Shards {
        /// Show it again and again, every few seconds.
        #[arg(long)]
        watch: bool,
        /// Only those that are not as they should be.
        #[arg(long)]
        trouble: bool,
    },
    /// Move shards and clients away from a node, before it is stopped for long or removed. It keeps its copies. For a restart
    /// no drain is needed: SIGTERM hands everything over within seconds.
    Drain {
        /// Its number.
        node: u64,
        /// Wait until it owns no shard and has no client.
        #[arg(long)]
        wait: bool,
    },
    /// Give a drained node shards and clients again.
    Undrain {
        /// Its number.
        node: u64,
    },
    /// Take a drained node out of the cluster for ever: its copies go to the other nodes first. It cannot come back under its
    /// number.
    Remove {
        /// Its number.
        node: u64,
        /// At once, for a node that is lost: the other copies of its shards must do.
        #[arg(long)]
        force: bool,
        /// Wait until it is out.
        #[arg(long)]
        wait: bool,
    },
    /// Make another of its replicas the owner of a shard.
    Transfer {
        /// The shard's number.
        shard: u16,
        /// The node's number.
        node: u64,
    },
    /// Tokens with which new nodes join.
    Token {
        /// What to do with them.
        #[command(subcommand)]
        command: TokenCommand,
    },
    /// Seal gossip between nodes with a new key: now and then, and when somebody may know the old one. Nothing restarts and
    /// nobody is shut out; a node that is away gets the key when it returns.
    RotateGossipKey {
        /// Wait until the old key is refused: some 20 seconds.
        #[arg(long)]
        wait: bool,
        /// Change nothing: show when the key was made, and whether it is being rotated.
        #[arg(long, conflicts_with = "wait")]
        dry_run: bool,
    },
    /// How long a node may be away before other nodes get its copies. Without a time it shows what holds, and changes
    /// nothing.
    ReplaceAfter {
        /// 10m, 6h or 2d; `never`, as it is at first, leaves it to you: `remove --force`.
        #[arg(value_name = "TIME", value_parser = replace_after)]
        after: Option<ReplaceAfter>,
    },
    /// What devices should run, who says so, and how many do: configurations are defined with `apply`.
    Config(ConfigArgs),
    /// The lists that the devices of a site hold: faces, badges, number plates.
    #[command(alias = "enrolments")]
    Enrollments(EnrollmentArgs),
    /// What devices saw and heard, the latest first; and deleting all that is known of a person.
    Events(super::events::EventArgs),
    /// F2 controllers: which sensor is at which pin, and what its frames mean.
    #[command(alias = "controller")]
    Controllers {
        /// What to do.
        #[command(subcommand)]
        command: ControllerCommand,
    },
    /// Sites that run a cluster of their own: how their links are, tokens, joining, conflicts.
    Sites(super::sites::SiteArgs),
    /// The zones of a site, and how many devices are in each.
    Zones {
        /// The site.
        site: String,
    },
    /// What a device does on MQTT, as it happens: connects, subscriptions, messages, refusals.
    Trace(super::trace::TraceArgs),
    /// Rollouts, commands and bulk edits.
    #[command(flatten)]
    Fleet(FleetCommand),
    /// The records that the server of a sink refused. `get sinks` shows how sinks are doing.
    Sink {
        /// What to do with them.
        #[command(subcommand)]
        command: super::sinks::SinkCommand,
    },
    /// Alerts and channels.
    #[command(flatten)]
    Alerting(AlertCommand),
    /// Metrics over time, timelines, and the presence of the past.
    #[command(flatten)]
    History(HistoryCommand),
    /// Who changed what, and who was refused: the latest first.
    Audit(AuditFilter),
    /// List the certificates of devices that are known, or count when they end.
    Certificates(CertificateFilter),
    /// Look at a certificate, refuse it, or let it in.
    Certificate {
        /// What to do with it.
        #[command(subcommand)]
        command: CertificateCommand,
    },
    /// See why new devices were refused, or try a template by which they get their identity.
    Provisioning {
        /// What to do.
        #[command(subcommand)]
        command: ProvisioningCommand,
    },
    /// End a client's connection.
    Kick {
        /// Which client.
        id: String,
        /// End its session too.
        #[arg(long)]
        clean_session: bool,
        /// Do not publish its will.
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

/// Which resources of the catalog.
#[derive(Clone, Debug, Args)]
pub struct Selection {
    /// sites, groups, types, configurations, policies, roles, users, tokens, sessions, authorities or templates.
    pub kind: String,
    /// One of them, as a document that `apply` takes.
    pub name: Option<String>,
    /// Most resources to list.
    #[arg(long, default_value_t = 100, value_parser = limit)]
    pub limit: usize,
    /// List all of them.
    #[arg(long)]
    pub all: bool,
}

/// Where resources stand.
#[derive(Clone, Debug, Args)]
pub struct Files {
    /// YAML, JSON or TOML with one or many documents, a folder of such files, or - for standard input. May be repeated.
    #[arg(short = 'f', long = "file", value_name = "FILE", required = true, num_args = 1..)]
    pub files: Vec<PathBuf>,
}

/// Which devices.
#[derive(Clone, Debug, Args)]
pub struct DeviceFilter {
    /// Only those that a query wants, like `state:offline AND site:hq AND NOT tags.floor:3`.
    #[arg(value_name = "QUERY", conflicts_with = "query")]
    pub wanted: Option<String>,
    /// The same.
    #[arg(short, long, value_name = "QUERY")]
    pub query: Option<String>,
    /// Show only how many they are.
    #[arg(long)]
    pub count: bool,
    /// Show how many have each value of a field: site, type, state, tags.NAME, …
    #[arg(long, value_name = "FIELD", conflicts_with = "count")]
    pub by: Option<String>,
    /// Only in this state: never, online, stale, offline. May be repeated.
    #[arg(long)]
    pub state: Vec<String>,
    /// Only of this type.
    #[arg(long = "type", value_name = "TYPE")]
    pub kind: Option<String>,
    /// Only at this site.
    #[arg(long)]
    pub site: Option<String>,
    /// Only in this region.
    #[arg(long)]
    pub region: Option<String>,
    /// Only with this tag, name=value. May be repeated.
    #[arg(long, value_name = "NAME=VALUE")]
    pub tag: Vec<String>,
    /// Most devices to list, or values to count.
    #[arg(long, default_value_t = 100, value_parser = limit)]
    pub limit: usize,
    /// List all of them.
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

/// What to do with tokens.
#[derive(Clone, Debug, Subcommand)]
pub enum TokenCommand {
    /// Make one, good for one node. It is shown this one time.
    Create {
        /// How long it is good: 10m, 1h, 1d.
        #[arg(long, default_value = "1h", value_parser = span)]
        ttl: Duration,
    },
}

/// What to do with a shadow.
#[derive(Clone, Debug, Subcommand)]
pub enum ShadowCommand {
    /// List the names of a device's shadows.
    List {
        /// Whose.
        device: String,
    },
    /// Delete it.
    Delete {
        /// Whose.
        device: String,
        /// Its name; the classic shadow if none is given.
        #[arg(default_value = "$classic")]
        name: String,
    },
    /// Show it.
    Get {
        /// Whose.
        device: String,
        /// Its name; the classic shadow if none is given.
        #[arg(default_value = "$classic")]
        name: String,
    },
    /// Merge into it.
    #[command(group = clap::ArgGroup::new("sections").required(true).multiple(true))]
    Set {
        /// Whose.
        device: String,
        /// Its name; the classic shadow if none is given.
        #[arg(default_value = "$classic")]
        name: String,
        /// What it should be: a JSON object, @FILE, or - for standard input. null clears.
        #[arg(long, group = "sections", value_name = "JSON")]
        desired: Option<ShadowText>,
        /// What it is, as a device would report.
        #[arg(long, group = "sections", value_name = "JSON")]
        reported: Option<ShadowText>,
        /// Only if it has this version.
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
