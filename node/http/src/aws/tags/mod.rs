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
use umbel_services::{access::visibility::is_visible, json::spec_fields};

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
        let Some((word, name)) = resource else {
            return Err(AwsError::invalid(format!("{arn} is not an ARN")));
        };
        if word == "thing" {
            return input::thing(name).map(Self::Thing);
        }
        let mut stored = [POLICIES, TEMPLATES, RULES, AUTHORITIES].into_iter();
        if let Some(sort) = stored.find(|sort| sort.word == word) {
            return Ok(Self::Stored(sort, name.to_owned()));
        }
        let sort = [GROUPS, TYPES, JOBS, COMMANDS]
            .into_iter()
            .find(|sort| sort.word == word);
        let sort = sort.ok_or_else(|| {
            AwsError::invalid(format!("{arn}: this type of resource has no tags"))
        })?;
        Ok(Self::InSpec(sort, name.to_owned()))
    }
}

/// The name in the catalog of the resource that an ARN ends with.
fn stored_name(call: &Call, sort: AwsResourceType, text: &str) -> Result<ids::Name, AwsError> {
    if sort.kind == AUTHORITIES.kind {
        return cas::name_of(call, text);
    }
    sort.require(call, text).map(|(name, _)| name)
}

/// Returns `true` if the kind stores its tags in `annotations`, with the other AWS-specific fields.
fn is_annotated(sort: AwsResourceType) -> bool {
    [JOBS.kind, COMMANDS.kind].contains(&sort.kind)
}

/// `TagResource`.
async fn add(call: Call, body: Bytes) -> Result<Response, AwsError> {
    let said: TagRequest = parse_body(&body)?;
    let tags = entries(&said.tags).map(|(name, value)| (name, Value::from(value)));
    change(&call, &said.resource_arn, tags.collect()).await
}

/// `UntagResource`. Idempotent.
async fn remove(call: Call, body: Bytes) -> Result<Response, AwsError> {
    let said: TagRequest = parse_body(&body)?;
    let tags = said.tag_keys.into_iter().map(|name| (name, Value::Null));
    change(&call, &said.resource_arn, tags.collect()).await
}

async fn change(call: &Call, arn: &str, tags: Map<String, Value>) -> Result<Response, AwsError> {
    let patch = json!({ "tags": tags });
    match TagTarget::from_arn(arn)? {
        TagTarget::Thing(thing) => {
            let scope = call.authorize(Verb::Write, Area::Devices)?;
            let patch = Bytes::from(patch.to_string());
            edit(call, &scope, &thing, |device| {
                let now = &device.record.attributes;
                let is_so = now.patched(&patch).is_ok_and(|next| next == *now);
                Ok((!is_so).then(|| patch.clone()))
            })
            .await
        },
        TagTarget::Stored(sort, name) => {
            sort.authorize(call, Verb::Write)?;
            let name = stored_name(call, sort, &name)?;
            store::merge(call, sort, &name, tags).await?;
            let location = format!("/api/v1/{}/{name}", sort.kind.plural());
            Ok(([(header::LOCATION, location)], json_response(json!({}))).into_response())
        },
        TagTarget::InSpec(sort, name) => {
            sort.authorize(call, Verb::Write)?;
            let (name, before) = sort.require(call, &name)?;
            let patch = if is_annotated(sort) {
                json!({ "annotations": patch })
            } else {
                patch
            };
            let verb = catalog::Verb::Merge(patch.to_string());
            sort.change(call, &name, verb, None).await?;
            let after = sort.find(call, &name);
            let after = after.map(|after| spec_fields(&after)).unwrap_or_default();
            let change = Change::replaced(Some(&spec_fields(&before)), &after);
            // The audit log takes the name from this header.
            let location = format!("/api/v1/{}/{name}", sort.kind.plural());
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
        TagTarget::Stored(sort, name) => {
            sort.authorize(&call, Verb::Read)?;
            let name = stored_name(&call, sort, &name)?;
            Value::Object(store::get(&call, sort, &name).await?)
        },
        TagTarget::InSpec(sort, name) => {
            let scope = call.authorize(Verb::Read, Area::Catalog(sort.kind))?;
            let (id, one) = sort.require(&call, &name)?;
            if !is_visible(&call.services, &scope, (sort.kind, &id), &one).await? {
                return Err(sort.unknown(&name));
            }
            let place = if is_annotated(sort) {
                "/annotations/tags"
            } else {
                "/tags"
            };
            json!(value(&one).pointer(place))
        },
    };
    let tags = tags.as_object().into_iter().flatten();
    let tags = tags.map(|(name, value)| json!({ "Key": name, "Value": value }));
    Ok(json_response(json!({ "tags": tags.collect::<Vec<_>>() })))
}
