//! CAs that require their certificates to be registered.

use ring::hmac;
use rustls::pki_types::CertificateDer;
use umbel_core::{certificates::CertificateId, ids::Name, provisioning::JitSettings};
use umbel_pki::{Issuers, certificate_id};

use super::{ca::Signers, ca_selection::CatalogCa};
use crate::catalog::{Refused, map_catalog_error};

/// The HMAC label for deriving the registration code. Must not be used for anything else.
const REGISTRATION_CODE_LABEL: &[u8] = b"umbel/registration-code";

/// A CA whose certificates are valid only if registered.
#[derive(Clone, Debug)]
pub struct RegisteringCa {
    pub name: Name,
    /// The ID of the CA certificate.
    pub id: CertificateId,
    /// The CA's policy for unregistered certificates.
    pub first_connect: JitSettings,
}

impl Signers {
    /// Returns whether the chain's CA requires registration.
    pub(crate) fn requires_registration(&self, chain: &[CertificateDer<'_>]) -> bool {
        let cas = self.catalog_cas();
        cas.iter().any(|ca| ca.requires_registration(chain))
    }

    /// Returns the CA of a chain (leaf first) if it requires registration. The CA is identified by
    /// signature, because the chain was verified against all CAs and a signer can write any issuer
    /// name.
    pub(crate) fn registering_ca(&self, chain: &[CertificateDer<'_>]) -> Option<RegisteringCa> {
        let cas = self.catalog_cas();
        let issuer = cas.iter().find(|ca| ca.requires_registration(chain))?;
        Some(RegisteringCa {
            name: issuer.name.clone(),
            id: certificate_id(&issuer.certificate),
            first_connect: issuer.spec.first_connect.clone(),
        })
    }

    /// Returns the code that must be signed with a CA's key to register that CA. It is derived from
    /// the sealing key and does not reveal it.
    pub(super) async fn registration_code(&self) -> Result<String, Refused> {
        let key = self.vault.sealing_key().await.map_err(map_catalog_error)?;
        let key = hmac::Key::new(hmac::HMAC_SHA256, key.expose());
        let code = hmac::sign(&key, REGISTRATION_CODE_LABEL);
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

impl CatalogCa {
    fn requires_registration(&self, chain: &[CertificateDer<'_>]) -> bool {
        let issuers = self.registration_issuers.as_deref();
        let period = issuers.map(|issuers| issuers.period(chain));
        matches!(period, Some(Ok(Some(_))))
    }
}

/// Builds a matcher for chains issued by this CA, or returns `None` if the CA does not require
/// registration.
pub(super) fn issuers(
    first_connect: &JitSettings,
    certificate: &CertificateDer<'_>,
) -> Option<Issuers> {
    let issuers = first_connect
        .requires_registration()
        .then(|| Issuers::from_certificates(std::slice::from_ref(certificate)));
    Some(issuers?.ok()?.with_signature_check(true))
}
