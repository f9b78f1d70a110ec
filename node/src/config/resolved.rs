//! The validated configuration, which `resolve` builds from the raw one. The keys are documented in
//! `raw.rs`.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use umbel_core::{
    catalog::Kind,
    device::{HeartbeatRule, ShadowFields},
    ids::ShadowName,
    policy::Policy,
};
use umbel_services::{
    certificates::ValiditySettings, identity::StaticUser, provisioning::HookSettings,
    users::OidcSettings,
};

use super::{
    cluster::Cluster,
    mqtt::Mqtt,
    raw::{Admission, Identity, ListenerKind, LogFormat, NodeRole},
    tls::{CertificateFiles, Tls},
};

/// Everything the node needs to start.
#[derive(Clone, Debug)]
pub struct Config {
    pub node: Node,
    pub cluster: Cluster,
    /// MQTT limits.
    pub mqtt: Mqtt,
    /// Shadow limits.
    pub shadows: Shadows,
    pub actors: Actors,
    pub devices: Devices,
    /// Delivery of configurations to devices.
    pub configurations: Configurations,
    pub audit: Audit,
    /// Quotas for each device and caller.
    pub quotas: super::ResolvedQuotas,
    pub memory: super::MemoryConfig,
    pub storage: Storage,
    pub changes: umbel_actors::changes::ChangeLogConfig,
    /// Zero disables the scrub of erased data.
    pub scrub_interval: Duration,
    /// `None` if this node stores no history.
    pub history: Option<umbel_services::history::HistorySettings>,
    pub clickhouse: Option<Box<umbel_services::history::ClickHouseSettings>>,
    /// Storage of device events and media.
    pub events: Box<super::DeviceEvents>,
    /// `None` without scheduled backups.
    pub backup: Option<Box<umbel_services::backup::BackupSettings>>,
    /// `None` if only SIGHUP reloads the certificates.
    pub tls_reload_interval: Option<Duration>,
    /// Certificates, if any listener needs them.
    pub tls: Option<Tls>,
    /// The unauthenticated HTTP API.
    pub http: Option<Http>,
    /// Address of the listener for probes and metrics.
    pub monitoring: Option<SocketAddr>,
    /// The authenticated HTTPS API.
    pub api: Option<Api>,
    pub oidc: Option<OidcSettings>,
    pub cameras: Option<Box<super::CameraPort>>,
    pub provisioning: HookSettings,
    pub certificate_validity: ValiditySettings,
    /// The data and control planes of AWS.
    pub aws: Option<Aws>,
    /// Rate limit of the AWS API per caller.
    pub aws_requests_per_minute: u32,
    /// The certificate service of F2 controllers.
    pub f2_certificates: Option<super::F2CertificatesConfig>,
    /// Policies by role.
    pub policies: Policies,
    pub log: Log,
    /// MQTT listeners.
    pub listeners: Vec<Listener>,
    /// Apps with passwords.
    pub users: Vec<StaticUser>,
    /// Users and policies defined here, whose names may also exist in the catalog.
    pub configured_resources: Vec<ConfiguredResource>,
}

/// A user or policy defined in the configuration. It takes precedence over a catalog resource of
/// the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfiguredResource {
    pub kind: Kind,
    pub name: String,
    pub file: PathBuf,
}

impl Config {
    /// Detaches the node from the cluster, the archive, ClickHouse and the backups that the
    /// configuration names, because they may be those of production.
    pub(crate) fn isolate_for_drill(&mut self) {
        self.node.is_drill = true;
        self.cluster.link = None;
        self.cluster.hold_release = None;
        self.backup = None;
        self.clickhouse = None;
        if let Some(history) = &mut self.history {
            history.archive = None;
        }
    }

    /// Returns whether this node is a gateway without any MQTT listener.
    pub fn is_gateway_without_listeners(&self) -> bool {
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
    pub batching_delay: Duration,
    /// The data directory was restored with `--drill`.
    pub is_drill: bool,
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
    pub report_round: Duration,
}

/// See `[devices]`.
#[derive(Clone, Debug)]
pub struct Devices {
    pub admission: Admission,
    pub protect_shadows: bool,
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
    pub retention: Duration,
}

/// See `[storage]`.
#[derive(Clone, Debug)]
pub struct Storage {
    pub cache: u64,
    pub reserve: u64,
    /// The free disk space below which the node warns.
    pub warn_below: u64,
    /// Whether default size limits follow the volume.
    pub follows_volume: bool,
    /// `history.max_size`, if the volume determines it.
    pub history_share: Option<u64>,
    /// `media.max_size`, if the volume determines it.
    pub media_share: Option<u64>,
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
    /// The listener's own certificate and key, or those of `[tls]`.
    pub certificate_files: CertificateFiles,
    pub requests_per_minute: u32,
    pub tls_record_max: Option<usize>,
    pub download_origin: Option<String>,
}

/// See `[aws]`.
#[derive(Clone, Debug)]
pub struct Aws {
    pub bind: SocketAddr,
}

/// Policies loaded from files. Without a file, the catalog's policy or the built-in one applies.
#[derive(Clone, Debug)]
pub struct Policies {
    pub device: Option<Policy>,
    /// Apps with a password.
    pub app: Option<Policy>,
    pub inline: Option<String>,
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
    pub authorizer: Option<umbel_core::ids::Name>,
    pub proxy_protocol: bool,
    pub tls_record_max: Option<usize>,
    pub origins: Vec<String>,
}
