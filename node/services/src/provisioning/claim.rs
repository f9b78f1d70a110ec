//! AWS fleet provisioning by claim over MQTT: a device with a bootstrap certificate gets its own
//! certificate, and then a device ID from a template.
//!
//! The certificate is signed first and stays pending. Its ownership token identifies it, and any
//! node can decrypt the token. A template may call a pre-provisioning [`hook`](super::hook).
//! Retries are idempotent. A device that connects with its own certificate renews it, if its policy
//! allows these topics.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::{Map, Value, json};
use umbel_actors::ports::BoxFuture;
use umbel_core::{
    catalog::Kind,
    certificates::{Certificate, CertificateId, Status},
    device::{ENROLLMENT_ATTRIBUTE, UnattachedUse},
    ids::{DeviceId, Name},
    payload,
    provisioning::{PARAMETER_BYTES_MAX, PARAMETERS_MAX, TemplateSpec as Template},
    topic::aws::{ProvisioningTopic, Step},
};
use umbel_mqtt::broker::{Provisioning, ProvisioningResponse, Requester};
use umbel_pki::SigningRequest;

use super::{
    ProvisioningHandle, ProvisioningService, Renewal, error::ProvisioningError, hook::Candidate,
    token,
};
use crate::{certificates::EnrolmentMethod, identity::Claimant};

impl ProvisioningService {
    async fn handle_claim(
        &self,
        asker: &Requester,
        topic: &ProvisioningTopic,
        payload: &Bytes,
    ) -> ProvisioningResponse {
        let done = self.serve(asker, topic, payload).await;
        let is_accepted = done.is_ok();
        let answer = done.unwrap_or_else(|refusal| {
            let template = match &topic.step {
                Step::CreateKeys | Step::SignRequest => None,
                Step::Register(name) => Some(name),
            };
            self.journal
                .record_rejected(asker, EnrolmentMethod::Claim, template, &refusal);
            refusal.body()
        });
        ProvisioningResponse {
            is_accepted,
            payload: payload::write(topic.format, &answer),
        }
    }

    async fn serve(
        &self,
        asker: &Requester,
        topic: &ProvisioningTopic,
        payload: &Bytes,
    ) -> Result<Value, ProvisioningError> {
        if !self
            .issuer
            .access
            .requires_device_certificates(&asker.listener)
            || asker.principal.parse::<CertificateId>().is_err()
        {
            let why = "only a bootstrap certificate can provision a device here: add its CA with \
                       `umbel ca import NAME --bootstrap`";
            return Err(ProvisioningError::new(403, "AccessDenied", why));
        }
        self.check_rate_limit(asker, &topic.step)?;
        let said = &payload::read(topic.format, payload)
            .map_err(|why| ProvisioningError::bad_payload(&why))?;
        match &topic.step {
            Step::CreateKeys => self.issue_pending_certificate(None).await,
            Step::SignRequest => {
                let member = "certificateSigningRequest";
                let request = said.get(member).and_then(Value::as_str);
                let request = request.ok_or_else(|| missing(member))?;
                let request = SigningRequest::read(request.as_bytes()).map_err(|error| {
                    ProvisioningError::new(
                        400,
                        "InvalidCertificateSigningRequest",
                        error.to_string(),
                    )
                })?;
                self.issue_pending_certificate(Some(&request)).await
            },
            Step::Register(template) => self.register(asker, template, said).await,
        }
    }

