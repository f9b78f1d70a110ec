//! `RegisterThing`: a thing, its certificate and their policies from one document, as scripts make them one by one.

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
    catalog::Rejected,
    certificates::{Certificate, CertificateId, Status},
    escalation::Grant,
    ids::Name,
    policy::{Holder, OF_DEVICES},
    provisioning::{self, Described, Rights, Source, Template},
};
use umbel_pki::SigningRequest;
use umbel_services::{
    catalog::Refused,
    certificates::{Waiting, policies::of_template},
    error::ServiceError,
    provisioning::enrolment::{Declined, assign, check_assignment},
};

use super::unsigned;
use crate::{
    audit::{About, Change},
    aws::{
        call::Call,
        catalog::{GROUPS, POLICIES},
        certificates::{known, refused},
        error::{AwsError, Exception},
        routes::{Route, routes},
        wire::{answer, shape},
    },
    json::members,
    problem::{self},
};

/// By which door these certificates came.
const DOOR: &str = "aws";

pub(in crate::aws) fn routes() -> Vec<Route> {
    routes! {
        POST "/things" => register, Scoped(Devices, Write), ("device", "create");
        ANY "/thing-registration-tasks" => no_tasks,
            Authenticated, AuditRule::ByMethod { kind: "thing-registration-task" };
        ANY "/thing-registration-tasks/{*task}" => no_tasks,
            Authenticated, AuditRule::ByMethod { kind: "thing-registration-task" };
    }
}

/// What `RegisterThing` says.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Said {
    template_body: String,
    parameters: BTreeMap<String, String>,
}

