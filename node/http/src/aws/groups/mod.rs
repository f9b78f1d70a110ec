//! Thing groups, stored as catalog groups. A dynamic group is a group with a query.

pub(super) mod members;
pub(super) mod policies;

use std::collections::BTreeMap;

use axum::response::Response;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use umbel_core::{
    access,
    catalog::{Resource, Verb},
    groups::Group,
    ids::Name,
    query::Query,
};
use umbel_services::json::{merge_objects, spec_field, spec_fields};

use super::{
    call::Call,
    catalog::{GROUPS, parse_name, read, untagged},
    error::{AwsError, Exception},
    input::{Parameters, Segment},
    routes::{Route, routes},
    tags::{Tag, entries},
    things::{AttributePayload, expected_version},
    wire::{json_response, parse_body},
};

/// The only supported index.
const INDEX: &str = "AWS_Things";
const QUERY_VERSION: &str = "2017-09-30";

pub(super) fn routes() -> Vec<Route> {
    routes! {
        GET "/thing-groups" => list, Scoped(Catalog(Kind::Group), Read);
        GET "/thing-groups/{name}" => describe, Scoped(Catalog(Kind::Group), Read);
        POST "/thing-groups/{name}" => create, InHandler, ("group", "create");
        PATCH "/thing-groups/{name}" => update, InHandler, ("group", "change");
        DELETE "/thing-groups/{name}" => delete,
            Scoped(Catalog(Kind::Group), Delete), ("group", "delete");
        POST "/dynamic-thing-groups/{name}" => create_dynamic, InHandler, ("group", "create");
        PATCH "/dynamic-thing-groups/{name}" => update_dynamic, InHandler, ("group", "change");
        DELETE "/dynamic-thing-groups/{name}" => delete_dynamic,
            Scoped(Catalog(Kind::Group), Delete), ("group", "delete");
        ANY "/billing-groups" => no_billing,
            Authenticated, AuditRule::ByMethod { kind: "billing-group" };
        ANY "/billing-groups/{*rest}" => no_billing,
            Authenticated, AuditRule::ByMethod { kind: "billing-group" };
    }
}

/// Body of the operations that create or update a group.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ThingGroupRequest {
    parent_group_name: Option<String>,
    thing_group_properties: Properties,
    tags: Vec<Tag>,
    query_string: Option<String>,
    index_name: Option<String>,
    query_version: Option<String>,
    expected_version: Option<u64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Properties {
    thing_group_description: Option<String>,
    attribute_payload: Option<AttributePayload>,
}

impl ThingGroupRequest {
    /// The query of a dynamic group, if one is named.
    fn query(&self) -> Result<Option<&str>, AwsError> {
        let index = self.index_name.as_deref().unwrap_or(INDEX);
        let version = self.query_version.as_deref().unwrap_or(QUERY_VERSION);
        if (index, version) != (INDEX, QUERY_VERSION) {
            let message =
                format!("there is one index, {INDEX}, with queries of version {QUERY_VERSION}");
            return Err(AwsError::invalid(message));
        }

        let query = self.query_string.as_deref();
        if let Some(Err(error)) = query.map(Query::parse) {
            let message = format!("queryString: {error}");
            return Err(AwsError::new(Exception::InvalidQuery, message));
        }
        Ok(query)
    }
}

impl Properties {
    /// Builds the patch of a group's spec. `current_keys` lists its current attribute names.
    fn patch<'a>(&self, current_keys: impl Iterator<Item = &'a str>) -> Value {
        let mut patch = serde_json::Map::new();
        if let Some(text) = &self.thing_group_description {
            let text = Some(text).filter(|text| !text.is_empty());
            patch.insert("description".to_owned(), json!(text));
        }
        if let Some(payload) = &self.attribute_payload {
            patch.insert("attributes".to_owned(), payload.patch(current_keys));
        }
        Value::Object(patch)
    }
}

/// `CreateThingGroup`.
async fn create(call: Call, Segment(name): Segment, body: Bytes) -> Result<Response, AwsError> {
    let request: ThingGroupRequest = parse_body(&body)?;
    if let Some(parent) = &request.parent_group_name {
        let (_, parent) = GROUPS.require(&call, parent)?;
        check_group_type(&parent, false)?;
    }
    create_group(&call, &name, &request, None).await
}

