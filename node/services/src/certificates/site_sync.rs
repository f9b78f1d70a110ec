//! Certificates and bans that go over the link of a site.

use umbel_actors::sites::Party;
use umbel_core::{
    certificates::{Certificate, CertificateId, Filter, Order, Status},
    ids::DeviceId,
    sites::{Content, End, Item, content},
    time::Timestamp,
};

use super::{CertificateService, records::Refused};

/// The origin of a row that came from the other end.
const BY_LINK: &str = "site-link";
/// Certificates that are asked for at once.
const AT_ONCE: usize = 1_000;

/// Made before when, and refused until when; `None` once the device is let in again.
type Ban = Option<(Timestamp, Timestamp)>;

impl CertificateService {
    /// Has the link of a device's site, if there is one, hear of its ban.
    pub(super) async fn share_ban(&self, device: &DeviceId) -> Result<(), Refused> {
        let ban: Ban = self.revocations.read(|revoked| revoked.ban(device));
        let (item, members) = (Item::Ban(device.clone()), content::of_whole(&ban, None));
        Ok(self.router.sites()?.observe(device, item, members).await?)
    }

    /// Lets a device in again, at its site too.
    pub(super) async fn readmit(&self, device: DeviceId) -> Result<(), Refused> {
        let order = Order::AdmitDevice {
            device: device.clone(),
            until: Timestamp::default(),
        };
        self.order(&[order]).await?;
        self.share_ban(&device).await
    }

    /// Has it hear of all certificates of a device that has come to it.
    pub(crate) async fn share_all_of(&self, device: &DeviceId) -> Result<(), Refused> {
        let (sites, now) = (self.router.sites()?, self.clock.wall());
        for one in self.router.certificates_of(device).await? {
            if one.not_after > now {
                let item = Item::Certificate(Some(device.clone()), one.id);
                sites
                    .observe(device, item, content::of_certificate(&one))
                    .await?;
            }
        }
        if self
            .revocations
            .read(|revoked| revoked.ban(device).is_some())
        {
            self.share_ban(device).await?;
        }
        Ok(())
    }

    /// Has a site hear of all refused certificates of which nobody knows the device.
    pub(crate) async fn share_loose(&self, site: &str) -> Result<(), Refused> {
        let (sites, mut after) = (self.router.sites()?, None);
        let filter = Filter {
            statuses: vec![Status::Revoked, Status::Inactive],
            ..Filter::default()
        };
        loop {
            let page = self
                .router
                .certificates(filter.clone(), after, AT_ONCE)
                .await?;
            for one in page.certificates.iter().filter(|one| one.device.is_none()) {
                sites.observe_loose(site, one).await?;
            }
            after = page.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Makes a ban as the link has it.
    pub(crate) async fn mirror_ban(
        &self,
        device: DeviceId,
        members: &Content,
    ) -> Result<(), Refused> {
        let order = match content::whole::<Ban>(members) {
            None => return Ok(()),
            Some(Some((made_before, until))) => Order::RefuseDevice {
                device,
                made_before,
                until,
            },
            Some(None) => Order::AdmitDevice {
                device,
                until: Timestamp::default(),
            },
        };
        self.order(&[order]).await
    }

    /// Makes a certificate as the link of a site has it, unless it is somebody else's in the cloud.
    pub(crate) async fn mirror_certificate(
        &self,
        party: &Party,
        (device, id): (Option<DeviceId>, CertificateId),
        members: &Content,
    ) -> Result<(), Refused> {
        let Some((status, pem)) = content::certificate(members) else {
            return Ok(());
        };
        let read = pem
            .and_then(|pem| self.seen(&pem).ok())
            .filter(|read| read.id == id);
        let known = self.router.certificate(&id).await?;
        if let (End::Cloud, Some(one)) = (party.end, known.as_ref().or(read.as_ref()))
            && !self
                .may_speak_of(&party.site, device.as_ref(), one, known.is_some())
                .await?
        {
            return Ok(());
        }
        let wanted = match (known, read) {
            (Some(known), _) => known,
            // Its row was deleted, and that it is refused was not.
            (None, _) if self.revocations.read(|revoked| revoked.has(&id)) => return Ok(()),
            (None, read) => Certificate {
                status,
                origin: BY_LINK.to_owned(),
                ..read.unwrap_or_else(|| Certificate::unseen(id, status))
            },
        };
        if wanted.not_after > self.clock.wall() && wanted.status.may_become(status) {
            let device = device.or(wanted.device);
            self.say(Certificate { device, ..wanted }, status).await?;
        }
        Ok(())
    }

    /// Whether a site may say anything of a certificate that it calls one of its devices'.
    async fn may_speak_of(
        &self,
        site: &str,
        device: Option<&DeviceId>,
        certificate: &Certificate,
        is_on_record: bool,
    ) -> Result<bool, Refused> {
        let profiles = self.router.local().profiles();
        if profiles.sharing(&certificate.common_name).is_some() {
            return Ok(false);
        }
        let view = match &certificate.device {
            Some(named) if Some(named) == device => return Ok(true),
            Some(named) => self.router.device(named).await?,
            None => None,
        };
        // A maker's certificate names no device of ours. One that is on record here, and no device's, may be shared by many.
        Ok(view.map_or(!is_on_record, |view| {
            view.record.attributes.site.as_deref() == Some(site)
        }))
    }
}
