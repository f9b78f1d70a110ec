//! Thing types, stored in the catalog. A thing may have a type that is not defined there.

use std::collections::BTreeMap;

use axum::response::Response;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use umbel_actors::Filter;
use umbel_core::{
    access,
    catalog::{Resource, Verb},
    groups::DeviceType,
    ids::Name,
};
use umbel_services::{
    access::Scope,
    json::{merge_objects, spec_field, spec_fields},
};

use super::{
    call::Call,
    catalog::{TYPES, parse_name},
    error::AwsError,
    input::{Parameters, Segment},
    routes::{Route, routes},
    tags::{Tag, entries},
    wire::{json_response, parse_body},
};

pub(super) fn routes() -> Vec<Route> {
    routes! {
        GET "/thing-types" => list, Scoped(Catalog(Kind::Type), Read);
        GET "/thing-types/{name}" => describe, Scoped(Catalog(Kind::Type), Read);
        POST "/thing-types/{name}" => create,
            Scoped(Catalog(Kind::Type), Write), ("type", "create");
        PATCH "/thing-types/{name}" => update, InHandler, ("type", "change");
        DELETE "/thing-types/{name}" => delete,
            Scoped(Catalog(Kind::Type), Delete), ("type", "delete");
        POST "/thing-types/{name}/deprecate" => deprecate, InHandler, ("type", "change");
    }
}

/// Body of the operations that create or change a type.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ThingTypeRequest {
    thing_type_properties: Properties,
    tags: Vec<Tag>,
    undo_deprecate: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Properties {
    thing_type_description: Option<String>,
    searchable_attributes: Option<Vec<String>>,
    mqtt5_configuration: Option<Value>,
}

impl Properties {
    fn patch(&self) -> Result<Value, AwsError> {
        if self.mqtt5_configuration.is_some() {
            let message = "mqtt5Configuration: adding attributes to messages is not supported";
            return Err(AwsError::invalid(message));
        }

        let mut patch = serde_json::Map::new();
        if let Some(text) = &self.thing_type_description {
            let text = Some(text).filter(|text| !text.is_empty());
            patch.insert("description".to_owned(), json!(text));
        }
        if let Some(names) = &self.searchable_attributes {
            let names = Some(names).filter(|names| !names.is_empty());
            patch.insert("searchable".to_owned(), json!(names));
        }
        Ok(Value::Object(patch))
    }
}

/// `CreateThingType`.
async fn create(call: Call, Segment(name): Segment, body: Bytes) -> Result<Response, AwsError> {
    let request: ThingTypeRequest = parse_body(&body)?;
    let name = parse_name(&name)?;
    let tags: BTreeMap<_, _> = entries(&request.tags).collect();
    let tags = json!({ "tags": Some(tags).filter(|tags| !tags.is_empty()) });
    let spec = merge_objects(request.thing_type_properties.patch()?, tags);
    TYPES.create(&call, &name, &spec).await?;
    Ok(json_response(json!({
        "thingTypeName": name.as_str(),
        "thingTypeArn": TYPES.arn(&call, &name),
        "thingTypeId": TYPES.id(&name),
    })))
}

/// `DescribeThingType`.
async fn describe(call: Call, Segment(name): Segment) -> Result<Response, AwsError> {
    let (name, resource) = TYPES.require(&call, &name)?;
    let id = json!({ "thingTypeId": TYPES.id(&name) });
    Ok(json_response(merge_objects(
        type_summary(&call, &name, &resource),
        id,
    )))
}

/// `UpdateThingType`.
async fn update(call: Call, Segment(name): Segment, body: Bytes) -> Result<Response, AwsError> {
    let request: ThingTypeRequest = parse_body(&body)?;
    let patch = request.thing_type_properties.patch()?;
    merge(&call, &name, &patch).await
}

/// `DeprecateThingType`, which can be undone.
async fn deprecate(call: Call, Segment(name): Segment, body: Bytes) -> Result<Response, AwsError> {
    let request: ThingTypeRequest = parse_body(&body)?;
    let deprecated = (!request.undo_deprecate).then_some(true);
    merge(&call, &name, &json!({ "deprecated": deprecated })).await
}

async fn merge(call: &Call, name: &str, patch: &Value) -> Result<Response, AwsError> {
    TYPES.authorize(call, access::Verb::Write)?;
    let (name, _) = TYPES.require(call, name)?;
    let verb = Verb::Merge(patch.to_string());
    TYPES.change(call, &name, verb, None).await?;
    Ok(json_response(json!({})))
}

/// `DeleteThingType`. The type must be deprecated and unused.
async fn delete(call: Call, Segment(name): Segment) -> Result<Response, AwsError> {
    let (name, resource) = TYPES.require(&call, &name)?;
    if !DeviceType::from_resource(&resource).is_deprecated {
        let message = format!("Cannot delete {name}: deprecate it first");
        return Err(AwsError::invalid(message));
    }
    if is_used(&call, &name).await? {
        let message = format!("Cannot delete {name}: there are things of this type");
        return Err(AwsError::invalid(message));
    }

    let deletion = TYPES.change(&call, &name, Verb::Delete, None);
    deletion.await?;
    Ok(json_response(json!({})))
}

async fn is_used(call: &Call, name: &Name) -> Result<bool, AwsError> {
    let mut after = None;
    loop {
        let filter = Filter {
            device_type: Some(name.to_string()),
            ..Filter::default()
        };
        let page = call
            .services
            .devices
            .list(&Scope::UNRESTRICTED, filter, after, 1)
            .await?;
        // A page may be empty and still have a next one.
        match page.next {
            _ if !page.devices.is_empty() => return Ok(true),
            Some(next) => after = Some(next),
            None => return Ok(false),
        }
    }
}

/// `ListThingTypes`.
async fn list(call: Call, parameters: Parameters) -> Result<Response, AwsError> {
    let name_filter = parameters.get("thingTypeName");
    let (types, next) = TYPES.list(&call, &parameters, |name, _| {
        name_filter.is_none_or(|name_filter| name_filter == name.as_str())
    })?;
    let types = types
        .iter()
        .map(|(name, resource)| type_summary(&call, name, resource));
    let types: Vec<_> = types.collect();
    Ok(json_response(
        json!({ "thingTypes": types, "nextToken": next }),
    ))
}

fn type_summary(call: &Call, name: &Name, resource: &Resource) -> Value {
    let spec = spec_fields(resource);
    let is_deprecated = DeviceType::from_resource(resource).is_deprecated;
    json!({
        "thingTypeName": name.as_str(),
        "thingTypeArn": TYPES.arn(call, name),
        "thingTypeProperties": {
            "thingTypeDescription": spec_field(&spec, "description"),
            "searchableAttributes": spec_field(&spec, "searchable"),
        },
        "thingTypeMetadata": {
            "deprecated": is_deprecated,
            // Approximated by the time of the last change.
            "deprecationDate": is_deprecated.then(|| resource.changed_at.seconds()),
            "creationDate": TYPES.created_at(call, name, resource).seconds(),
        },
    })
}
