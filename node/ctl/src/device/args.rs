//! The command line of `umbel device`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use umbel_core::certificate::KeyKind;

/// `umbel device`
#[derive(Debug, Args)]
pub struct DeviceArgs {
    /// Folder of the device, for its key, its certificate and its configuration.
    #[arg(long, default_value = ".", value_name = "FOLDER", global = true)]
    pub dir: PathBuf,
    /// What to do.
    #[command(subcommand)]
    pub command: DeviceCommand,
}

/// What a device can do for itself, or somebody beside it.
#[derive(Debug, Subcommand)]
pub enum DeviceCommand {
    /// Get a certificate for a new device, its configuration and the addresses it goes to. After an interruption the same
    /// command goes on.
    Register(Box<RegisterArgs>),
    /// Renew the certificate when two thirds of its life are over. Earlier nothing is done, so that a timer can do this each
    /// day.
    Renew(RenewArgs),
}

/// `umbel device register`
#[derive(Debug, Args)]
pub struct RegisterArgs {
    /// The device id.
    pub device: String,
    /// The server, such as `https://fleet.example.com:8444`.
    #[arg(long, visible_alias = "url", env = "UMBEL_SERVER")]
    pub server: String,
    /// Who signed the server's certificate (PEM), if the system does not trust it.
    #[arg(long, env = "UMBEL_CA", value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// The certificate for bootstrap that the maker put into the device (PEM).
    #[arg(long, value_name = "FILE", requires = "key")]
    pub cert: Option<PathBuf>,
    /// Its key.
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
    /// In place of a certificate: the token of somebody who may change devices.
    #[arg(long, env = "UMBEL_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    /// What the device is.
    #[arg(long = "type", value_name = "TYPE")]
    pub kind: Option<String>,
    /// Where it is.
    #[arg(long)]
    pub site: Option<String>,
    /// Where in the site.
    #[arg(long)]
    pub zone: Option<String>,
    /// Whatever else it says of itself: a file with a JSON object.
    #[arg(long, value_name = "FILE")]
    pub facts: Option<PathBuf>,
    /// Register it again although it has a certificate, because that was revoked.
    #[arg(long)]
    pub again: bool,
    /// The key that is made for it: `p-256`, `p-384` or `rsa-2048`.
    #[arg(long, value_name = "KIND", default_value_t)]
    pub key_type: KeyKind,
}

/// `umbel device renew`
#[derive(Debug, Args)]
pub struct RenewArgs {
    /// Renew it now.
    #[arg(long)]
    pub force: bool,
    /// Who signed the server's certificate (PEM), if the device does not know it yet.
    #[arg(long, value_name = "FILE")]
    pub ca: Option<PathBuf>,
}
