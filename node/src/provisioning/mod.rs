//! Fleet provisioning by claim, as AWS's clients speak it over MQTT: a device with a certificate for bootstrap gets one of its
//! own, and then, by a template, the name that goes with it.
//!
//! The certificate is signed first and worth nothing; its token, which any node can open, says which it is. A template may have
//! somebody else asked first ([`hook`]). What it makes of the device is core's to say, and who gets a name is decided where the
//! other doors ask, too. A device that hears no answer sends the same again, or begins anew: in both cases it is one device.

mod first_connect;
mod hook;
mod journal;
mod pace;
mod refusal;
mod token;

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::{Map, Value, json};
use umbel_actors::ports::BoxFuture;
use umbel_core::{
    catalog::{Kind, Name, Template},
    certificate::{Certificate, CertificateId, Status},
    payload,
    provisioning::{PARAMETER_BYTES_MAX, PARAMETERS_MAX, Said},
    topic::aws::{ProvisioningTopic, Step},
};
use umbel_http::{
    enrolment::{Waiting, claim},
    policies::of_template,
    port::Backend,
};
use umbel_mqtt::broker::{Asker, Provisioned, Provisioning};
use umbel_pki::SigningRequest;

pub(crate) use self::{first_connect::Gatehouse, hook::Hooks};
use self::{hook::Candidate, journal::Journal, pace::Pace, refusal::Refusal};
use crate::{authorities::Desk, identity::Claimant};

/// Says what the metrics of this module mean.
pub(crate) fn describe() {
    journal::describe();
    hook::describe();
}

/// See the module. As long as the node has it, its broker reaches it by a [`Counter`].
pub(crate) struct Office {
    desk: Arc<Desk>,
    backend: Arc<dyn Backend>,
    pace: Mutex<Pace>,
    journal: Journal,
}

/// Where devices ask. It keeps nothing alive that the node wants to stop.
pub(crate) struct Counter(Weak<Office>);

impl Office {
    pub(crate) fn open(desk: Arc<Desk>, backend: &Arc<dyn Backend>) -> (Arc<Self>, Counter) {
        let office = Arc::new(Self {
            desk,
            backend: Arc::clone(backend),
            pace: Mutex::default(),
            journal: Journal::new(backend),
        });
        let counter = Counter(Arc::downgrade(&office));
        (office, counter)
    }

    async fn answer(
        &self,
        asker: &Asker,
        topic: &ProvisioningTopic,
        payload: &Bytes,
    ) -> Provisioned {
        let done = match payload::read(topic.format, payload) {
            Ok(said) => self.serve(asker, &topic.step, &said).await,
            Err(why) => Err(Refusal::bad_payload(&why)),
        };
        let is_accepted = done.is_ok();
        let answer = done.unwrap_or_else(|refusal| {
            self.journal.refused(asker, &topic.step, &refusal);
            refusal.body()
        });
        Provisioned {
            is_accepted,
            payload: payload::write(topic.format, &answer),
        }
    }

    async fn serve(
        &self,
        asker: &Asker,
        step: &Step,
        said: &Map<String, Value>,
    ) -> Result<Value, Refusal> {
        if !self.desk.access.is_claim(&asker.listener, asker.kind) {
            let why = "only a certificate for bootstrap gets a device its identity here: `umbel ca import FOLDER --bootstrap` \
                       says whose those are";
            return Err(Refusal::new(403, "AccessDenied", why));
        }
        match step {
            Step::CreateKeys => self.certificate(asker, None).await,
            Step::SignRequest => {
                let member = "certificateSigningRequest";
                let request = said.get(member).and_then(Value::as_str);
                let request = request.ok_or_else(|| missing(member))?;
                let request = SigningRequest::read(request.as_bytes()).map_err(|error| {
                    Refusal::new(400, "InvalidCertificateSigningRequest", error.to_string())
                })?;
                self.certificate(asker, Some(&request)).await
            },
            Step::Register(template) => self.register(asker, template, said).await,
        }
    }

    /// A certificate that is worth nothing yet, and a token for it.
    async fn certificate(
        &self,
        asker: &Asker,
        request: Option<&SigningRequest>,
    ) -> Result<Value, Refusal> {
        let most = self.desk.signers.read(|catalog| {
            let all = catalog.list(Kind::Template, None);
            let all = all.filter_map(|(_, template)| Template::of(template));
            let enabled = all.filter(Template::is_for_claims);
            enabled.map(|template| template.per_minute).max()
        });
        let most = most.ok_or_else(|| {
            let why = "no template is enabled by which a device could get its identity: apply one with `enabled: true`";
            Refusal::new(404, "ResourceNotFound", why)
        })?;
        self.keep_pace(asker, most)?;
        let (id, issued) = self.desk.unnamed(request).await?;
        let sealer = self.desk.signers.sealer();
        let token = sealer.and_then(|sealer| token::make(&sealer, id, self.desk.signers.now()));
        let token = token.ok_or_else(|| {
            Refusal::new(
                500,
                "InternalError",
                "this node does not know the key of its cluster yet; try again",
            )
        })?;
        let mut answer = json!({
            "certificateId": id.to_string(),
            "certificatePem": issued.certificate.pem,
            "certificateOwnershipToken": token,
        });
        if let (Some(key), Value::Object(members)) = (issued.key, &mut answer) {
            members.insert("privateKey".to_owned(), key.into());
        }
        Ok(answer)
    }

