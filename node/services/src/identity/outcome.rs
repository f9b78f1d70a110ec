//! Records the outcome of a connect: a new certificate, or the reason for a rejection.

use umbel_core::{device::Kind, ids::DeviceId};
use umbel_mqtt::authenticate::{Credentials, Denied, Identity};

use super::{
    AccessControl, first_use::FirstUses, settings::AuthMethod, trust_store::InvalidCertificate,
};

impl AccessControl {
    /// The certificates that have to be recorded.
    pub(crate) const fn first_uses(&self) -> &FirstUses {
        &self.first_uses
    }

    /// Queues the certificate of an accepted device. A shared certificate belongs to no device and is left out.
    pub(super) fn record_accepted(&self, credentials: Credentials<'_>, identity: &Identity) {
        let has_own_certificate = self.requires_device_certificates(credentials.listener)
            && !identity
                .policy
                .context()
                .is_some_and(|context| context.is_registered)
            && identity.kind == Kind::Device
            && !identity
                .profile
                .as_ref()
                .is_some_and(|profile| profile.is_shared);
        if let Some(device) = identity.device.as_ref().filter(|_| has_own_certificate) {
            let chain = credentials.certificates.unwrap_or_default();
            self.first_uses.add(&identity.principal, chain, device);
        }
    }

    /// The device that a rejected client has proved to be. The client ID alone proves nothing: it would let anyone write errors
    /// into the record of any device.
    pub(super) async fn proven_device(
        &self,
        credentials: Credentials<'_>,
        denied: &Denied,
    ) -> Option<DeviceId> {
        let chain = credentials.certificates?;
        let listener_auth = self.listeners.get(credentials.listener.as_str())?;
        if listener_auth.auth_method == AuthMethod::RegisteredCertificate {
            let is_verified = self.client_cas.verifies(chain, self.clock.wall());
            match self
                .find_record(umbel_pki::certificate_id(chain.first()?), is_verified)
                .await
                .ok()?
            {
                Some(record) if record.is_trusted_without_ca() => {
                    return record.device_for(&denied.client).cloned();
                },
                _ if is_verified => {},
                _ => return None,
            }
        }

        let leaf_identity = match self.client_cas.validate(chain, self.clock.wall()) {
            Ok(valid) => valid.leaf_identity,
            Err((
                leaf_identity,
                InvalidCertificate::NotYetValid(_) | InvalidCertificate::Expired(_),
            )) => leaf_identity?,
            Err((_, InvalidCertificate::NoSubject | InvalidCertificate::Untrusted)) => return None,
        };

        if listener_auth
            .shared_names
            .contains(&leaf_identity.common_name)
            || self
                .profile_for_shared_certificate(&leaf_identity)
                .is_some()
        {
            return denied
                .client
                .as_device()
                .filter(|_| denied.kind == Kind::Device);
        }

        let named_device = DeviceId::parse(&leaf_identity.common_name).ok();
        let device =
            if let Some(device) = named_device.filter(|_| !self.requires_registration(chain)) {
                device
            } else {
                let id = leaf_identity.certificate_id.parse().ok()?;
                self.registry.get()?.certificate(&id).await.ok()??.device?
            };
        let is_at_site = matches!(self.site_mismatch(&device, chain).await, Ok(None));
        is_at_site.then_some(device)
    }
}
