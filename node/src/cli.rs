//! The command line.

use std::{net::IpAddr, path::PathBuf};

use clap::{
    Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand,
    error::{ContextKind, ContextValue},
};
use umbel_core::certificates::KeyKind;
use umbel_ctl::{
    commands::{
        ClientArgs, Connection, CtlArgs,
        certificates::ca::CaArgs,
        import::ImportCommand,
        provisioning::device::ProvisionArgs,
        users::{self, TokenArgs},
    },
    help::{self, Shell},
};

/// IoT platform in one binary: MQTT broker, device shadows, presence and device registry.
#[derive(Debug, Parser)]
#[command(name = "umbel", version, max_term_width = 80)]
pub struct Cli {
    /// Subcommand to run.
    #[command(subcommand)]
    pub command: Command,
}

impl Cli {
    /// The command tree with its complete help.
    pub(crate) fn documented() -> clap::Command {
        help::document(Self::command())
    }

    /// Parses the arguments of the process, and exits on a usage error.
    pub(crate) fn from_arguments() -> Self {
        // Only help and errors need the complete help, which takes longer to build than most commands run.
        Self::try_parse().unwrap_or_else(|_| {
            Self::documented()
                .try_get_matches()
                .and_then(|matches| Self::from_arg_matches(&matches))
                .unwrap_or_else(|error| with_command_hint(error).exit())
        })
    }
}

/// Suggests the commands that a similar spelling does not find.
fn with_command_hint(mut error: clap::Error) -> clap::Error {
    let unknown = error
        .get(ContextKind::InvalidSubcommand)
        .map(ToString::to_string);
    let command = match unknown.as_deref() {
        Some("user" | "users") => "umbel user",
        Some("firmware" | "ota") => "umbel ctl artifact",
        Some("ca") => "umbel ca",
        Some("backup") => "umbel backup",
        _ => return error,
    };
    error.insert(
        ContextKind::SuggestedSubcommand,
        ContextValue::String(command.to_owned()),
    );
    error
}

/// Subcommands of `umbel`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Start a development node. Creates certificates, opens all listeners on loopback, and can simulate devices.
    Dev(DevArgs),
    /// Set up and start a secure node. Creates a CA, a server certificate, the configuration and the first administrator, and
    /// prints a login link. Existing files are kept, so you can repeat the command.
    Init(InitArgs),
    /// Start a node from a configuration file.
    Node(NodeArgs),
    /// Manage devices, resources and a running cluster.
    ///
    /// Exit codes: 0 success; 1 failure; 2 usage error; 3 not found, or not in the expected state.
    Ctl(CtlArgs),
    /// Create or join a cluster, before the node's first start.
    Cluster(ClusterArgs),
    /// Back up a running cluster to one file, or verify a backup.
    Backup(BackupArgs),
    /// Restore a backup as a new single-node cluster. Other nodes can then join it.
    Restore(RestoreArgs),
    /// Copy a fleet from another platform.
    #[command(subcommand)]
    Import(ImportCommand),
    /// Manage CAs and issue certificates.
    Ca(CaArgs),
    /// On a device: provision it or renew its certificate. To manage the registry, use `umbel ctl device`.
    Device(ProvisionArgs),
    /// Validate or show a node's configuration file. For device configurations, use `umbel ctl configuration`.
    Config(ConfigArgs),
    /// Manage API users, and hash passwords for apps.
    User(UserArgs),
    /// Manage API tokens.
    Token(TokenArgs),
    /// Print a shell completion script.
    Completion {
        /// Name of the shell.
        shell: Shell,
    },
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
    /// Simulate a demo fleet for the console, with sites, positions, telemetry, failing devices and a site outage. Also serves an
    /// example app for customers.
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
    /// Apply a profile and open its listeners: hive-cam, f2, faces, zigbee2mqtt, tasmota, chirpstack, or a file. Can be repeated.
    #[arg(long = "profile", value_name = "NAME|FILE")]
    pub profiles: Vec<String>,
}