    /// Issues a pending certificate and its ownership token.
    async fn issue_pending_certificate(
        &self,
        request: Option<&SigningRequest>,
    ) -> Result<Value, ProvisioningError> {
        let (id, issued) = self.issuer.issue_pending(request).await?;
        let sealer = self.issuer.signers.cipher();
        let token = sealer.and_then(|sealer| token::make(&sealer, id, self.issuer.signers.now()));
        let token = token.ok_or_else(|| {
            ProvisioningError::new(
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

    /// Registers a device from a template.
    async fn register(
        &self,
        asker: &Requester,
        name: &Name,
        said: &Map<String, Value>,
    ) -> Result<Value, ProvisioningError> {
        let bound = Claimant::from_client_id(&asker.client).template;
        if let Some(other) = bound.filter(|other| *other != name.as_str()) {
            let why = format!("the certificate is for the template `{other}` only");
            return Err(ProvisioningError::new(403, "AccessDenied", why));
        }
        let template = self.template(name, Template::is_for_claims)?;
        let known = self.certificate_for_token(said).await?;
        let mut parameters = parse_parameters(said)?;
        if let Some(hook) = &template.hook {
            let candidate = Candidate {
                asker,
                template: name,
                certificate: known.id,
                pem: &known.pem,
            };
            parameters = self
                .issuer
                .hooks
                .authorize(hook, &candidate, parameters)
                .await?;
        }
        let claimed = template.resolve_claim(&known.id.to_string(), parameters);
        let described = claimed.map_err(|why| invalid(why.to_string()))?;
        let thing = &described.thing;
        if known
            .device
            .as_ref()
            .is_some_and(|device| *device != thing.name)
        {
            return Err(ProvisioningError::bad_token(
                "the token was used for another device",
            ));
        }
        let (device, renewal) = (&thing.name, self.renewal(asker).await?);
        let holds_name = self.holds_unused_name(asker, device).await?;
        self.apply(name, &described, known, renewal, holds_name)
            .await?;
        self.journal.record_provisioned(asker, name, device);
        Ok(json!({
            "thingName": device.as_str(),
            "deviceConfiguration": described.configuration,
        }))
    }

    /// Whether a claim certificate is connected under the name that it provisions, and is the only credential that has used it.
    async fn holds_unused_name(
        &self,
        requester: &Requester,
        device: &DeviceId,
    ) -> Result<bool, ProvisioningError> {
        if requester.client.as_str() != device.as_str() || self.issuer.fresh().has(device) {
            return Ok(false);
        }
        let router = &self.issuer.router;
        let is_unused = router.device(device).await?.is_some_and(|view| {
            let attributes = &view.record.attributes;
            view.record.listed
                && attributes.unattached_use == Some(UnattachedUse::by(&requester.principal))
                && !attributes.free.contains_key(ENROLLMENT_ATTRIBUTE)
        });
        Ok(is_unused && router.certificates_of(device).await?.is_empty())
    }

    /// Returns the renewal if the client connected with a device certificate.
    async fn renewal(&self, asker: &Requester) -> Result<Option<Renewal>, ProvisioningError> {
        // An app chooses its client ID, so that ID proves nothing.
        let device = asker
            .client
            .as_device()
            .filter(|_| asker.kind == umbel_core::device::Kind::Device);
        let (Some(device), Ok(id)) = (device, asker.principal.parse()) else {
            return Ok(None);
        };
        let replaces = self.issuer.predecessor_by_id(id, &device).await?;
        // A policy can allow the ID of any device, but only an attachment proves to be that device.
        let record = self.issuer.router.certificate(&id).await?;
        let is_proven =
            record.is_none_or(|record| !record.is_aws_style() || record.is_attached_to(&device));
        Ok(is_proven.then_some(Renewal { device, replaces }))
    }

    /// Resolves an ownership token to its certificate.
    async fn certificate_for_token(
        &self,
        said: &Map<String, Value>,
    ) -> Result<Certificate, ProvisioningError> {
        let token = said
            .get("certificateOwnershipToken")
            .and_then(Value::as_str);
        let token = token.ok_or_else(|| {
            ProvisioningError::bad_token("`certificateOwnershipToken` is missing")
        })?;
        let now = self.issuer.signers.now();
        let sealer = self.issuer.signers.cipher();
        let id = sealer.and_then(|sealer| token::open(&sealer, token, now));
        let id = id.ok_or_else(|| {
            ProvisioningError::bad_token(
                "the ownership token was not issued by this cluster, or is older than an hour",
            )
        })?;
        let known = self.issuer.router.certificate(&id).await?;
        let known = known.ok_or_else(|| certificate_deleted(id))?;
        match (known.status, &known.device) {
            (Status::PendingActivation, _) | (Status::Active, Some(_)) => Ok(known),
            (status, _) => Err(ProvisioningError::bad_token(&format!(
                "the certificate is now {status}"
            ))),
        }
    }

    /// Applies the rate limit before parsing, so that malformed requests count too.
    fn check_rate_limit(&self, asker: &Requester, step: &Step) -> Result<(), ProvisioningError> {
        let (pace, named) = match step {
            Step::CreateKeys | Step::SignRequest => (&self.certificates, None),
            Step::Register(name) => (
                &self.registrations,
                self.template(name, Template::is_for_claims).ok(),
            ),
        };
        let most = named.map(|template| template.per_minute).or_else(|| {
            self.issuer.signers.read_catalog(|catalog| {
                let all = catalog.list(Kind::Template, None);
                let all = all.filter_map(|(_, template)| Template::from_resource(template));
                let enabled = all.filter(Template::is_for_claims);
                enabled.map(|template| template.per_minute).max()
            })
        });
        let most = most.ok_or_else(|| {
            let why = "no provisioning template is enabled: apply one with `enabled: true`";
            ProvisioningError::new(404, "ResourceNotFound", why)
        })?;
        if self.try_acquire(pace, &asker.principal, most) {
            return Ok(());
        }
        let why = format!(
            "too many requests with the certificate {}: try again in a minute, or raise `per_minute` of the template",
            asker.principal
        );
        Err(ProvisioningError::new(429, "Throttled", why))
    }
}

fn certificate_deleted(id: CertificateId) -> ProvisioningError {
    ProvisioningError::bad_token(&format!("the certificate {id} was deleted"))
}

fn missing(member: &str) -> ProvisioningError {
    ProvisioningError::bad_payload(&format!("`{member}` is missing"))
}

fn invalid(why: impl Into<String>) -> ProvisioningError {
    ProvisioningError::new(400, "InvalidParameters", why)
}

/// Parses the template parameters of a request.
fn parse_parameters(
    said: &Map<String, Value>,
) -> Result<BTreeMap<String, String>, ProvisioningError> {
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

impl Provisioning for ProvisioningHandle {
    fn provision(
        &self,
        asker: Requester,
        topic: ProvisioningTopic,
        payload: Bytes,
    ) -> BoxFuture<'static, ProvisioningResponse> {
        let office = self.0.upgrade();
        Box::pin(async move {
            if let Some(office) = office {
                return office.handle_claim(&asker, &topic, &payload).await;
            }
            let refusal =
                ProvisioningError::new(500, "InternalError", "this node is stopping; try again");
            ProvisioningResponse {
                is_accepted: false,
                payload: payload::write(topic.format, &refusal.body()),
            }
        })
    }
}
