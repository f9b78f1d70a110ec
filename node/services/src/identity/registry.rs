//! What owners know of devices and their certificates: asked only where it matters.

use std::sync::Weak;

use rustls::pki_types::CertificateDer;
use umbel_actors::{FleetRouter, Refused, ports::BoxFuture};
use umbel_core::{
    certificates::{Certificate, CertificateId, Status},
    ids::{DeviceId, Name},
    profiles::Profile,
};
use umbel_pki::Bearer;

use super::{AccessControl, Admission};

/// What owners know of devices and their certificates.
pub trait Registry: Send + Sync {
    /// Whether a device is on the list of those that are admitted.
    fn is_listed<'a>(&'a self, device: &'a DeviceId) -> BoxFuture<'a, Result<bool, Refused>>;
    /// The groups that a device was put into.
    fn groups<'a>(&'a self, _device: &'a DeviceId) -> BoxFuture<'a, Result<Vec<Name>, Refused>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }
    /// Whether a device is known as something else than one of this profile.
    fn is_foreign<'a>(
        &'a self,
        _profile: &'a Profile,
        _device: &'a DeviceId,
    ) -> BoxFuture<'a, Result<bool, Refused>> {
        Box::pin(std::future::ready(Ok(false)))
    }
    /// See [`FleetRouter::mark`].
    fn mark<'a>(
        &'a self,
        _profile: &'a Profile,
        _device: &'a DeviceId,
        _is_sure: bool,
    ) -> BoxFuture<'a, Result<bool, Refused>> {
        Box::pin(std::future::ready(Ok(false)))
    }
    /// The site that a device is known to be at.
    fn site<'a>(&'a self, _device: &'a DeviceId) -> BoxFuture<'a, Result<Option<String>, Refused>> {
        Box::pin(std::future::ready(Ok(None)))
    }
    /// What is known of a certificate.
    fn certificate<'a>(
        &'a self,
        id: &'a CertificateId,
    ) -> BoxFuture<'a, Result<Option<Certificate>, Refused>>;
}

/// As long as the node is there.
impl Registry for Weak<FleetRouter> {
    fn site<'a>(&'a self, device: &'a DeviceId) -> BoxFuture<'a, Result<Option<String>, Refused>> {
        Box::pin(async move {
            let view = self
                .upgrade()
                .ok_or(Refused::Stopping)?
                .device(device)
                .await?;
            Ok(view.and_then(|view| view.record.attributes.site.clone()))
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

    fn mark<'a>(
        &'a self,
        profile: &'a Profile,
        device: &'a DeviceId,
        is_sure: bool,
    ) -> BoxFuture<'a, Result<bool, Refused>> {
        Box::pin(async move {
            let router = self.upgrade().ok_or(Refused::Stopping)?;
            router.mark(profile, device, is_sure).await
        })
    }

    fn groups<'a>(&'a self, device: &'a DeviceId) -> BoxFuture<'a, Result<Vec<Name>, Refused>> {
        Box::pin(async move {
            let view = self
                .upgrade()
                .ok_or(Refused::Stopping)?
                .device(device)
                .await?;
            Ok(view
                .iter()
                .flat_map(|view| &view.record.attributes.groups)
                .cloned()
                .collect())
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
    /// What an MQTT session asks the device's record about when it opens.
    pub(super) async fn is_admitted(&self, device: &DeviceId) -> Result<bool, Refused> {
        match (self.admission, self.registry.get()) {
            (Admission::Open, _) => Ok(true),
            (Admission::Listed, Some(registry)) => registry.is_listed(device).await,
            (Admission::Listed, None) => Err(Refused::Stopping),
        }
    }

    /// The device that a certificate speaks for, or why for none; and what is known of the certificate, if that had to be asked.
    /// Some authorities want theirs to be on record, whatever their names say.
    pub(super) async fn device_of(
        &self,
        bearer: &Bearer,
        chain: &[CertificateDer<'_>],
    ) -> Result<Result<(DeviceId, Option<Certificate>), String>, Refused> {
        let name = &bearer.common_name;
        let device = DeviceId::parse(name);
        if let Ok(device) = &device
            && !self.wants_record_of(chain)
        {
            return Ok(Ok((device.clone(), None)));
        }
        let nobodys = || match &device {
            Ok(_) => "the certificate is not attached to a device".to_owned(),
            Err(_) => format!("the certificate's common name {name:?} is not a valid device ID"),
        };
        let Ok(id) = bearer.certificate_id.parse() else {
            return Ok(Err(nobodys()));
        };
        let registry = self.registry.get().ok_or(Refused::Stopping)?;
        let known = registry.certificate(&id).await?;
        Ok(match known {
            Some(known) if known.status != Status::Active => {
                Err(format!("the certificate is {}", known.status))
            },
            Some(known) => {
                let device = known.device.clone().ok_or_else(nobodys);
                device.map(|device| (device, Some(known)))
            },
            None => Err(nobodys()),
        })
    }
}
