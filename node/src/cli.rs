//! The command line.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

use umbel_core::certificate::KeyKind;

use crate::{
    ctl::{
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

/// `umbel ca`
#[derive(Debug, Args)]
pub struct CaArgs {
    /// Folder of the authority.
    #[arg(long, default_value = "umbel-data/ca", global = true)]
    pub dir: PathBuf,
    /// What to do.
    #[command(subcommand)]
    pub command: CaCommand,
}

/// An authority of the catalog.
#[derive(Debug, Args)]
pub struct NamedAuthority {
    /// The site whose devices it signs; without one it signs those that no other does.
    #[arg(long, value_name = "SITE")]
    pub site: Option<String>,
    /// Its certificates open nothing but enrolment, as those that a maker puts into new devices.
    #[arg(long, conflicts_with = "site")]
    pub bootstrap: bool,
    /// The keys that are made for devices that have none: `p-256`, `p-384` or `rsa-2048`.
    #[arg(long, value_name = "KIND")]
    pub device_keys: Option<KeyKind>,
    /// What becomes of certificates that nobody has on record: `admit` lets in whom they name, `register` puts them on record
    /// when their devices connect first, `refuse` refuses them.
    #[arg(long, value_parser = ["admit", "register", "refuse"], conflicts_with = "bootstrap")]
    pub newcomers: Option<String>,
    /// The template that says what newcomers get; without it somebody has to activate each.
    #[arg(long, value_name = "NAME", requires = "newcomers")]
    pub template: Option<String>,
    /// For people.
    #[arg(long, value_name = "TEXT")]
    pub description: Option<String>,
    /// Where to ask, and as whom.
    #[command(flatten)]
    pub asker: Asker,
}

/// What the authority can do.
#[derive(Debug, Subcommand)]
pub enum CaCommand {
    /// Make an authority in an empty folder.
    Init {
        /// Its name.
        #[arg(long, default_value = "Umbel local authority")]
        name: String,
        /// Its key: `p-256`, `p-384`, or `rsa-2048` for devices that know nothing else.
        #[arg(long, value_name = "KIND", default_value_t)]
        key_type: KeyKind,
    },
    /// Write a certificate and key for a device, or for all devices of a list.
    Issue {
        /// The device id.
        #[arg(required_unless_present = "from")]
        device: Option<String>,
        /// Have the cluster sign for each device of this list (`-`: standard input): an id in each line, `ID,REQUEST`, or JSON
        /// with `id` and `csr`. Each gets a line of JSON that says what came of it.
        #[arg(long, value_name = "FILE", conflicts_with = "device")]
        from: Option<PathBuf>,
        /// Only check the list.
        #[arg(long, requires = "from")]
        dry_run: bool,
        /// Folder to write to; default: `devices` in the authority's folder, or beside it if that is called `ca`.
        #[arg(long)]
        out: Option<PathBuf>,
        /// The keys that are made: `p-256`, `p-384` or `rsa-2048`.
        #[arg(long, value_name = "KIND", default_value_t)]
        key_type: KeyKind,
        /// The cluster that puts it on record, if one is named.
        #[command(flatten)]
        connection: Box<Connection>,
    },
    /// Write a certificate for a device whose key stays with it.
    Sign {
        /// The device id.
        device: String,
        /// Its request (PKCS #10, PEM or DER), such as `openssl req -new` makes.
        #[arg(long, value_name = "FILE")]
        csr: PathBuf,
        /// Folder to write to; default: as with `issue`.
        #[arg(long)]
        out: Option<PathBuf>,
    },
    /// Make an authority below this one, so that the key of this one can lie in a safe.
    Intermediate {
        /// Its name.
        name: String,
        /// Folder to write to; it must hold no authority.
        #[arg(long, value_name = "FOLDER")]
        out: PathBuf,
    },
    /// Make an authority in the catalog of a running cluster: every node signs with it.
    Create {
        /// What it is called there.
        name: String,
        /// What it is for, and where to ask.
        #[command(flatten)]
        named: NamedAuthority,
    },
    /// Put an authority and its key into the catalog of a running cluster: every node signs with it. `--dir` says where
    /// its `ca.pem` and `ca.key` are.
    Import {
        /// What it is called there.
        name: String,
        /// Its certificate, if it is not `ca.pem` in the folder.
        #[arg(long, value_name = "FILE")]
        certificate: Option<PathBuf>,
        /// Its key, if it is not `ca.key` in the folder. With `--certificate` and `--newcomers` none is needed: others sign.
        #[arg(long, value_name = "FILE")]
        key: Option<PathBuf>,
        /// What it is for, and where to ask.
        #[command(flatten)]
        named: NamedAuthority,
    },
    /// Write a certificate and key for a server.
    Server {
        /// DNS names and addresses by which clients reach it.
        #[arg(required = true)]
        names: Vec<String>,
        /// Folder to write to; default: the authority's.
        #[arg(long)]
        out: Option<PathBuf>,
        /// Its key: `p-256`, `p-384`, or `rsa-2048` for devices that know nothing else, with an authority of the same kind.
        #[arg(long, value_name = "KIND", default_value_t)]
        key_type: KeyKind,
    },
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
