//! Command-line arguments.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::Secret;

/// The passphrase has no flag, because all users can see the arguments of a process.
pub(super) const PASSPHRASE: &str = "UMBEL_EDGE_PASSPHRASE";
pub(super) const TOKEN: &str = "UMBEL_TOKEN";

const EXIT_CODES: &str = "Exit codes: 0 success; 1 retry later (status: something needs attention); 2 invalid argument, file or \
                          credential; 3 the device is not provisioned, or is not allowed to be provisioned again.";

#[derive(Parser)]
#[command(name = "umbel-edge", version, about = "The Umbel device agent", after_help = EXIT_CODES)]
pub(super) struct Cli {
    /// The device directory
    #[arg(
        long,
        global = true,
        env = "UMBEL_EDGE_DIR",
        default_value = "/var/lib/umbel-edge"
    )]
    pub(super) dir: PathBuf,
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Subcommand)]
pub(super) enum Command {
    /// Create the device's key and get its certificate. Does nothing if the device has them
    Provision(Box<ProvisionArgs>),
    /// Run the agent: deliver the queue, apply configurations, run commands and jobs, and renew the certificate
    Run(Box<RunArgs>),
    /// Show the state of the connection, queue, certificate and configuration
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Queue an item, and print its ID as soon as it is on disk
    #[command(subcommand)]
    Send(SendCommand),
    /// List the items that the server rejected permanently, as JSON lines
    DeadLetters(DeadLetterArgs),
}

#[derive(Args)]
pub(super) struct ProvisionArgs {
    /// The device ID. Optional with --template or --own
    pub(super) device: Option<String>,
    #[command(flatten)]
    pub(super) place: ServerArgs,
    /// The bootstrap or claim certificate. With --own, the device's own certificate
    #[arg(long, value_name = "FILE", requires = "key")]
    pub(super) cert: Option<PathBuf>,
    /// The private key of --cert
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub(super) key: Option<PathBuf>,
    /// An API token with permission to change devices, as an alternative to --cert
    #[arg(long, env = TOKEN, hide_env_values = true)]
    pub(super) token: Option<String>,
    /// Provision with EST
    #[arg(long, group = "door")]
    pub(super) est: bool,
    /// Use AWS fleet provisioning with this template
    #[arg(long, value_name = "NAME", group = "door", requires = "cert")]
    pub(super) template: Option<String>,
    /// A template parameter. Can be repeated
    #[arg(long, value_name = "NAME=VALUE", requires = "template", value_parser = pair)]
    pub(super) parameter: Vec<(String, String)>,
    /// Use --cert as the device's own certificate, from its manufacturer or from `umbel ca issue`
    #[arg(long, group = "door", requires = "cert")]
    pub(super) own: bool,
    /// The device type
    #[arg(long = "type", value_name = "TYPE", conflicts_with = "door")]
    pub(super) kind: Option<String>,
    /// The device's site
    #[arg(long, conflicts_with = "door")]
    pub(super) site: Option<String>,
    /// The device's zone within the site
    #[arg(long, conflicts_with = "door")]
    pub(super) zone: Option<String>,
    /// A file with a JSON object of further device properties to register
    #[arg(long, value_name = "FILE", conflicts_with = "door")]
    pub(super) facts: Option<PathBuf>,
    /// Provision a device that already has a certificate: after revocation or expiry, to replace a damaged key, or to change
    /// --server, --mqtt or --ca
    #[arg(long)]
    pub(super) again: bool,
    #[command(flatten)]
    pub(super) passphrase: Passphrase,
}

#[derive(Args)]
pub(super) struct ServerArgs {
    /// The URL of the server's API, such as `https://fleet.example.com:8444`
    #[arg(long, value_name = "URL", env = "UMBEL_EDGE_SERVER")]
    pub(super) server: Option<String>,
    /// The address of MQTT over TLS. Default: the address that the server returns, or else its port 8883
    #[arg(long, value_name = "HOST:PORT", env = "UMBEL_EDGE_MQTT")]
    pub(super) mqtt: Option<String>,
    /// The CA certificate of the server, if the system does not trust it
    #[arg(long, value_name = "FILE", env = "UMBEL_EDGE_CA")]
    pub(super) ca: Option<PathBuf>,
}

