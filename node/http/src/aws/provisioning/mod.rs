//! Provisioning templates, stored in the catalog.
//!
//! A template body is validated when it is saved, not on first use. The resource contains all its
//! versions.

pub(super) mod claim;
pub(super) mod register;
pub(super) mod versions;

use std::sync::Arc;

use axum::{
    http::header,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use umbel_core::{
    catalog::{self, ChangeError, Resource},
    ids::Name,
    json::{self, Json, JsonObject, write_value},
    provisioning::{TemplateSpec as Template, TemplateVersions, VersionError},
};
use umbel_services::{catalog::Refused, certificates::IssuanceError, json::merge_objects};

use super::{
    call::Call,
    catalog::TEMPLATES,
    error::{AwsError, Exception},
    input::{Parameters, Segment},
    routes::{Route, routes},
    tags::{Tag, store},
    wire::{json_response, parse_body},
};

/// Maximum attempts under concurrent modification.
const ATTEMPTS: usize = 3;
/// The only supported payload version for hooks.
const PAYLOAD_VERSION: &str = "2020-04-01";
const FLEET: &str = "FLEET_PROVISIONING";
const FIRST_CONNECT: &str = "JITP";

pub(super) fn routes() -> Vec<Route> {
    routes! {
        GET "/provisioning-templates" => list, Scoped(Catalog(Kind::Template), Read);
        POST "/provisioning-templates" => create,
            Scoped(Catalog(Kind::Template), Write), ("template", "create");
        GET "/provisioning-templates/{name}" => describe, Scoped(Catalog(Kind::Template), Read);
        PATCH "/provisioning-templates/{name}" => update,
            Scoped(Catalog(Kind::Template), Write), ("template", "change");
        DELETE "/provisioning-templates/{name}" => delete,
            Scoped(Catalog(Kind::Template), Delete), ("template", "delete");
    }
}

/// Body of `CreateProvisioningTemplate` and `UpdateProvisioningTemplate`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct TemplateRequest {
    template_name: String,
    template_body: String,
    description: Option<String>,
    enabled: Option<bool>,
    default_version_id: Option<u64>,
    provisioning_role_arn: Option<String>,
    pre_provisioning_hook: Option<Hook>,
    remove_pre_provisioning_hook: bool,
    r#type: Option<String>,
    tags: Vec<Tag>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Hook {
    payload_version: Option<String>,
    target_arn: String,
}

impl TemplateRequest {
    /// Applies the request's fields to a spec.
    fn apply_to(&self, spec: &mut JsonObject) -> Result<(), AwsError> {
        let text_fields = [
            ("description", &self.description),
            ("role_arn", &self.provisioning_role_arn),
        ];
        for (field, text) in text_fields {
            match text.as_deref() {
                Some("") => drop(spec.remove(field)),
                Some(text) => spec.insert(field, Json::Text(text.into())),
                None => {},
            }
        }
        if let Some(enabled) = self.enabled {
            spec.insert("enabled", Json::Bool(enabled));
        }

        if let Some(hook) = &self.pre_provisioning_hook {
            let version = hook.payload_version.as_deref();
            if version.is_some_and(|version| version != PAYLOAD_VERSION) {
                let message =
                    format!("preProvisioningHook.payloadVersion must be {PAYLOAD_VERSION}");
                return Err(AwsError::invalid(message));
            }
            spec.insert("hook", Json::Text(hook.target_arn.as_str().into()));
        }
        if self.remove_pre_provisioning_hook {
            if self.pre_provisioning_hook.is_some() {
                let message =
                    "preProvisioningHook and removePreProvisioningHook are mutually exclusive";
                return Err(AwsError::invalid(message));
            }
            drop(spec.remove("hook"));
        }

        Ok(())
    }
}

/// `CreateProvisioningTemplate`.
async fn create(call: Call, body: Bytes) -> Result<Response, AwsError> {
    let request: TemplateRequest = parse_body(&body)?;
    let name = parse_template_name(&request.template_name)?;

    let mut spec = JsonObject::default();
    request.apply_to(&mut spec)?;
    match request.r#type.as_deref() {
        None | Some(FLEET) => {},
        Some(FIRST_CONNECT) => spec.insert("first_connect", Json::Bool(true)),
        Some(_) => {
            let message = format!("type must be {FLEET} or {FIRST_CONNECT}");
            return Err(AwsError::invalid(message));
        },
    }
    let versions = TemplateVersions::first(&request.template_body, call.services.clock.wall());
    versions.write(&mut spec);

    let tags = store::validate_tags(&request.tags)?;
    let verb = catalog::Verb::Create(text(spec));
    TEMPLATES.change(&call, &name, verb, None).await?;
    store::set(&call, TEMPLATES, &name, tags).await?;

    let location = [(header::LOCATION, format!("/provisioning-templates/{name}"))];
    let response = json_response(json!({
        "templateArn": TEMPLATES.arn(&call, &name),
        "templateName": name.as_str(),
        "defaultVersionId": versions.default_number(),
    }));
    Ok((location, response).into_response())
}

/// `DescribeProvisioningTemplate`.
async fn describe(call: Call, Segment(name): Segment) -> Result<Response, AwsError> {
    let name = parse_template_name(&name)?;
    let resource = find_template(&call, &name)?;
    let (spec, versions) = read(&resource)?;

    let spec_text = |field: &str| spec.get(field).and_then(Json::as_str);
    let hook = spec_text("hook");
    let hook = hook.map(|hook| json!({ "payloadVersion": PAYLOAD_VERSION, "targetArn": hook }));
    let body = versions
        .get(versions.default_number())
        .map_err(map_version_error)?
        .text();

    let details = json!({
        "defaultVersionId": versions.default_number(),
        "templateBody": body,
        "provisioningRoleArn": spec_text("role_arn"),
        "preProvisioningHook": hook,
    });
    Ok(json_response(merge_objects(
        template_summary(&call, &name, &resource)?,
        details,
    )))
}

