//! Commands, stored in the catalog. AWS-specific fields are kept in `annotations` under their AWS
//! names.

use std::collections::BTreeMap;

use axum::response::Response;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use umbel_core::{
    catalog::{Resource, Verb},
    ids::Name,
    rollouts::execution::Command,
};
use umbel_services::json::merge_objects;

use super::command_template::Template;
use crate::aws::{
    call::Call,
    catalog::{COMMANDS, parse_name, read, spec, value},
    error::{AwsError, Exception},
    input::{Parameters, Segment},
    pagination::MarkerPaging,
    routes::{Route, routes},
    tags::{Tag, entries},
    wire::{json_response, one_of, parse_body, strip_nulls},
};

/// AWS's other namespace is for vehicles.
pub(super) const NAMESPACE: &str = "AWS-IoT";

pub(in crate::aws) fn routes() -> Vec<Route> {
    routes! {
        GET "/commands" => list, Scoped(Catalog(Kind::Command), Read);
        GET "/commands/{name}" => describe, Scoped(Catalog(Kind::Command), Read);
        PUT "/commands/{name}" => create,
            Scoped(Catalog(Kind::Command), Write), ("command", "create");
        PATCH "/commands/{name}" => update,
            Scoped(Catalog(Kind::Command), Write), ("command", "change");
        DELETE "/commands/{name}" => delete,
            Scoped(Catalog(Kind::Command), Delete), ("command", "delete");
    }
}

/// Body of `CreateCommand` and `UpdateCommand`, without the fields of [`Template`].
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct CommandRequest {
    namespace: Option<String>,
    display_name: Option<String>,
    description: Option<String>,
    payload: Payload,
    deprecated: Option<bool>,
    tags: Vec<Tag>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Payload {
    content: Option<String>,
    content_type: Option<String>,
}

/// `CreateCommand`.
async fn create(call: Call, Segment(id): Segment, body: Bytes) -> Result<Response, AwsError> {
    let (name, request, template): (_, CommandRequest, Template) =
        (parse_name(&id)?, parse_body(&body)?, parse_body(&body)?);
    one_of("namespace", request.namespace.as_deref(), &[NAMESPACE])?;
    if request.payload.content.is_some() == template.is_present() {
        return Err(AwsError::invalid(
            "a command must have either payload or payloadTemplate",
        ));
    }
    template.check()?;

    let tags: BTreeMap<_, _> = entries(&request.tags).collect();
    let mut spec = json!({
        "description": request.description,
        "payload_base64": request.payload.content,
        "content_type": request.payload.content_type,
        "annotations": merge_objects(json!(template), json!({ "displayName": request.display_name, "tags": tags })),
    });
    strip_nulls(&mut spec);

    COMMANDS
        .change(&call, &name, Verb::Create(spec.to_string()), None)
        .await?;
    Ok(json_response(
        json!({ "commandId": name, "commandArn": COMMANDS.arn(&call, &name) }),
    ))
}

/// `GetCommand`.
async fn describe(call: Call, Segment(id): Segment) -> Result<Response, AwsError> {
    let (name, resource) = COMMANDS.require(&call, &id)?;
    let template = Template::from_resource(&resource)?;
    let payload = if template.is_present() {
        json!(template)
    } else {
        let Command {
            payload,
            content_type,
            ..
        } = stored(&call, &name)?;
        json!({ "payload": { "content": STANDARD.encode(payload), "contentType": content_type } })
    };

    Ok(json_response(merge_objects(
        summary(&call, &name, &resource),
        payload,
    )))
}

/// `UpdateCommand`.
async fn update(call: Call, Segment(id): Segment, body: Bytes) -> Result<Response, AwsError> {
    let (name, _) = COMMANDS.require(&call, &id)?;
    let request: CommandRequest = parse_body(&body)?;
    let patch = spec(&json!({
        "description": request.description,
        "deprecated": request.deprecated,
        "annotations": request.display_name.map(|name| json!({ "displayName": name })),
    }));
    COMMANDS
        .change(&call, &name, Verb::Merge(patch), None)
        .await?;

    let (_, updated) = COMMANDS.require(&call, &id)?;
    Ok(json_response(summary(&call, &name, &updated)))
}

/// `DeleteCommand`. Idempotent, and immediate because executions hold their own copy.
async fn delete(call: Call, Segment(id): Segment) -> Result<Response, AwsError> {
    match COMMANDS
        .change(&call, &parse_name(&id)?, Verb::Delete, None)
        .await
    {
        Err(error) if !error.is_exception(Exception::ResourceNotFound) => Err(error),
        Ok(_) | Err(_) => Ok(json_response(json!({}))),
    }
}

/// `ListCommands`.
async fn list(call: Call, parameters: Parameters) -> Result<Response, AwsError> {
    one_of("namespace", parameters.get("namespace"), &[NAMESPACE])?;
    let mut commands = COMMANDS.all(&call);
    if let Some(wanted) = parameters.get("commandParameterName") {
        commands.retain(|(_, resource)| {
            Template::from_resource(resource).is_ok_and(|template| template.has_parameter(wanted))
        });
    }

    let wanted = MarkerPaging::by_age(&parameters, parameters.get("sortOrder"))?;
    let (page, next) = wanted.page(
        commands,
        |(name, _)| name.clone(),
        |(name, resource)| COMMANDS.created_at(&call, name, resource),
    );

    let summaries: Value = page
        .iter()
        .map(|(name, resource)| summary(&call, name, resource))
        .collect();
    Ok(json_response(
        json!({ "commands": summaries, "nextToken": next }),
    ))
}

/// Returns the fixed payload of a command without a template.
pub(super) fn stored(call: &Call, name: &Name) -> Result<Command, AwsError> {
    let command = read(call, |catalog| {
        catalog
            .get(COMMANDS.kind, name)
            .map(|_| catalog.command(name, None))
    });
    command.ok_or_else(|| COMMANDS.not_found_error(name.as_str()))
}

fn summary(call: &Call, name: &Name, resource: &Resource) -> Value {
    let spec = value(resource);
    json!({
        "commandId": name,
        "commandArn": COMMANDS.arn(call, name),
        "namespace": NAMESPACE,
        "displayName": spec.pointer("/annotations/displayName"),
        "description": spec.get("description"),
        "deprecated": spec.get("deprecated") == Some(&Value::Bool(true)),
        "pendingDeletion": false,
        "createdAt": COMMANDS.created_at(call, name, resource).seconds(),
        "lastUpdatedAt": resource.changed_at.seconds(),
    })
}