#[derive(Args)]
#[group(multiple = false)]
#[command(next_help_heading = "Private key passphrase (or UMBEL_EDGE_PASSPHRASE)")]
pub(super) struct Passphrase {
    /// Read the passphrase from this file
    #[arg(
        long = "passphrase-file",
        value_name = "FILE",
        env = "UMBEL_EDGE_PASSPHRASE_FILE"
    )]
    file: Option<PathBuf>,
    /// Run this shell command and use its output as the passphrase
    #[arg(
        long = "passphrase-command",
        value_name = "COMMAND",
        env = "UMBEL_EDGE_PASSPHRASE_COMMAND"
    )]
    printer: Option<String>,
    /// Read the passphrase from this systemd credential
    #[arg(
        long = "passphrase-credential",
        value_name = "NAME",
        env = "UMBEL_EDGE_PASSPHRASE_CREDENTIAL"
    )]
    credential: Option<String>,
}

impl Passphrase {
    pub(super) fn secret(&self) -> Option<Secret> {
        let from_command = |command: &String| Secret::command("/bin/sh", ["-c", command]);
        let secret = self.file.as_ref().map(Secret::file);
        secret
            .or_else(|| self.printer.as_ref().map(from_command))
            .or_else(|| self.credential.as_deref().map(Secret::systemd_credential))
            .or_else(|| {
                Some(Secret::passphrase(
                    &std::env::var_os(PASSPHRASE)?.to_string_lossy(),
                ))
            })
    }
}

#[derive(Args)]
pub(super) struct RunArgs {
    #[command(flatten)]
    pub(super) place: ServerArgs,
    /// Use only HTTPS: deliver events and renew the certificate
    #[arg(long, env = "UMBEL_EDGE_WITHOUT_MQTT", value_parser = clap::builder::BoolishValueParser::new())]
    pub(super) without_mqtt: bool,
    /// The maximum delay between attempts to connect or deliver
    #[arg(long, value_name = "TIME", env = "UMBEL_EDGE_BACKOFF_MAX", default_value = "2m", value_parser = duration)]
    pub(super) backoff_max: Duration,
    /// The name of the shadow that holds the configuration
    #[arg(
        long,
        value_name = "NAME",
        env = "UMBEL_EDGE_CONFIG_SHADOW",
        default_value = "config"
    )]
    pub(super) config_shadow: String,
    #[command(flatten)]
    pub(super) hooks: Hooks,
    #[command(flatten)]
    pub(super) queue: QueueArgs,
    #[command(flatten)]
    pub(super) passphrase: Passphrase,
}

#[derive(Args)]
#[command(
    next_help_heading = "Hooks (shell commands that receive the server's data on standard input)"
)]
pub(super) struct Hooks {
    /// Makes the application load a configuration: a new one, or the last good one
    #[arg(long, value_name = "COMMAND", env = "UMBEL_EDGE_ON_CONFIG")]
    pub(super) on_config: Option<String>,
    /// Checks the application. Exit code 0 means healthy
    #[arg(long, value_name = "COMMAND", env = "UMBEL_EDGE_HEALTH_CHECK")]
    pub(super) health_check: Option<String>,
    /// The time in which a new configuration must pass its test, or be rolled back
    #[arg(long, value_name = "TIME", env = "UMBEL_EDGE_CONFIRM_WITHIN", default_value = "2m", value_parser = duration)]
    pub(super) confirm_within: Duration,
    /// How long the health check must pass continuously [default: 10s, or a quarter of --confirm-within if that is less]
    #[arg(long, value_name = "TIME", env = "UMBEL_EDGE_HEALTHY_FOR", value_parser = duration)]
    pub(super) healthy_for: Option<Duration>,
    /// Runs a command. Exit code 0 means succeeded, 64 rejected, and any other failed
    #[arg(long, value_name = "COMMAND", env = "UMBEL_EDGE_ON_COMMAND")]
    pub(super) on_command: Option<String>,
    /// Runs a job. Same exit codes as --on-command
    #[arg(long, value_name = "COMMAND", env = "UMBEL_EDGE_ON_JOB")]
    pub(super) on_job: Option<String>,
    /// Installs the verified file `UMBEL_FIRMWARE_FILE`. It may restart the device
    #[arg(
        long,
        value_name = "COMMAND",
        env = "UMBEL_EDGE_ON_FIRMWARE",
        requires = "firmware_version"
    )]
    pub(super) on_firmware: Option<String>,
    /// Prints the version of the running firmware
    #[arg(
        long,
        value_name = "COMMAND",
        env = "UMBEL_EDGE_FIRMWARE_VERSION",
        requires = "on_firmware"
    )]
    pub(super) firmware_version: Option<String>,
    /// Determines the result of an interrupted command or job at the next start. Same exit codes as --on-command
    #[arg(long, value_name = "COMMAND", env = "UMBEL_EDGE_ON_INTERRUPTED")]
    pub(super) on_interrupted: Option<String>,
    /// Receives the delta of the classic shadow
    #[arg(long, value_name = "COMMAND", env = "UMBEL_EDGE_ON_DELTA")]
    pub(super) on_delta: Option<String>,
    /// The time after which the agent kills a command, job or delta hook
    #[arg(long = "hook-timeout", value_name = "TIME", env = "UMBEL_EDGE_HOOK_TIMEOUT", default_value = "1h", value_parser = duration)]
    pub(super) timeout: Duration,
}

