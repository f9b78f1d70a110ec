//! The command line.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use umbel_ctl::{
    ca::CaArgs,
    commands::{
        Asker, Connection, CtlArgs,
        people::{self, TokenArgs},
    },
    device::DeviceArgs,
};

/// IoT platform in one binary: MQTT broker, device shadows, presence and device registry.
#[derive(Debug, Parser)]
#[command(name = "umbel", version, max_term_width = 80)]
pub struct Cli {
    /// Subcommand to run.
    #[command(subcommand)]
    pub command: Command,
}

/// Subcommands of `umbel`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Start a development node. Creates certificates, opens all listeners on loopback, and can simulate devices.
    Dev(DevArgs),
    /// Start a node from a configuration file.
    Node(NodeArgs),
    /// Inspect and manage a running node through its API.
    Ctl(CtlArgs),
    /// Create or join a cluster, before the node's first start.
    Cluster(ClusterArgs),
    /// Back up a running cluster to one file.
    Backup(BackupArgs),
    /// Restore a backup as a new single-node cluster. Other nodes can then join it.
    Restore(RestoreArgs),
    /// Manage CAs and issue certificates.
    Ca(CaArgs),
    /// Provision a device or renew its certificate. Run this on the device, or on an installer's laptop.
    Device(DeviceArgs),
    /// Validate a configuration file, or show the effective configuration.
    Config(ConfigArgs),
    /// Manage API users, and hash passwords for apps.
    User(UserArgs),
    /// Manage API tokens.
    Token(TokenArgs),
}

/// `umbel dev`
#[derive(Debug, Args)]
pub struct DevArgs {
    /// Directory for data and certificates. It is kept between runs.
    #[arg(long, default_value = "umbel-data")]
    pub data: PathBuf,
    /// Number of nodes. Each runs as a separate process.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub nodes: u16,
    /// Number of simulated devices. With --demo, the default is 240.
    #[arg(long, default_value_t = 0, default_value_if("demo", "true", "240"))]
    pub devices: usize,
    /// Simulate a demo fleet for the console, with sites, positions, telemetry, failing devices and a site outage.
    #[arg(long)]
    pub demo: bool,
    /// Let the operating system choose the ports.
    #[arg(long)]
    pub any_port: bool,
    /// Write the endpoints to this file as JSON when they are ready.
    #[arg(long, value_name = "FILE")]
    pub ports_file: Option<PathBuf>,
    /// Additional names or addresses for the server certificate.
    #[arg(long = "name", value_name = "NAME")]
    pub names: Vec<String>,
    /// Apply a profile and open its listeners: hive-cam, f2, faces, or a file. Can be repeated.
    #[arg(long = "profile", value_name = "NAME|FILE")]
    pub profiles: Vec<String>,
}

/// `umbel node`
#[derive(Debug, Args)]
pub struct NodeArgs {
    /// Configuration file (TOML).
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Write the endpoints to this file as JSON when they are ready.
    #[arg(long, value_name = "FILE")]
    pub ports_file: Option<PathBuf>,
    /// Exit when standard input closes, for example when the parent process exits.
    #[arg(long, hide = true)]
    pub until_eof: bool,
}

/// `umbel cluster`
#[derive(Debug, Args)]
pub struct ClusterArgs {
    /// Subcommand to run.
    #[command(subcommand)]
    pub command: ClusterCommand,
}

/// Subcommands of `umbel cluster`. Each runs once, while the node is stopped.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Create a new cluster with this node as its first member.
    Init {
        /// Configuration file (TOML).
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
    },
    /// Join this node to a running cluster.
    Join {
        /// Configuration file (TOML).
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Cluster address of any existing node. Can be repeated. Default: `cluster.seeds` from the configuration.
        #[arg(long, value_name = "HOST:PORT")]
        seed: Vec<String>,
        /// Join token from `umbel ctl token create`. It is valid for one node and expires.
        #[arg(long, env = "UMBEL_JOIN_TOKEN", hide_env_values = true)]
        token: String,
    },
    /// Create a new cluster from this node's data after a permanent loss of quorum. Without `--other-nodes-are-lost`, only
    /// explains the consequences.
    Recover {
        /// Configuration file (TOML).
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Confirm that the other nodes will never run again, and that data stored only on them may be lost.
        #[arg(long)]
        other_nodes_are_lost: bool,
    },
}

/// `umbel backup`
#[derive(Debug, Args)]
pub struct BackupArgs {
    /// Server address and credentials.
    #[command(flatten)]
    pub connection: Connection,
    /// Output file. It must not exist yet.
    #[arg(long, value_name = "FILE")]
    pub out: PathBuf,
    /// Also back up the key that decrypts the CA keys, encrypted with the passphrase in the first line of this file.
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
}

/// `umbel restore`
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// Backup file.
    #[arg(long = "in", value_name = "FILE")]
    pub input: PathBuf,
    /// Configuration file (TOML) of the node. Its data directory must be empty.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Increase shadow versions when restoring a backup from release 0.1. This always happens for backups from later releases.
    #[arg(long)]
    pub raise_versions: bool,
    /// File whose first line is the backup's passphrase. The passphrase unlocks the CA keys.
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
}

/// `umbel config`
#[derive(Debug, Args)]
pub struct ConfigArgs {
    /// Subcommand to run.
    #[command(subcommand)]
    pub command: ConfigCommand,
}

/// Subcommands of `umbel config`.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Run the start-up checks on a configuration file and the files that it names. Prints nothing on success.
    Check {
        /// Configuration file (TOML).
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
    },
    /// Print the effective configuration.
    Show {
        /// Configuration file (TOML).
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
        /// Show the source of each value.
        #[arg(long)]
        origin: bool,
    },
    /// Print every key with its type, default and description, as Markdown.
    Reference,
}

/// `umbel user`
#[derive(Debug, Args)]
pub struct UserArgs {
    /// Connection and output options.
    #[command(flatten)]
    pub asker: Asker,
    /// Subcommand to run.
    #[command(subcommand)]
    pub command: UserCommand,
}

/// Subcommands of `umbel user`.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Read a password from standard input and print the hash for `password_hash`.
    Hash,
    /// Subcommands that call a node's API.
    #[command(flatten)]
    People(people::UserCommand),
}
