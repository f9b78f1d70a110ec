//! Memberships of things in groups.

use std::collections::BTreeSet;

use axum::{Extension, response::Response};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;
use umbel_actors::{DeviceView, Filter};
use umbel_core::{
    access::{Area, Verb},
    catalog::Kind,
    groups::Group,
    ids::Name,
    query::{Query, QueryError},
};
use umbel_services::access::Scope;

use super::{check_group_type, group_summary};
use crate::{
    aws::{
        call::Call,
        catalog::{GROUPS, parse_name, read},
        error::AwsError,
        input::{self, Parameters, Segment},
        names::resolve_resource_name,
        pagination::{after, limit, page},
        routes::{Route, routes},
        things::{edit, find_thing},
        wire::{json_response, parse_body},
    },
    cursor,
};

/// A query with more groups would be too long to send to other nodes.
const QUERY_GROUPS_MAX: usize = 1000;

pub(in crate::aws) fn routes() -> Vec<Route> {
    routes! {
        PUT "/thing-groups/addThingToThingGroup" => add, InHandler, ("device", "change");
        PUT "/thing-groups/removeThingFromThingGroup" => remove, InHandler, ("device", "change");
        PUT "/thing-groups/updateThingGroupsForThing" => update, InHandler, ("device", "change");
        GET "/thing-groups/{name}/things" => list_things_in_group, Scoped(Devices, Read);
        GET "/things/{id}/thing-groups" => list_groups_for_thing, Scoped(Devices, Read);
    }
}

/// Body of the membership operations. Things and groups are identified by name or ARN.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct MembershipRequest {
    #[serde(rename = "thingName")]
    name: Option<String>,
    #[serde(rename = "thingArn")]
    arn: Option<String>,
    #[serde(rename = "thingGroupName")]
    group: Option<String>,
    #[serde(rename = "thingGroupArn")]
    group_arn: Option<String>,
    #[serde(rename = "thingGroupsToAdd")]
    new: Vec<String>,
    #[serde(rename = "thingGroupsToRemove")]
    old: Vec<String>,
}

impl MembershipRequest {
    fn group(&self) -> Result<String, AwsError> {
        resolve_resource_name(
            "thinggroup",
            self.group.as_deref(),
            self.group_arn.as_deref(),
        )
    }
}

/// `AddThingToThingGroup`. Idempotent.
async fn add(call: Call, body: Bytes) -> Result<Response, AwsError> {
    let request: MembershipRequest = parse_body(&body)?;
    update_memberships(&call, &request, &[request.group()?], &[]).await
}

/// `RemoveThingFromThingGroup`. Idempotent.
async fn remove(call: Call, body: Bytes) -> Result<Response, AwsError> {
    let request: MembershipRequest = parse_body(&body)?;
    update_memberships(&call, &request, &[], &[request.group()?]).await
}

/// `UpdateThingGroupsForThing`.
async fn update(call: Call, body: Bytes) -> Result<Response, AwsError> {
    let request: MembershipRequest = parse_body(&body)?;
    update_memberships(&call, &request, &request.new, &request.old).await
}

async fn update_memberships(
    call: &Call,
    request: &MembershipRequest,
    to_add: &[String],
    to_remove: &[String],
) -> Result<Response, AwsError> {
    let scope = call.authorize(Verb::Write, Area::Devices)?;
    let thing = resolve_resource_name("thing", request.name.as_deref(), request.arn.as_deref())?;
    let thing = input::parse_thing_name(&thing)?;

    let mut added_groups = BTreeSet::new();
    for name in to_add {
        let (name, group) = GROUPS.require(call, name)?;
        check_group_type(&group, false)?;
        added_groups.insert(name);
    }
    let to_remove = to_remove.iter().map(|name| parse_name(name));
    let to_remove: BTreeSet<Name> = to_remove.collect::<Result<_, _>>()?;

    edit(call, &scope, &thing, |device| {
        let current_groups = &device.record.attributes.groups;
        // A thing can leave a group that was deleted from the catalog.
        let unknown_groups = to_remove.difference(current_groups);
        let mut unknown_groups = unknown_groups.filter(|name| GROUPS.find(call, name).is_none());
        if let Some(name) = unknown_groups.next() {
            return Err(GROUPS.not_found_error(name.as_str()));
        }

        let new_groups = current_groups
            .union(&added_groups)
            .filter(|name| !to_remove.contains(*name));
        let new_groups: BTreeSet<_> = new_groups.collect();
        let has_changed = !new_groups.iter().copied().eq(current_groups.iter());
        Ok(has_changed.then(|| json!({ "groups": new_groups }).to_string().into()))
    })
    .await
}

