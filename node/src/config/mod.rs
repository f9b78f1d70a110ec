//! Configuration in two stages: parsed as written ([`raw`]), then validated for use ([`resolve`]).
//!
//! Everything is checked before the first port opens. Unknown keys are errors with a suggestion.
//! Every key can be overridden from the environment as `UMBEL__SECTION__KEY`. The environment is
//! read once, and only here.

mod addresses;
mod backup;
mod cameras;
mod changes;
mod clickhouse;
mod cluster;
mod events;
mod f2_certificates;
mod history;
mod listener;
mod load;
mod memory;
mod monitoring;
mod mqtt;
mod oidc;
mod policies;
mod provisioning;
mod quotas;
mod raw;
mod reference;
mod resolve;
mod resolved;
mod schema;
mod show;
mod suggest;
mod tls;
mod units;
mod volume;

use std::path::PathBuf;

use thiserror::Error;

pub(crate) use self::volume::VOLUME_LIMITS_FILE;
pub use self::{
    backup::BackupFiles,
    cameras::CameraPort,
    cluster::{Cluster, Link},
    events::DeviceEvents,
    f2_certificates::F2CertificatesConfig,
    load::{LoadedConfig, Origin, load},
    memory::MemoryConfig,
    mqtt::Mqtt,
    quotas::ResolvedQuotas,
    raw::{Admission, Identity, ListenerKind, LogFormat, NodeRole},
    reference::reference,
    resolved::{
        Actors, Api, Aws, Config, ConfiguredResource, Devices, Http, Listener, Log, Node, Policies,
        Shadows, Storage,
    },
    show::show,
    tls::{CertificateFiles, Tls},
};

/// An invalid configuration. Nothing has been started.
#[derive(Debug, Error)]
pub enum ConfigError {
    /// The file could not be read.
    #[error("{path}: {source}")]
    File {
        path: PathBuf,
        source: std::io::Error,
    },
    /// The text is not valid TOML, or a key or value is unknown.
    #[error("{location}: {detail}")]
    Syntax {
        /// File and line, or environment variable.
        location: String,
        /// The error, with a suggestion if there is one.
        detail: String,
    },
    /// A value has the right type but is invalid.
    #[error("{location}{key}: {detail}")]
    Value {
        /// The location of the key followed by a colon, or empty if the key was not set.
        location: String,
        /// The key, dotted.
        key: String,
        detail: String,
    },
}
