//! Builds a CA's CRL from the certificate records of the shard owners.

use std::time::Duration;

use umbel_core::{
    certificates::{Filter, Status},
    ids::Name,
    time::Timestamp,
};
use umbel_pki::{CRL_VALIDITY, CrlEntry, certificate_id};

use super::{ca::SignError, issuance::IssuanceError, issuer::CertificateIssuer};

/// Certificates read per page.
const PAGE_SIZE: usize = 1_000;

impl CertificateIssuer {
    /// Builds a CRL of the revoked and inactive certificates, including recently expired ones: a
    /// certificate must stay listed until a CRL has been issued after its expiry.
    pub(super) async fn build_crl(&self, ca_name: &Name) -> Result<Vec<u8>, IssuanceError> {
        let cas = self.signers.catalog_cas();
        let ca = cas.iter().find(|item| item.name == *ca_name);
        let ca = ca.ok_or_else(|| IssuanceError::UnknownCa(ca_name.clone()))?;
        if ca.spec.key.is_none() {
            return Err(SignError::UnusableCa(ca_name.clone()).into());
        }

        // Build one CRL at a time, since each may scan all certificates.
        let _guard = self.crl_lock.lock().await;
        let now = self.signers.clock.wall();
        let filter = Filter {
            statuses: vec![Status::Revoked, Status::Inactive],
            issuer: Some(certificate_id(&ca.certificate)),
            expires_from: Some(subtract_duration(now, CRL_VALIDITY)),
            ..Filter::default()
        };

        let mut entries = Vec::new();
        let mut after = None;
        loop {
            let page = self.router.certificates(filter.clone(), after, PAGE_SIZE);
            let page = page.await?;
            entries.extend(page.certificates.into_iter().map(|item| CrlEntry {
                serial: item.serial,
                revoked_at: item.changed_at,
                is_on_hold: item.status == Status::Inactive,
            }));
            after = page.next;
            if after.is_none() {
                break;
            }
        }

        let signer = self.signers.signer(ca)?;
        let crl = signer.revocation_list(&entries, now);
        crl.map_err(|error| SignError::from(error).into())
    }
}

fn subtract_duration(now: Timestamp, span: Duration) -> Timestamp {
    let span = u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    Timestamp::from_millis(now.millis().saturating_sub(span))
}
