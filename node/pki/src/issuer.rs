//! Whether a text is the certificate of an authority.

use rustls::RootCertStore;
use rustls_pki_types::{CertificateDer, pem::PemObject as _};
use thiserror::Error;
use umbel_core::time::Timestamp;
use x509_parser::{certificate::X509Certificate, prelude::FromDer};

use crate::validity::{Moment, Period, shown};

/// Why a certificate cannot be that of an authority that signs devices.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum NoAuthority {
    /// It cannot be read.
    #[error("it is not a certificate in PEM format")]
    Malformed,
    /// `basicConstraints` does not say that it may sign others.
    #[error("it is not a CA certificate: its `basicConstraints` lack `CA:TRUE`")]
    Leaf,
    /// A handshake could not be checked with it.
    #[error("it cannot be used: {0}")]
    Unfit(String),
    /// It is not good yet.
    #[error("it is not valid before {0}")]
    Early(String),
    /// It has ended.
    #[error("it expired at {0}")]
    Late(String),
}

/// Judges a certificate that is to be an authority's.
pub fn check_authority(pem: &str, now: Timestamp) -> Result<(), NoAuthority> {
    let malformed = |_| NoAuthority::Malformed;
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).map_err(malformed)?;
    let parsed = X509Certificate::from_der(&der);
    let (_, parsed) = parsed.map_err(|_foreign| NoAuthority::Malformed)?;
    if !parsed.is_ca() {
        return Err(NoAuthority::Leaf);
    }
    let fits = RootCertStore::empty().add(der.clone());
    fits.map_err(|error| NoAuthority::Unfit(error.to_string()))?;
    let period = Period::of(&der).map_err(|_foreign| NoAuthority::Malformed)?;
    match period.at(now) {
        Moment::Within => Ok(()),
        Moment::Early => Err(NoAuthority::Early(shown(period.not_before))),
        Moment::Late => Err(NoAuthority::Late(shown(period.not_after))),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use umbel_core::ids::DeviceId;

    use super::*;
    use crate::Authority;

    #[test]
    fn only_an_authority_that_is_good_now_is_one() {
        let now = Timestamp::from_millis(1_790_000_000_000);
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::create(folder.path(), "test", now).unwrap();
        let own = authority.certificate();
        assert_eq!(check_authority(own, now), Ok(()));
        let device = DeviceId::parse("lamp").unwrap();
        let leaf = authority.issue_device(&device, now).unwrap();
        assert_eq!(
            check_authority(&leaf.certificate, now),
            Err(NoAuthority::Leaf)
        );
        assert_eq!(check_authority("PEM", now), Err(NoAuthority::Malformed));
        let late = check_authority(own, now + Duration::from_hours(24 * 365 * 100));
        assert!(matches!(late, Err(NoAuthority::Late(_))));
        let early = check_authority(own, Timestamp::from_millis(0));
        assert!(matches!(early, Err(NoAuthority::Early(_))));
    }
}
