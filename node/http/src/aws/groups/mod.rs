//! Thing groups, which are groups of the catalog. What AWS calls a dynamic one has a query there.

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
use umbel_services::json::{both, member, said};

use super::{
    call::Call,
    catalog::{GROUPS, named, read, untagged},
    error::{AwsError, Exception},
    input::{Parameters, Segment},
    routes::{Route, routes},
    tags::{Tag, entries},
    things::{AttributePayload, expected_version},
    wire::{answer, shape},
};

/// There is one index, and one language to ask it.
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

/// What calls say of a group.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Said {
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

impl Said {
    /// The query of a dynamic group, if one is named.
    fn query(&self) -> Result<Option<&str>, AwsError> {
        let index = self.index_name.as_deref().unwrap_or(INDEX);
        let version = self.query_version.as_deref().unwrap_or(QUERY_VERSION);
        if (index, version) != (INDEX, QUERY_VERSION) {
            let why =
                format!("there is one index, {INDEX}, with queries of version {QUERY_VERSION}");
            return Err(AwsError::invalid(why));
        }
        let query = self.query_string.as_deref();
        if let Some(Err(error)) = query.map(Query::parse) {
            let why = format!("queryString: {error}");
            return Err(AwsError::new(Exception::InvalidQuery, why));
        }
        Ok(query)
    }
}

impl Properties {
    /// The patch of what a group says, whose attributes have these names now.
    fn patch<'a>(&self, now: impl Iterator<Item = &'a str>) -> Value {
        let mut patch = serde_json::Map::new();
        if let Some(text) = &self.thing_group_description {
            let text = Some(text).filter(|text| !text.is_empty());
            patch.insert("description".to_owned(), json!(text));
        }
        if let Some(payload) = &self.attribute_payload {
            patch.insert("attributes".to_owned(), payload.patch(now));
        }
        Value::Object(patch)
    }
}

/// `CreateThingGroup`.
async fn create(call: Call, Segment(name): Segment, body: Bytes) -> Result<Response, AwsError> {
    let wanted: Said = shape(&body)?;
    if let Some(parent) = &wanted.parent_group_name {
        let (_, parent) = GROUPS.known(&call, parent)?;
        is_dynamic(&parent, false)?;
    }
    make(&call, &name, &wanted, None).await
}

/// `CreateDynamicThingGroup`.
async fn create_dynamic(
    call: Call,
    Segment(name): Segment,
    body: Bytes,
) -> Result<Response, AwsError> {
    let wanted: Said = shape(&body)?;
    let query = wanted.query()?;
    let query = query.ok_or_else(|| AwsError::invalid("queryString is missing"))?;
    make(&call, &name, &wanted, Some(query)).await
}

async fn make(
    call: &Call,
    name: &str,
    wanted: &Said,
    query: Option<&str>,
) -> Result<Response, AwsError> {
    GROUPS.need(call, access::Verb::Write)?;
    let name = named(name)?;
    let tags: BTreeMap<_, _> = entries(&wanted.tags).collect();
    let more = json!({
        "parent": wanted.parent_group_name,
        "query": query,
        "tags": Some(tags).filter(|tags| !tags.is_empty()),
    });
    let says = both(
        wanted.thing_group_properties.patch(std::iter::empty()),
        more,
    );
    GROUPS.make(call, &name, &says).await?;
    let made = json!({
        "thingGroupName": name.as_str(),
        "thingGroupArn": GROUPS.arn(call, &name),
        "thingGroupId": GROUPS.id(&name),
    });
    Ok(answer(both(made, asked(query))))
}

/// What a dynamic group has that others have not.
fn asked(query: Option<&str>) -> Value {
    json!({
        "indexName": query.map(|_| INDEX),
        "queryString": query,
        "queryVersion": query.map(|_| QUERY_VERSION),
    })
}

/// `DescribeThingGroup`.
async fn describe(call: Call, Segment(name): Segment) -> Result<Response, AwsError> {
    let (name, group) = GROUPS.known(&call, &name)?;
    let above = read(&call, |catalog| catalog.above(&name));
    let from_root = above.iter().rev().map(|name| shown(&call, name));
    let from_root: Vec<_> = from_root.collect();
    let query = Group::of(&group).query;
    let says = said(&group);
    let attributes = member(&says, "attributes");
    // Terraform reads an empty payload as a block that its configuration lacks.
    let has_attributes = attributes.as_object().is_some_and(|all| !all.is_empty());
    let described = json!({
        "thingGroupName": name.as_str(),
        "thingGroupArn": GROUPS.arn(&call, &name),
        "thingGroupId": GROUPS.id(&name),
        "version": group.revision,
        "thingGroupProperties": {
            "thingGroupDescription": member(&says, "description"),
            "attributePayload": has_attributes.then(|| json!({ "attributes": attributes })),
        },
        "thingGroupMetadata": {
            "parentGroupName": above.first().map(Name::as_str),
            "rootToParentThingGroups": Some(&from_root).filter(|all| !all.is_empty()),
            "creationDate": GROUPS.made_at(&call, &name, &group).seconds(),
        },
        "status": query.as_ref().map(|_| "ACTIVE"),
    });
    let more = asked(query.as_ref().map(Query::as_str));
    Ok(answer(both(described, more)))
}

