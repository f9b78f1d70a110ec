//! Keeps the bindings of device IDs in step with the actions of operators on certificates.

use umbel_actors::{EditError, Refused as ActorError};
use umbel_core::{
    certificates::{Certificate, CertificateId, CertificateOrigin, RevocationUpdate, Status},
    device::{Applicant, Binding, BindingEvent, Withdrawal},
    ids::DeviceId,
    sites::SyncSide,
    time::Timestamp,
};

use super::{
    CertificateService, Ownership, Refused,
    ownership::{key_id, to_der},
};

/// Maximum attempts under concurrent modification.
pub(crate) const BIND_ATTEMPTS: usize = 5;

impl CertificateService {
    /// Applies an event, and returns the binding. A refused event changes nothing.
    pub(crate) async fn change_binding(
        &self,
        device: &DeviceId,
        ignored: Option<CertificateId>,
        event: &(dyn Fn(&Ownership) -> Option<BindingEvent> + Sync),
    ) -> Result<Binding, ActorError> {
        for _ in 0..BIND_ATTEMPTS {
            let ownership = self.ownership_without(device, ignored).await?;
            let plan = event(&ownership).and_then(|event| ownership.plan(event, None).ok());
            let plan = plan.filter(|(request, next)| !request.is_redundant(next));
            let Some((request, next)) = plan else {
                return Ok(ownership.binding());
            };

            match Box::pin(self.router.bind(device, request)).await {
                Ok(_) => return Ok(next),
                Err(EditError::Refused(error)) => return Err(error),
                Err(_changed) => {},
            }
        }
        Err(ActorError::Overloaded)
    }

    /// Binds the devices that a certificate has gained, and withdraws its key from those that it has
    /// lost. Returns its current record.
    pub(crate) async fn update_bindings(
        &self,
        before: Option<&Certificate>,
        after: Certificate,
    ) -> Result<Certificate, Refused> {
        let is_approval = before.is_some_and(|before| before.status == Status::PendingActivation);
        let before = before.filter(|_| !is_approval);
        for device in before.into_iter().flat_map(Certificate::devices) {
            if !after.is_attached_to(device) {
                self.withdraw_key(device, &after).await;
            }
        }

        let event_for = if is_approval {
            BindingEvent::Issue
        } else {
            BindingEvent::Record
        };
        let is_usable = matches!(after.status, Status::Active | Status::Inactive);
        let mut updated = None;
        for device in after.devices().filter(|_| is_usable) {
            let is_new = before.is_none_or(|before| !before.is_attached_to(device));
            if is_new && !self.is_bootstrap(&after) {
                let key = to_der(&after).as_ref().and_then(key_id);
                updated = self
                    .bind_certificate(device, after.id, key, event_for)
                    .await?;
            }
        }
        Ok(updated.unwrap_or(after))
    }

    /// Applies an event for a certificate that has a record. Returns that record if it has changed.
    pub(crate) async fn bind_certificate(
        &self,
        device: &DeviceId,
        id: CertificateId,
        key: Option<String>,
        event_for: fn(Applicant) -> BindingEvent,
    ) -> Result<Option<Certificate>, Refused> {
        let event =
            |ownership: &Ownership| Some(event_for(ownership.applicant(id, key.clone(), None)));
        let binding = Box::pin(self.change_binding(device, Some(id), &event)).await?;
        let updated = Box::pin(self.await_first_use(device, id, &binding)).await?;
        if !binding.to_retire.is_empty() {
            Box::pin(self.retire_former_holder(device, binding)).await?;
        }
        Ok(updated)
    }

    /// Marks a successor of the binding, so that its first use calls [`Self::retire`]. Returns its
    /// record, or `None` for another certificate.
    pub(crate) async fn await_first_use(
        &self,
        device: &DeviceId,
        id: CertificateId,
        binding: &Binding,
    ) -> Result<Option<Certificate>, Refused> {
        if !binding.successors.contains(&id) || !self.router.stores_bindings() {
            return Ok(None);
        }
        let Some(mut record) = self.router.certificate(&id).await? else {
            return Ok(None);
        };

        self.exempt_from_block(device, record.not_before).await?;
        record.successor_since = Some(self.clock.wall());
        self.replace(record).await.map(Some)
    }

