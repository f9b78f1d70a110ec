//! The command line.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::Secret;

/// Has no flag: everybody can see the arguments of a process.
pub(super) const PASSPHRASE: &str = "UMBEL_EDGE_PASSPHRASE";
pub(super) const TOKEN: &str = "UMBEL_TOKEN";

const EXIT_CODES: &str = "Exit codes: 0 done; 1 try again later (status: something needs attention); 2 the command or what it \
                          names is wrong; 3 the device is not provisioned, or may not enrol again.";

#[derive(Parser)]
#[command(name = "umbel-edge", version, about = "The device's side of Umbel", after_help = EXIT_CODES)]
pub(super) struct Cli {
    /// The device's folder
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
    /// Get the device its key and certificate; does nothing if it has them
    Provision(Box<ProvisionArgs>),
    /// Stay connected: send the queue, follow configurations, take commands and jobs, renew the certificate
    Run(Box<RunArgs>),
    /// Say whether the device is connected or why not, and how queue, certificate and configuration are
    Status {
        /// As JSON
        #[arg(long)]
        json: bool,
    },
    /// Put something into the queue, and print its id once it is on disk
    #[command(subcommand)]
    Send(What),
    /// List what the server has refused for good, as lines of JSON
    DeadLetters(DeadLetterArgs),
}

#[derive(Args)]
pub(super) struct ProvisionArgs {
    /// The device's id; a template or its own certificate can give it
    pub(super) device: Option<String>,
    #[command(flatten)]
    pub(super) place: Place,
    /// The certificate that lets the device in: one for bootstrap, unless --own is given
    #[arg(long, value_name = "FILE", requires = "key")]
    pub(super) cert: Option<PathBuf>,
    /// Its key
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub(super) key: Option<PathBuf>,
    /// In place of a certificate: the token of somebody who may change devices
    #[arg(long, env = TOKEN, hide_env_values = true)]
    pub(super) token: Option<String>,
    /// Enrol by EST
    #[arg(long, group = "door")]
    pub(super) est: bool,
    /// Enrol by AWS fleet provisioning, with this template
    #[arg(long, value_name = "NAME", group = "door", requires = "cert")]
    pub(super) template: Option<String>,
    /// A parameter of the template
    #[arg(long, value_name = "NAME=VALUE", requires = "template", value_parser = pair)]
    pub(super) parameter: Vec<(String, String)>,
    /// The certificate is the device's own already: its maker's, or one of `umbel ca issue`
    #[arg(long, group = "door", requires = "cert")]
    pub(super) own: bool,
    /// What the device is
    #[arg(long = "type", value_name = "TYPE", conflicts_with = "door")]
    pub(super) kind: Option<String>,
    /// Its site
    #[arg(long, conflicts_with = "door")]
    pub(super) site: Option<String>,
    /// Its zone in the site
    #[arg(long, conflicts_with = "door")]
    pub(super) zone: Option<String>,
    /// A JSON object with more that the device says of itself
    #[arg(long, value_name = "FILE", conflicts_with = "door")]
    pub(super) facts: Option<PathBuf>,
    /// Ask for a certificate although there is one: after it was revoked or has ended, for a damaged key, or to change --server, --mqtt or --ca
    #[arg(long)]
    pub(super) again: bool,
    #[command(flatten)]
    pub(super) passphrase: Passphrase,
}

#[derive(Args)]
pub(super) struct Place {
    /// The server's API, like `https://fleet.example.com:8444`
    #[arg(long, value_name = "URL", env = "UMBEL_EDGE_SERVER")]
    pub(super) server: Option<String>,
    /// MQTT over TLS, if it is not where the server says, or on its port 8883
    #[arg(long, value_name = "HOST:PORT", env = "UMBEL_EDGE_MQTT")]
    pub(super) mqtt: Option<String>,
    /// Who has signed the server's certificate, if the system does not know them
    #[arg(long, value_name = "FILE", env = "UMBEL_EDGE_CA")]
    pub(super) ca: Option<PathBuf>,
}

#[derive(Args)]
#[group(multiple = false)]
#[command(next_help_heading = "The passphrase of the key (or UMBEL_EDGE_PASSPHRASE)")]
pub(super) struct Passphrase {
    /// A file that holds it
    #[arg(
        long = "passphrase-file",
        value_name = "FILE",
        env = "UMBEL_EDGE_PASSPHRASE_FILE"
    )]
    file: Option<PathBuf>,
    /// A shell command that prints it
    #[arg(
        long = "passphrase-command",
        value_name = "COMMAND",
        env = "UMBEL_EDGE_PASSPHRASE_COMMAND"
    )]
    printer: Option<String>,
    /// A credential of systemd
    #[arg(
        long = "passphrase-credential",
        value_name = "NAME",
        env = "UMBEL_EDGE_PASSPHRASE_CREDENTIAL"
    )]
    credential: Option<String>,
}

