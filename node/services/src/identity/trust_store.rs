//! Client certificates: whom they name, and whether they are good at this moment.
//!
//! rustls verifies a chain in a full handshake. A TLS session that resumes, and a connection that stays open, go on with a
//! chain that may have ended since: so its period is looked at again for every connect and every request.

use std::{fmt, sync::Arc};

use parking_lot::RwLock;
use rustls::pki_types::CertificateDer;
use umbel_core::time::Timestamp;
use umbel_pki::{Bearer, BearerError, Issuers, Moment, Period, shown};

/// The authorities that sign clients. Cheap to clone; replaced in all clones when others are trusted.
#[derive(Clone, Debug, Default)]
pub struct Authorities(Arc<RwLock<Trusted>>);

#[derive(Debug, Default)]
struct Trusted {
    devices: Issuers,
    /// Their certificates open nothing but enrolment.
    bootstrap: Issuers,
    /// Those of `devices`, for others who trust them.
    certificates: Vec<CertificateDer<'static>>,
}

/// A certificate that is good now.
#[derive(Clone, Debug)]
pub struct Valid {
    /// Whom it names.
    pub bearer: Bearer,
    /// From when on it is no longer good.
    pub until: Timestamp,
}

/// Why a verified chain lets nobody in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invalid {
    /// There is none, or it names nobody.
    Nameless,
    /// Its authority is none of those that are trusted now.
    Untrusted,
    /// It is not good yet.
    Early(Period),
    /// It, or an authority above it, has ended.
    Late(Period),
}

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nameless => f.write_str("no certificate that names a client"),
            Self::Untrusted => f.write_str("the certificate's CA is not trusted any more"),
            Self::Early(period) => {
                let from = shown(period.not_before);
                write!(f, "the certificate is not valid before {from}")
            },
            Self::Late(period) => {
                let end = shown(period.not_after);
                write!(f, "the certificate or its CA expired at {end}")
            },
        }
    }
}

impl Authorities {
    /// Trusts these from now on: those that sign devices, and those whose certificates are for enrolment only.
    pub fn replace(
        &self,
        devices: &[CertificateDer<'_>],
        bootstrap: &[CertificateDer<'_>],
    ) -> Result<(), BearerError> {
        let has_both = !(devices.is_empty() || bootstrap.is_empty());
        let trusted = Trusted {
            devices: Issuers::of(devices)?.among_others(has_both),
            bootstrap: Issuers::of(bootstrap)?.among_others(has_both),
            certificates: unique(devices),
        };
        *self.0.write() = trusted;
        Ok(())
    }

    /// The authorities that sign devices.
    pub(crate) fn of_devices(&self) -> Vec<CertificateDer<'static>> {
        self.0.read().certificates.clone()
    }

    /// Whether this one signs devices.
    pub fn has(&self, certificate: &CertificateDer<'_>) -> bool {
        self.0.read().certificates.contains(certificate)
    }

    /// Judges a chain that rustls verified, now or when the session began; leaf first. Whom it names is known also if it is
    /// not good.
    pub fn judge(
        &self,
        chain: &[CertificateDer<'_>],
        now: Timestamp,
    ) -> Result<Valid, (Option<Bearer>, Invalid)> {
        judge(&self.0.read().devices, chain, now)
    }

    /// The same for a certificate that is there for enrolment.
    pub fn judge_bootstrap(
        &self,
        chain: &[CertificateDer<'_>],
        now: Timestamp,
    ) -> Result<Valid, (Option<Bearer>, Invalid)> {
        judge(&self.0.read().bootstrap, chain, now)
    }
}

/// An authority may stand in `tls.ca` and in the catalog.
fn unique(certificates: &[CertificateDer<'_>]) -> Vec<CertificateDer<'static>> {
    let mut all: Vec<CertificateDer<'static>> = Vec::new();
    for one in certificates {
        if !all.contains(one) {
            all.push(one.clone().into_owned());
        }
    }
    all
}

fn judge(
    issuers: &Issuers,
    chain: &[CertificateDer<'_>],
    now: Timestamp,
) -> Result<Valid, (Option<Bearer>, Invalid)> {
    let bearer = chain.first().and_then(|leaf| Bearer::of(leaf).ok());
    let period = issuers.period(chain);
    let (Some(bearer), Ok(period)) = (bearer, period) else {
        return Err((None, Invalid::Nameless));
    };
    let Some(period) = period else {
        return Err((Some(bearer), Invalid::Untrusted));
    };
    match period.at(now) {
        Moment::Within => Ok(Valid {
            bearer,
            until: period.end(),
        }),
        Moment::Early => Err((Some(bearer), Invalid::Early(period))),
        Moment::Late => Err((Some(bearer), Invalid::Late(period))),
    }
}
