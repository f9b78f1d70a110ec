//! Fleet provisioning by claim, as AWS's clients speak it over MQTT: a device with a certificate for bootstrap gets one of its
//! own, and then, by a template, the name that goes with it.
//!
//! The certificate is signed first and worth nothing; its token, which any node can open, says which it is. A template may have
//! somebody else asked first ([`hook`](super::hook)). A device that hears no answer sends the same again, and is one
//! device. One that comes with its own certificate, and whose policy opens these topics, renews it.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::{Map, Value, json};
use umbel_actors::ports::BoxFuture;
use umbel_core::{
    catalog::Kind,
    certificates::{Certificate, CertificateId, Status},
    ids::Name,
    payload,
    provisioning::{PARAMETER_BYTES_MAX, PARAMETERS_MAX, TemplateSpec as Template},
    topic::aws::{ProvisioningTopic, Step},
};
use umbel_mqtt::broker::{Asker, Provisioned, Provisioning};
use umbel_pki::SigningRequest;

use super::{Counter, ProvisioningService, Renewal, error::Refusal, hook::Candidate, token};
use crate::{certificates::Door, identity::Claimant};

impl ProvisioningService {
    async fn answer(
        &self,
        asker: &Asker,
        topic: &ProvisioningTopic,
        payload: &Bytes,
    ) -> Provisioned {
        let done = self.serve(asker, topic, payload).await;
        let is_accepted = done.is_ok();
        let answer = done.unwrap_or_else(|refusal| {
            let template = match &topic.step {
                Step::CreateKeys | Step::SignRequest => None,
                Step::Register(name) => Some(name),
            };
            self.journal.refused(asker, Door::Claim, template, &refusal);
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
        topic: &ProvisioningTopic,
        payload: &Bytes,
    ) -> Result<Value, Refusal> {
        if !self.issuer.access.takes_own_certificates(&asker.listener) {
            let why = "only a bootstrap certificate can provision a device here: add its CA with \
                       `umbel ca import NAME --bootstrap`";
            return Err(Refusal::new(403, "AccessDenied", why));
        }
        self.keep_pace(asker, &topic.step)?;
        let said =
            &payload::read(topic.format, payload).map_err(|why| Refusal::bad_payload(&why))?;
        match &topic.step {
            Step::CreateKeys => self.certificate(None).await,
            Step::SignRequest => {
                let member = "certificateSigningRequest";
                let request = said.get(member).and_then(Value::as_str);
                let request = request.ok_or_else(|| missing(member))?;
                let request = SigningRequest::read(request.as_bytes()).map_err(|error| {
                    Refusal::new(400, "InvalidCertificateSigningRequest", error.to_string())
                })?;
                self.certificate(Some(&request)).await
            },
            Step::Register(template) => self.register(asker, template, said).await,
        }
    }

    /// A certificate that is worth nothing yet, and a token for it.
    async fn certificate(&self, request: Option<&SigningRequest>) -> Result<Value, Refusal> {
        let (id, issued) = self.issuer.unnamed(request).await?;
        let sealer = self.issuer.signers.sealer();
        let token = sealer.and_then(|sealer| token::make(&sealer, id, self.issuer.signers.now()));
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
        let bound = Claimant::of(&asker.client).template;
        if let Some(other) = bound.filter(|other| *other != name.as_str()) {
            let why = format!("the certificate is for the template `{other}` only");
            return Err(Refusal::new(403, "AccessDenied", why));
        }
        let template = self.template(name, Template::is_for_claims)?;
        let known = self.waiting(said).await?;
        let mut parameters = parameters(said)?;
        if let Some(hook) = &template.hook {
            let candidate = Candidate {
                asker,
                template: name,
                certificate: known.id,
                pem: &known.pem,
            };
            parameters = self.issuer.hooks.ask(hook, &candidate, parameters).await?;
        }
        let claimed = template.claimed(&known.id.to_string(), parameters);
        let described = claimed.map_err(|why| invalid(why.to_string()))?;
        let thing = &described.thing;
        if known
            .device
            .as_ref()
            .is_some_and(|device| *device != thing.name)
        {
            return Err(Refusal::bad_token("the token was used for another device"));
        }
        let (device, renewal) = (&thing.name, self.renewal(asker).await?);
        self.apply(name, &described, known, renewal).await?;
        self.journal.made(asker, name, device);
        Ok(json!({
            "thingName": device.as_str(),
            "deviceConfiguration": described.configuration,
        }))
    }

    /// What a device renews that comes with its own certificate.
    async fn renewal(&self, asker: &Asker) -> Result<Option<Renewal>, Refusal> {
        // Those who show a claim have names that no device can have.
        let (Some(device), Ok(id)) = (asker.client.as_device(), asker.principal.parse()) else {
            return Ok(None);
        };
        let replaces = self.issuer.renewed(id, &device).await?;
        Ok(Some(Renewal { device, replaces }))
    }

    /// The certificate whose token a device shows.
    async fn waiting(&self, said: &Map<String, Value>) -> Result<Certificate, Refusal> {
        let token = said
            .get("certificateOwnershipToken")
            .and_then(Value::as_str);
        let token =
            token.ok_or_else(|| Refusal::bad_token("`certificateOwnershipToken` is missing"))?;
        let now = self.issuer.signers.now();
        let sealer = self.issuer.signers.sealer();
        let id = sealer.and_then(|sealer| token::open(&sealer, token, now));
        let id = id.ok_or_else(|| {
            Refusal::bad_token(
                "the ownership token was not issued by this cluster, or is older than an hour",
            )
        })?;
        let known = self.issuer.router.certificate(&id).await?;
        let known = known.ok_or_else(|| forgotten(id))?;
        match (known.status, &known.device) {
            (Status::PendingActivation, _) | (Status::Active, Some(_)) => Ok(known),
            (status, _) => Err(Refusal::bad_token(&format!(
                "the certificate is now {status}"
            ))),
        }
    }

    /// Counts a request, whatever it holds: rubbish is slowed down, too.
    fn keep_pace(&self, asker: &Asker, step: &Step) -> Result<(), Refusal> {
        let (pace, named) = match step {
            Step::CreateKeys | Step::SignRequest => (&self.certificates, None),
            Step::Register(name) => (
                &self.registrations,
                self.template(name, Template::is_for_claims).ok(),
            ),
        };
        let most = named.map(|template| template.per_minute).or_else(|| {
            self.issuer.signers.read(|catalog| {
                let all = catalog.list(Kind::Template, None);
                let all = all.filter_map(|(_, template)| Template::of(template));
                let enabled = all.filter(Template::is_for_claims);
                enabled.map(|template| template.per_minute).max()
            })
        });
        let most = most.ok_or_else(|| {
            let why = "no provisioning template is enabled: apply one with `enabled: true`";
            Refusal::new(404, "ResourceNotFound", why)
        })?;
        if self.allows(pace, &asker.principal, most) {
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
            return Err(invalid(format!(
                "at most {PARAMETERS_MAX} parameters are allowed"
            )));
        },
        Some(_) => return Err(invalid("`parameters` must be an object")),
    };
    let read = parameters.iter().map(|(name, value)| {
        let value = value.as_str();
        let value = value.filter(|value| value.len() <= PARAMETER_BYTES_MAX);
        let value = value.ok_or_else(|| {
            invalid(format!(
                "the parameter `{name}` must be a string of at most {PARAMETER_BYTES_MAX} bytes"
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
            let refusal = Refusal::new(500, "InternalError", "this node is stopping; try again");
            Provisioned {
                is_accepted: false,
                payload: payload::write(topic.format, &refusal.body()),
            }
        })
    }
}
