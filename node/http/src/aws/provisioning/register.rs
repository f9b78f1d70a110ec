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
    provisioning::{ResolvedTemplate, Source, Template, TemplatePolicy},
};
use umbel_pki::SigningRequest;
use umbel_services::provisioning::{
    enrolment::EnrolmentError,
    registration::{Origin, RegisteredCertificate, RegistrationError, register_thing},
};

use super::map_signing_error;
use crate::{
    audit::{AuditedDevice, Change},
    aws::{
        call::Call,
        catalog::GROUPS,
        certificates::{find_certificate, map_certificate_error},
        error::{AwsError, Exception},
        routes::{Route, routes},
        wire::{json_response, parse_body},
    },
    json::to_fields,
    problem::{self},
};

pub(in crate::aws) fn routes() -> Vec<Route> {
    routes! {
        POST "/things" => register, Scoped(Devices, Write), ("device", "create");
        ANY "/thing-registration-tasks" => reject_registration_tasks,
            Authenticated, AuditRule::ByMethod { kind: "thing-registration-task" };
        ANY "/thing-registration-tasks/{*task}" => reject_registration_tasks,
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

    let origin = certificate_origin(&call, &resolved.source).await?;
    let registration = register_thing(&call.services, &call.principal, &resolved, origin);
    let RegisteredCertificate { id, pem } = Box::pin(registration).await?;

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
async fn reject_registration_tasks() -> AwsError {
    AwsError::invalid(
        "registration tasks are not supported, because they need S3: call RegisterThing for \
         each thing, or run `umbel ca issue --from LIST` for all",
    )
}

async fn certificate_origin(call: &Call, source: &Source) -> Result<Origin, AwsError> {
    let scope = call.authorize(Verb::Write, Area::Certificates)?;
    let certificates = &call.services.certificates;

    match source {
        Source::Id(id) => Ok(Origin::Recorded(find_certificate(call, &scope, id).await?)),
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
                .map_err(map_certificate_error)?
                .is_none()
            {
                return Ok(Origin::Unrecorded(parsed));
            }
            Ok(Origin::Recorded(
                find_certificate(call, &scope, &parsed.id.to_string()).await?,
            ))
        },
    }
}

/// Returns the resources' ARNs, keyed by their labels in the document.
fn arns(
    call: &Call,
    template: &Template,
    resolved: &ResolvedTemplate,
    certificate_id: &str,
) -> Value {
    let arn = |kind: &str, name: &str| Value::from(call.arn(kind, name));
    let labels = template.labels();
    let policies = labels.policies.iter().zip(&resolved.policies);
    let policies = policies.filter_map(|(label, policy)| match policy {
        TemplatePolicy::Named(name) => Some((label, arn("policy", name.as_str()))),
        TemplatePolicy::Document(_) => None,
    });

    let base_arns = [
        (&labels.thing, arn("thing", resolved.thing.name.as_str())),
        (&labels.certificate, arn("cert", certificate_id)),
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

impl From<RegistrationError> for AwsError {
    fn from(error: RegistrationError) -> Self {
        match error {
            RegistrationError::Rejected(error) if error.kind == problem::Kind::Conflict => {
                failed(EnrolmentError::from(error).reason)
            },
            RegistrationError::Rejected(error) => error.into(),
            RegistrationError::Signing(error) => map_signing_error(error),
            RegistrationError::Record(error) => map_certificate_error(error),
        }
    }
}
