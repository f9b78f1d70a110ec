//! Authorities that want what they signed to be on record.

use ring::hmac;
use rustls::pki_types::CertificateDer;
use umbel_core::{certificates::CertificateId, ids::Name, provisioning::FirstConnect};
use umbel_pki::{Issuers, certificate_id};

use super::{ca::Signers, ca_selection::Known};
use crate::catalog::{Refused, refused};

/// What the key of the cluster signs for it, and for nothing else.
const REGISTRATION_CODE: &[u8] = b"umbel/registration-code";

/// An authority whose certificates are good only if they are on record.
#[derive(Clone, Debug)]
pub struct Registrar {
    /// What it is called in the catalog.
    pub name: Name,
    /// Its own certificate.
    pub id: CertificateId,
    /// What it says of newcomers.
    pub first_connect: FirstConnect,
}

impl Signers {
    /// Whether the authority of a chain wants to have it on record.
    pub(crate) fn wants_record_of(&self, chain: &[CertificateDer<'_>]) -> bool {
        let all = self.authorities();
        all.iter().any(|one| one.wants_record_of(chain))
    }

    /// The authority of a chain, leaf first, if it wants to have it on record. The chain was verified against all authorities,
    /// and names are what whoever signs wrote: so signatures decide which it was.
    pub(crate) fn registrar(&self, chain: &[CertificateDer<'_>]) -> Option<Registrar> {
        let all = self.authorities();
        let known = all.iter().find(|one| one.wants_record_of(chain))?;
        Some(Registrar {
            name: known.name.clone(),
            id: certificate_id(&known.certificate),
            first_connect: known.authority.first_connect.clone(),
        })
    }

    /// What whoever brings an authority has it sign. It follows from the key of the cluster, which nobody can tell from it.
    pub(super) async fn registration_code(&self) -> Result<String, Refused> {
        let key = self.vault.sealing_key().await.map_err(refused)?;
        let key = hmac::Key::new(hmac::HMAC_SHA256, key.expose());
        let code = hmac::sign(&key, REGISTRATION_CODE);
        Ok(hex::encode(code))
    }

    /// Derives the key of pagination cursors from the cluster's sealing key.
    pub(super) async fn cursor_key(&self) -> Option<[u8; 32]> {
        let key = self.vault.sealing_key().await.ok()?;
        let key = hmac::Key::new(hmac::HMAC_SHA256, key.expose());
        hmac::sign(&key, b"pagination cursors")
            .as_ref()
            .try_into()
            .ok()
    }
}

impl Known {
    fn wants_record_of(&self, chain: &[CertificateDer<'_>]) -> bool {
        let issuers = self.registers.as_deref();
        let period = issuers.map(|issuers| issuers.period(chain));
        matches!(period, Some(Ok(Some(_))))
    }
}

/// What tells whether an authority signed a chain; `None` if it does not matter.
pub(super) fn issuers(
    first_connect: &FirstConnect,
    certificate: &CertificateDer<'_>,
) -> Option<Issuers> {
    let issuers = first_connect
        .needs_record()
        .then(|| Issuers::of(std::slice::from_ref(certificate)));
    Some(issuers?.ok()?.among_others(true))
}
