//! The configuration as the node uses it. `resolve` makes it of what was written; the meaning of each key stands there,
//! in `raw.rs`.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use umbel_core::{
    catalog::Kind,
    device::{HeartbeatRule, ShadowFields},
    ids::ShadowName,
    policy::Policy,
};
use umbel_services::{identity::StaticUser, provisioning::HookSettings, users::OidcSettings};

use super::{
    certificates::{Pair, Tls},
    cluster::Cluster,
    mqtt::Mqtt,
    raw::{Admission, Identity, ListenerKind, LogFormat, NodeRole},
};

/// Everything the node needs to start.
#[derive(Clone, Debug)]
pub struct Config {
    /// This process.
    pub node: Node,
    /// The other nodes.
    pub cluster: Cluster,
    /// MQTT limits.
    pub mqtt: Mqtt,
    /// Shadow limits.
    pub shadows: Shadows,
    /// Device actors.
    pub actors: Actors,
    /// Registry.
    pub devices: Devices,
    /// How devices get their configurations.
    pub configurations: Configurations,
    /// The log of who changed what.
    pub audit: Audit,
    /// Quotas for each device and caller.
    pub quotas: super::ResolvedQuotas,
    /// Disk.
    pub storage: Storage,
    /// What is kept of what devices send, if this node keeps any.
    pub history: Option<umbel_history::Config>,
    /// What is kept of what devices see and hear.
    pub events: Box<super::DeviceEvents>,
    /// Certificates, if any listener needs them.
    pub tls: Option<Tls>,
    /// Address of our API.
    pub http: Option<Http>,
    /// Address of the listener for probes and metrics.
    pub monitoring: Option<SocketAddr>,
    /// Our API for those who say who they are.
    pub api: Option<Api>,
    /// Who else says who people are.
    pub oidc: Option<OidcSettings>,
    /// The port of cameras.
    pub cameras: Option<Box<super::CameraPort>>,
    /// Devices that get their identity by templates.
    pub provisioning: HookSettings,
    /// The data and control planes of AWS.
    pub aws: Option<Aws>,
    /// The certificate service of F2 controllers.
    pub f2_certificates: Option<super::CertificateService>,
    /// Policies by role.
    pub policies: Policies,
    /// Log.
    pub log: Log,
    /// MQTT listeners.
    pub listeners: Vec<Listener>,
    /// Apps with passwords.
    pub users: Vec<StaticUser>,
    /// What has a name that a resource of the catalog may have, too.
    pub own: Vec<Own>,
}

/// A user or a policy that this configuration defines. It wins over a resource of the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Own {
    pub kind: Kind,
    pub name: String,
    /// Where it stands.
    pub file: PathBuf,
}

impl Config {
    /// Whether clients are to connect and nowhere can.
    pub fn is_deaf(&self) -> bool {
        self.listeners.is_empty() && self.cluster.roles.contains(&NodeRole::Gateway)
    }
}

/// See `[node]`.
#[derive(Clone, Debug)]
pub struct Node {
    pub id: Option<u64>,
    pub data_dir: PathBuf,
    pub admin_password_file: Option<PathBuf>,
    pub aws_credentials_file: Option<PathBuf>,
    pub drain: Duration,
    pub drain_rate: u32,
}

/// See `[shadow]`.
#[derive(Clone, Debug)]
pub struct Shadows {
    pub max_document_size: usize,
    pub max_depth: usize,
    pub delta_on_subscribe: bool,
}

/// See `[actors]`.
#[derive(Clone, Debug)]
pub struct Actors {
    pub sleep_after: Option<Duration>,
    pub awake_max: usize,
    pub reconnect_grace: Duration,
}

/// See `[devices]`.
#[derive(Clone, Debug)]
pub struct Devices {
    pub admission: Admission,
    pub forget_unproven_after: Duration,
    pub heartbeats: HeartbeatRule,
    pub shadow_fields: ShadowFields,
}

/// See `[configurations]`.
#[derive(Clone, Debug)]
pub struct Configurations {
    pub shadow: Option<ShadowName>,
    pub devices_per_second: u32,
}

/// See `[audit]`.
#[derive(Clone, Debug)]
pub struct Audit {
    pub keep: Duration,
}

/// See `[storage]`.
#[derive(Clone, Debug)]
pub struct Storage {
    pub cache: u64,
    pub reserve: u64,
}

/// See `[http]`.
#[derive(Clone, Copy, Debug)]
pub struct Http {
    pub bind: SocketAddr,
    pub open_to_network: bool,
}

/// See `[api]`.
#[derive(Clone, Debug)]
pub struct Api {
    pub bind: SocketAddr,
    /// Certificate and key, its own or those of `[tls]`.
    pub pair: Pair,
    pub requests_per_minute: u32,
}

/// See `[aws]`.
#[derive(Clone, Debug)]
pub struct Aws {
    pub bind: SocketAddr,
    /// As in `[api]`.
    pub requests_per_minute: u32,
}

/// Policies in files; where there is none, one of the catalog holds, or the built-in one.
#[derive(Clone, Debug)]
pub struct Policies {
    /// Devices.
    pub device: Option<Policy>,
    /// Apps with a password.
    pub app: Option<Policy>,
}

/// See `[log]`.
#[derive(Clone, Debug)]
pub struct Log {
    pub level: String,
    pub format: LogFormat,
}

/// See `[[listener]]`.
#[derive(Clone, Debug)]
pub struct Listener {
    pub name: String,
    pub kind: ListenerKind,
    pub bind: SocketAddr,
    pub identity: Identity,
    pub certificates: Vec<String>,
    pub proxy_protocol: bool,
    pub tls_record_max: Option<usize>,
    pub origins: Vec<String>,
}