/// `ListThingGroupsForThing`: both static and dynamic groups.
async fn list_groups_for_thing(
    call: Call,
    Extension(scope): Extension<Scope>,
    Segment(thing): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let limit = limit(&parameters, "maxResults")?;
    let after = after(&parameters)?;

    let thing = input::parse_thing_name(&thing)?;
    let device = find_thing(&call, &scope, &thing).await?;
    let names: BTreeSet<Name> = read(&call, |catalog| {
        let groups = device.record.attributes.groups.iter();
        let static_groups = groups.filter(|name| catalog.get(Kind::Group, name).is_some());
        let dynamic_groups = catalog.matched_groups(&device);
        static_groups.cloned().chain(dynamic_groups).collect()
    });

    let after_cursor = names.into_iter().filter(|name| Some(name) > after.as_ref());
    let (groups, next) = page(after_cursor.take(limit + 1).collect(), limit, |name| {
        cursor::encode(name.as_str())
    });
    let groups: Vec<_> = groups
        .iter()
        .map(|name| group_summary(&call, name))
        .collect();
    Ok(json_response(
        json!({ "thingGroups": groups, "nextToken": next }),
    ))
}

/// `ListThingsInThingGroup`. A short page may still have a successor.
async fn list_things_in_group(
    call: Call,
    Extension(scope): Extension<Scope>,
    Segment(name): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let limit = limit(&parameters, "maxResults")?;
    let (name, group) = GROUPS.require(&call, &name)?;
    let after = after(&parameters)?;

    let mut groups = vec![name.clone()];
    if parameters.flag("recursive")? {
        groups.extend(read(&call, |catalog| {
            catalog.group_descendants(&name, true)
        }));
    }
    let filter = Filter {
        query: query(&call, &groups)?,
        ..Filter::default()
    };
    let page = call
        .services
        .devices
        .list(&scope, filter, after, limit)
        .await?;

    // Queries ignore case, but group names do not.
    let has_query = Group::from_resource(&group).query.is_some();
    let is_member = |device: &DeviceView| {
        let device_groups = &device.record.attributes.groups;
        has_query || groups.iter().any(|name| device_groups.contains(name))
    };
    let things = page.devices.iter();
    let things = things.filter(|device| is_member(device));
    let things: Vec<_> = things.map(|device| device.id.as_str()).collect();

    let next = page.next.map(|next| cursor::encode(next.as_str()));
    Ok(json_response(
        json!({ "things": things, "nextToken": next }),
    ))
}

/// Builds the query with which shard owners select the devices in any of these groups.
fn query(call: &Call, groups: &[Name]) -> Result<Option<Query>, AwsError> {
    if groups.len() > QUERY_GROUPS_MAX {
        let message = format!(
            "the group has more than {QUERY_GROUPS_MAX} groups below it: request each one separately"
        );
        return Err(AwsError::invalid(message));
    }

    let invalid = |error: &QueryError| AwsError::invalid(error.to_string());
    let mut combined: Option<Query> = None;
    for name in groups {
        let term = Query::parse(&format!("group:\"{name}\"")).map_err(|error| invalid(&error))?;
        combined = Some(combined.map_or_else(|| term.clone(), |combined| combined.or(&term)));
    }

    let resolved = combined.map(|combined| call.services.catalog.resolve_query(&combined));
    let resolved = resolved.transpose().map_err(|error| invalid(&error))?;
    if let Some(resolved) = &resolved {
        resolved.check_supported().map_err(invalid)?;
    }
    Ok(resolved)
}
