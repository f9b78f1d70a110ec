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

pub use cameras::CameraPort;
pub use certificates::{Pair, Tls};
pub use cluster::{Cluster, Link};
pub use events::DeviceEvents;
pub use f2_certificates::CertificateService;
pub use load::{Loaded, Origin, load};
pub use mqtt::Mqtt;
pub use quotas::ResolvedQuotas;
pub use raw::{Admission, Identity, ListenerKind, LogFormat, NodeRole};
pub use reference::reference;
pub use resolved::{
    Actors, Api, Aws, Config, Devices, Http, Listener, Log, Node, Oidc, Own, Policies,
    Provisioning, Shadows, Storage, User, UserPolicy,
};
pub use show::show;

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
