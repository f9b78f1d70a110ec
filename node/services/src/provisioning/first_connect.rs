//! Just-in-time registration and provisioning, for unknown certificates of a CA with
//! `newcomers: register`.
//!
//! The certificate is first registered as pending. If the CA has a template, the device is
//! provisioned under the common provisioning rules and accepted immediately. Otherwise an operator
//! must activate the certificate. An interrupted attempt resumes from the record at the next
//! connect, so it never creates a second device.

use std::{net::IpAddr, sync::Arc};

use rustls::pki_types::CertificateDer;
use umbel_actors::{CertificateError, ports::BoxFuture};
use umbel_core::{
    certificates::{
        Certificate, CertificateConflict, CertificatePrecondition, ORIGIN_FIRST_CONNECT, Status,
        registered_event,
    },
    device::Kind,
    ids::DeviceId,
    provisioning::{self, JitTemplate, TemplateSpec as Template},
};
use umbel_mqtt::broker::Requester;
use umbel_pki::{certificate_id, template_parameters};

use super::{ProvisioningHandle, ProvisioningService, Renewal, error::ProvisioningError};
use crate::{
    certificates::{EnrolmentMethod, RegisteringCa, parse_certificate_record},
    identity::{JitOutcome, JitProvisioner, JitRequest},
};

/// Rate limit for the retries of one pending device.
const RETRIES_PER_MINUTE: u64 = 10;

impl ProvisioningService {
    async fn receive(&self, newcomer: JitRequest<'_>) -> JitOutcome {
        let registrar = self.issuer.signers.registering_ca(newcomer.chain);
        let (Some(registrar), Some(leaf)) = (registrar, newcomer.chain.first()) else {
            return JitOutcome::Pending("its CA has just changed".to_owned());
        };
        let asker = build_requester(newcomer, leaf);
        let received = self.try_provision_jit(&registrar, &asker, leaf).await;
        received.unwrap_or_else(|refusal| {
            self.journal.record_rejected(
                &asker,
                EnrolmentMethod::FirstConnect,
                Some(&registrar.name),
                &refusal,
            );
            match refusal.status {
                403 => JitOutcome::Rejected(refusal.why),
                _ => JitOutcome::Pending(refusal.why),
            }
        })
    }

    async fn try_provision_jit(
        &self,
        registrar: &RegisteringCa,
        asker: &Requester,
        leaf: &CertificateDer<'static>,
    ) -> Result<JitOutcome, ProvisioningError> {
        let found = self
            .issuer
            .router
            .certificate(&certificate_id(leaf))
            .await?;
        let is_new = found.is_none();
        let known = match found {
            Some(known) => known,
            None => self.register_pending(registrar, leaf).await?,
        };
        if known.status != Status::PendingActivation {
            return Ok(final_outcome(&known));
        }
        if !is_new && !self.try_acquire(&self.registrations, &asker.principal, RETRIES_PER_MINUTE) {
            return Ok(pending_outcome(&known));
        }
        let rules = &registrar.first_connect;
        // Leave certificates alone that were registered in another way.
        let is_ours = rules.registers() && known.origin == ORIGIN_FIRST_CONNECT;
        if let Some(recipe) = rules.recipe.as_ref().filter(|_| is_ours) {
            return self
                .provision_from_template(registrar, asker, recipe, (known, leaf))
                .await;
        }
        if is_new {
            self.journal
                .record_jit_registration(asker, &registrar.name, None);
        }
        self.publish_registration(registrar, &known, asker.address)
            .await;
        Ok(pending_outcome(&known))
    }

    /// Registers the certificate as pending activation.
    async fn register_pending(
        &self,
        registrar: &RegisteringCa,
        leaf: &CertificateDer<'static>,
    ) -> Result<Certificate, ProvisioningError> {
        let (name, rules) = (&registrar.name, &registrar.first_connect);
        if !rules.registers() {
            let why = format!(
                "this certificate is not registered, and the CA `{name}` does not accept new \
                 devices: add it with `umbel ctl certificate add FILE`, or set `newcomers: \
                 register` on the CA"
            );
            return Err(ProvisioningError::new(403, "NotAuthorized", why));
        }
        if !self.issuer.router.has_certificates() {
            let why =
                "a node of the cluster runs a release without certificate records: update it first";
            return Err(ProvisioningError::new(500, "InternalError", why));
        }
        if !self.try_acquire(
            &self.certificates,
            &Arc::from(name.as_str()),
            rules.per_minute,
        ) {
            let most = rules.per_minute;
            let why = format!(
                "more than {most} unknown certificates of the CA `{name}` reached this node in a \
                 minute: their devices must retry; if they are legitimate, raise `per_minute` of \
                 the CA"
            );
            return Err(ProvisioningError::new(429, "Throttled", why));
        }
        let read = parse_certificate_record(leaf, &[]).map_err(invalid_certificate)?;
        let wanted = Certificate {
            issuer: Some(registrar.id),
            status: Status::PendingActivation,
            origin: ORIGIN_FIRST_CONNECT.to_owned(),
            client_ids: self.services.certificates.aws_client_ids(false),
            // A template determines the device later.
            device: read.device.filter(|_| rules.recipe.is_none()),
            ..read
        };
        let (id, router) = (wanted.id, &self.issuer.router);
        match router
            .put_certificate(wanted, CertificatePrecondition::Nothing)
            .await
        {
            Ok(kept) => Ok(kept),
            // The device connects through two nodes concurrently.
            Err(CertificateError::Conflict(CertificateConflict::Revision { .. })) => {
                let known = router.certificate(&id).await?;
                known.ok_or_else(|| {
                    ProvisioningError::new(500, "InternalError", "it was deleted; try again")
                })
            },
            Err(CertificateError::Conflict(why)) => Err(invalid_certificate(why.to_string())),
            Err(CertificateError::Refused(refused)) => Err(refused.into()),
        }
    }

