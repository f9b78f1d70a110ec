//! Certificate records. Each is a row in the shard of its ID, with a reference in the shard of its
//! device.

use std::collections::BTreeMap;

use umbel_core::{
    certificates::{
        AgePageRequest, Certificate, CertificateId, CertificatePrecondition, Filter, Month,
    },
    ids::DeviceId,
    time::Timestamp,
};

use super::{
    owner::CERTIFICATES_MAX,
    rpc::{
        AssignCertificate, CountExpiries, DeleteCertificate, GetCertificate, ListCertificates,
        ListCertificatesByAge, ListDeviceCertificates, LockEnrolment, PutCertificate,
        RecordCertificateUses,
    },
};
use crate::{
    model::{CertificateError, CertificatePage, Refused},
    router::FleetRouter,
    rpc::client::items_for_shards,
};

impl FleetRouter {
    /// Returns the record of a certificate. A certificate without a record may still be valid.
    pub async fn certificate(&self, id: &CertificateId) -> Result<Option<Certificate>, Refused> {
        self.0.call(GetCertificate { id: *id }).await
    }

    /// Tries to lock the enrollment of an ID for [`crate::ENROLMENT_LOCK_TIMEOUT`].
    pub async fn try_lock_enrolment(&self, device: DeviceId, holder: u64) -> Result<bool, Refused> {
        let request = LockEnrolment {
            device,
            holder,
            is_release: false,
        };
        self.0.call(request).await
    }

    /// Ignores a failure, because the lock expires.
    pub async fn unlock_enrolment(&self, device: DeviceId, holder: u64) {
        let request = LockEnrolment {
            device,
            holder,
            is_release: true,
        };
        if let Err(error) = self.0.call(request).await {
            tracing::debug!(%error, "cannot release the lock of an enrollment");
        }
    }

    /// Stores a certificate record if the current one satisfies `precondition`. Idempotent.
    pub async fn put_certificate(
        &self,
        certificate: Certificate,
        precondition: CertificatePrecondition,
    ) -> Result<Certificate, CertificateError> {
        let id = certificate.id;
        let mut has_linked_sites = false;
        let devices: Vec<_> = certificate.devices().cloned().collect();
        for device in devices {
            // Assign first, so that revoking all certificates of a device misses none.
            let assignment = self.0.call(AssignCertificate { device, id }).await?;
            has_linked_sites |= assignment.has_linked_sites;
        }

        let request = PutCertificate {
            certificate,
            precondition,
        };
        let stored = self.0.call(request).await??;
        Box::pin(self.sites().certificate_changed(&stored, has_linked_sites)).await?;
        Ok(stored)
    }

    /// Deletes a certificate that is not active. It is still rejected until it expires.
    pub async fn delete_certificate(
        &self,
        id: &CertificateId,
        precondition: CertificatePrecondition,
    ) -> Result<Option<Certificate>, CertificateError> {
        let request = DeleteCertificate {
            id: *id,
            precondition,
        };
        let deleted = self.0.call(request).await?;
        Ok(deleted?)
    }

    /// Lists the certificates that are or were attached to a device, including deleted ones.
    pub async fn certificate_history(
        &self,
        device: &DeviceId,
    ) -> Result<Vec<CertificateId>, Refused> {
        let request = ListDeviceCertificates {
            device: device.clone(),
        };
        self.0.call(request).await
    }

    pub async fn certificates_of(&self, device: &DeviceId) -> Result<Vec<Certificate>, Refused> {
        let ids = self.certificate_history(device).await?;
        let mut certificates = Vec::with_capacity(ids.len());
        for id in ids {
            let certificate = self.certificate(&id).await?;
            // It may have been reassigned to another device.
            certificates
                .extend(certificate.filter(|certificate| certificate.is_attached_to(device)));
        }
        Ok(certificates)
    }

    /// Lists a page of the cluster's certificates, ordered by ID.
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
            let is_wanted = |certificate: &Certificate| {
                filter.matches(certificate) && after.is_none_or(|after| certificate.id > after)
            };
            page.certificates.retain(is_wanted);
            page.sort_and_truncate(limit);
            return Ok(page);
        }

        let make_request = |shards| ListCertificates {
            shards,
            filter: filter.clone(),
            after,
            limit: u32::try_from(limit).unwrap_or(u32::MAX),
        };
        for part in self.0.scatter(make_request).await? {
            page.next = page.next.into_iter().chain(part.next).min();
            page.certificates.extend(part.certificates);
        }

        page.sort_and_truncate(limit);
        Ok(page)
    }

    /// Lists a page ordered by age. Rows are stored in ID order, so each owner does a full scan.
    pub async fn certificates_by_age(
        &self,
        filter: Filter,
        page_request: AgePageRequest,
    ) -> Result<Vec<Certificate>, Refused> {
        let mut page = Vec::new();

        let make_request = |shards| ListCertificatesByAge {
            shards,
            filter: filter.clone(),
            page_request,
        };
        for part in self.0.scatter(make_request).await? {
            page_request.merge(&mut page, part.certificates);
        }
        Ok(page)
    }

    /// Counts certificates by month of expiry.
    pub async fn certificate_expiries(
        &self,
        filter: Filter,
    ) -> Result<BTreeMap<Month, u64>, Refused> {
        let mut expiries = BTreeMap::new();

        let make_request = |shards| CountExpiries {
            shards,
            filter: filter.clone(),
        };
        for counts in self.0.scatter(make_request).await? {
            for (month, count) in counts {
                *expiries.entry(month).or_default() += count;
            }
        }
        Ok(expiries)
    }

    /// Records that devices connected with these certificates, ignoring those without a record.
    /// Once an hour per certificate is enough. Returns those whose use retires others, each with its
    /// predecessor if it has one. Only the previous release reads that.
    pub async fn record_certificate_uses(
        &self,
        uses: &[(CertificateId, Timestamp)],
    ) -> Result<Vec<(CertificateId, CertificateId)>, Refused> {
        let uses = uses.iter();
        let uses = uses.map(|(id, at)| (self.0.fleet.certificate_shard(id).id, (*id, *at)));
        let uses: Vec<_> = uses.collect();
        let make_request = |shards: Vec<_>| RecordCertificateUses {
            uses: items_for_shards(&uses, &shards),
        };
        Ok(self.0.scatter(make_request).await?.concat())
    }
}