/// `UpdateThingGroup`.
async fn update(call: Call, Segment(name): Segment, body: Bytes) -> Result<Response, AwsError> {
    change(&call, &name, &shape(&body)?, false).await
}

/// `UpdateDynamicThingGroup`.
async fn update_dynamic(
    call: Call,
    Segment(name): Segment,
    body: Bytes,
) -> Result<Response, AwsError> {
    change(&call, &name, &shape(&body)?, true).await
}

async fn change(
    call: &Call,
    name: &str,
    wanted: &Said,
    with_query: bool,
) -> Result<Response, AwsError> {
    GROUPS.need(call, access::Verb::Write)?;
    let (name, group) = GROUPS.known(call, name)?;
    is_dynamic(&group, with_query)?;
    let says = said(&group);
    let now = says.get("attributes").and_then(|now| now.members());
    let now = now.into_iter().flat_map(umbel_core::json::Members::iter);
    let now = now.map(|(name, _)| name.as_ref());
    let mut patch = wanted.thing_group_properties.patch(now);
    if let Some(query) = wanted.query()?.filter(|_| with_query) {
        patch = both(patch, json!({ "query": query }));
    }
    let verb = Verb::Merge(patch.to_string());
    let expected = wanted.expected_version;
    let expected = expected.map(|version| revision_of(call, &name, &group, version));
    let changed = GROUPS.change(call, &name, verb, expected);
    let version = changed.await?;
    Ok(answer(json!({ "version": version })))
}

/// The revision that a caller's `expectedVersion` stands for. Tags and policy attachments create revisions here, but do not
/// change the version on AWS, and Terraform changes the tags before it sends the version that it read.
fn revision_of(call: &Call, name: &Name, group: &Resource, version: u64) -> u64 {
    let older = call.services.catalog.older(GROUPS.kind, name);
    let older = older.ok().flatten().unwrap_or_default();
    let known = older.iter().find(|one| one.revision == version);
    if known.is_some_and(|known| untagged(&known.spec) == untagged(&group.spec)) {
        group.revision
    } else {
        version
    }
}

/// `DeleteThingGroup`. One that is not there is gone already.
async fn delete(
    call: Call,
    Segment(name): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    remove(&call, &name, &parameters, false).await
}

/// `DeleteDynamicThingGroup`.
async fn delete_dynamic(
    call: Call,
    Segment(name): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    remove(&call, &name, &parameters, true).await
}

async fn remove(
    call: &Call,
    name: &str,
    parameters: &Parameters,
    with_query: bool,
) -> Result<Response, AwsError> {
    let name = named(name)?;
    let expected = expected_version(parameters)?;
    if let Some(group) = GROUPS.find(call, &name) {
        is_dynamic(&group, with_query)?;
        let below = read(call, |catalog| catalog.below(&name, false));
        if let Some(child) = below.first() {
            let why = format!("Cannot delete {name}: the group {child} belongs to it");
            return Err(AwsError::invalid(why));
        }
        let expected = expected.map(|version| revision_of(call, &name, &group, version));
        let gone = GROUPS.change(call, &name, Verb::Delete, expected);
        gone.await?;
    }
    Ok(answer(json!({})))
}

/// `ListThingGroups`. Without `recursive` all below a parent are shown, or all there are.
async fn list(call: Call, parameters: Parameters) -> Result<Response, AwsError> {
    let prefix = parameters.get("namePrefixFilter").unwrap_or_default();
    let is_deep = parameters.get("recursive").is_none() || parameters.flag("recursive")?;
    let parent = parameters.get("parentGroup");
    let parent = parent.map(|parent| GROUPS.known(&call, parent));
    let parent = parent.transpose()?.map(|(parent, _)| parent);
    let below = parent.map(|parent| read(&call, |catalog| catalog.below(&parent, is_deep)));
    let (groups, next) = GROUPS.list(&call, &parameters, |name, group| {
        let is_there = match &below {
            Some(below) => below.contains(name),
            None => is_deep || Group::of(group).parent.is_none(),
        };
        name.as_str().starts_with(prefix) && is_there
    })?;
    let groups: Vec<_> = groups.iter().map(|(name, _)| shown(&call, name)).collect();
    Ok(answer(json!({ "thingGroups": groups, "nextToken": next })))
}

/// A group as lists have it.
fn shown(call: &Call, name: &Name) -> Value {
    json!({ "groupName": name.as_str(), "groupArn": GROUPS.arn(call, name) })
}

/// Refuses a call that is for the other sort of groups.
fn is_dynamic(group: &Resource, wanted: bool) -> Result<(), AwsError> {
    match (Group::of(group).query.is_some(), wanted) {
        (true, false) => Err(AwsError::invalid(
            "this is a dynamic thing group: its query selects its members. Use the calls for dynamic groups to change it",
        )),
        (false, true) => Err(AwsError::invalid("this is not a dynamic thing group")),
        _ => Ok(()),
    }
}

/// Nobody pays for things here.
async fn no_billing() -> AwsError {
    AwsError::invalid("billing groups are not supported: use thing groups or tags")
}