#[derive(Args)]
#[command(next_help_heading = "Queue")]
pub(super) struct QueueArgs {
    /// The maximum size of the queue
    #[arg(long = "queue-size", value_name = "SIZE", env = "UMBEL_EDGE_QUEUE_SIZE", default_value = "64MiB", value_parser = size)]
    pub(super) size: u64,
    /// The maximum age of an item, counted in uptime
    #[arg(long = "queue-age", value_name = "TIME", env = "UMBEL_EDGE_QUEUE_AGE", default_value = "180d", value_parser = duration)]
    pub(super) age: Duration,
    /// What to do when the queue is full
    #[arg(
        long = "queue-overflow",
        env = "UMBEL_EDGE_QUEUE_OVERFLOW",
        default_value = "drop-oldest",
        ignore_case = true
    )]
    pub(super) overflow: WhenFull,
}

#[derive(Clone, Copy, ValueEnum)]
pub(super) enum WhenFull {
    DropOldest,
    RefuseNew,
}

#[derive(Subcommand)]
pub(super) enum SendCommand {
    /// Queue events, such as `{"kind": "door_opened", "door": 3}`
    Event {
        /// A JSON object or an array of objects. Default: read any number of these from standard input
        json: Option<String>,
    },
    /// Queue metrics, such as `{"celsius": 21.5}`
    Telemetry {
        /// A JSON object or an array of objects. Default: read any number of these from standard input
        json: Option<String>,
    },
    /// Queue values for the `reported` section of a shadow
    Report {
        /// A JSON object or an array of objects. Default: read any number of these from standard input
        json: Option<String>,
        /// The shadow name. Default: the classic shadow
        #[arg(long, value_name = "NAME")]
        shadow: Option<String>,
    },
    /// Queue one MQTT message
    Message {
        /// The topic
        topic: String,
        /// The payload. Default: all of standard input
        #[arg(allow_hyphen_values = true)]
        payload: Option<String>,
    },
}

#[derive(Args)]
#[group(multiple = false)]
pub(super) struct DeadLetterArgs {
    /// Queue the dead letters again
    #[arg(long)]
    pub(super) retry: bool,
    /// Delete the dead letters
    #[arg(long)]
    pub(super) clear: bool,
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

fn duration(text: &str) -> Result<Duration, &'static str> {
    let units = [
        ("ms", 1),
        ("s", 1000),
        ("m", 60_000),
        ("min", 60_000),
        ("h", 3_600_000),
        ("d", 86_400_000),
    ];
    let millis = parse_quantity(text, &units).map(Duration::from_millis);
    millis.ok_or("expected a whole number with ms, s, m, h or d, like 90s")
}

fn size(text: &str) -> Result<u64, &'static str> {
    let decimal_units = [
        ("", 1),
        ("b", 1),
        ("kb", 1000),
        ("mb", 1_000_000),
        ("gb", 1_000_000_000),
    ];
    let binary_units = [
        ("kib", 1 << 10),
        ("mib", 1 << 20),
        ("gib", 1 << 30),
        ("k", 1 << 10),
        ("m", 1 << 20),
        ("g", 1 << 30),
    ];

    let bytes =
        parse_quantity(text, &decimal_units).or_else(|| parse_quantity(text, &binary_units));
    bytes.ok_or("expected a whole number of bytes, or with KiB, MiB or GiB, like 64MiB")
}

fn parse_quantity(text: &str, units: &[(&str, u64)]) -> Option<u64> {
    let text = text.trim();
    let (number, unit) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    let (_, factor) = units
        .iter()
        .find(|(name, _)| name.eq_ignore_ascii_case(unit.trim()))?;
    number.parse::<u64>().ok()?.checked_mul(*factor)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_command_line_is_consistent_and_reads_quantities() {
        Cli::command().debug_assert();
        assert_eq!(duration("2 Min"), Ok(Duration::from_mins(2)));
        assert_eq!(size("64 mib"), Ok(64 << 20));
        assert!(
            duration("30").is_err() && size("1,5G").is_err() && size("99999999999999G").is_err()
        );
    }
}