    /// Makes a device what its template says.
    async fn register(
        &self,
        asker: &Asker,
        name: &Name,
        said: &Map<String, Value>,
    ) -> Result<Value, Refusal> {
        let template = self.template(asker, name)?;
        self.keep_pace(asker, template.per_minute.saturating_mul(2))?;
        let known = self.waiting(said).await?;
        let mut parameters = parameters(said)?;
        if let Some(hook) = &template.hook {
            let candidate = Candidate {
                asker,
                template: name,
                certificate: known.id,
                pem: &known.pem,
            };
            parameters = self.desk.hooks.ask(hook, &candidate, parameters).await?;
        }
        let claimed = template.claimed(&known.id.to_string(), parameters);
        let described = claimed.map_err(|why| invalid(why.to_string()))?;
        let thing = &described.thing;
        let is_its_own = known.device.as_ref() == Some(&thing.name);
        if known.device.is_some() && !is_its_own {
            return Err(Refusal::bad_token("the token was used for another device"));
        }
        let rights = described.policies;
        let policies = of_template(self.backend.as_ref(), rights, name.as_str()).await?;
        let waiting = Waiting {
            certificate: known,
            status: described.status,
            policies,
            is_its_own,
        };
        let (backend, device) = (&self.backend, thing.name.clone());
        claim(backend, device.clone(), Said::from(thing), waiting).await?;
        self.journal.made(asker, name, &device);
        Ok(json!({
            "thingName": device.as_str(),
            "deviceConfiguration": described.configuration,
        }))
    }

    /// The template by which somebody asks, if devices may ask by it, and they may.
    fn template(&self, asker: &Asker, name: &Name) -> Result<Template, Refusal> {
        let bound = Claimant::of(&asker.client).template;
        if let Some(other) = bound.filter(|other| *other != name.as_str()) {
            let why = format!("the certificate is for the template `{other}` only");
            return Err(Refusal::new(403, "AccessDenied", why));
        }
        let template = self.desk.signers.read(|catalog| {
            let template = catalog.get(Kind::Template, name);
            template.and_then(|template| Template::of(template))
        });
        let template = template.filter(Template::is_for_claims);
        template.ok_or_else(|| {
            let why = format!("there is no template `{name}`, or it is not enabled: `umbel ctl get templates` lists them");
            Refusal::new(404, "ResourceNotFound", why)
        })
    }

    /// The certificate whose token a device shows.
    async fn waiting(&self, said: &Map<String, Value>) -> Result<Certificate, Refusal> {
        let token = said
            .get("certificateOwnershipToken")
            .and_then(Value::as_str);
        let token =
            token.ok_or_else(|| Refusal::bad_token("`certificateOwnershipToken` is missing"))?;
        let now = self.desk.signers.now();
        let sealer = self.desk.signers.sealer();
        let id = sealer.and_then(|sealer| token::open(&sealer, token, now));
        let id = id.ok_or_else(|| {
            Refusal::bad_token("the ownership token is none of this cluster, or older than an hour")
        })?;
        let known = self.desk.router.certificate(&id).await?;
        let known = known.ok_or_else(|| forgotten(id))?;
        match (known.status, &known.device) {
            (Status::PendingActivation, _) | (Status::Active, Some(_)) => Ok(known),
            (status, _) => Err(Refusal::bad_token(&format!(
                "the certificate is {status} by now"
            ))),
        }
    }

    fn keep_pace(&self, asker: &Asker, most: u64) -> Result<(), Refusal> {
        let now = self.desk.signers.now();
        if self.pace.lock().allows(&asker.principal, most, now) {
            return Ok(());
        }
        let why = format!(
            "too many requests with the certificate {}: try again in a minute, or raise `per_minute` of the template",
            asker.principal
        );
        Err(Refusal::new(429, "Throttled", why))
    }
}

fn forgotten(id: CertificateId) -> Refusal {
    Refusal::bad_token(&format!("the certificate {id} was deleted"))
}

fn missing(member: &str) -> Refusal {
    Refusal::bad_payload(&format!("`{member}` is missing"))
}

fn invalid(why: impl Into<String>) -> Refusal {
    Refusal::new(400, "InvalidParameters", why)
}

/// What a device says of itself, for its template.
fn parameters(said: &Map<String, Value>) -> Result<BTreeMap<String, String>, Refusal> {
    let parameters = match said.get("parameters") {
        None | Some(Value::Null) => return Ok(BTreeMap::new()),
        Some(Value::Object(parameters)) if parameters.len() <= PARAMETERS_MAX => parameters,
        Some(Value::Object(_)) => {
            return Err(invalid(format!("there may be {PARAMETERS_MAX} parameters")));
        },
        Some(_) => return Err(invalid("`parameters` must be an object")),
    };
    let read = parameters.iter().map(|(name, value)| {
        let value = value.as_str();
        let value = value.filter(|value| value.len() <= PARAMETER_BYTES_MAX);
        let value = value.ok_or_else(|| {
            invalid(format!(
                "the parameter `{name}` must be a text of at most {PARAMETER_BYTES_MAX} bytes"
            ))
        })?;
        Ok((name.clone(), value.to_owned()))
    });
    read.collect()
}

impl Provisioning for Counter {
    fn provision(
        &self,
        asker: Asker,
        topic: ProvisioningTopic,
        payload: Bytes,
    ) -> BoxFuture<'static, Provisioned> {
        let office = self.0.upgrade();
        Box::pin(async move {
            if let Some(office) = office {
                return office.answer(&asker, &topic, &payload).await;
            }
            let refusal = Refusal::new(500, "InternalError", "this node stops; try again");
            Provisioned {
                is_accepted: false,
                payload: payload::write(topic.format, &refusal.body()),
            }
        })
    }
}