/// `ListProvisioningTemplates`, in the order of their names.
async fn list(call: Call, parameters: Parameters) -> Result<Response, AwsError> {
    let (templates, next) = TEMPLATES.list(&call, &parameters, |_, _| true)?;
    let templates = templates
        .iter()
        .map(|(name, resource)| template_summary(&call, name, resource));
    let templates = templates.collect::<Result<Vec<_>, _>>()?;
    Ok(json_response(
        json!({ "templates": templates, "nextToken": next }),
    ))
}

/// `UpdateProvisioningTemplate`.
async fn update(call: Call, Segment(name): Segment, body: Bytes) -> Result<Response, AwsError> {
    let name = parse_template_name(&name)?;
    let request: TemplateRequest = parse_body(&body)?;
    edit(&call, &name, |spec, versions| {
        if let Some(number) = request.default_version_id {
            versions.set_default(number).map_err(map_version_error)?;
        }
        request.apply_to(spec)
    })
    .await?;
    Ok(json_response(json!({})))
}

/// `DeleteProvisioningTemplate`, with all its versions.
async fn delete(call: Call, Segment(name): Segment) -> Result<Response, AwsError> {
    let name = parse_template_name(&name)?;
    let deletion = TEMPLATES.change(&call, &name, catalog::Verb::Delete, None);
    deletion.await?;
    store::set(&call, TEMPLATES, &name, serde_json::Map::new()).await?;
    Ok(json_response(json!({})))
}

/// Updates a template with a conditional read-modify-write.
async fn edit<T>(
    call: &Call,
    name: &Name,
    edit: impl Fn(&mut JsonObject, &mut TemplateVersions) -> Result<T, AwsError>,
) -> Result<T, AwsError> {
    for _ in 0..ATTEMPTS {
        let current = find_template(call, name)?;
        let (mut spec, old_versions) = read(&current)?;
        let mut versions = old_versions.clone();
        let output = edit(&mut spec, &mut versions)?;
        // A template written without versions keeps that form while it has only one.
        if versions != old_versions {
            versions.write(&mut spec);
        }

        let verb = catalog::Verb::Replace(text(spec));
        match TEMPLATES
            .try_change(call, name, verb, Some(current.revision))
            .await
        {
            Ok(_) => return Ok(output),
            Err(Refused::Rejected(ChangeError::Condition { .. })) => {},
            Err(error) => return Err(TEMPLATES.map_error(call, error)),
        }
    }

    let message = "concurrent requests keep changing this template: retry";
    Err(AwsError::new(Exception::ConflictingResourceUpdate, message))
}

fn find_template(call: &Call, name: &Name) -> Result<Arc<Resource>, AwsError> {
    TEMPLATES
        .require(call, name.as_str())
        .map(|(_, resource)| resource)
}

fn read(resource: &Resource) -> Result<(JsonObject, TemplateVersions), AwsError> {
    let spec = json::members(&resource.spec).ok();
    let parsed = spec.zip(TemplateVersions::from_resource(resource));
    parsed.ok_or_else(|| AwsError::new(Exception::InternalFailure, "the template cannot be read"))
}

/// Builds a template's list item.
fn template_summary(call: &Call, name: &Name, resource: &Resource) -> Result<Value, AwsError> {
    let (spec, versions) = read(resource)?;
    let template = Template::from_resource(resource);
    let is_for_first_connect = template.is_some_and(|template| template.is_for_first_connect);
    let created_at = versions
        .all()
        .iter()
        .filter_map(|version| version.created_at)
        .min();
    Ok(json!({
        "templateArn": TEMPLATES.arn(call, name),
        "templateName": name.as_str(),
        "description": spec.get("description").and_then(Json::as_str),
        "enabled": spec.get("enabled") == Some(&Json::Bool(true)),
        "type": if is_for_first_connect { FIRST_CONNECT } else { FLEET },
        "creationDate": created_at.unwrap_or(resource.changed_at).seconds(),
        "lastModifiedDate": resource.changed_at.seconds(),
    }))
}

/// Parses a template name.
fn parse_template_name(name: &str) -> Result<Name, AwsError> {
    Name::parse(name).map_err(|error| AwsError::invalid(format!("templateName: {error}")))
}

fn text(spec: JsonObject) -> String {
    let mut text = String::new();
    write_value(&mut text, &Json::Object(spec));
    text
}

fn map_version_error(error: VersionError) -> AwsError {
    let exception = match error {
        VersionError::Full => Exception::VersionsLimitExceeded,
        VersionError::Unknown(_) => Exception::ResourceNotFound,
        VersionError::IsDefault(_) => Exception::DeleteConflict,
    };
    AwsError::new(exception, error.to_string())
}

pub(super) fn map_signing_error(error: IssuanceError) -> AwsError {
    match error {
        IssuanceError::Storage(cause) => cause.into(),
        IssuanceError::Failed(reason) => {
            tracing::warn!(why = %reason, "cannot issue a certificate");
            AwsError::new(Exception::InternalFailure, reason)
        },
        IssuanceError::NoCa(_) | IssuanceError::UnknownCa(_) => {
            AwsError::invalid(error.to_string())
        },
    }
}
