//! Revocation checks. Every node holds the revocation list and consults it for each connect and
//! request.

use rustls::pki_types::CertificateDer;
use umbel_actors::ports::BoxFuture;
use umbel_cluster::meta::{Freshness, RevocationStore};
use umbel_core::{
    certificates::{PresentedCertificate, RevocationReason, Revocations},
    device::Kind,
    ids::{ClientId, DeviceId},
    time::Timestamp,
};
use umbel_mqtt::{authenticate::AuthError, broker::CatalogLease};
use umbel_pki::{CertificateIdentity, ValidityPeriod};

use super::{AccessControl, denied};

/// This node's replica of the revocation list.
pub trait RevocationList: Send + Sync {
    /// Calls `visit` with the list. Updates are blocked meanwhile, so the callback must be short.
    fn with_revocations(&self, visit: &mut dyn FnMut(&Revocations));
}

impl RevocationList for RevocationStore {
    fn with_revocations(&self, visit: &mut dyn FnMut(&Revocations)) {
        self.read(visit);
    }
}

impl CatalogLease for AccessControl {
    fn is_current(&self) -> bool {
        self.freshness
            .get()
            .is_none_or(|freshness| freshness.is_current())
    }

    fn period(&self) -> Option<u64> {
        self.freshness
            .get()
            .map_or(Some(0), |freshness| freshness.period())
    }

    fn confirm(&self) -> BoxFuture<'_, bool> {
        Box::pin(Self::confirm(self))
    }
}

impl AccessControl {
    /// Authorizes only while the catalog and the revocation list are current. Only the first call counts.
    pub fn require_freshness(&self, freshness: &std::sync::Arc<Freshness>) {
        self.freshness
            .get_or_init(|| std::sync::Arc::clone(freshness));
    }

    /// See [`Freshness::lapse_signal`].
    pub(crate) fn lapse_signal(&self) -> std::sync::Arc<tokio::sync::Notify> {
        self.freshness
            .get()
            .map_or_default(|freshness| freshness.lapse_signal())
    }

    /// Returns `true` if this node may authorize. Waits briefly if it has to catch up.
    pub(super) async fn confirm(&self) -> bool {
        match self.freshness.get() {
            Some(freshness) => freshness.confirm().await,
            None => true,
        }
    }

    /// Sets the revocation list. Later calls are ignored.
    pub fn set_revocation_list(&self, list: std::sync::Arc<dyn RevocationList>) {
        if self.revocations.set(list).is_err() {
            tracing::warn!("a certificate revocation list is already attached");
        }
    }

    /// Returns `true` if the principal is a revoked or inactive certificate.
    pub(crate) fn is_certificate_revoked(&self, principal: &str) -> bool {
        let (Some(list), Ok(id)) = (self.revocations.get(), principal.parse()) else {
            return false;
        };
        let mut is_revoked = false;
        list.with_revocations(&mut |revoked| is_revoked = revoked.contains(&id));
        is_revoked
    }

    /// Returns `true` if all existing certificates of the device are revoked.
    pub(crate) fn is_device_revoked(&self, device: &DeviceId) -> bool {
        let now = self.clock.wall();
        let mut is_revoked = false;
        if let Some(list) = self.revocations.get() {
            list.with_revocations(&mut |revoked| {
                is_revoked = revoked.is_device_banned(device, now);
            });
        }
        is_revoked
    }

    /// Returns the reason if the revocation list rejects an otherwise valid certificate.
    pub(super) fn revocation_reason(
        &self,
        device: &DeviceId,
        leaf_identity: &CertificateIdentity,
        chain: &[CertificateDer<'_>],
    ) -> Option<RevocationReason> {
        let list = self.revocations.get()?;
        let id = leaf_identity.certificate_id.parse().ok()?;
        let now = self.clock.wall();

        let mut reason = None;
        list.with_revocations(&mut |revoked| {
            // Reading the certificate costs more than everything else here.
            let not_before = if revoked.devices() > 0 {
                chain
                    .first()
                    .map_or_else(Timestamp::default, parse_not_before)
            } else {
                Timestamp::default()
            };
            let presented = PresentedCertificate {
                id,
                not_before,
                device,
            };
            reason = revoked.rejection_reason(presented, now);
        });
        reason
    }

    pub(super) fn check_revoked(
        &self,
        client: &ClientId,
        device: &DeviceId,
        leaf_identity: &CertificateIdentity,
        chain: Option<&[CertificateDer<'static>]>,
    ) -> Result<(), AuthError> {
        match self.revocation_reason(device, leaf_identity, chain.unwrap_or_default()) {
            None => Ok(()),
            Some(reason) => {
                let client = client.clone();
                let id = &leaf_identity.certificate_id;
                Err(denied(client, Kind::Device, id, &reason.to_string()))
            },
        }
    }
}

/// Returns the start of the validity period, or the Unix epoch if it is unreadable.
fn parse_not_before(certificate: &CertificateDer<'_>) -> Timestamp {
    let not_before =
        ValidityPeriod::from_certificate(certificate).map_or(0, |period| period.not_before);
    Timestamp::from_millis(
        u64::try_from(not_before)
            .unwrap_or_default()
            .saturating_mul(1000),
    )
}
