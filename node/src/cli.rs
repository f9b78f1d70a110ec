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

/// Device shadows, presence and MQTT for fleets: broker, shadow service and registry in one program.
#[derive(Debug, Parser)]
#[command(name = "umbel", version, max_term_width = 80)]
pub struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// What the program can do.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Start a node for development: makes certificates, opens every port on loopback, plays devices.
    Dev(DevArgs),
    /// Start a node from a configuration file.
    Node(NodeArgs),
    /// Look at and change a running node through its API.
    Ctl(CtlArgs),
    /// Make a cluster, or make this node part of one, before its first start.
    Cluster(ClusterArgs),
    /// Write everything a running cluster holds into one file.
    Backup(BackupArgs),
    /// Make a new cluster of one node from a backup; others then join it.
    Restore(RestoreArgs),
    /// Make certificates with the local authority.
    Ca(CaArgs),
    /// Bring a device in, or renew its certificate: on the device, or on a laptop beside it.
    Device(DeviceArgs),
    /// Check a configuration file, or show what is in force.
    Config(ConfigArgs),
    /// Who may log in to the API, and passwords for apps.
    User(UserArgs),
    /// What programs show to use the API.
    Token(TokenArgs),
}

/// `umbel dev`
#[derive(Debug, Args)]
pub struct DevArgs {
    /// Folder for data and certificates; kept between runs.
    #[arg(long, default_value = "umbel-data")]
    pub data: PathBuf,
    /// How many nodes, each a process of its own.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub nodes: u16,
    /// How many simulated devices to play; 240 with --demo.
    #[arg(long, default_value_t = 0, default_value_if("demo", "true", "240"))]
    pub devices: usize,
    /// Play a fleet for the console: with sites, positions and telemetry, and with devices and a site that fail.
    #[arg(long)]
    pub demo: bool,
    /// Let the system choose the ports.
    #[arg(long)]
    pub any_port: bool,
    /// Write the endpoints to this file, as JSON, once they answer.
    #[arg(long, value_name = "FILE")]
    pub ports_file: Option<PathBuf>,
    /// Additional names or addresses for the server certificate.
    #[arg(long = "name", value_name = "NAME")]
    pub names: Vec<String>,
    /// Apply a profile, and open the ports that belong to it: hive-cam, f2, faces, or a file. May be repeated.
    #[arg(long = "profile", value_name = "NAME|FILE")]
    pub profiles: Vec<String>,
}

/// `umbel node`
#[derive(Debug, Args)]
pub struct NodeArgs {
    /// The configuration file (TOML).
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Write the endpoints to this file, as JSON, once they answer.
    #[arg(long, value_name = "FILE")]
    pub ports_file: Option<PathBuf>,
    /// End when standard input ends, as it does with the process that started this one.
    #[arg(long, hide = true)]
    pub until_eof: bool,
}

/// `umbel cluster`
#[derive(Debug, Args)]
pub struct ClusterArgs {
    /// What to do.
    #[command(subcommand)]
    pub command: ClusterCommand,
}

/// How a node becomes part of a cluster. Done once, while the node does not run.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Make a new cluster, with this node as its first.
    Init {
        /// The configuration file (TOML).
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
    },
    /// Make this node part of a cluster that runs.
    Join {
        /// The configuration file (TOML).
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Address of the link of any node of the cluster; default: the seeds of the configuration. May be repeated.
        #[arg(long, value_name = "HOST:PORT")]
        seed: Vec<String>,
        /// From `umbel ctl token create`; good for one node, for a while.
        #[arg(long, env = "UMBEL_JOIN_TOKEN", hide_env_values = true)]
        token: String,
    },
    /// Make a new cluster of what this node holds, after the majority of the old one is lost for good. Without the flag it
    /// only says what that means.
    Recover {
        /// The configuration file (TOML).
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// The other nodes will never run again, and what only they had may be lost.
        #[arg(long)]
        other_nodes_are_lost: bool,
    },
}

/// `umbel backup`
#[derive(Debug, Args)]
pub struct BackupArgs {
    /// Any node, and what says who asks.
    #[command(flatten)]
    pub connection: Connection,
    /// The file to write; it must not exist.
    #[arg(long, value_name = "FILE")]
    pub out: PathBuf,
    /// Put what opens the keys of authorities into the backup, too, under the passphrase in the first line of this file.
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
}

/// `umbel restore`
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// The backup.
    #[arg(long = "in", value_name = "FILE")]
    pub input: PathBuf,
    /// The configuration file (TOML) of the node; its data folder must be empty.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Let versions of shadows go on later also after a backup of release 0.1. After one of a later release they always do.
    #[arg(long)]
    pub raise_versions: bool,
    /// The passphrase that the backup was made with, in the first line of this file: it opens the keys of authorities.
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
}

/// `umbel config`
#[derive(Debug, Args)]
pub struct ConfigArgs {
    /// What to do.
    #[command(subcommand)]
    pub command: ConfigCommand,
}

/// What can be done with a configuration.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Check a file and everything it names, as a start would; says nothing when all is well.
    Check {
        /// The configuration file (TOML).
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
    },
    /// Print what would be in force.
    Show {
        /// The configuration file (TOML).
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
        /// Say where each value comes from.
        #[arg(long)]
        origin: bool,
    },
    /// Print every key with its type, default and meaning (Markdown).
    Reference,
}

/// `umbel user`
#[derive(Debug, Args)]
pub struct UserArgs {
    /// Where to ask, and as whom.
    #[command(flatten)]
    pub asker: Asker,
    /// What to do.
    #[command(subcommand)]
    pub command: UserCommand,
}

/// What can be done with people and passwords.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Read a password from standard input and print the hash for `password_hash`.
    Hash,
    /// What is asked of a node.
    #[command(flatten)]
    People(people::UserCommand),
}
