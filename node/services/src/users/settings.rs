//! Settings of the user service.

use std::{collections::BTreeMap, path::PathBuf};

use rustls::RootCertStore;
use umbel_core::ids::Name;

use super::gatekeeper::Secret;

pub struct UserSettings {
    /// The folder of the machine key.
    pub data_dir: PathBuf,
    pub oidc: Option<OidcSettings>,
    /// Receives the password of the first user. Without it, the password is logged.
    pub admin_password_file: Option<PathBuf>,
    /// Receives AWS access keys for the first user.
    pub aws_credentials_file: Option<PathBuf>,
    /// The CA certificate that a new cluster imports, if its key is in the same folder.
    pub ca_file: Option<PathBuf>,
}

/// See `[oidc]`.
#[derive(Clone, Debug)]
pub struct OidcSettings {
    /// Has no trailing slash.
    pub issuer: String,
    pub client_id: String,
    pub client_secret: Option<Secret>,
    /// Space-separated, including `openid`.
    pub scope: String,
    pub groups_claim: String,
    pub groups: BTreeMap<String, Vec<Name>>,
    pub name_claim: String,
    pub url: Option<String>,
    /// `None` uses the system roots.
    pub roots: Option<RootCertStore>,
}