/// `RegisterThing`. If the thing cannot be made, neither is a certificate.
async fn register(call: Call, body: Bytes) -> Result<Response, AwsError> {
    let said: Said = shape(&body)?;
    let template = Template::parse(&said.template_body);
    let template = template.map_err(|why| AwsError::invalid(format!("templateBody: {why}")))?;
    let described = template.describe(&said.parameters);
    let described = described.map_err(|why| AwsError::invalid(why.to_string()))?;
    let thing = &described.thing;
    let mut groups = thing.groups.iter();
    if let Some(group) = groups.find(|group| GROUPS.known(&call, group).is_err()) {
        return Err(failed(format!("The thing group {group} does not exist")));
    }
    let (rights, wanted) = (&call.principal.rights, provisioning::Said::from(thing));
    // All checks come before the first write, so that a refused request leaves nothing behind.
    let origin = origin(&call, &described.source).await?;
    let attached = check(&call, &described, origin.certificate())?;
    let checked = check_assignment(&call.services, rights, &thing.name, &wanted, attached);
    checked.await.map_err(told)?;
    let named = policies(&call, &described).await?;
    let (certificate, is_new) = certificate(&call, origin).await?;
    let is_its_own = certificate.device.as_ref() == Some(&thing.name);
    let (id, status) = (certificate.id, certificate.status);
    let mut policies = certificate.policies.clone();
    policies.extend(named);
    policies.sort_unstable();
    policies.dedup();
    let waiting = Waiting {
        certificate,
        status,
        policies,
        is_its_own,
    };
    let made = assign(&call.services, rights, thing.name.clone(), wanted, waiting).await;
    let pem = match made {
        Ok(pem) => pem,
        Err(problem) => {
            forget(&call, id, is_new).await;
            return Err(told(problem));
        },
    };
    // Last, and not with the rest: every node has to hear of it.
    if status != described.status {
        let certificates = &call.services.certificates;
        let changed = certificates.set_status(id, described.status);
        changed.await.map_err(refused)?;
    }
    let change = members(&json!({ "type": thing.r#type, "attributes": thing.attributes }));
    let answer = answer(json!({
        "certificatePem": pem,
        "resourceArns": arns(&call, &template, &described, &id.to_string()),
    }));
    let about = Extension(About(thing.name.clone()));
    Ok((about, Extension(Change::created(&change)), answer).into_response())
}

/// The family of `StartThingRegistrationTask`.
async fn no_tasks() -> AwsError {
    AwsError::invalid(
        "registration tasks are not supported, because they need S3: call RegisterThing for \
         each thing, or run `umbel ca issue --from LIST` for all",
    )
}

/// The policies that a document names. They have to be there.
async fn policies(call: &Call, described: &Described) -> Result<Vec<Name>, AwsError> {
    let rights = described.policies.clone();
    let named = of_template(&call.services, rights, "RegisterThing").await;
    named.map_err(|refused| {
        if let Refused::Rejected(Rejected::NotFound(_, name)) = refused {
            return failed(format!("The policy {name} does not exist"));
        }
        failed(refused.to_string())
    })
}

/// Where the certificate of a document comes from.
enum Origin {
    /// It is on record.
    Recorded(Certificate),
    /// A trusted CA signed it, and it is not on record.
    Unrecorded(Certificate),
    /// It is to be signed.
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
    let scope = call.may(Verb::Write, Area::Certificates)?;
    let certificates = &call.services.certificates;
    match source {
        Source::Id(id) => Ok(Origin::Recorded(known(call, &scope, id).await?)),
        Source::Request(request) => SigningRequest::read(request.as_bytes())
            .map(Origin::Request)
            .map_err(|why| AwsError::invalid(format!("CertificateSigningRequest: {why}"))),
        Source::Pem(pem) => {
            let read = certificates.read(pem);
            let read = read.map_err(|why| failed(format!("CertificatePem: {why}")))?;
            if read.issuer.is_none() {
                let why = "CertificatePem: no trusted CA signed this certificate: add its CA with `umbel ca import`";
                return Err(failed(why));
            }
            if certificates.get(read.id).await.map_err(refused)?.is_none() {
                return Ok(Origin::Unrecorded(read));
            }
            Ok(Origin::Recorded(
                known(call, &scope, &read.id.to_string()).await?,
            ))
        },
    }
}

/// Checks the certificate and the policies of a document. Returns the policies that the certificate has already.
fn check<'a>(
    call: &Call,
    described: &Described,
    certificate: Option<&'a Certificate>,
) -> Result<&'a [Name], AwsError> {
    let (grantor, thing) = (call.grantor(), &described.thing.name);
    let holder = Holder::Device(Some(thing.as_str()));
    for policy in &described.policies {
        match policy {
            Rights::Named(name) => {
                if name.as_str() != OF_DEVICES && POLICIES.find(call, name).is_none() {
                    return Err(failed(format!("The policy {name} does not exist")));
                }
                grantor.check(Grant::Attach(name, holder))?;
            },
            Rights::Document(document) => grantor.check(Grant::Inline(document, holder))?,
        }
    }
    let status = certificate.map_or(Status::PendingActivation, |one| one.status);
    if !status.may_become(described.status) {
        let next = described.status;
        return Err(failed(format!(
            "The certificate is {status}, and cannot become {next}"
        )));
    }
    let Some(certificate) = certificate else {
        return Ok(&[]);
    };
    grantor.common_name(&certificate.common_name)?;
    if let Some(other) = certificate.device.as_ref().filter(|other| *other != thing) {
        let why = format!(
            "The certificate belongs to {other}, and Umbel allows only one thing per certificate"
        );
        return Err(failed(why));
    }
    Ok(&certificate.policies)
}

/// Signs or records the certificate. Also returns whether it was signed for this request.
async fn certificate(call: &Call, origin: Origin) -> Result<(Certificate, bool), AwsError> {
    match origin {
        Origin::Recorded(certificate) => Ok((certificate, false)),
        Origin::Request(request) => {
            let signers = &call.services.issuer;
            let made = signers.make(Some(request), Status::PendingActivation, DOOR);
            Ok((made.await.map_err(unsigned)?.certificate, true))
        },
        Origin::Unrecorded(read) => {
            // A device may be using it already, so it stays active whatever becomes of this request.
            let wanted = Certificate {
                origin: DOOR.to_owned(),
                ..read
            };
            let kept = call.services.certificates.register(wanted).await;
            Ok((kept.map_err(refused)?, false))
        },
    }
}

/// Takes back what was made for a thing that there is not.
async fn forget(call: &Call, id: CertificateId, is_new: bool) {
    if is_new && let Err(error) = call.services.certificates.delete(id).await {
        tracing::debug!(certificate = %id, %error, "cannot delete an unused certificate");
    }
}

/// What was made, by the names that the document has for it.
fn arns(call: &Call, template: &Template, described: &Described, certificate: &str) -> Value {
    let arn = |kind: &str, name: &str| Value::from(call.arn(kind, name));
    let labels = template.labels();
    let policies = labels.policies.iter().zip(&described.policies);
    let policies = policies.filter_map(|(label, rights)| match rights {
        Rights::Named(name) => Some((label, arn("policy", name.as_str()))),
        Rights::Document(_) => None,
    });
    let own = [
        (&labels.thing, arn("thing", described.thing.name.as_str())),
        (&labels.certificate, arn("cert", certificate)),
    ];
    let all = own.into_iter().chain(policies);
    let all: Map<_, _> = all
        .map(|(label, arn)| (label.as_ref().to_owned(), arn))
        .collect();
    Value::Object(all)
}

fn failed(why: impl Into<String>) -> AwsError {
    AwsError::new(Exception::ResourceRegistrationFailure, why)
}

fn told(problem: ServiceError) -> AwsError {
    if matches!(problem.kind, problem::Kind::Conflict) {
        failed(Declined::from(problem).why)
    } else {
        problem.into()
    }
}
