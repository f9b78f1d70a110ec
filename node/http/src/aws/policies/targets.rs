//! Attachments of policies to certificates and [groups](crate::aws::groups::policies).

use axum::{
    Extension,
    http::{HeaderMap, HeaderValue},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;
use umbel_actors::CertificateError;
use umbel_core::{
    access::{Area, Verb},
    certificates::{CertificateConflict, CertificateId, Filter},
    time::Timestamp,
};
use umbel_services::certificates::{Refused, ScopedCertificate, policies::PolicyUpdate};

use super::{find_policy, name, policy_list_response};
use crate::{
    audit::{AuditedDevice, Change, policy_change},
    aws::{
        call::Call,
        certificates::{self, find_certificate},
        error::{AwsError, Exception},
        groups::policies as group_policies,
        input::{Parameters, Segment},
        pagination::{MarkerPaging, marker},
        routes::{Route, routes},
        wire::{json_response, parse_body},
    },
};

/// The older operations pass the certificate, and in one case the policy, in a header.
const PRINCIPAL: &str = "x-amzn-iot-principal";
const POLICY: &str = "x-amzn-iot-policy";

pub(in crate::aws) fn routes() -> Vec<Route> {
    routes! {
        PUT "/target-policies/{name}" => attach, InHandler, ("attachment", "create");
        POST "/target-policies/{name}" => detach, InHandler, ("attachment", "delete");
        POST "/attached-policies/{target}" => list_attached_policies, InHandler, ("attached-policie", "create");
        POST "/policy-targets/{name}" => targets, InHandler, ("policy-target", "create");
        GET "/principal-policies" => list_principal_policies, InHandler;
        PUT "/principal-policies/{name}" => attach_to_principal,
            InHandler, ("attachment", "create");
        DELETE "/principal-policies/{name}" => detach_from_principal,
            InHandler, ("attachment", "delete");
        GET "/policy-principals" => principals, InHandler;
    }
}

/// Body of `AttachPolicy` and `DetachPolicy`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct PolicyTargetRequest {
    target: String,
}

/// `AttachPolicy`. Idempotent.
async fn attach(call: Call, Segment(policy): Segment, body: Bytes) -> Result<Response, AwsError> {
    let PolicyTargetRequest { target } = parse_body(&body)?;
    attach_policy(&call, &policy, &target).await
}

/// `AttachPrincipalPolicy`.
async fn attach_to_principal(
    call: Call,
    Segment(policy): Segment,
    headers: HeaderMap,
) -> Result<Response, AwsError> {
    attach_policy(&call, &policy, header(&headers, PRINCIPAL)?).await
}

/// `DetachPolicy`. Succeeds even if the policy is not attached or does not exist.
async fn detach(call: Call, Segment(policy): Segment, body: Bytes) -> Result<Response, AwsError> {
    let PolicyTargetRequest { target } = parse_body(&body)?;
    detach_policy(&call, &policy, &target).await
}

/// `DetachPrincipalPolicy`.
async fn detach_from_principal(
    call: Call,
    Segment(policy): Segment,
    headers: HeaderMap,
) -> Result<Response, AwsError> {
    detach_policy(&call, &policy, header(&headers, PRINCIPAL)?).await
}

/// `ListAttachedPolicies`.
async fn list_attached_policies(
    call: Call,
    Segment(target): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    attached_policies_response(&call, &target, &parameters).await
}

/// `ListPrincipalPolicies`.
async fn list_principal_policies(
    call: Call,
    parameters: Parameters,
    headers: HeaderMap,
) -> Result<Response, AwsError> {
    attached_policies_response(&call, header(&headers, PRINCIPAL)?, &parameters).await
}

/// `ListTargetsForPolicy`.
async fn targets(
    call: Call,
    Segment(policy): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    // Groups come first. A marker names one of them, or a certificate.
    let paging = MarkerPaging::<String>::read(&parameters)?;
    let is_among_groups = paging
        .after
        .as_ref()
        .is_none_or(|(_, last)| group_policies::target(last).is_some());
    let (mut targets, certificate_paging) = if is_among_groups {
        let group_arns = group_policies::group_arns_with_policy(&call, &name(&policy)?);
        let (group_page, _) = paging.page(group_arns, String::clone, |_| Timestamp::default());
        let certificate_paging = MarkerPaging {
            limit: paging.limit - group_page.len(),
            is_ascending: None,
            after: None,
        };
        (group_page, certificate_paging)
    } else {
        (Vec::new(), MarkerPaging::read(&parameters)?)
    };

    let next = if certificate_paging.limit == 0 {
        targets
            .last()
            .map(|last| marker(Timestamp::default(), last))
    } else {
        let (certificates, next) =
            certificate_arns_with_policy(&call, &policy, certificate_paging).await?;
        targets.extend(certificates);
        next
    };

    let page = json_response(json!({ "targets": targets, "nextMarker": next }));
    Ok((Extension(Change::Nothing), page).into_response())
}

