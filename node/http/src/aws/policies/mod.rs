//! Policies: those of the catalog. Their [versions] and the certificates that
//! [have them](self::targets) are beside this.

pub(super) mod targets;
pub(super) mod versions;

use axum::response::Response;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;
use umbel_core::{
    catalog::{self, ChangeError, Conditions},
    ids::Name,
    json::{self, Json},
    policy::{Version, Versions},
};
use umbel_services::{catalog::Refused, certificates::policies};

use super::{
    call::Call,
    catalog::POLICIES,
    certificates::map_certificate_error,
    error::{AwsError, Exception},
    input::{Parameters, Segment},
    pagination::MarkerPaging,
    routes::{Route, routes},
    tags::{Tag, store},
    wire::{json_response, parse_body},
};

pub(super) fn routes() -> Vec<Route> {
    routes! {
        GET "/policies" => list, Scoped(Catalog(Kind::Policy), Read);
        GET "/policies/{name}" => get, Scoped(Catalog(Kind::Policy), Read);
        POST "/policies/{name}" => create,
            Scoped(Catalog(Kind::Policy), Write), ("policy", "create");
        DELETE "/policies/{name}" => delete,
            Scoped(Catalog(Kind::Policy), Delete), ("policy", "delete");
    }
}

/// Body of `CreatePolicy` and `CreatePolicyVersion`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct CreatePolicyRequest {
    pub(super) policy_document: String,
    tags: Vec<Tag>,
}

/// `CreatePolicy`.
async fn create(
    call: Call,
    Segment(policy_name): Segment,
    body: Bytes,
) -> Result<Response, AwsError> {
    let request: CreatePolicyRequest = parse_body(&body)?;
    let name = name(&policy_name)?;
    let tags = store::validate_tags(&request.tags)?;
    let document = request.policy_document;

    let verb = catalog::Verb::Create(document.clone());
    POLICIES.change(&call, &name, verb, None).await?;
    store::set(&call, POLICIES, &name, tags).await?;

    Ok(json_response(json!({
        "policyName": policy_name,
        "policyArn": POLICIES.arn(&call, &name),
        "policyDocument": document,
        "policyVersionId": "1",
    })))
}

/// `GetPolicy`.
async fn get(call: Call, Segment(policy_name): Segment) -> Result<Response, AwsError> {
    let (revision, versions) = find_policy(&call, &name(&policy_name)?)?;
    let default_version = versions.by_number.get(&versions.default_number);
    Ok(json_response(json!({
        "policyName": policy_name,
        "policyArn": call.arn("policy", &policy_name),
        "policyDocument": default_version.map(document),
        "defaultVersionId": versions.default_number.to_string(),
        "creationDate": versions.created_at.seconds(),
        "lastModifiedDate": default_version.map(|default_version| default_version.created_at.seconds()),
        "generationId": revision.to_string(),
    })))
}

/// `ListPolicies`.
async fn list(call: Call, parameters: Parameters) -> Result<Response, AwsError> {
    let names = POLICIES.all(&call).into_iter().map(|(name, _)| name);
    policy_list_response(&call, &parameters, names.collect())
}

/// `DeletePolicy`. Fails if the policy is attached or has other versions.
async fn delete(call: Call, Segment(policy_name): Segment) -> Result<Response, AwsError> {
    let name = name(&policy_name)?;
    let (_, versions) = find_policy(&call, &name)?;
    let conflict = |reason: String| AwsError::new(Exception::DeleteConflict, reason);
    if versions.by_number.len() > 1 {
        let reason = "Cannot delete the policy because it has one or more policy versions attached to it: delete those that are not the default first";
        return Err(conflict(reason.to_owned()));
    }

    call.grantor()
        .check_policy_deletion(&name)
        .await
        .map_err(|reason| map_certificate_error(reason.into()))?;
    let caller = call.principal.name.as_ref();
    let result = policies::delete(&call.services, &name, Conditions::default(), caller).await;
    let attached_certificate = result.map_err(|reason| {
        use umbel_services::certificates::Refused::List;
        if matches!(reason, List(Refused::Rejected(ChangeError::InUse { .. }))) {
            return conflict(reason.to_string());
        }
        map_certificate_error(reason)
    })?;
    if let Some(attached_certificate) = attached_certificate {
        let attached_certificate = call.arn("cert", &attached_certificate.to_string());
        let reason = format!(
            "The policy cannot be deleted as the policy is attached to one or more principals (name={policy_name}): {attached_certificate}"
        );
        return Err(conflict(reason));
    }

    store::set(&call, POLICIES, &name, serde_json::Map::new()).await?;
    Ok(json_response(json!({})))
}

/// The name of a policy.
pub(super) fn name(text: &str) -> Result<Name, AwsError> {
    Name::parse(text).map_err(|error| AwsError::invalid(format!("policyName: {error}")))
}

/// A policy and its revision.
pub(super) fn find_policy(call: &Call, name: &Name) -> Result<(u64, Versions), AwsError> {
    let versions = policies::versions(&call.services, name);
    versions.ok_or_else(|| AwsError::not_found(format!("Policy not found (name={name})")))
}

/// The document of a version, as text.
pub(super) fn document(version: &Version) -> String {
    let mut text = String::new();
    json::write_value(&mut text, &Json::Object(version.document.clone()));
    text
}

/// A page of these policies.
pub(super) fn policy_list_response(
    call: &Call,
    parameters: &Parameters,
    names: Vec<Name>,
) -> Result<Response, AwsError> {
    let created_at =
        |name: &Name| find_policy(call, name).map_or_default(|(_, versions)| versions.created_at);
    let (names, next) = MarkerPaging::read(parameters)?.page(names, Name::clone, created_at);

    let summaries =
        |name: &Name| json!({ "policyName": name, "policyArn": POLICIES.arn(call, name) });
    let summaries: Vec<_> = names.iter().map(summaries).collect();
    Ok(json_response(
        json!({ "policies": summaries, "nextMarker": next }),
    ))
}