/// `umbel init`
#[derive(Debug, Args)]
pub struct InitArgs {
    /// DNS names and IP addresses at which clients reach this node. The first must lead to this machine only.
    #[arg(value_name = "HOST", required = true)]
    pub hosts: Vec<String>,
    /// Directory for the configuration, certificates and data. Default: /etc/umbel and /var/lib/umbel for root, and
    /// ~/.local/share/umbel for other users.
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// Listen on this address. Default: all IPv4 addresses, and also IPv6 if a HOST is an IPv6 address.
    #[arg(long, value_name = "IP")]
    pub bind: Option<IpAddr>,
    /// Write free ports to the configuration instead of the usual ones.
    #[arg(long)]
    pub any_port: bool,
    /// Key type of the CA and the server: `p-256`, `p-384` or `rsa-2048`. Default: `p-256`.
    #[arg(long, value_name = "KIND")]
    pub key_type: Option<KeyKind>,
    /// Prepare the node, but do not start it.
    #[arg(long)]
    pub no_start: bool,
    /// Create a cluster with this node as its first member.
    #[arg(long, group = "membership")]
    pub cluster: bool,
    /// Join the cluster of this node. The default port is 7400.
    #[arg(long, value_name = "HOST:PORT", group = "membership", requires_all = ["token", "ca_dir"])]
    pub join: Option<String>,
    /// With --join: the token from `umbel ctl cluster join-token`.
    #[arg(
        long,
        env = "UMBEL_JOIN_TOKEN",
        hide_env_values = true,
        requires = "join"
    )]
    pub token: Option<String>,
    /// With --join: a directory with `ca.pem` and `ca.key` of the first node. The key signs the server certificate and is not copied.
    #[arg(
        long,
        value_name = "DIR",
        requires = "join",
        conflicts_with = "cluster"
    )]
    pub ca_dir: Option<PathBuf>,
    /// Name or IP address at which other nodes reach this one. Default: the first HOST.
    #[arg(long, value_name = "HOST", requires = "membership")]
    pub advertise: Option<String>,
    /// Failure domain of this node. The replicas of a shard are spread over zones.
    #[arg(long, requires = "membership")]
    pub zone: Option<String>,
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
    /// If this file exists, only answer health probes, and start when it is deleted. Meanwhile, `umbel restore` and
    /// `umbel cluster recover` can use the data directory.
    #[arg(long, value_name = "FILE", env = "UMBEL_MAINTENANCE_FILE")]
    pub maintenance_file: Option<PathBuf>,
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
        /// Join token from `umbel ctl cluster join-token`. It is valid for one node and expires.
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
#[expect(clippy::struct_excessive_bools, reason = "independent options")]
pub struct BackupArgs {
    /// Server address and credentials.
    #[command(flatten)]
    pub connection: Connection,
    /// Output file, or `-` for standard output. The file must not exist yet.
    #[arg(long, value_name = "FILE", required_unless_present = "verify")]
    pub out: Option<PathBuf>,
    /// Check that this backup is complete and readable, instead of creating one. Needs no running node. `-` reads standard input.
    #[arg(long, value_name = "FILE", conflicts_with = "out")]
    pub verify: Option<PathBuf>,
    /// Also back up the telemetry history and the timelines. All nodes must be running.
    #[arg(long, conflicts_with = "verify")]
    pub history: bool,
    /// Also back up the media files on the disks of the nodes. All nodes must be running.
    #[arg(long, conflicts_with = "verify")]
    pub media: bool,
    /// Also back up the files of firmware artifacts.
    #[arg(long, conflicts_with = "verify")]
    pub firmware: bool,
    /// Leave out unavailable shards and unreadable files, instead of failing.
    #[arg(long, conflicts_with = "verify")]
    pub partial: bool,
    /// Encrypt the whole backup with the passphrase.
    #[arg(long, conflicts_with = "verify", requires = "passphrase_file")]
    pub encrypt: bool,
    /// Also back up the key that decrypts the CA keys, encrypted with the passphrase in the first line of this file. With
    /// --verify, check the passphrase.
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
}

/// `umbel restore`
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "independent options")]
pub struct RestoreArgs {
    /// Backup file, or `-` for standard input.
    #[arg(long = "in", value_name = "FILE")]
    pub input: PathBuf,
    /// Configuration file (TOML) of the node. Its data directory must be empty.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Increase shadow versions also for a backup in the oldest format. This always happens for other backups.
    #[arg(long)]
    pub raise_versions: bool,
    /// Keep unfinished rollouts, jobs and commands from devices until you run `umbel ctl resource delete setting hold`. Recommended,
    /// because devices may have completed them after the backup.
    #[arg(long)]
    pub hold: bool,
    /// Test the backup: the restored node runs alone, and never contacts sinks, channels, S3 or other outside systems.
    #[arg(long)]
    pub drill: bool,
    /// Accept a backup that lacks some shards. These shards start empty.
    #[arg(long)]
    pub partial: bool,
    /// File whose first line is the backup's passphrase. The passphrase unlocks the CA keys, and decrypts an encrypted backup.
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
    pub client: ClientArgs,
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
    People(users::UserCommand),
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Splits like a shell, for single quotes and redirections.
    fn words(line: &str) -> Vec<String> {
        let mut is_quoted = false;
        let words = line.trim().split(|character| {
            is_quoted ^= character == '\'';
            character == ' ' && !is_quoted
        });
        words
            .take_while(|word| !["<", ">"].contains(word))
            .map(|word| word.replace('\'', ""))
            .collect()
    }

    #[test]
    fn every_command_is_listed_and_has_examples_that_parse() {
        let (tree, mut parser) = (Cli::documented(), Cli::documented());
        tree.clone().debug_assert();
        let mut pending = vec![&tree];
        while let Some(command) = pending.pop() {
            let help = command.get_after_help().unwrap().to_string();
            assert!(
                help.starts_with("Examples:\n  umbel "),
                "`{command}` has no example"
            );
            for example in help.lines().skip(1) {
                let parsed = parser.try_get_matches_from_mut(words(example));
                if let Err(error) = parsed.and_then(|matches| Cli::from_arg_matches(&matches)) {
                    panic!("{example}: {error}");
                }
            }
            if let Some(list) = command.get_before_help() {
                for child in command
                    .get_subcommands()
                    .filter(|child| !child.is_hide_set())
                {
                    assert!(
                        list.to_string().contains(&format!("\n  {child} ")),
                        "`{child}` has no topic"
                    );
                }
            }
            pending.extend(command.get_subcommands());
        }
    }

    #[test]
    fn a_misplaced_command_gets_a_hint() {
        for (command, hint) in [("user", "umbel user"), ("firmware", "umbel ctl artifact")] {
            let error = Cli::try_parse_from(["umbel", "ctl", command]).unwrap_err();
            assert!(with_command_hint(error).to_string().contains(hint));
        }
    }
}