/// `ListPolicyPrincipals`.
async fn principals(
    call: Call,
    parameters: Parameters,
    headers: HeaderMap,
) -> Result<Response, AwsError> {
    let policy = header(&headers, POLICY)?;
    let (arns, next) =
        certificate_arns_with_policy(&call, policy, MarkerPaging::read(&parameters)?).await?;
    Ok(json_response(
        json!({ "principals": arns, "nextMarker": next }),
    ))
}

async fn attach_policy(call: &Call, policy: &str, target: &str) -> Result<Response, AwsError> {
    call.authorize(Verb::Write, Area::Certificates)?;
    let policy = name(policy)?;
    if let Some(group) = group_policies::target(target) {
        find_policy(call, &policy)?;
        return group_policies::set(call, group, &policy, true).await;
    }

    let record = certificate(call, Verb::Write, target).await?;
    if let Err(error) = find_policy(call, &policy) {
        // A retry finds the policy in the certificate.
        let is_inline = record.inline_policies.contains_key(&policy);
        return is_inline
            .then(|| change_response(&(record.clone(), record.into_record())))
            .ok_or(error);
    }

    let services = &call.services;
    let inline_result = record.move_policy_inline(services, &call.principal, &policy);
    if let Some(update) = inline_result.await.map_err(map_attachment_error)? {
        return Ok(change_response(&update));
    }
    let update = record
        .attach_policy(services, &call.principal, &policy)
        .await;
    update
        .map(|update| change_response(&update))
        .map_err(map_attachment_error)
}

async fn detach_policy(call: &Call, policy: &str, target: &str) -> Result<Response, AwsError> {
    if let Some(group) = group_policies::target(target) {
        return group_policies::set(call, group, &name(policy)?, false).await;
    }
    let record = certificate(call, Verb::Write, target).await?;
    let policy = name(policy)?;
    let update = record
        .detach_without_default(&call.services, &call.principal, &policy)
        .await;
    update
        .map(|update| change_response(&update))
        .map_err(map_attachment_error)
}

async fn attached_policies_response(
    call: &Call,
    target: &str,
    parameters: &Parameters,
) -> Result<Response, AwsError> {
    let names = match group_policies::target(target) {
        Some(group) => {
            group_policies::attached_to_group(call, group, parameters.flag("recursive")?)?
        },
        None => certificate(call, Verb::Read, target)
            .await?
            .attached_policies()
            .cloned()
            .collect(),
    };
    let page = policy_list_response(call, parameters, names)?;
    // Some of these read operations use POST.
    Ok((Extension(Change::Nothing), page).into_response())
}

/// A page of the ARNs of certificates that have a policy.
async fn certificate_arns_with_policy(
    call: &Call,
    policy: &str,
    paging: MarkerPaging<CertificateId>,
) -> Result<(Vec<String>, Option<String>), AwsError> {
    let scope = call.authorize(Verb::Read, Area::Certificates)?;
    let policy = name(policy)?;
    find_policy(call, &policy)?;

    let filter = Filter {
        policy: Some(policy),
        ..Filter::default()
    };
    let page = certificates::page(call, &scope, paging, filter);
    let (matching_certificates, next) = page.await?;
    let matching_certificates = matching_certificates.iter();
    let matching_certificates =
        matching_certificates.map(|certificate| call.arn("cert", &certificate.id.to_string()));
    Ok((matching_certificates.collect(), next))
}

/// The certificate that an ARN names.
async fn certificate(call: &Call, verb: Verb, target: &str) -> Result<ScopedCertificate, AwsError> {
    let scope = call.authorize(verb, Area::Certificates)?;
    let Some((_, id)) = target.split_once(":cert/") else {
        let message = format!(
            "{target} is not the ARN of a certificate or thing group: other policy targets are not supported"
        );
        return Err(AwsError::invalid(message));
    };
    find_certificate(call, &scope, id).await
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Result<&'a str, AwsError> {
    let value = headers.get(name).map(HeaderValue::to_str);
    let value = value.and_then(Result::ok);
    value.ok_or_else(|| AwsError::invalid(format!("the header {name} is missing")))
}

fn change_response(update: &PolicyUpdate) -> Response {
    let change = policy_change(update);
    let mut response = (Extension(change), json_response(json!({}))).into_response();
    if let Some(device) = update.1.device.clone() {
        response.extensions_mut().insert(AuditedDevice(device));
    }
    response
}

fn map_attachment_error(error: Refused) -> AwsError {
    if let Refused::Certificate(CertificateError::Conflict(CertificateConflict::TooLarge(_))) =
        &error
    {
        return AwsError::new(Exception::LimitExceeded, error.to_string());
    }
    certificates::map_certificate_error(error)
}
