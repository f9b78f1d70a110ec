//! Finds the shared certificates that this node accepts.

use std::time::Duration;

use tokio::{sync::Mutex, time::Instant};
use umbel_actors::Refused;
use umbel_core::{
    catalog::Catalog,
    certificates::{Certificate, CertificateId, Filter, Status},
    escalation::SharedCertificates,
};

use super::{Grantor, policy_changes::SCAN_PAGE_SIZE};
use crate::Services;

/// Bounds the effect of a missed notification, and of a certificate that is issued with policies.
const SCAN_LIFETIME: Duration = Duration::from_mins(1);

/// The IDs of the listeners' shared certificates. No index has common names, so finding them reads every certificate.
#[derive(Default)]
pub(crate) struct SharedCertificateCache(Mutex<Scan>);

#[derive(Default)]
struct Scan {
    ids: Vec<CertificateId>,
    /// Lets the next request continue the scan of one that timed out.
    cursor: Option<CertificateId>,
    /// The node's count of attachment changes when the scan started.
    attachment_count: u64,
    finished_at: Option<Instant>,
}

impl SharedCertificateCache {
    async fn ids(&self, services: &Services) -> Result<Vec<CertificateId>, Refused> {
        let mut scan = self.0.lock().await;
        let attachment_count = services.identity.attachment_count();
        let is_stale = scan.finished_at.is_some_and(|finished_at| {
            finished_at.elapsed() > SCAN_LIFETIME || scan.attachment_count != attachment_count
        });
        if is_stale {
            *scan = Scan {
                attachment_count,
                ..Scan::default()
            };
        }

        while scan.finished_at.is_none() {
            let page = services
                .fleet
                .certificates(Filter::default(), scan.cursor, SCAN_PAGE_SIZE)
                .await?;
            let shared = page.certificates.iter().filter(|certificate| {
                let mut names = services.issuer.listener_shared_names();
                names.any(|name| name == certificate.common_name) || has_unknown_name(certificate)
            });
            scan.ids.extend(shared.map(|certificate| certificate.id));
            scan.cursor = page.next;
            scan.finished_at = page.next.is_none().then(Instant::now);
        }
        Ok(scan.ids.clone())
    }
}

/// A record that was created from an ID alone can belong to any certificate.
fn has_unknown_name(certificate: &Certificate) -> bool {
    certificate.common_name.is_empty()
        && !certificate.has_known_expiry()
        && certificate.status != Status::Revoked
}

impl Grantor<'_> {
    pub(super) fn may_be_shared(self, certificate: &Certificate) -> bool {
        self.services
            .issuer
            .is_shared_name(&certificate.common_name)
            || has_unknown_name(certificate) && self.shared_certificates().is_some()
    }

    /// Returns `None` if no listener or profile accepts a shared certificate.
    pub(super) fn shared_certificates(self) -> Option<SharedCertificates> {
        let services = self.services;
        let profiles = services.fleet.local().profiles();
        let has_profile = profiles
            .iter()
            .any(|profile| profile.shared_names().next().is_some());
        let has_listener = services
            .issuer
            .listener_shared_names()
            .any(|name| profiles.by_shared_name(name).is_none());

        let default_policy = services.identity.default_device_policy();
        SharedCertificates::new(default_policy, has_listener, has_profile)
    }

    /// Reads the policies that are attached to the listeners' shared certificates.
    pub(super) async fn read_records(
        self,
        catalog: &Catalog,
        shared: &mut SharedCertificates,
    ) -> Result<(), Refused> {
        if !shared.has_listener() {
            return Ok(());
        }

        let services = self.services;
        let mut records = Vec::new();
        for id in services.shared_certificates.ids(services).await? {
            let record = services.fleet.certificate(&id).await?;
            records.extend(record.filter(|record| record.status != Status::Revoked));
        }
        shared.set_records(catalog, &records);
        Ok(())
    }
}
