//! `[f2_certificates]`: the certificate service of F2 controllers.

use std::{net::SocketAddr, time::Duration};

use serde::{Deserialize, Serialize};

use super::{
    ConfigError,
    resolve::invalid_value,
    schema::{self, section},
    units::{Bind, Span},
};

const YEAR: Duration = Duration::from_hours(24 * 365);

section!(
    /// The certificate service for F2 controllers. It uses plain HTTP without authentication: any client that sends a MAC address
    /// gets that controller's certificate and key.
    F2Certificates {
        /// Listen address, such as `127.0.0.1:8081`.
        bind: Bind = Bind(None),
        /// Allow a non-loopback address. Any client that can reach it can then impersonate any controller.
        open_to_network: bool = false,
        /// Validity period of a new certificate.
        valid_for: Span = Span(YEAR),
    }
);

/// See `[f2_certificates]`.
#[derive(Clone, Copy, Debug)]
pub struct F2CertificatesConfig {
    pub bind: SocketAddr,
    /// Whether requests with any host name are accepted.
    pub open_to_network: bool,
    /// How long a new certificate is valid.
    pub valid_for: Duration,
}

/// Returns `None` if the service is disabled.
pub(super) fn resolve(raw: &F2Certificates) -> Result<Option<F2CertificatesConfig>, ConfigError> {
    if raw.bind.0.is_some_and(|bind| !bind.ip().is_loopback()) && !raw.open_to_network {
        let detail = "it gives private keys to any client, so it must bind to loopback; in a \
                      trusted network, set `open_to_network = true`";
        return Err(invalid_value("f2_certificates.bind", detail));
    }
    if !(Duration::from_secs(1)..=YEAR * 30).contains(&raw.valid_for.0) {
        return Err(invalid_value(
            "f2_certificates.valid_for",
            "from 1s to 10950d",
        ));
    }

    Ok(raw.bind.0.map(|bind| F2CertificatesConfig {
        bind,
        open_to_network: raw.open_to_network,
        valid_for: raw.valid_for.0,
    }))
}
