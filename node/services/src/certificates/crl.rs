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
    pub(super) async fn build_crl(&self, authority: &Name) -> Result<Vec<u8>, IssuanceError> {
        let all = self.signers.catalog_cas();
        let known = all.iter().find(|one| one.name == *authority);
        let known = known.ok_or_else(|| IssuanceError::UnknownCa(authority.clone()))?;
        if known.authority.key.is_none() {
            return Err(SignError::UnusableCa(authority.clone()).into());
        }
        // Build one CRL at a time, since each may scan all certificates.
        let _turn = self.lists.lock().await;
        let now = self.signers.clock.wall();
        let filter = Filter {
            statuses: vec![Status::Revoked, Status::Inactive],
            issuer: Some(certificate_id(&known.certificate)),
            ends_from: Some(before(now, CRL_VALIDITY)),
            ..Filter::default()
        };
        let (mut listed, mut after) = (Vec::new(), None);
        loop {
            let page = self.router.certificates(filter.clone(), after, PAGE_SIZE);
            let page = page.await?;
            listed.extend(page.certificates.into_iter().map(|one| CrlEntry {
                serial: one.serial,
                since: one.changed_at,
                is_on_hold: one.status == Status::Inactive,
            }));
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        let signer = self.signers.signer(known)?;
        let list = signer.revocation_list(&listed, now);
        list.map_err(|why| SignError::from(why).into())
    }
}

fn before(now: Timestamp, span: Duration) -> Timestamp {
    let span = u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    Timestamp::from_millis(now.millis().saturating_sub(span))
}
