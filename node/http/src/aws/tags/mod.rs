//! Resource tags. The tags of a thing are the device tags that queries select by.

pub(super) mod store;

use axum::{
    Extension,
    http::header,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use umbel_core::{
    access::{Area, Verb},
    catalog,
    ids::{self, DeviceId},
};
use umbel_services::json::spec_fields;

use super::{
    call::Call,
    catalog::{
        AUTHORITIES, AwsResourceType, COMMANDS, GROUPS, JOBS, POLICIES, RULES, TEMPLATES, TYPES,
        value,
    },
    certificates::cas,
    error::AwsError,
    input::{self, Parameters},
    routes::{Route, routes},
    things::{edit, find_thing},
    wire::{json_response, parse_body},
};
use crate::audit::Change;

pub(super) fn routes() -> Vec<Route> {
    routes! {
        GET "/tags" => list, InHandler;
        POST "/tags" => add, InHandler, ("tag", "change");
        POST "/untag" => remove, InHandler, ("tag", "delete");
    }
}

/// A tag as AWS writes it.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Tag {
    pub(super) key: String,
    pub(super) value: String,
}

/// Yields key-value pairs.
pub(super) fn entries(tags: &[Tag]) -> impl Iterator<Item = (String, String)> {
    tags.iter().map(|tag| (tag.key.clone(), tag.value.clone()))
}

/// Body of `TagResource` and `UntagResource`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct TagRequest {
    resource_arn: String,
    tags: Vec<Tag>,
    tag_keys: Vec<String>,
}

/// A resource that can be tagged.
enum TagTarget {
    Thing(DeviceId),
    InSpec(AwsResourceType, String),
    /// Its tags are in the [`store`].
    Stored(AwsResourceType, String),
}

impl TagTarget {
    fn from_arn(arn: &str) -> Result<Self, AwsError> {
        let resource = arn.splitn(6, ':').nth(5);
        let resource = resource.and_then(|resource| resource.split_once('/'));
        let Some((arn_type, name)) = resource else {
            return Err(AwsError::invalid(format!("{arn} is not an ARN")));
        };

        if arn_type == "thing" {
            return input::parse_thing_name(name).map(Self::Thing);
        }
        let mut stored_types = [POLICIES, TEMPLATES, RULES, AUTHORITIES].into_iter();
        if let Some(resource_type) =
            stored_types.find(|resource_type| resource_type.arn_type == arn_type)
        {
            return Ok(Self::Stored(resource_type, name.to_owned()));
        }

        let resource_type = [GROUPS, TYPES, JOBS, COMMANDS]
            .into_iter()
            .find(|resource_type| resource_type.arn_type == arn_type);
        let resource_type = resource_type.ok_or_else(|| {
            AwsError::invalid(format!("{arn}: this type of resource has no tags"))
        })?;
        Ok(Self::InSpec(resource_type, name.to_owned()))
    }
}

/// The name in the catalog of the resource that an ARN ends with.
fn stored_name(
    call: &Call,
    resource_type: AwsResourceType,
    text: &str,
) -> Result<ids::Name, AwsError> {
    if resource_type.kind == AUTHORITIES.kind {
        return cas::find_ca_name(call, text);
    }
    resource_type.require(call, text).map(|(name, _)| name)
}

/// Returns `true` if the kind stores its tags in `annotations`, with the other AWS-specific fields.
fn has_tags_in_annotations(resource_type: AwsResourceType) -> bool {
    [JOBS.kind, COMMANDS.kind].contains(&resource_type.kind)
}

/// `TagResource`.
async fn add(call: Call, body: Bytes) -> Result<Response, AwsError> {
    let request: TagRequest = parse_body(&body)?;
    let tags = entries(&request.tags).map(|(name, value)| (name, Value::from(value)));
    change(&call, &request.resource_arn, tags.collect()).await
}

/// `UntagResource`. Idempotent.
async fn remove(call: Call, body: Bytes) -> Result<Response, AwsError> {
    let request: TagRequest = parse_body(&body)?;
    let tags = request.tag_keys.into_iter().map(|name| (name, Value::Null));
    change(&call, &request.resource_arn, tags.collect()).await
}

async fn change(call: &Call, arn: &str, tags: Map<String, Value>) -> Result<Response, AwsError> {
    let patch = json!({ "tags": tags });
    match TagTarget::from_arn(arn)? {
        TagTarget::Thing(thing) => {
            let scope = call.authorize(Verb::Write, Area::Devices)?;
            let patch = Bytes::from(patch.to_string());
            edit(call, &scope, &thing, |device| {
                let current = &device.record.attributes;
                let is_unchanged = current.patched(&patch).is_ok_and(|next| next == *current);
                Ok((!is_unchanged).then(|| patch.clone()))
            })
            .await
        },
        TagTarget::Stored(resource_type, name) => {
            resource_type.authorize(call, Verb::Write)?;
            let name = stored_name(call, resource_type, &name)?;
            store::merge(call, resource_type, &name, tags).await?;
            let location = format!("/api/v1/{}/{name}", resource_type.kind.plural());
            Ok(([(header::LOCATION, location)], json_response(json!({}))).into_response())
        },
        TagTarget::InSpec(resource_type, name) => {
            resource_type.authorize(call, Verb::Write)?;
            let (name, before) = resource_type.require(call, &name)?;

            let patch = if has_tags_in_annotations(resource_type) {
                json!({ "annotations": patch })
            } else {
                patch
            };
            let verb = catalog::Verb::Merge(patch.to_string());
            resource_type.change(call, &name, verb, None).await?;

            let after = resource_type.find(call, &name);
            let after = after.map_or_default(|after| spec_fields(&after));
            let change = Change::replaced(Some(&spec_fields(&before)), &after);
            // The audit log takes the name from this header.
            let location = format!("/api/v1/{}/{name}", resource_type.kind.plural());
            let location = [(header::LOCATION, location)];
            Ok((location, Extension(change), json_response(json!({}))).into_response())
        },
    }
}

/// `ListTagsForResource`. Not paginated.
async fn list(call: Call, parameters: Parameters) -> Result<Response, AwsError> {
    let arn = parameters.get("resourceArn");
    let arn = arn.ok_or_else(|| AwsError::invalid("resourceArn is missing"))?;

    let tags = match TagTarget::from_arn(arn)? {
        TagTarget::Thing(thing) => {
            let scope = call.authorize(Verb::Read, Area::Devices)?;
            let device = find_thing(&call, &scope, &thing).await?;
            json!(device.record.attributes.tags)
        },
        TagTarget::Stored(resource_type, name) => {
            resource_type.authorize(&call, Verb::Read)?;
            let name = stored_name(&call, resource_type, &name)?;
            Value::Object(store::get(&call, resource_type, &name).await?)
        },
        TagTarget::InSpec(resource_type, name) => {
            let scope = call.authorize(Verb::Read, Area::Catalog(resource_type.kind))?;
            let (_, resource) = resource_type.require_visible(&call, &scope, &name).await?;

            let pointer = if has_tags_in_annotations(resource_type) {
                "/annotations/tags"
            } else {
                "/tags"
            };
            json!(value(&resource).pointer(pointer))
        },
    };

    let tags = tags.as_object().into_iter().flatten();
    let tags = tags.map(|(name, value)| json!({ "Key": name, "Value": value }));
    Ok(json_response(json!({ "tags": tags.collect::<Vec<_>>() })))
}
