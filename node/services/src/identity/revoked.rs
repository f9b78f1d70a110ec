//! Who is refused although the certificate is valid: the list that every node holds, asked at each connect and request.

use rustls::pki_types::CertificateDer;
use umbel_actors::ports::BoxFuture;
use umbel_cluster::meta::{Freshness, RevocationStore};
use umbel_core::{
    certificates::{Refusal, Revocations, Shown},
    device::Kind,
    ids::{ClientId, DeviceId},
    time::Timestamp,
};
use umbel_mqtt::{authenticate::AuthError, broker::CatalogLease};
use umbel_pki::{Bearer, Period};

use super::{AccessControl, denied};

/// The list, as this node knows it.
pub trait RevocationList: Send + Sync {
    /// Shows it. It does not change meanwhile, so this has to be short.
    fn look(&self, look: &mut dyn FnMut(&Revocations));
}

impl RevocationList for RevocationStore {
    fn look(&self, look: &mut dyn FnMut(&Revocations)) {
        self.read(look);
    }
}

impl CatalogLease for AccessControl {
    fn is_current(&self) -> bool {
        self.freshness.get().is_none_or(|lease| lease.is_current())
    }

    fn confirm(&self) -> BoxFuture<'_, bool> {
        Box::pin(Self::confirm(self))
    }
}

impl AccessControl {
    /// Authorizes only while the catalog and the revocation list are current. Only the first call counts.
    pub fn require(&self, freshness: &std::sync::Arc<Freshness>) {
        self.freshness
            .get_or_init(|| std::sync::Arc::clone(freshness));
    }

    /// Whether this node may authorize. Waits briefly if it has to catch up.
    pub(super) async fn confirm(&self) -> bool {
        match self.freshness.get() {
            Some(freshness) => freshness.confirm().await,
            None => true,
        }
    }

    /// The users whose password was replaced since the last call. Their MQTT connections must end.
    pub fn take_replaced_passwords(&self) -> std::collections::BTreeSet<String> {
        self.policies.take_replaced()
    }

    /// Says who knows the list. Only the first call counts.
    pub fn refuse(&self, list: std::sync::Arc<dyn RevocationList>) {
        if self.revoked.set(list).is_err() {
            tracing::warn!("a certificate revocation list is already attached");
        }
    }

    /// Whether a principal is a certificate that is revoked or inactive.
    pub(crate) fn has_revoked(&self, principal: &str) -> bool {
        let (Some(list), Ok(id)) = (self.revoked.get(), principal.parse()) else {
            return false;
        };
        let mut is_revoked = false;
        list.look(&mut |revoked| is_revoked = revoked.has(&id));
        is_revoked
    }

    /// Whether a device is refused with all certificates that it had.
    pub(crate) fn has_revoked_device(&self, device: &DeviceId) -> bool {
        let (now, mut is_revoked) = (self.clock.wall(), false);
        if let Some(list) = self.revoked.get() {
            list.look(&mut |revoked| is_revoked = revoked.has_device(device, now));
        }
        is_revoked
    }

    /// Why a certificate that is valid does not let a device in, if it does not.
    pub(super) fn refusal(
        &self,
        device: &DeviceId,
        bearer: &Bearer,
        chain: &[CertificateDer<'_>],
    ) -> Option<Refusal> {
        let list = self.revoked.get()?;
        let id = bearer.certificate_id.parse().ok()?;
        let now = self.clock.wall();
        let mut refusal = None;
        list.look(&mut |revoked| {
            // Reading the certificate costs more than everything else here.
            let not_before = if revoked.devices() > 0 {
                chain.first().map_or_else(Timestamp::default, begins)
            } else {
                Timestamp::default()
            };
            let shown = Shown {
                id,
                not_before,
                device,
            };
            refusal = revoked.refusal(shown, now);
        });
        refusal
    }

    pub(super) fn check_revoked(
        &self,
        client: &ClientId,
        device: &DeviceId,
        bearer: &Bearer,
        chain: Option<&[CertificateDer<'static>]>,
    ) -> Result<(), AuthError> {
        match self.refusal(device, bearer, chain.unwrap_or_default()) {
            None => Ok(()),
            Some(why) => {
                let (client, id) = (client.clone(), &bearer.certificate_id);
                Err(denied(client, Kind::Device, id, &why.to_string()))
            },
        }
    }
}

/// Since when a certificate is good; one that does not say so is as old as can be.
fn begins(certificate: &CertificateDer<'_>) -> Timestamp {
    let begins = Period::of(certificate).map_or(0, |period| period.not_before);
    Timestamp::from_millis(
        u64::try_from(begins)
            .unwrap_or_default()
            .saturating_mul(1000),
    )
}
