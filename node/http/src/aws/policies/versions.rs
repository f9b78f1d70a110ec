//! Policy versions: up to five, of which one is the default.

use axum::{
    extract::{FromRequestParts, Path},
    http::request::Parts,
    response::Response,
};
use bytes::Bytes;
use serde_json::json;
use umbel_core::{
    catalog::{self, ChangeError},
    ids::Name,
    json::members,
    policy::{PolicyOperation, VERSIONS_MAX},
};
use umbel_services::catalog::Refused;

use super::{CreatePolicyRequest, document, find_policy, name};
use crate::aws::{
    call::Call,
    catalog::POLICIES,
    error::{AwsError, Exception},
    input::{Parameters, Segment},
    routes::{Route, routes},
    wire::{json_response, parse_body},
};

pub(in crate::aws) fn routes() -> Vec<Route> {
    routes! {
        GET "/policies/{name}/version" => list, Scoped(Catalog(Kind::Policy), Read);
        POST "/policies/{name}/version" => create,
            Scoped(Catalog(Kind::Policy), Write), ("policy", "change");
        GET "/policies/{name}/version/{version}" => get, Scoped(Catalog(Kind::Policy), Read);
        PATCH "/policies/{name}/version/{version}" => set_default_version,
            Scoped(Catalog(Kind::Policy), Write), ("policy", "change");
        DELETE "/policies/{name}/version/{version}" => delete,
            Scoped(Catalog(Kind::Policy), Delete), ("policy", "change");
    }
}

/// The version that a path names.
pub(crate) struct PolicyVersionPath(Name, u64);

impl<S: Send + Sync> FromRequestParts<S> for PolicyVersionPath {
    type Rejection = AwsError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, AwsError> {
        let path = Path::<(String, String)>::from_request_parts(parts, state).await;
        let Ok(Path((policy, version))) = path else {
            return Err(AwsError::invalid("the path is not UTF-8"));
        };
        let number = version.parse();
        let number =
            number.map_err(|_error| AwsError::invalid("policyVersionId must be a number"))?;
        Ok(Self(name(&policy)?, number))
    }
}

/// `CreatePolicyVersion`.
async fn create(
    call: Call,
    Segment(policy_name): Segment,
    parameters: Parameters,
    body: Bytes,
) -> Result<Response, AwsError> {
    let request: CreatePolicyRequest = parse_body(&body)?;
    let name = name(&policy_name)?;
    let is_default = parameters.flag("setAsDefault")?;
    let document = request.policy_document;

    let verb = catalog::Verb::EditVersions(PolicyOperation::Add {
        document: document.clone(),
        is_default,
    });
    let result = POLICIES.try_change(&call, &name, verb, None).await;
    result.map_err(|error| {
        if let Refused::Rejected(ChangeError::Full { max, .. }) = &error
            && *max == VERSIONS_MAX
        {
            let error =
                format!("The policy {name} already has the maximum number of versions ({max})");
            return AwsError::new(Exception::VersionsLimitExceeded, error);
        }
        POLICIES.map_error(&call, error)
    })?;

    let (_, versions) = find_policy(&call, &name)?;
    let fields = members(&document).unwrap_or_default();
    // Of several identical versions, the highest number is the new one.
    let mut newest_first = versions.by_number.iter().rev();
    let new_version = newest_first.find(|(_, version)| version.document == fields);
    Ok(json_response(json!({
        "policyArn": call.arn("policy", &policy_name),
        "policyDocument": document,
        "policyVersionId": new_version.map(|(number, _)| number.to_string()),
        "isDefaultVersion": is_default,
    })))
}

/// `GetPolicyVersion`.
async fn get(
    call: Call,
    PolicyVersionPath(name, number): PolicyVersionPath,
) -> Result<Response, AwsError> {
    let (revision, versions) = find_policy(&call, &name)?;
    let version = versions.by_number.get(&number);
    let version = version.ok_or_else(|| version_not_found(&name, number))?;
    Ok(json_response(json!({
        "policyArn": call.arn("policy", name.as_str()),
        "policyName": name.as_str(),
        "policyDocument": document(version),
        "policyVersionId": number.to_string(),
        "isDefaultVersion": number == versions.default_number,
        "creationDate": version.created_at.seconds(),
        "lastModifiedDate": version.created_at.seconds(),
        "generationId": revision.to_string(),
    })))
}

/// `ListPolicyVersions`, the latest first.
async fn list(call: Call, Segment(policy_name): Segment) -> Result<Response, AwsError> {
    let (_, versions) = find_policy(&call, &name(&policy_name)?)?;
    let summaries = versions.by_number.iter().rev().map(|(number, version)| {
        json!({
            "versionId": number.to_string(),
            "isDefaultVersion": *number == versions.default_number,
            "createDate": version.created_at.seconds(),
        })
    });
    let summaries: Vec<_> = summaries.collect();
    Ok(json_response(json!({ "policyVersions": summaries })))
}

/// `SetDefaultPolicyVersion`. It also applies to open connections.
async fn set_default_version(call: Call, path: PolicyVersionPath) -> Result<Response, AwsError> {
    revise_policy(&call, path, PolicyOperation::SetDefault).await
}

/// `DeletePolicyVersion`. The default version cannot be deleted.
async fn delete(call: Call, path: PolicyVersionPath) -> Result<Response, AwsError> {
    revise_policy(&call, path, PolicyOperation::Remove).await
}

async fn revise_policy(
    call: &Call,
    PolicyVersionPath(name, number): PolicyVersionPath,
    operation: fn(u64) -> PolicyOperation,
) -> Result<Response, AwsError> {
    let verb = catalog::Verb::EditVersions(operation(number));
    let result = POLICIES.try_change(call, &name, verb, None).await;
    result.map_err(|error| {
        // Only the version number can be invalid.
        if matches!(error, Refused::Rejected(ChangeError::Invalid(_))) {
            return version_not_found(&name, number);
        }
        if matches!(error, Refused::Rejected(ChangeError::InUse { .. })) {
            let error = "Cannot delete the default version of a policy";
            return AwsError::new(Exception::DeleteConflict, error);
        }
        POLICIES.map_error(call, error)
    })?;
    Ok(json_response(json!({})))
}

fn version_not_found(name: &Name, number: u64) -> AwsError {
    let message = format!("Policy version not found (name={name}, version={number})");
    AwsError::not_found(message)
}
