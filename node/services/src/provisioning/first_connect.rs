//! Devices that nobody knows, with a certificate of an authority that says `newcomers: register`: what AWS calls just-in-time
//! registration and provisioning.
//!
//! The certificate goes on record first, and waits. If the authority names a template, its device becomes what that says and is
//! let in at once, by the rules of all doors; otherwise somebody has to activate it. Whoever is interrupted finds the certificate
//! on record when its device comes again, so that it is one device whatever happens.

use std::{net::IpAddr, sync::Arc};

use rustls::pki_types::CertificateDer;
use umbel_actors::{CertificateError, ports::BoxFuture};
use umbel_core::{
    certificates::{BY_FIRST_CONNECT, Certificate, Conflict, Expect, Status, registered},
    device::Kind,
    ids::DeviceId,
    provisioning::{self, Recipe, TemplateSpec as Template},
};
use umbel_mqtt::broker::Asker;
use umbel_pki::{certificate_id, template_parameters};

use super::{Counter, ProvisioningService, Renewal, error::Refusal};
use crate::{
    certificates::{Door, Registrar, read},
    identity::{Newcomer, Received, Reception},
};

/// How often one device that waits is looked at in a minute.
const AGAIN_PER_MINUTE: u64 = 10;

impl ProvisioningService {
    async fn receive(&self, newcomer: Newcomer<'_>) -> Received {
        let registrar = self.issuer.signers.registrar(newcomer.chain);
        let (Some(registrar), Some(leaf)) = (registrar, newcomer.chain.first()) else {
            return Received::Later("its CA has just changed".to_owned());
        };
        let asker = asker(newcomer, leaf);
        let received = self.take_in(&registrar, &asker, leaf).await;
        received.unwrap_or_else(|refusal| {
            self.journal
                .refused(&asker, Door::FirstConnect, Some(&registrar.name), &refusal);
            match refusal.status {
                403 => Received::Never(refusal.why),
                _ => Received::Later(refusal.why),
            }
        })
    }

    async fn take_in(
        &self,
        registrar: &Registrar,
        asker: &Asker,
        leaf: &CertificateDer<'static>,
    ) -> Result<Received, Refusal> {
        let found = self
            .issuer
            .router
            .certificate(&certificate_id(leaf))
            .await?;
        let is_new = found.is_none();
        let known = match found {
            Some(known) => known,
            None => self.put_on_record(registrar, leaf).await?,
        };
        if known.status != Status::PendingActivation {
            return Ok(standing(&known));
        }
        if !is_new && !self.allows(&self.registrations, &asker.principal, AGAIN_PER_MINUTE) {
            return Ok(waits(&known));
        }
        let rules = &registrar.first_connect;
        // Others have something else in mind for theirs.
        let is_ours = rules.registers() && known.origin == BY_FIRST_CONNECT;
        if let Some(recipe) = rules.recipe.as_ref().filter(|_| is_ours) {
            return self.provide(registrar, asker, recipe, (known, leaf)).await;
        }
        if is_new {
            self.journal.received(asker, &registrar.name, None);
        }
        self.tell(registrar, &known, asker.address).await;
        Ok(waits(&known))
    }

    /// Has the cluster know a certificate that waits from now on.
    async fn put_on_record(
        &self,
        registrar: &Registrar,
        leaf: &CertificateDer<'static>,
    ) -> Result<Certificate, Refusal> {
        let (name, rules) = (&registrar.name, &registrar.first_connect);
        if !rules.registers() {
            let why = format!(
                "this certificate is not registered, and the CA `{name}` does not accept new \
                 devices: add it with `umbel ctl certificate add FILE`, or set `newcomers: \
                 register` on the CA"
            );
            return Err(Refusal::new(403, "NotAuthorized", why));
        }
        if !self.issuer.router.has_certificates() {
            let why =
                "a node of the cluster runs a release without certificate records: update it first";
            return Err(Refusal::new(500, "InternalError", why));
        }
        if !self.allows(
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
            return Err(Refusal::new(429, "Throttled", why));
        }
        let read = read(leaf, &[]).map_err(unfit)?;
        let wanted = Certificate {
            issuer: Some(registrar.id),
            status: Status::PendingActivation,
            origin: BY_FIRST_CONNECT.to_owned(),
            // A template says whose it is.
            device: read.device.filter(|_| rules.recipe.is_none()),
            ..read
        };
        let (id, router) = (wanted.id, &self.issuer.router);
        match router.put_certificate(wanted, Expect::Nothing).await {
            Ok(kept) => Ok(kept),
            // Its device comes through two nodes at once.
            Err(CertificateError::Conflict(Conflict::Revision { .. })) => {
                let known = router.certificate(&id).await?;
                known.ok_or_else(|| Refusal::new(500, "InternalError", "it was deleted; try again"))
            },
            Err(CertificateError::Conflict(why)) => Err(unfit(why.to_string())),
            Err(CertificateError::Refused(refused)) => Err(refused.into()),
        }
    }