impl Passphrase {
    pub(super) fn secret(&self) -> Option<Secret> {
        let printed = |command: &String| Secret::command("/bin/sh", ["-c", command]);
        let secret = self.file.as_ref().map(Secret::file);
        secret
            .or_else(|| self.printer.as_ref().map(printed))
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
    pub(super) place: Place,
    /// Speak HTTPS only: events and renewal
    #[arg(long, env = "UMBEL_EDGE_WITHOUT_MQTT", value_parser = clap::builder::BoolishValueParser::new())]
    pub(super) without_mqtt: bool,
    /// The longest rest between two tries to connect or deliver
    #[arg(long, value_name = "TIME", env = "UMBEL_EDGE_BACKOFF_MAX", default_value = "2m", value_parser = duration)]
    pub(super) backoff_max: Duration,
    /// The shadow that has the configuration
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
    next_help_heading = "Hooks: shell commands, which read what the server says from standard input"
)]
pub(super) struct Hooks {
    /// Makes the application run a configuration: a new one, or the last good one
    #[arg(long, value_name = "COMMAND", env = "UMBEL_EDGE_ON_CONFIG")]
    pub(super) on_config: Option<String>,
    /// Exits with 0 if the application is well
    #[arg(long, value_name = "COMMAND", env = "UMBEL_EDGE_HEALTH_CHECK")]
    pub(super) health_check: Option<String>,
    /// How long a new configuration has to prove itself
    #[arg(long, value_name = "TIME", env = "UMBEL_EDGE_CONFIRM_WITHIN", default_value = "2m", value_parser = duration)]
    pub(super) confirm_within: Duration,
    /// How long the health check has to pass for that [default: 10s, or a quarter of --confirm-within if that is less]
    #[arg(long, value_name = "TIME", env = "UMBEL_EDGE_HEALTHY_FOR", value_parser = duration)]
    pub(super) healthy_for: Option<Duration>,
    /// Carries out a command: exit code 0 succeeded, 64 rejected, any other failed
    #[arg(long, value_name = "COMMAND", env = "UMBEL_EDGE_ON_COMMAND")]
    pub(super) on_command: Option<String>,
    /// Carries out a job, with the same exit codes
    #[arg(long, value_name = "COMMAND", env = "UMBEL_EDGE_ON_JOB")]
    pub(super) on_job: Option<String>,
    /// Says after a start how a command or job has ended that was cut off, with the same exit codes
    #[arg(long, value_name = "COMMAND", env = "UMBEL_EDGE_ON_INTERRUPTED")]
    pub(super) on_interrupted: Option<String>,
    /// Hears the delta of the classic shadow
    #[arg(long, value_name = "COMMAND", env = "UMBEL_EDGE_ON_DELTA")]
    pub(super) on_delta: Option<String>,
    /// When the hook of a command, job or delta is killed
    #[arg(long = "hook-timeout", value_name = "TIME", env = "UMBEL_EDGE_HOOK_TIMEOUT", default_value = "1h", value_parser = duration)]
    pub(super) timeout: Duration,
}

#[derive(Args)]
#[command(next_help_heading = "The queue")]
pub(super) struct QueueArgs {
    /// How much it holds
    #[arg(long = "queue-size", value_name = "SIZE", env = "UMBEL_EDGE_QUEUE_SIZE", default_value = "64MiB", value_parser = size)]
    pub(super) size: u64,
    /// How long it keeps an item
    #[arg(long = "queue-age", value_name = "TIME", env = "UMBEL_EDGE_QUEUE_AGE", default_value = "180d", value_parser = duration)]
    pub(super) age: Duration,
    /// What it does when it is full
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
pub(super) enum What {
    /// Events, like `{"kind": "door_opened", "door": 3}`
    Event {
        /// An object or an array of them; without it, any number of these from standard input
        json: Option<String>,
    },
    /// Metrics, like `{"celsius": 21.5}`
    Telemetry {
        /// An object or an array of them; without it, any number of these from standard input
        json: Option<String>,
    },
    /// Values for `reported` of a shadow
    Report {
        /// An object or an array of them; without it, any number of these from standard input
        json: Option<String>,
        /// The name of the shadow; without it, the classic one
        #[arg(long, value_name = "NAME")]
        shadow: Option<String>,
    },
    /// One MQTT message
    Message {
        /// Its topic
        topic: String,
        /// Its payload; without it, all of standard input
        #[arg(allow_hyphen_values = true)]
        payload: Option<String>,
    },
}

#[derive(Args)]
#[group(multiple = false)]
pub(super) struct DeadLetterArgs {
    /// Put them back into the queue
    #[arg(long)]
    pub(super) retry: bool,
    /// Delete them
    #[arg(long)]
    pub(super) clear: bool,
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("it has to be NAME=VALUE")?;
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
    let millis = quantity(text, &units).map(Duration::from_millis);
    millis.ok_or("it has to be a whole number with ms, s, m, h or d, like 90s")
}

fn size(text: &str) -> Result<u64, &'static str> {
    let decimal = [
        ("", 1),
        ("b", 1),
        ("kb", 1000),
        ("mb", 1_000_000),
        ("gb", 1_000_000_000),
    ];
    let binary = [
        ("kib", 1 << 10),
        ("mib", 1 << 20),
        ("gib", 1 << 30),
        ("k", 1 << 10),
        ("m", 1 << 20),
        ("g", 1 << 30),
    ];
    let bytes = quantity(text, &decimal).or_else(|| quantity(text, &binary));
    bytes.ok_or("it has to be a whole number of bytes, or with KiB, MiB or GiB, like 64MiB")
}

fn quantity(text: &str, units: &[(&str, u64)]) -> Option<u64> {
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
