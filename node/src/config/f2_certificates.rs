//! `[f2_certificates]`: the certificate service of F2 controllers.

use std::{net::SocketAddr, time::Duration};

use serde::{Deserialize, Serialize};

use super::{
    ConfigError,
    resolve::wrong,
    schema::{self, section},
    units::{Bind, Span},
};

const YEAR: Duration = Duration::from_hours(24 * 365);

section!(
    /// The certificate service of F2 controllers: plain HTTP without a login, which gives whoever names a MAC address the
    /// certificate and key of that controller.
    F2Certificates {
        /// Where it listens, such as `127.0.0.1:8081`.
        bind: Bind = Bind(None),
        /// Allows an address beyond loopback. Whoever reaches it can then act as any controller.
        open_to_network: bool = false,
        /// How long a new certificate is valid.
        valid_for: Span = Span(YEAR),
    }
);

/// See `[f2_certificates]`.
#[derive(Clone, Copy, Debug)]
pub struct CertificateService {
    /// Where it listens.
    pub bind: SocketAddr,
    /// Whether it answers to any name.
    pub open_to_network: bool,
    /// How long a new certificate is valid.
    pub valid_for: Duration,
}

/// `None` if it is off.
pub(super) fn resolve(raw: &F2Certificates) -> Result<Option<CertificateService>, ConfigError> {
    if raw.bind.0.is_some_and(|bind| !bind.ip().is_loopback()) && !raw.open_to_network {
        let detail = "it gives private keys to whoever asks, so it may be reached from loopback only; in a network that you \
                      trust, say `open_to_network = true`";
        return Err(wrong("f2_certificates.bind", detail));
    }
    if !(Duration::from_secs(1)..=YEAR * 30).contains(&raw.valid_for.0) {
        return Err(wrong("f2_certificates.valid_for", "from 1s to 10950d"));
    }
    Ok(raw.bind.0.map(|bind| CertificateService {
        bind,
        open_to_network: raw.open_to_network,
        valid_for: raw.valid_for.0,
    }))
}