    /// Makes a device what its template says.
    async fn provide(
        &self,
        registrar: &Registrar,
        asker: &Asker,
        recipe: &Recipe,
        (known, leaf): (Certificate, &CertificateDer<'static>),
    ) -> Result<Received, Refusal> {
        let id = known.id;
        let described = self
            .template_of(recipe)?
            .claimed(&id.to_string(), template_parameters(leaf));
        let described = described.map_err(|why| {
            let why =
                format!("{why}; the available parameters come from the subject of the certificate");
            Refusal::new(400, "InvalidParameters", why)
        })?;
        let device = &described.thing.name;
        let renewal = self.predecessor(&known, device).await?;
        let done = self
            .apply(&registrar.name, &described, known, renewal)
            .await;
        let now = self.issuer.router.certificate(&id).await?;
        if let Some(now) = now.filter(|now| now.status != Status::PendingActivation) {
            // Also if its device came through another node meanwhile, and was faster there.
            if done.is_ok() {
                self.journal.received(asker, &registrar.name, Some(device));
            }
            return Ok(standing(&now));
        }
        done?;
        let why = "the template does not activate the certificate: its `Status` must be ACTIVE";
        Err(Refusal::new(400, "InvalidParameters", why))
    }

    fn template_of(&self, recipe: &Recipe) -> Result<Template, Refusal> {
        match recipe {
            Recipe::Named(name) => self.template(name, |template| template.is_enabled),
            Recipe::Document(text) => provisioning::Template::parse(text)
                .map(Template::inline)
                .map_err(|mistake| {
                    Refusal::new(
                        500,
                        "InternalError",
                        format!("the template of the CA: {mistake}"),
                    )
                }),
        }
    }

    /// Whether a device has a good certificate of the same authority already: this is the next one. Others get no name that
    /// somebody has.
    async fn predecessor(
        &self,
        next: &Certificate,
        device: &DeviceId,
    ) -> Result<Option<Renewal>, Refusal> {
        let mut known = self.issuer.router.certificates_of(device).await?;
        known.retain(|one| one.issuer == next.issuer && one.status == Status::Active);
        let latest = known.into_iter().max_by_key(|one| one.not_before);
        Ok(latest.map(|latest| Renewal {
            device: device.clone(),
            // An older one that turns up late ends no newer one.
            replaces: Some(latest).filter(|latest| latest.not_before <= next.not_before),
        }))
    }

    /// Tells listeners of a certificate that waits for them; again when its device comes again, for those who come late.
    async fn tell(&self, registrar: &Registrar, known: &Certificate, address: IpAddr) {
        let now = self.services.clock.shared();
        let event = registered(known, registrar.id, address, now);
        if let Err(error) = self.services.clients.publish(event).await {
            tracing::debug!(%error, certificate = %known.id, "cannot publish the registration event");
        }
    }
}

/// What a certificate is worth whose device need not wait any more.
fn standing(known: &Certificate) -> Received {
    match (known.status, &known.device) {
        (Status::Active, Some(device)) => Received::Device(device.clone()),
        (Status::Active, None) => Received::Never(format!(
            "the certificate {} is active but not attached to a device: attach it to one",
            known.id
        )),
        (status, _) => Received::Never(format!("the certificate is {status}")),
    }
}

fn waits(known: &Certificate) -> Received {
    Received::Later(format!(
        "the certificate is pending activation: `umbel ctl certificate activate {}`",
        known.id
    ))
}

fn unfit(why: impl Into<String>) -> Refusal {
    Refusal::new(403, "InvalidCertificate", why)
}

fn asker(newcomer: Newcomer<'_>, leaf: &CertificateDer<'_>) -> Asker {
    Asker {
        client: newcomer.client.clone(),
        kind: Kind::App,
        listener: newcomer.listener.clone(),
        principal: Arc::from(certificate_id(leaf).to_string()),
        address: newcomer.address,
    }
}

impl Reception for Counter {
    fn refuse_claim(&self, newcomer: Newcomer<'_>) -> Option<String> {
        let (office, leaf) = (self.0.upgrade()?, newcomer.chain.first()?);
        let why = office.issuer.judge_bootstrap(newcomer.chain).err()?;
        let refusal = Refusal::new(403, "AccessDenied", why);
        office
            .journal
            .refused(&asker(newcomer, leaf), Door::Claim, None, &refusal);
        Some(refusal.why)
    }

    fn sites_of(&self, chain: &[CertificateDer<'_>]) -> Result<Vec<umbel_core::ids::Name>, String> {
        let office = self.0.upgrade().ok_or("this node is stopping")?;
        office.issuer.signers.sites_of(chain)
    }

    fn wants_record_of(&self, chain: &[CertificateDer<'_>]) -> bool {
        // Whoever stops lets nobody in for want of an answer.
        let office = self.0.upgrade();
        office.is_none_or(|office| office.issuer.signers.wants_record_of(chain))
    }

    fn receive<'a>(&'a self, newcomer: Newcomer<'a>) -> BoxFuture<'a, Received> {
        let office = self.0.upgrade();
        Box::pin(async move {
            match office {
                Some(office) => office.receive(newcomer).await,
                None => Received::Later("this node is stopping".to_owned()),
            }
        })
    }
}
