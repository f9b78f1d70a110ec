//! The doors over MQTT at which a template makes a device: by [`claim`], and at its [`first_connect`].
//!
//! Both put a certificate on record that is worth nothing yet, and end in [`ProvisioningService::apply`]. What a template makes of a device is
//! core's to say, and who gets a name is decided where the doors over HTTPS ask, too.

mod audit;
mod claim;
pub mod enrolment;
mod error;
mod f2;
mod first_connect;
mod hook;
mod rate_limit;
mod renewal;
mod token;

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use umbel_core::{
    catalog::Kind,
    certificates::{BY_CLAIM, Certificate},
    ids::{DeviceId, Name},
    provisioning::{Described, Said, TemplateSpec as Template},
};

use self::{audit::Journal, error::Refusal, rate_limit::Pace};
pub use self::{
    f2::F2Issuer,
    hook::{HookSettings, Hooks},
};
use crate::{
    Services,
    certificates::{CertificateIssuer, Waiting, policies::of_template},
};

/// Says what the metrics of this module mean.
pub fn describe() {
    audit::describe();
    hook::describe();
}

/// See the module. As long as the node has it, its broker and its listeners reach it by a [`Counter`].
pub struct ProvisioningService {
    issuer: Arc<CertificateIssuer>,
    services: Arc<Services>,
    /// Requests that put a certificate on record, by certificate for bootstrap or by authority.
    certificates: Mutex<Pace>,
    /// Requests for a name, by the certificate that asks.
    registrations: Mutex<Pace>,
    journal: Journal,
}

/// Where devices ask. It keeps nothing alive that the node wants to stop.
#[derive(Clone)]
pub struct Counter(Weak<ProvisioningService>);

/// A device that is known already, and gets its next certificate.
struct Renewal {
    device: DeviceId,
    /// The one that is over once the next one was used.
    replaces: Option<Certificate>,
}

impl ProvisioningService {
    pub fn open(services: &Arc<Services>) -> (Arc<Self>, Counter) {
        let office = Arc::new(Self {
            issuer: Arc::clone(&services.issuer),
            services: Arc::clone(services),
            certificates: Mutex::default(),
            registrations: Mutex::default(),
            journal: Journal::new(services),
        });
        let counter = Counter(Arc::downgrade(&office));
        (office, counter)
    }

    /// The template of this name, if it is open to a door.
    fn template(&self, name: &Name, is_open: fn(&Template) -> bool) -> Result<Template, Refusal> {
        let found = self
            .issuer
            .signers
            .read(|catalog| Template::of(catalog.get(Kind::Template, name)?));
        found.filter(is_open).ok_or_else(|| {
            let why = format!("there is no template `{name}`, or it is not enabled: `umbel ctl get templates` lists them");
            Refusal::new(404, "ResourceNotFound", why)
        })
    }

    /// Makes a device what a template describes, and has the certificate speak for it. `by` is whose template that is.
    async fn apply(
        &self,
        by: &Name,
        described: &Described,
        mut certificate: Certificate,
        renewal: Option<Renewal>,
    ) -> Result<(), Refusal> {
        let (thing, rights) = (&described.thing, described.policies.clone());
        let mut policies = of_template(&self.services, rights, by.as_str()).await?;
        let (renewing, old) = renewal
            .map(|renewal| (renewal.device, renewal.replaces))
            .unzip();
        if let Some(old) = old.flatten().filter(|old| old.id != certificate.id) {
            certificate.replaces = Some(old.id);
            // As at the other doors: a device gets no other rights by renewing.
            policies = old.policies;
        }
        let waiting = Waiting {
            is_its_own: certificate.device.as_ref() == Some(&thing.name)
                && certificate.origin == BY_CLAIM,
            certificate,
            status: described.status,
            policies,
        };
        let named = enrolment::claim(
            &self.services,
            renewing,
            thing.name.clone(),
            Said::from(thing),
            waiting,
        );
        Ok(Box::pin(named).await?)
    }

    /// Counts a request; whether it is one of the first `most` of its minute.
    fn allows(&self, pace: &Mutex<Pace>, whose: &Arc<str>, most: u64) -> bool {
        pace.lock().allows(whose, most, self.issuer.signers.now())
    }
}
