//! Lookups of devices and certificates, made only when authentication needs them.

use std::sync::{Arc, Weak};

use rustls::pki_types::CertificateDer;
use umbel_actors::{FleetRouter, Refused, ports::BoxFuture};
use umbel_core::{
    certificates::{Certificate, CertificateId, Status},
    device::{Attributes, DeviceRecord},
    ids::{ClientId, DeviceId},
    profiles::Profile,
};
use umbel_pki::CertificateIdentity;

use super::{AccessControl, Admission};

/// Reads device and certificate records from their shard owners.
pub trait Registry: Send + Sync {
    /// For the device queries of end users.
    fn router(&self) -> Option<Arc<FleetRouter>> {
        None
    }

    /// Returns `true` if the device may connect under `listed` admission.
    fn is_listed<'a>(&'a self, device: &'a DeviceId) -> BoxFuture<'a, Result<bool, Refused>>;
    /// Returns the attributes in the device record.
    fn attributes<'a>(
        &'a self,
        _device: &'a DeviceId,
    ) -> BoxFuture<'a, Result<Option<Attributes>, Refused>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    /// See [`FleetRouter::end_offline_session`]. Discards the will.
    fn end_offline_session<'a>(
        &'a self,
        _client: &'a ClientId,
    ) -> BoxFuture<'a, Result<bool, Refused>> {
        Box::pin(std::future::ready(Ok(false)))
    }

    /// Returns the record of a device or an app.
    fn client<'a>(
        &'a self,
        _client: &'a ClientId,
    ) -> BoxFuture<'a, Result<Option<Arc<DeviceRecord>>, Refused>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    fn certificates_of<'a>(
        &'a self,
        _device: &'a DeviceId,
    ) -> BoxFuture<'a, Result<Vec<Certificate>, Refused>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// Returns `true` if the device is registered as a kind that this profile cannot claim.
    fn is_foreign<'a>(
        &'a self,
        _profile: &'a Profile,
        _device: &'a DeviceId,
    ) -> BoxFuture<'a, Result<bool, Refused>> {
        Box::pin(std::future::ready(Ok(false)))
    }
    /// See [`FleetRouter::assign_profile`].
    fn assign_profile<'a>(
        &'a self,
        _profile: &'a Profile,
        _device: &'a DeviceId,
        _ignores_type: bool,
    ) -> BoxFuture<'a, Result<bool, Refused>> {
        Box::pin(std::future::ready(Ok(false)))
    }
    /// Returns the certificate record.
    fn certificate<'a>(
        &'a self,
        id: &'a CertificateId,
    ) -> BoxFuture<'a, Result<Option<Certificate>, Refused>>;
}

/// Fails with `Refused::Stopping` once the router is dropped.
impl Registry for Weak<FleetRouter> {
    fn router(&self) -> Option<Arc<FleetRouter>> {
        self.upgrade()
    }

    fn end_offline_session<'a>(
        &'a self,
        client: &'a ClientId,
    ) -> BoxFuture<'a, Result<bool, Refused>> {
        Box::pin(async move {
            let router = self.upgrade().ok_or(Refused::Stopping)?;
            router.end_offline_session(client, true).await
        })
    }

    fn client<'a>(
        &'a self,
        client: &'a ClientId,
    ) -> BoxFuture<'a, Result<Option<Arc<DeviceRecord>>, Refused>> {
        Box::pin(async move {
            let router = self.upgrade().ok_or(Refused::Stopping)?;
            Ok(router.client(client).await?.map(|view| view.record))
        })
    }

    fn certificates_of<'a>(
        &'a self,
        device: &'a DeviceId,
    ) -> BoxFuture<'a, Result<Vec<Certificate>, Refused>> {
        Box::pin(async move {
            let router = self.upgrade().ok_or(Refused::Stopping)?;
            router.certificates_of(device).await
        })
    }

    fn attributes<'a>(
        &'a self,
        device: &'a DeviceId,
    ) -> BoxFuture<'a, Result<Option<Attributes>, Refused>> {
        Box::pin(async move {
            let view = self
                .upgrade()
                .ok_or(Refused::Stopping)?
                .device(device)
                .await?;
            Ok(view.map(|view| view.record.attributes.clone()))
        })
    }

    fn is_foreign<'a>(
        &'a self,
        profile: &'a Profile,
        device: &'a DeviceId,
    ) -> BoxFuture<'a, Result<bool, Refused>> {
        Box::pin(async move {
            let view = self
                .upgrade()
                .ok_or(Refused::Stopping)?
                .device(device)
                .await?;
            Ok(view.is_some_and(|view| !profile.may_claim(&view.record)))
        })
    }

    fn assign_profile<'a>(
        &'a self,
        profile: &'a Profile,
        device: &'a DeviceId,
        ignores_type: bool,
    ) -> BoxFuture<'a, Result<bool, Refused>> {
        Box::pin(async move {
            let router = self.upgrade().ok_or(Refused::Stopping)?;
            router.assign_profile(profile, device, ignores_type).await
        })
    }

    fn is_listed<'a>(&'a self, device: &'a DeviceId) -> BoxFuture<'a, Result<bool, Refused>> {
        Box::pin(async move {
            let router = self.upgrade().ok_or(Refused::Stopping)?;
            let view = router.device(device).await?;
            Ok(view.is_some_and(|view| Admission::Listed.admits(&view.record)))
        })
    }

    fn certificate<'a>(
        &'a self,
        id: &'a CertificateId,
    ) -> BoxFuture<'a, Result<Option<Certificate>, Refused>> {
        Box::pin(async move {
            let router = self.upgrade().ok_or(Refused::Stopping)?;
            router.certificate(id).await
        })
    }
}

impl AccessControl {
    pub(super) fn registry(&self) -> Result<&Arc<dyn Registry>, Refused> {
        self.registry.get().ok_or(Refused::Stopping)
    }

    /// Runs the same admission check as the opening of an MQTT session.
    pub(super) async fn is_admitted(&self, device: &DeviceId) -> Result<bool, Refused> {
        match (self.admission, self.registry.get()) {
            (Admission::Open, _) => Ok(true),
            (Admission::Listed, Some(registry)) => registry.is_listed(device).await,
            (Admission::Listed, None) => Err(Refused::Stopping),
        }
    }

    /// Returns the certificate's device, with the certificate record if it was fetched, or the
    /// reason why there is no device. Some CAs require registration regardless of the common name.
    pub(super) async fn resolve_device(
        &self,
        leaf_identity: &CertificateIdentity,
        chain: &[CertificateDer<'_>],
    ) -> Result<Result<(DeviceId, Option<Certificate>), String>, Refused> {
        let common_name = &leaf_identity.common_name;
        let device = DeviceId::parse(common_name);
        if let Ok(device) = &device
            && !self.requires_registration(chain)
        {
            return Ok(Ok((device.clone(), None)));
        }

        let no_device_reason = || match &device {
            Ok(_) => "the certificate is not attached to a device".to_owned(),
            Err(_) => {
                format!("the certificate's common name {common_name:?} is not a valid device ID")
            },
        };
        let Ok(id) = leaf_identity.certificate_id.parse() else {
            return Ok(Err(no_device_reason()));
        };

        let registry = self.registry.get().ok_or(Refused::Stopping)?;
        let record = registry.certificate(&id).await?;
        Ok(match record {
            Some(record) if record.status != Status::Active => {
                Err(format!("the certificate is {}", record.status))
            },
            Some(record) => {
                let device = record.device.clone().ok_or_else(no_device_reason);
                device.map(|device| (device, Some(record)))
            },
            None => Err(no_device_reason()),
        })
    }
}
