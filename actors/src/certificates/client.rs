//! What the cluster knows of certificates: each is a row in the shard of its id, and its device's shard names it.

use std::collections::BTreeMap;

use umbel_core::{
    certificates::{ByAge, Certificate, CertificateId, Expect, Filter, Month},
    ids::DeviceId,
    time::Timestamp,
};

use super::{
    owner::CERTIFICATES_MAX,
    rpc::{
        AssignCertificate, CountExpiries, DeleteCertificate, GetCertificate, ListCertificates,
        ListCertificatesByAge, ListDeviceCertificates, PutCertificate, RecordCertificateUses,
    },
};
use crate::{
    model::{CertificateError, CertificatePage, Refused},
    router::FleetRouter,
    rpc::client::items_of,
};

impl FleetRouter {
    /// Whether every member of the cluster knows certificates as things of their own. Until then nothing is known of them.
    pub fn has_certificates(&self) -> bool {
        self.0.supports::<GetCertificate>()
    }

    /// What is known of a certificate. One that nobody spoke of may be good all the same.
    pub async fn certificate(&self, id: &CertificateId) -> Result<Option<Certificate>, Refused> {
        if !self.has_certificates() {
            return Ok(None);
        }
        self.0.call(GetCertificate { id: *id }).await
    }

    /// Has this be known of a certificate from now on, if what is known is what is expected. The same again changes nothing.
    pub async fn put_certificate(
        &self,
        certificate: Certificate,
        expect: Expect,
    ) -> Result<Certificate, CertificateError> {
        let (id, mut is_followed) = (certificate.id, false);
        if let Some(device) = certificate.device.clone() {
            // First, so that whoever revokes what a device has misses none.
            let assignment = self.0.call(AssignCertificate { device, id }).await?;
            is_followed = assignment.has_linked_sites;
        }
        let request = PutCertificate {
            certificate,
            expect,
        };
        let kept = self.0.call(request).await??;
        Box::pin(self.sites()?.certificate_changed(&kept, is_followed)).await?;
        Ok(kept)
    }

    /// Forgets a certificate that is not active. It stays refused until its end.
    pub async fn delete_certificate(
        &self,
        id: &CertificateId,
        expect: Expect,
    ) -> Result<Option<Certificate>, CertificateError> {
        let request = DeleteCertificate { id: *id, expect };
        let forgotten = self.0.call(request).await?;
        Ok(forgotten?)
    }

    /// The certificates that are known of a device.
    pub async fn certificates_of(&self, device: &DeviceId) -> Result<Vec<Certificate>, Refused> {
        if !self.has_certificates() {
            return Ok(Vec::new());
        }
        let request = ListDeviceCertificates {
            device: device.clone(),
        };
        let ids = self.0.call(request).await?;
        let mut found = Vec::with_capacity(ids.len());
        for id in ids {
            let certificate = self.certificate(&id).await?;
            // It may have been given to another device since.
            found.extend(certificate.filter(|one| one.device.as_ref() == Some(device)));
        }
        Ok(found)
    }

    /// A page of the certificates of the whole cluster, in the order of their ids.
    pub async fn certificates(
        &self,
        filter: Filter,
        after: Option<CertificateId>,
        limit: usize,
    ) -> Result<CertificatePage, Refused> {
        let limit = limit.clamp(1, CERTIFICATES_MAX);
        let mut page = CertificatePage::default();
        if let Some(device) = &filter.device {
            page.certificates = self.certificates_of(device).await?;
            let is_wanted =
                |one: &Certificate| filter.matches(one) && after.is_none_or(|after| one.id > after);
            page.certificates.retain(is_wanted);
            page.cut(limit);
            return Ok(page);
        }
        if !self.has_certificates() {
            return Ok(page);
        }
        let request = |shards| ListCertificates {
            shards,
            filter: filter.clone(),
            after,
            limit: u32::try_from(limit).unwrap_or(u32::MAX),
        };
        for some in self.0.scatter(request).await? {
            page.next = page.next.into_iter().chain(some.next).min();
            page.certificates.extend(some.certificates);
        }
        page.cut(limit);
        Ok(page)
    }

    /// A page by age. Rows lie in the order of their ids, so owners read them all for it.
    pub async fn certificates_by_age(
        &self,
        filter: Filter,
        order: ByAge,
    ) -> Result<Vec<Certificate>, Refused> {
        let mut page = Vec::new();
        if !self.has_certificates() {
            return Ok(page);
        }
        let request = |shards| ListCertificatesByAge {
            shards,
            filter: filter.clone(),
            order,
        };
        for some in self.0.scatter(request).await? {
            order.merge(&mut page, some.certificates);
        }
        Ok(page)
    }

    /// How many certificates end in which month.
    pub async fn certificate_ends(&self, filter: Filter) -> Result<BTreeMap<Month, u64>, Refused> {
        let mut ends = BTreeMap::new();
        if !self.has_certificates() {
            return Ok(ends);
        }
        let request = |shards| CountExpiries {
            shards,
            filter: filter.clone(),
        };
        for some in self.0.scatter(request).await? {
            for (month, count) in some {
                *ends.entry(month).or_default() += count;
            }
        }
        Ok(ends)
    }

    /// Notes that devices came with these certificates, as far as anything is known of them. Once an hour is enough for each.
    /// Gives back those that replace others, and which.
    pub async fn note_certificate_uses(
        &self,
        uses: &[(CertificateId, Timestamp)],
    ) -> Result<Vec<(CertificateId, CertificateId)>, Refused> {
        let uses = uses.iter();
        let uses = uses.map(|(id, at)| (self.0.fleet.shard_of(id).id, (*id, *at)));
        let uses: Vec<_> = uses.collect();
        let request = |shards: Vec<_>| RecordCertificateUses {
            uses: items_of(&uses, &shards),
        };
        Ok(self.0.scatter(request).await?.concat())
    }
}
