//! Template versions, of which one is the default.

use axum::{
    extract::{FromRequestParts, Path},
    http::request::Parts,
    response::Response,
};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use umbel_core::{
    catalog::Resource,
    ids::Name,
    provisioning::{TemplateVersion, TemplateVersions},
};
use umbel_services::json::merge_objects;

use super::{TEMPLATES, edit, find_template, map_version_error, parse_template_name, read};
use crate::{
    aws::{
        call::Call,
        error::AwsError,
        input::{Parameters, Segment},
        pagination::limit,
        routes::{Route, routes},
        wire::{json_response, parse_body},
    },
    cursor,
};

pub(in crate::aws) fn routes() -> Vec<Route> {
    routes! {
        GET "/provisioning-templates/{name}/versions" => list,
            Scoped(Catalog(Kind::Template), Read);
        POST "/provisioning-templates/{name}/versions" => create,
            Scoped(Catalog(Kind::Template), Write), ("template", "change");
        GET "/provisioning-templates/{name}/versions/{version}" => describe,
            Scoped(Catalog(Kind::Template), Read);
        DELETE "/provisioning-templates/{name}/versions/{version}" => delete,
            Scoped(Catalog(Kind::Template), Delete), ("template", "change");
    }
}

/// A version in a path.
pub(super) struct TemplateVersionPath {
    template: Name,
    number: u64,
}

impl<S: Send + Sync> FromRequestParts<S> for TemplateVersionPath {
    type Rejection = AwsError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, AwsError> {
        let path = Path::<(String, String)>::from_request_parts(parts, state).await;
        let path = path.map_err(|_not_utf8| AwsError::invalid("the path is not UTF-8"));
        let Path((template, number)) = path?;
        let number = number.parse::<u64>();
        let number =
            number.map_err(|_error| AwsError::invalid("versionId must be a whole number"))?;
        Ok(Self {
            template: parse_template_name(&template)?,
            number,
        })
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct CreateTemplateVersionRequest {
    template_body: String,
}

/// `CreateProvisioningTemplateVersion`.
async fn create(
    call: Call,
    Segment(name): Segment,
    parameters: Parameters,
    body: Bytes,
) -> Result<Response, AwsError> {
    let name = parse_template_name(&name)?;
    let request: CreateTemplateVersionRequest = parse_body(&body)?;
    let is_default = parameters.flag("setAsDefault")?;

    let now = call.services.clock.wall();
    let update = edit(&call, &name, |_, versions| {
        let number = versions
            .add(&request.template_body, now)
            .map_err(map_version_error)?;
        if is_default {
            versions.set_default(number).map_err(map_version_error)?;
        }
        Ok(number)
    });
    let number = update.await?;

    Ok(json_response(json!({
        "templateArn": TEMPLATES.arn(&call, &name),
        "templateName": name.as_str(),
        "versionId": number,
        "isDefaultVersion": is_default,
    })))
}

/// `DescribeProvisioningTemplateVersion`.
async fn describe(call: Call, version: TemplateVersionPath) -> Result<Response, AwsError> {
    let resource = find_template(&call, &version.template)?;
    let (_, versions) = read(&resource)?;
    let version = versions.get(version.number).map_err(map_version_error)?;
    let details = json!({ "templateBody": version.text() });
    Ok(json_response(merge_objects(
        version_summary(&resource, &versions, version),
        details,
    )))
}

/// `ListProvisioningTemplateVersions`, in the order of their numbers.
async fn list(
    call: Call,
    Segment(name): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let limit = limit(&parameters, "maxResults")?;
    let after = parameters.next_token()?;
    let after = after.map(|after| after.parse::<u64>()).transpose();
    let after = after.map_err(|_error| AwsError::invalid("Invalid nextToken"))?;

    let resource = find_template(&call, &parse_template_name(&name)?)?;
    let (_, versions) = read(&resource)?;
    let remaining = versions.all().iter();
    let remaining = remaining.filter(|version| after.is_none_or(|after| version.number > after));
    let page: Vec<_> = remaining.clone().take(limit).collect();
    let has_more = remaining.count() > page.len();
    let next = page.last().filter(|_| has_more);
    let next = next.map(|last| cursor::encode(&last.number.to_string()));

    let page = page
        .iter()
        .map(|version| version_summary(&resource, &versions, version));
    let page: Vec<_> = page.collect();
    Ok(json_response(
        json!({ "versions": page, "nextToken": next }),
    ))
}

/// `DeleteProvisioningTemplateVersion`.
async fn delete(call: Call, path: TemplateVersionPath) -> Result<Response, AwsError> {
    let deletion = edit(&call, &path.template, |_, versions| {
        versions.remove(path.number).map_err(map_version_error)
    });
    deletion.await?;
    Ok(json_response(json!({})))
}

fn version_summary(
    resource: &Resource,
    versions: &TemplateVersions,
    version: &TemplateVersion,
) -> Value {
    json!({
        "versionId": version.number,
        "creationDate": version.created_at.unwrap_or(resource.changed_at).seconds(),
        "isDefaultVersion": version.number == versions.default_number(),
    })
}