/// `CreateDynamicThingGroup`.
async fn create_dynamic(
    call: Call,
    Segment(name): Segment,
    body: Bytes,
) -> Result<Response, AwsError> {
    let request: ThingGroupRequest = parse_body(&body)?;
    let query = request.query()?;
    let query = query.ok_or_else(|| AwsError::invalid("queryString is missing"))?;
    create_group(&call, &name, &request, Some(query)).await
}

async fn create_group(
    call: &Call,
    name: &str,
    request: &ThingGroupRequest,
    query: Option<&str>,
) -> Result<Response, AwsError> {
    GROUPS.authorize(call, access::Verb::Write)?;
    let name = parse_name(name)?;

    let tags: BTreeMap<_, _> = entries(&request.tags).collect();
    let extra_fields = json!({
        "parent": request.parent_group_name,
        "query": query,
        "tags": Some(tags).filter(|tags| !tags.is_empty()),
    });
    let spec = merge_objects(
        request.thing_group_properties.patch(std::iter::empty()),
        extra_fields,
    );
    GROUPS.create(call, &name, &spec).await?;

    let response = json!({
        "thingGroupName": name.as_str(),
        "thingGroupArn": GROUPS.arn(call, &name),
        "thingGroupId": GROUPS.id(&name),
    });
    Ok(json_response(merge_objects(response, query_fields(query))))
}

/// Returns the response fields specific to dynamic groups.
fn query_fields(query: Option<&str>) -> Value {
    json!({
        "indexName": query.map(|_| INDEX),
        "queryString": query,
        "queryVersion": query.map(|_| QUERY_VERSION),
    })
}

/// `DescribeThingGroup`.
async fn describe(call: Call, Segment(name): Segment) -> Result<Response, AwsError> {
    let (name, group) = GROUPS.require(&call, &name)?;
    let ancestors = read(&call, |catalog| catalog.group_ancestors(&name));
    let ancestor_summaries = ancestors
        .iter()
        .rev()
        .map(|name| group_summary(&call, name));
    let ancestor_summaries: Vec<_> = ancestor_summaries.collect();

    let query = Group::from_resource(&group).query;
    let spec = spec_fields(&group);
    let attributes = spec_field(&spec, "attributes");
    // Terraform reads an empty payload as a block that its configuration lacks.
    let has_attributes = attributes
        .as_object()
        .is_some_and(|entries| !entries.is_empty());

    let description = json!({
        "thingGroupName": name.as_str(),
        "thingGroupArn": GROUPS.arn(&call, &name),
        "thingGroupId": GROUPS.id(&name),
        "version": group.revision,
        "thingGroupProperties": {
            "thingGroupDescription": spec_field(&spec, "description"),
            "attributePayload": has_attributes.then(|| json!({ "attributes": attributes })),
        },
        "thingGroupMetadata": {
            "parentGroupName": ancestors.first().map(Name::as_str),
            "rootToParentThingGroups": Some(&ancestor_summaries).filter(|all| !all.is_empty()),
            "creationDate": GROUPS.created_at(&call, &name, &group).seconds(),
        },
        "status": query.as_ref().map(|_| "ACTIVE"),
    });
    let extra_fields = query_fields(query.as_ref().map(Query::as_str));
    Ok(json_response(merge_objects(description, extra_fields)))
}

/// `UpdateThingGroup`.
async fn update(call: Call, Segment(name): Segment, body: Bytes) -> Result<Response, AwsError> {
    change(&call, &name, &parse_body(&body)?, false).await
}

/// `UpdateDynamicThingGroup`.
async fn update_dynamic(
    call: Call,
    Segment(name): Segment,
    body: Bytes,
) -> Result<Response, AwsError> {
    change(&call, &name, &parse_body(&body)?, true).await
}

async fn change(
    call: &Call,
    name: &str,
    request: &ThingGroupRequest,
    is_dynamic: bool,
) -> Result<Response, AwsError> {
    GROUPS.authorize(call, access::Verb::Write)?;
    let (name, group) = GROUPS.require(call, name)?;
    check_group_type(&group, is_dynamic)?;

    let spec = spec_fields(&group);
    let current_keys = spec
        .get("attributes")
        .and_then(|current_keys| current_keys.as_object());
    let current_keys = current_keys
        .into_iter()
        .flat_map(umbel_core::json::JsonObject::iter);
    let current_keys = current_keys.map(|(name, _)| name.as_ref());
    let mut patch = request.thing_group_properties.patch(current_keys);
    if let Some(query) = request.query()?.filter(|_| is_dynamic) {
        patch = merge_objects(patch, json!({ "query": query }));
    }

    let verb = Verb::Merge(patch.to_string());
    let expected = request.expected_version;
    let expected = expected.map(|version| expected_revision(call, &name, &group, version));
    let update = GROUPS.change(call, &name, verb, expected);
    let version = update.await?;
    Ok(json_response(json!({ "version": version })))
}

