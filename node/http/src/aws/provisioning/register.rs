//! `RegisterThing`: creates a thing, its certificate and its policies from one template document.

use std::collections::BTreeMap;

use axum::{
    Extension,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use umbel_core::{
    access::{Area, Verb},
    catalog::ChangeError,
    certificates::{Certificate, CertificateId, InlinePolicies, Status},
    escalation::Grant,
    ids::Name,
    policy::{DEFAULT_DEVICE_POLICY, Holder},
    provisioning::{self, ResolvedTemplate, Source, Template, TemplatePolicy},
};
use umbel_pki::SigningRequest;
use umbel_services::{
    catalog::Refused,
    certificates::{PendingCertificate, policies::ensure_template_policies},
    error::ServiceError,
    provisioning::enrolment::{EnrolmentError, assign, check_assignment},
};

use super::map_signing_error;
use crate::{
    audit::{AuditedDevice, Change},
    aws::{
        call::Call,
        catalog::{GROUPS, POLICIES},
        certificates::{find_certificate, refused},
        error::{AwsError, Exception},
        routes::{Route, routes},
        wire::{json_response, parse_body},
    },
    json::to_fields,
    problem::{self},
};

/// Recorded as the origin of these certificates.
const CERTIFICATE_ORIGIN: &str = "aws";

pub(in crate::aws) fn routes() -> Vec<Route> {
    routes! {
        POST "/things" => register, Scoped(Devices, Write), ("device", "create");
        ANY "/thing-registration-tasks" => no_tasks,
            Authenticated, AuditRule::ByMethod { kind: "thing-registration-task" };
        ANY "/thing-registration-tasks/{*task}" => no_tasks,
            Authenticated, AuditRule::ByMethod { kind: "thing-registration-task" };
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RegisterThingRequest {
    template_body: String,
    parameters: BTreeMap<String, String>,
}

/// `RegisterThing`. If the thing cannot be created, no new certificate remains.
async fn register(call: Call, body: Bytes) -> Result<Response, AwsError> {
    let request: RegisterThingRequest = parse_body(&body)?;
    let template = Template::parse(&request.template_body);
    let template = template.map_err(|error| AwsError::invalid(format!("templateBody: {error}")))?;
    let resolved = template.evaluate(&request.parameters);
    let resolved = resolved.map_err(|error| AwsError::invalid(error.to_string()))?;

    let thing = &resolved.thing;
    let mut groups = thing.groups.iter();
    if let Some(group) = groups.find(|group| GROUPS.require(&call, group).is_err()) {
        return Err(failed(format!("The thing group {group} does not exist")));
    }
    let permissions = &call.principal.permissions;
    let attributes = provisioning::EnrollmentAttributes::from(thing);

    // All checks come before the first write, so that a refused request leaves nothing behind.
    let origin = origin(&call, &resolved.source).await?;
    let attached_policies = check(&call, &resolved, origin.certificate())?;
    let assignment_check = check_assignment(
        &call.services,
        permissions,
        &thing.name,
        &attributes,
        &attached_policies,
    );
    assignment_check.await.map_err(map_registration_error)?;

    let inline = origin
        .certificate()
        .map(|record| record.inline_policies.clone());
    let mut inline = inline.unwrap_or_default();
    let named_policies = policies(&call, &resolved, &mut inline).await?;
    let (mut certificate, is_new) = certificate(&call, origin).await?;
    certificate.inline_policies.append(&mut inline);

    let is_attached = certificate.device.as_ref() == Some(&thing.name);
    let id = certificate.id;
    let status = certificate.status;
    let mut policies = certificate.policies.clone();
    policies.extend(named_policies);
    policies.sort_unstable();
    policies.dedup();
    let pending = PendingCertificate {
        certificate,
        status,
        policies,
        is_already_assigned: is_attached,
    };

    let result = assign(
        &call.services,
        permissions,
        thing.name.clone(),
        attributes,
        pending,
    )
    .await;
    let pem = match result {
        Ok(pem) => pem,
        Err(problem) => {
            roll_back_certificate(&call, id, is_new).await;
            return Err(map_registration_error(problem));
        },
    };

    // Change the status last and separately, because it must reach every node.
    if status != resolved.status {
        let certificates = &call.services.certificates;
        let update = certificates.set_status(id, resolved.status);
        update.await.map_err(refused)?;
    }

    let change = to_fields(&json!({ "type": thing.r#type, "attributes": thing.attributes }));
    let response = json_response(json!({
        "certificatePem": pem,
        "resourceArns": arns(&call, &template, &resolved, &id.to_string()),
    }));
    let audited_device = Extension(AuditedDevice(thing.name.clone()));
    Ok((
        audited_device,
        Extension(Change::created(&change)),
        response,
    )
        .into_response())
}

/// Rejects `StartThingRegistrationTask` and related operations.
async fn no_tasks() -> AwsError {
    AwsError::invalid(
        "registration tasks are not supported, because they need S3: call RegisterThing for \
         each thing, or run `umbel ca issue --from LIST` for all",
    )
}

/// Resolves the document's policies. Named ones must exist.
async fn policies(
    call: &Call,
    resolved: &ResolvedTemplate,
    inline: &mut InlinePolicies,
) -> Result<Vec<Name>, AwsError> {
    let result = ensure_template_policies(&call.services, resolved, inline, "RegisterThing").await;
    result.map_err(|error| {
        if let Refused::Rejected(ChangeError::NotFound(_, name)) = error {
            return failed(format!("The policy {name} does not exist"));
        }
        failed(error.to_string())
    })
}

/// The source of a document's certificate.
enum Origin {
    /// Already registered.
    Recorded(Certificate),
    /// Signed by a trusted CA but not registered.
    Unrecorded(Certificate),
    /// A CSR to sign.
    Request(SigningRequest),
}

impl Origin {
    const fn certificate(&self) -> Option<&Certificate> {
        match self {
            Self::Recorded(certificate) | Self::Unrecorded(certificate) => Some(certificate),
            Self::Request(_) => None,
        }
    }
}

async fn origin(call: &Call, source: &Source) -> Result<Origin, AwsError> {
    let scope = call.authorize(Verb::Write, Area::Certificates)?;
    let certificates = &call.services.certificates;

    match source {
        Source::Id(id) => Ok(Origin::Recorded(
            find_certificate(call, &scope, id).await?.into_record(),
        )),
        Source::Csr(csr) => SigningRequest::read(csr.as_bytes())
            .map(Origin::Request)
            .map_err(|error| AwsError::invalid(format!("CertificateSigningRequest: {error}"))),
        Source::Pem(pem) => {
            let parsed = certificates.read(pem);
            let parsed = parsed.map_err(|error| failed(format!("CertificatePem: {error}")))?;
            if parsed.issuer.is_none() {
                let error = "CertificatePem: no trusted CA signed this certificate: add its CA with `umbel ca import`";
                return Err(failed(error));
            }

            if certificates
                .get(parsed.id)
                .await
                .map_err(refused)?
                .is_none()
            {
                return Ok(Origin::Unrecorded(parsed));
            }
            Ok(Origin::Recorded(
                find_certificate(call, &scope, &parsed.id.to_string())
                    .await?
                    .into_record(),
            ))
        },
    }
}

/// Checks the certificate and the policies of a document. Returns the catalog policies that the certificate has already.
fn check(
    call: &Call,
    resolved: &ResolvedTemplate,
    certificate: Option<&Certificate>,
) -> Result<Vec<Name>, AwsError> {
    let grantor = call.grantor();
    let thing = &resolved.thing.name;
    let holder = Holder::Device(Some(thing.as_str()));
    for policy in &resolved.policies {
        match policy {
            TemplatePolicy::Named(name) => {
                if name.as_str() != DEFAULT_DEVICE_POLICY && POLICIES.find(call, name).is_none() {
                    return Err(failed(format!("The policy {name} does not exist")));
                }
                grantor.check(Grant::Attach(name, holder))?;
            },
            TemplatePolicy::Document(document) => grantor.check(Grant::Inline(document, holder))?,
        }
    }

    let status = certificate.map_or(Status::PendingActivation, |record| record.status);
    if !status.may_become(resolved.status) {
        let next = resolved.status;
        return Err(failed(format!(
            "The certificate is {status}, and cannot become {next}"
        )));
    }

    let Some(certificate) = certificate else {
        return Ok(Vec::new());
    };
    grantor.check_common_name(&certificate.common_name)?;
    if !certificate.other_devices.is_empty() {
        grantor.check_many_devices(certificate)?;
    }
    if let Some(other) = certificate.device.as_ref().filter(|other| *other != thing) {
        let message =
            format!("The certificate belongs to {other}: use AttachThingPrincipal to add a thing");
        return Err(failed(message));
    }
    grantor.check_inline_policies(certificate, thing)?;
    Ok(certificate.catalog_policies())
}

/// Signs or records the certificate. Also returns whether it was signed for this request.
async fn certificate(call: &Call, origin: Origin) -> Result<(Certificate, bool), AwsError> {
    match origin {
        Origin::Recorded(certificate) => Ok((certificate, false)),
        Origin::Request(csr) => {
            let issuer = &call.services.issuer;
            let csr = csr.with_trusted_subject(call.principal.permissions.manages_all_devices());
            let client_ids = call.services.certificates.aws_client_ids(false);
            let issuance = issuer.make(
                Some(csr),
                Status::PendingActivation,
                CERTIFICATE_ORIGIN,
                client_ids,
            );
            Ok((issuance.await.map_err(map_signing_error)?.certificate, true))
        },
        Origin::Unrecorded(parsed) => {
            // A device may already use it, so it stays active even if this request fails.
            let record = Certificate {
                origin: CERTIFICATE_ORIGIN.to_owned(),
                ..parsed
            };
            let stored = call.services.certificates.register(record).await;
            Ok((stored.map_err(refused)?, false))
        },
    }
}

/// Deletes a newly signed certificate after a failed registration.
async fn roll_back_certificate(call: &Call, id: CertificateId, is_new: bool) {
    if is_new && let Err(error) = call.services.certificates.delete(id).await {
        tracing::debug!(certificate = %id, %error, "cannot delete an unused certificate");
    }
}

/// Returns the resources' ARNs, keyed by their labels in the document.
fn arns(call: &Call, template: &Template, resolved: &ResolvedTemplate, certificate: &str) -> Value {
    let arn = |kind: &str, name: &str| Value::from(call.arn(kind, name));
    let labels = template.labels();
    let policies = labels.policies.iter().zip(&resolved.policies);
    let policies = policies.filter_map(|(label, policy)| match policy {
        TemplatePolicy::Named(name) => Some((label, arn("policy", name.as_str()))),
        TemplatePolicy::Document(_) => None,
    });

    let base_arns = [
        (&labels.thing, arn("thing", resolved.thing.name.as_str())),
        (&labels.certificate, arn("cert", certificate)),
    ];
    let arns = base_arns.into_iter().chain(policies);
    let arns: Map<_, _> = arns
        .map(|(label, arn)| (label.as_ref().to_owned(), arn))
        .collect();
    Value::Object(arns)
}

fn failed(message: impl Into<String>) -> AwsError {
    AwsError::new(Exception::ResourceRegistrationFailure, message)
}

fn map_registration_error(error: ServiceError) -> AwsError {
    if matches!(error.kind, problem::Kind::Conflict) {
        failed(EnrolmentError::from(error).reason)
    } else {
        error.into()
    }
}
