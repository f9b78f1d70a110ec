//! Configuration in two stages: what was written ([`raw`]), then what will be used ([`resolve`]).
//!
//! Everything is checked before the first port opens. Unknown keys are errors with a suggestion; every key can be
//! overridden from the environment as `UMBEL__SECTION__KEY`. The environment is read here, once, and nowhere else.

mod addresses;
mod cameras;
mod certificates;
mod cluster;
mod events;
mod f2_certificates;
mod history;
mod load;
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
mod units;

use std::path::PathBuf;

use thiserror::Error;

pub use self::{
    cameras::CameraPort,
    certificates::{Pair, Tls},
    cluster::{Cluster, Link},
    events::DeviceEvents,
    f2_certificates::CertificateService,
    load::{Loaded, Origin, load},
    mqtt::Mqtt,
    quotas::ResolvedQuotas,
    raw::{Admission, Identity, ListenerKind, LogFormat, NodeRole},
    reference::reference,
    resolved::{
        Actors, Api, Aws, Config, Devices, Http, Listener, Log, Node, Own, Policies, Shadows,
        Storage,
    },
    show::show,
};

/// Why a configuration cannot be used. Nothing was started.
#[derive(Debug, Error)]
pub enum ConfigError {
    /// The file could not be read.
    #[error("{path}: {source}")]
    File {
        /// Which file.
        path: PathBuf,
        /// What the system said.
        source: std::io::Error,
    },
    /// The text is no TOML, or a key or value is not known.
    #[error("{place}: {detail}")]
    Syntax {
        /// File and line, or environment variable.
        place: String,
        /// What is wrong, with a suggestion where there is one.
        detail: String,
    },
    /// A value is of the right type and still cannot be used.
    #[error("{place}{key}: {detail}")]
    Value {
        /// Where the key was set, with a colon; empty if nowhere.
        place: String,
        /// The key, dotted.
        key: String,
        /// What is wrong.
        detail: String,
    },
}