    /// Provisions the device from the CA's template.
    async fn provision_from_template(
        &self,
        registrar: &RegisteringCa,
        asker: &Requester,
        recipe: &JitTemplate,
        (known, leaf): (Certificate, &CertificateDer<'static>),
    ) -> Result<JitOutcome, ProvisioningError> {
        let id = known.id;
        let described = self
            .template_of(recipe)?
            .resolve_claim(&id.to_string(), template_parameters(leaf));
        let described = described.map_err(|why| {
            let why =
                format!("{why}; the available parameters come from the subject of the certificate");
            ProvisioningError::new(400, "InvalidParameters", why)
        })?;
        let device = &described.thing.name;
        let renewal = self.find_renewal(&known, device).await?;
        let done = self
            .apply(&registrar.name, &described, known, renewal, false)
            .await;
        let now = self.issuer.router.certificate(&id).await?;
        if let Some(now) = now.filter(|now| now.status != Status::PendingActivation) {
            // This also covers a concurrent connect that another node completed first.
            if done.is_ok() {
                self.journal
                    .record_jit_registration(asker, &registrar.name, Some(device));
            }
            return Ok(final_outcome(&now));
        }
        done?;
        let why = "the template does not activate the certificate: its `Status` must be ACTIVE";
        Err(ProvisioningError::new(400, "InvalidParameters", why))
    }

    fn template_of(&self, recipe: &JitTemplate) -> Result<Template, ProvisioningError> {
        match recipe {
            JitTemplate::Named(name) => self.template(name, |template| template.is_enabled),
            JitTemplate::Document(text) => provisioning::Template::parse(text)
                .map(Template::inline)
                .map_err(|mistake| {
                    ProvisioningError::new(
                        500,
                        "InternalError",
                        format!("the template of the CA: {mistake}"),
                    )
                }),
        }
    }

    /// Returns a renewal if the device has an active certificate from the same CA. No other
    /// certificate may take an existing device ID.
    async fn find_renewal(
        &self,
        next: &Certificate,
        device: &DeviceId,
    ) -> Result<Option<Renewal>, ProvisioningError> {
        let mut known = self.issuer.router.certificates_of(device).await?;
        known.retain(|one| one.issuer == next.issuer && one.status == Status::Active);
        let latest = known.into_iter().max_by_key(|one| one.not_before);
        Ok(latest.map(|latest| Renewal {
            device: device.clone(),
            // An older certificate that appears late does not replace a newer one.
            replaces: Some(latest).filter(|latest| latest.not_before <= next.not_before),
        }))
    }

    /// Publishes the registration event. It is repeated on reconnect, for late subscribers.
    async fn publish_registration(
        &self,
        registrar: &RegisteringCa,
        known: &Certificate,
        address: IpAddr,
    ) {
        let now = self.services.clock.shared();
        let event = registered_event(known, registrar.id, address, now);
        if let Err(error) = self.services.clients.publish(event).await {
            tracing::debug!(%error, certificate = %known.id, "cannot publish the registration event");
        }
    }
}

/// Returns the outcome for a certificate that is no longer pending.
fn final_outcome(known: &Certificate) -> JitOutcome {
    match (known.status, &known.device) {
        (Status::Active, Some(device)) => JitOutcome::Device(device.clone()),
        (Status::Active, None) => JitOutcome::Rejected(format!(
            "the certificate {} is active but not attached to a device: attach it to one",
            known.id
        )),
        (status, _) => JitOutcome::Rejected(format!("the certificate is {status}")),
    }
}

fn pending_outcome(known: &Certificate) -> JitOutcome {
    JitOutcome::Pending(format!(
        "the certificate is pending activation: `umbel ctl certificate activate {}`",
        known.id
    ))
}

fn invalid_certificate(why: impl Into<String>) -> ProvisioningError {
    ProvisioningError::new(403, "InvalidCertificate", why)
}

fn build_requester(newcomer: JitRequest<'_>, leaf: &CertificateDer<'_>) -> Requester {
    Requester {
        client: newcomer.client.clone(),
        kind: Kind::App,
        listener: newcomer.listener.clone(),
        principal: Arc::from(certificate_id(leaf).to_string()),
        address: newcomer.address,
    }
}

impl JitProvisioner for ProvisioningHandle {
    fn reject_claim(&self, newcomer: JitRequest<'_>) -> Option<String> {
        let (office, leaf) = (self.0.upgrade()?, newcomer.chain.first()?);
        let why = office.issuer.verify_bootstrap_chain(newcomer.chain).err()?;
        let refusal = ProvisioningError::new(403, "AccessDenied", why);
        office.journal.record_rejected(
            &build_requester(newcomer, leaf),
            EnrolmentMethod::Claim,
            None,
            &refusal,
        );
        Some(refusal.why)
    }

    fn sites_of(&self, chain: &[CertificateDer<'_>]) -> Result<Vec<umbel_core::ids::Name>, String> {
        let office = self.0.upgrade().ok_or("this node is stopping")?;
        office.issuer.signers.required_sites(chain)
    }

    fn requires_registration(&self, chain: &[CertificateDer<'_>]) -> bool {
        // Fail closed during shutdown.
        let office = self.0.upgrade();
        office.is_none_or(|office| office.issuer.signers.requires_registration(chain))
    }

    fn provision_jit<'a>(&'a self, newcomer: JitRequest<'a>) -> BoxFuture<'a, JitOutcome> {
        let office = self.0.upgrade();
        Box::pin(async move {
            match office {
                Some(office) => office.receive(newcomer).await,
                None => JitOutcome::Pending("this node is stopping".to_owned()),
            }
        })
    }
}