/// The revision that a caller's `expectedVersion` stands for. Tags and policy attachments create revisions here, but do not
/// change the version on AWS, and Terraform changes the tags before it sends the version that it read.
fn expected_revision(call: &Call, name: &Name, group: &Resource, version: u64) -> u64 {
    let older_revisions = call.services.catalog.older(GROUPS.kind, name);
    let older_revisions = older_revisions.ok().flatten().unwrap_or_default();
    let snapshot = older_revisions
        .iter()
        .find(|resource| resource.revision == version);
    if snapshot.is_some_and(|snapshot| untagged(&snapshot.spec) == untagged(&group.spec)) {
        group.revision
    } else {
        version
    }
}

/// `DeleteThingGroup`. Idempotent.
async fn delete(
    call: Call,
    Segment(name): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    delete_group(&call, &name, &parameters, false).await
}

/// `DeleteDynamicThingGroup`.
async fn delete_dynamic(
    call: Call,
    Segment(name): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    delete_group(&call, &name, &parameters, true).await
}

async fn delete_group(
    call: &Call,
    name: &str,
    parameters: &Parameters,
    is_dynamic: bool,
) -> Result<Response, AwsError> {
    let name = parse_name(name)?;
    let expected = expected_version(parameters)?;

    if let Some(group) = GROUPS.find(call, &name) {
        check_group_type(&group, is_dynamic)?;
        let children = read(call, |catalog| catalog.group_descendants(&name, false));
        if let Some(child) = children.first() {
            let message = format!("Cannot delete {name}: the group {child} belongs to it");
            return Err(AwsError::invalid(message));
        }

        let expected = expected.map(|version| expected_revision(call, &name, &group, version));
        let deletion = GROUPS.change(call, &name, Verb::Delete, expected);
        deletion.await?;
    }
    Ok(json_response(json!({})))
}

/// `ListThingGroups`. `recursive` defaults to true.
async fn list(call: Call, parameters: Parameters) -> Result<Response, AwsError> {
    let prefix = parameters.get("namePrefixFilter").unwrap_or_default();
    let is_recursive = parameters.get("recursive").is_none() || parameters.flag("recursive")?;
    let parent = parameters.get("parentGroup");
    let parent = parent.map(|parent| GROUPS.require(&call, parent));
    let parent = parent.transpose()?.map(|(parent, _)| parent);
    let descendants = parent.map(|parent| {
        read(&call, |catalog| {
            catalog.group_descendants(&parent, is_recursive)
        })
    });

    let (groups, next) = GROUPS.list(&call, &parameters, |name, group| {
        let matches_parent = match &descendants {
            Some(descendants) => descendants.contains(name),
            None => is_recursive || Group::from_resource(group).parent.is_none(),
        };
        name.as_str().starts_with(prefix) && matches_parent
    })?;

    let groups: Vec<_> = groups
        .iter()
        .map(|(name, _)| group_summary(&call, name))
        .collect();
    Ok(json_response(
        json!({ "thingGroups": groups, "nextToken": next }),
    ))
}

/// Builds a group's list item.
fn group_summary(call: &Call, name: &Name) -> Value {
    json!({ "groupName": name.as_str(), "groupArn": GROUPS.arn(call, name) })
}

/// Rejects a static group operation on a dynamic group, and the reverse.
fn check_group_type(group: &Resource, expect_dynamic: bool) -> Result<(), AwsError> {
    match (Group::from_resource(group).query.is_some(), expect_dynamic) {
        (true, false) => Err(AwsError::invalid(
            "this is a dynamic thing group: its query selects its members. Use the calls for dynamic groups to change it",
        )),
        (false, true) => Err(AwsError::invalid("this is not a dynamic thing group")),
        _ => Ok(()),
    }
}

/// Rejects all billing group operations.
async fn no_billing() -> AwsError {
    AwsError::invalid("billing groups are not supported: use thing groups or tags")
}
