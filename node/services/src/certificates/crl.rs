//! The revocation list of an authority, from what owners know of the certificates that it signed.

use std::time::Duration;

use umbel_core::{
    certificates::{Filter, Status},
    ids::Name,
    time::Timestamp,
};
use umbel_pki::{LIST_LIFE, Listed, certificate_id};

use super::{ca::SignError, issuance::Unsigned, issuer::CertificateIssuer};

/// Certificates that are read at once.
const PAGE: usize = 1_000;

impl CertificateIssuer {
    /// Who is refused now, and who was until a while ago: every list has to name a certificate until one that was made after
    /// its end is there.
    pub(super) async fn refused(&self, authority: &Name) -> Result<Vec<u8>, Unsigned> {
        let all = self.signers.authorities();
        let known = all.iter().find(|one| one.name == *authority);
        let known = known.ok_or_else(|| Unsigned::Unknown(authority.clone()))?;
        if known.authority.key.is_none() {
            return Err(SignError::Cannot(authority.clone()).into());
        }
        // One list at a time: each may read all certificates that there are.
        let _turn = self.lists.lock().await;
        let now = self.signers.clock.wall();
        let filter = Filter {
            statuses: vec![Status::Revoked, Status::Inactive],
            issuer: Some(certificate_id(&known.certificate)),
            ends_from: Some(before(now, LIST_LIFE)),
            ..Filter::default()
        };
        let (mut listed, mut after) = (Vec::new(), None);
        loop {
            let page = self.router.certificates(filter.clone(), after, PAGE);
            let page = page.await?;
            listed.extend(page.certificates.into_iter().map(|one| Listed {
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