    /// Keeps the key of a certificate from returning. The certificate's record does the same while it
    /// exists, so a failure must not fail a revocation.
    pub(super) async fn withdraw_key(&self, device: &DeviceId, certificate: &Certificate) {
        let key = to_der(certificate).as_ref().and_then(key_id);
        let event = |ownership: &Ownership| {
            let mut active = ownership.active_certificates();
            if active.any(|(_, other)| other == key.as_ref()) {
                return None;
            }
            let holder = ownership.binding().holder.unwrap_or_default();
            let has_other_key = holder.keys.iter().any(|other| Some(other) != key.as_ref());
            Some(BindingEvent::Withdraw(Withdrawal {
                certificate: certificate.id,
                key: key.clone(),
                is_revoked: certificate.status == Status::Revoked,
                frees_id: !has_other_key && ownership.has_no_evidence(),
            }))
        };

        if let Err(error) = Box::pin(self.change_binding(device, None, &event)).await {
            tracing::warn!(%device, certificate = %certificate.id, %error, "cannot withdraw a key from its device ID");
        }
    }

    /// Deactivates the certificates from before the last change of holder. A cluster that stores no
    /// bindings yet uses the `planned` one.
    pub(crate) async fn retire_former_holder(
        &self,
        device: &DeviceId,
        planned: Binding,
    ) -> Result<(), Refused> {
        let binding = if self.router.stores_bindings() {
            Box::pin(self.router.binding(device)).await?
        } else {
            planned
        };
        if binding.to_retire.is_empty() {
            return Ok(());
        }
        if !self.has_room_to_retire() {
            tracing::warn!(%device, "the certificates of replaced hardware stay valid, because too many are revoked or inactive: revoke them");
            return Ok(());
        }

        let (links, _) = Box::pin(self.router.sites().links(None)).await?;
        let is_edge_site = links.values().any(|link| link.side() == SyncSide::Site);
        for known in self.ownership(device).await?.certificates {
            if binding.must_retire(known.record.id, known.key.as_ref())
                && self.may_retire(&known.record, device, is_edge_site)
            {
                tracing::info!(%device, certificate = %known.record.id, "deactivating a certificate of replaced hardware");
                Box::pin(self.store_status(known.record, Status::Inactive)).await?;
            }
        }

        let event = |ownership: &Ownership| {
            (ownership.binding().generation == binding.generation).then_some(BindingEvent::Retired)
        };
        Box::pin(self.change_binding(device, None, &event)).await?;
        Ok(())
    }

    fn may_retire(&self, certificate: &Certificate, device: &DeviceId, is_edge_site: bool) -> bool {
        // Only the cloud knows whether its AWS API manages such a certificate.
        let is_left_to_cloud = is_edge_site
            && certificate.origin == CertificateOrigin::SiteLink
            && certificate.common_name != device.as_str();
        certificate.status == Status::Active
            && !is_left_to_cloud
            && !certificate.is_managed_by_aws_api()
            && !certificate.has_many_devices()
            && !self
                .cluster
                .0
                .access
                .is_shared_name(&certificate.common_name)
    }

    /// Keeps a block from rejecting a replacement that was manufactured before it. If the block has
    /// revoked no certificate, only its date keeps the stolen unit out, so it stays.
    pub(crate) async fn exempt_from_block(
        &self,
        device: &DeviceId,
        not_before: Timestamp,
    ) -> Result<(), Refused> {
        let made_before = RevocationUpdate::cutoff_that_accepts(not_before);
        let ban = self.revocations.read(|revoked| revoked.ban(device));
        let Some((_, until)) = ban.filter(|(cutoff, _)| made_before < *cutoff) else {
            return Ok(());
        };

        if !self.ownership(device).await?.has_revoked_certificate() {
            return Ok(());
        }

        let update = RevocationUpdate::RefuseDevice {
            device: device.clone(),
            made_before,
            until,
        };
        self.update_revocation_list(&[update]).await?;
        self.sync_ban(device).await
    }
}
