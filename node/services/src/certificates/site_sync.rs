//! Syncs certificates and device bans over a site link.

use umbel_actors::sites::LinkedSite;
use umbel_core::{
    certificates::{
        Certificate, CertificateId, CertificateOrigin, Filter, RevocationUpdate, Status,
    },
    ids::DeviceId,
    sites::{
        Content, SyncItem, SyncSide,
        content::{self, Ban},
    },
    time::Timestamp,
};

use super::{CertificateService, records::Refused};

/// Certificates read per page.
const PAGE_SIZE: usize = 1_000;

impl CertificateService {
    /// Syncs a device's ban to its site, if that is linked.
    pub(super) async fn sync_ban(&self, device: &DeviceId) -> Result<(), Refused> {
        let ban: Ban = self.revocations.read(|revoked| revoked.ban(device));
        let item = SyncItem::Ban(device.clone());
        let fields = content::encode_value(&ban, None);
        Ok(self.router.sites().observe(device, item, fields).await?)
    }

    /// Lifts a device's ban, here and at its site.
    pub(super) async fn readmit(&self, device: DeviceId) -> Result<(), Refused> {
        let update = RevocationUpdate::AdmitDevice {
            device: device.clone(),
            until: Timestamp::default(),
        };
        self.update_revocation_list(&[update]).await?;
        self.sync_ban(&device).await
    }

    /// Syncs a device's certificates to its new site.
    pub(crate) async fn sync_device_certificates(&self, device: &DeviceId) -> Result<(), Refused> {
        let sites = self.router.sites();
        let now = self.clock.wall();
        let certificates = self.router.certificates_of(device).await?;
        // The holder returns with the key of this certificate, also after it has expired.
        let active = certificates
            .iter()
            .filter(|certificate| certificate.status == Status::Active);
        let newest = active
            .max_by_key(|certificate| certificate.made_at)
            .map(|certificate| certificate.id);
        for certificate in certificates {
            if certificate.not_after > now || Some(certificate.id) == newest {
                let item = SyncItem::Certificate(Some(device.clone()), certificate.id);
                sites
                    .observe(device, item, content::encode_certificate(&certificate))
                    .await?;
            }
        }

        if self
            .revocations
            .read(|revoked| revoked.ban(device).is_some())
        {
            self.sync_ban(device).await?;
        }
        Ok(())
    }

    /// Syncs all revoked or inactive certificates without a device to a site.
    pub(crate) async fn sync_unassigned_revocations(&self, site: &str) -> Result<(), Refused> {
        let sites = self.router.sites();
        let mut after = None;
        let filter = Filter {
            statuses: vec![Status::Revoked, Status::Inactive],
            ..Filter::default()
        };

        loop {
            let page = self
                .router
                .certificates(filter.clone(), after, PAGE_SIZE)
                .await?;
            for certificate in page
                .certificates
                .iter()
                .filter(|certificate| certificate.device.is_none())
            {
                sites.observe_unassigned(site, certificate).await?;
            }
            after = page.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Applies a ban received over the link.
    pub(crate) async fn mirror_ban(
        &self,
        link: &LinkedSite,
        device: DeviceId,
        fields: &Content,
    ) -> Result<(), Refused> {
        let update = match content::decode_value::<Ban>(fields) {
            None => return Ok(()),
            Some(Some((issued_before, until))) => RevocationUpdate::RefuseDevice {
                device: device.clone(),
                made_before: issued_before,
                until,
            },
            Some(None) => RevocationUpdate::AdmitDevice {
                device: device.clone(),
                until: Timestamp::default(),
            },
        };
        // A crash in between must not lose the deactivations, so they come first.
        let known_ban = self.revocations.read(|revoked| revoked.ban(&device));
        if let RevocationUpdate::RefuseDevice { made_before, .. } = update
            && known_ban.is_none_or(|(cutoff, _)| cutoff < made_before)
        {
            self.deactivate_enrolled_since(&device, made_before).await?;
        }
        self.update_revocation_list(&[update]).await?;

        // A former site of the device may still have an earlier ban.
        if link.side == SyncSide::Cloud && content::decode_value::<Ban>(fields) == Some(None) {
            self.sync_ban(&device).await?;
        }
        Ok(())
    }

    /// Deactivates the certificates that this side has issued before it learned of a ban. The ban's
    /// date does not cover them.
    async fn deactivate_enrolled_since(
        &self,
        device: &DeviceId,
        cutoff: Timestamp,
    ) -> Result<(), Refused> {
        for certificate in self.router.certificates_of(device).await? {
            if certificate.is_from_enrollment()
                && certificate.status == Status::Active
                && certificate.made_at >= cutoff
            {
                Box::pin(self.store_status(certificate, Status::Inactive)).await?;
            }
        }
        Ok(())
    }

    /// Applies a certificate received over the link. The cloud ignores certificates that do not
    /// belong to the site.
    pub(crate) async fn mirror_certificate(
        &self,
        link: &LinkedSite,
        device: Option<DeviceId>,
        id: CertificateId,
        fields: &Content,
    ) -> Result<(), Refused> {
        let Some((status, pem)) = content::decode_certificate(fields) else {
            return Ok(());
        };

        let parsed = pem
            .and_then(|pem| self.parse_pem(&pem).ok())
            .filter(|parsed| parsed.id == id);
        let existing = self.router.certificate(&id).await?;
        if let (SyncSide::Cloud, Some(certificate)) =
            (link.side, existing.as_ref().or(parsed.as_ref()))
            && !self
                .site_may_update(&link.site, device.as_ref(), certificate, existing.is_some())
                .await?
        {
            return Ok(());
        }

        let record = match (existing, parsed) {
            (Some(existing), _) => existing,
            // The record was deleted, but the revocation remains.
            (None, _) if self.revocations.read(|revoked| revoked.contains(&id)) => return Ok(()),
            (None, parsed) => Certificate {
                status,
                origin: CertificateOrigin::SiteLink,
                ..parsed.unwrap_or_else(|| Certificate::from_id(id, status))
            },
        };

        let is_relevant =
            record.not_after > self.clock.wall() || link.side == SyncSide::Site && device.is_some();
        if is_relevant && record.status.may_become(status) {
            // A record with several devices keeps all of them.
            let device = device
                .filter(|_| record.other_devices.is_empty())
                .or(record.device);
            self.store_status(Certificate { device, ..record }, status)
                .await?;
        }
        Ok(())
    }

    /// Returns whether a site may update a certificate that it claims belongs to one of its
    /// devices.
    async fn site_may_update(
        &self,
        site: &str,
        device: Option<&DeviceId>,
        certificate: &Certificate,
        is_on_record: bool,
    ) -> Result<bool, Refused> {
        let profiles = self.router.local().profiles();
        if certificate.has_many_devices()
            || profiles.by_shared_name(&certificate.common_name).is_some()
        {
            return Ok(false);
        }

        let view = match &certificate.device {
            Some(owner) if Some(owner) == device => return Ok(true),
            Some(owner) => self.router.device(owner).await?,
            None => None,
        };

        // A manufacturer's certificate names no known device. One that is registered here without a
        // device may be shared by many.
        Ok(view.map_or(!is_on_record, |view| {
            view.record.attributes.site.as_deref() == Some(site)
        }))
    }
}
