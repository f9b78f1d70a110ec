//! The command line of `umbel device`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};
use umbel_core::certificates::{KeyKind, parse_validity};

/// `umbel device`
#[derive(Debug, Args)]
pub struct ProvisionArgs {
    /// Directory for the device's key, certificate and configuration.
    #[arg(long, default_value = ".", value_name = "FOLDER", global = true)]
    pub dir: PathBuf,
    /// Subcommand to run.
    #[command(subcommand)]
    pub command: ProvisionCommand,
}

/// Subcommands of `umbel device`.
#[derive(Debug, Subcommand)]
pub enum ProvisionCommand {
    /// Provision a new device: get its certificate, configuration and endpoints. If interrupted, run the same command again to
    /// resume.
    Register(Box<RegisterArgs>),
    /// Renew the certificate after two thirds of its lifetime. Does nothing before then, so a daily timer can run it.
    Renew(RenewArgs),
}

/// `umbel device register`
#[derive(Debug, Args)]
pub struct RegisterArgs {
    /// Device ID.
    pub device: String,
    /// Server URL, such as `https://fleet.example.com:8444`.
    #[arg(long, visible_alias = "url", env = "UMBEL_SERVER")]
    pub server: String,
    /// CA certificate (PEM) that verifies the server, if the system does not trust its CA.
    #[arg(long, env = "UMBEL_CA", value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// Bootstrap certificate (PEM) that the manufacturer installed on the device.
    #[arg(long, value_name = "FILE", requires = "key")]
    pub cert: Option<PathBuf>,
    /// Private key of the bootstrap certificate.
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
    /// API token with permission to change devices, as an alternative to a bootstrap certificate.
    #[arg(long, env = "UMBEL_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    /// Device type.
    #[arg(long = "type", value_name = "TYPE")]
    pub kind: Option<String>,
    /// Site of the device.
    #[arg(long)]
    pub site: Option<String>,
    /// Zone within the site.
    #[arg(long)]
    pub zone: Option<String>,
    /// File with a JSON object of additional facts about the device.
    #[arg(long, value_name = "FILE")]
    pub facts: Option<PathBuf>,
    /// Register again even though the device has a certificate, for example after a revocation.
    #[arg(long)]
    pub again: bool,
    /// Type of the generated key: `p-256`, `p-384` or `rsa-2048`.
    #[arg(long, value_name = "KIND", default_value_t)]
    pub key_type: KeyKind,
    /// Validity of the certificate, such as `90d` or `10y`. Default: `provisioning.certificate_validity`, which only --token can exceed.
    #[arg(long, value_name = "TIME", value_parser = parse_validity)]
    pub valid_for: Option<Duration>,
}

/// `umbel device renew`
#[derive(Debug, Args)]
pub struct RenewArgs {
    /// Renew now, even if renewal is not due.
    #[arg(long)]
    pub force: bool,
    /// Validity of the certificate, such as `90d` or `10y`. Default: `provisioning.certificate_validity`, which is also the maximum.
    #[arg(long, value_name = "TIME", value_parser = parse_validity)]
    pub valid_for: Option<Duration>,
    /// CA certificate (PEM) that verifies the server, if the device does not have it yet.
    #[arg(long, value_name = "FILE")]
    pub ca: Option<PathBuf>,
}
