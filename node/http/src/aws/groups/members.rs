//! Which things are in which groups.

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

use super::{is_dynamic, shown};
use crate::{
    aws::{
        call::Call,
        catalog::{GROUPS, named, read},
        error::AwsError,
        input::{self, Parameters, Segment},
        names::name_of,
        pagination::{after, limit, page},
        routes::{Route, routes},
        things::{edit, found},
        wire::{answer, shape},
    },
    cursor,
};

/// Groups that are asked for at once: a query with more would be too long for other nodes.
const AT_ONCE_MAX: usize = 1000;

pub(in crate::aws) fn routes() -> Vec<Route> {
    routes! {
        PUT "/thing-groups/addThingToThingGroup" => add, InHandler, ("device", "change");
        PUT "/thing-groups/removeThingFromThingGroup" => remove, InHandler, ("device", "change");
        PUT "/thing-groups/updateThingGroupsForThing" => update, InHandler, ("device", "change");
        GET "/thing-groups/{name}/things" => things_of, Scoped(Devices, Read);
        GET "/things/{id}/thing-groups" => groups_of, Scoped(Devices, Read);
    }
}

/// What calls say that put things into groups. Things and groups are named by name or by ARN.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Said {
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

impl Said {
    fn group(&self) -> Result<String, AwsError> {
        name_of(
            "thinggroup",
            self.group.as_deref(),
            self.group_arn.as_deref(),
        )
    }
}

/// `AddThingToThingGroup`. The same again changes nothing.
async fn add(call: Call, body: Bytes) -> Result<Response, AwsError> {
    let said: Said = shape(&body)?;
    regroup(&call, &said, &[said.group()?], &[]).await
}

/// `RemoveThingFromThingGroup`. The same again changes nothing.
async fn remove(call: Call, body: Bytes) -> Result<Response, AwsError> {
    let said: Said = shape(&body)?;
    regroup(&call, &said, &[], &[said.group()?]).await
}

/// `UpdateThingGroupsForThing`.
async fn update(call: Call, body: Bytes) -> Result<Response, AwsError> {
    let said: Said = shape(&body)?;
    regroup(&call, &said, &said.new, &said.old).await
}

async fn regroup(
    call: &Call,
    said: &Said,
    new: &[String],
    old: &[String],
) -> Result<Response, AwsError> {
    let scope = call.may(Verb::Write, Area::Devices)?;
    let thing = name_of("thing", said.name.as_deref(), said.arn.as_deref())?;
    let thing = input::thing(&thing)?;
    let mut wanted = BTreeSet::new();
    for name in new {
        let (name, group) = GROUPS.known(call, name)?;
        is_dynamic(&group, false)?;
        wanted.insert(name);
    }
    let old = old.iter().map(|name| named(name));
    let old: BTreeSet<Name> = old.collect::<Result<_, _>>()?;
    edit(call, &scope, &thing, |device| {
        let now = &device.record.attributes.groups;
        // A group that is in no catalog any more can still be left.
        let unknown = old.difference(now);
        let mut unknown = unknown.filter(|name| GROUPS.find(call, name).is_none());
        if let Some(name) = unknown.next() {
            return Err(GROUPS.unknown(name.as_str()));
        }
        let next = now.union(&wanted).filter(|name| !old.contains(*name));
        let next: BTreeSet<_> = next.collect();
        let is_other = !next.iter().copied().eq(now.iter());
        Ok(is_other.then(|| json!({ "groups": next }).to_string().into()))
    })
    .await
}

/// `ListThingGroupsForThing`: those that somebody put it into, and those whose query it matches.
async fn groups_of(
    call: Call,
    Extension(scope): Extension<Scope>,
    Segment(thing): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let limit = limit(&parameters, "maxResults")?;
    let after = after(&parameters)?;
    let thing = input::thing(&thing)?;
    let device = found(&call, &scope, &thing).await?;
    let all: BTreeSet<Name> = read(&call, |catalog| {
        let groups = device.record.attributes.groups.iter();
        let known = groups.filter(|name| catalog.get(Kind::Group, name).is_some());
        let matched = catalog.matched_groups(&device);
        known.cloned().chain(matched).collect()
    });
    let rest = all.into_iter().filter(|name| Some(name) > after.as_ref());
    let (groups, next) = page(rest.take(limit + 1).collect(), limit, |name| {
        cursor::encode(name.as_str())
    });
    let groups: Vec<_> = groups.iter().map(|name| shown(&call, name)).collect();
    Ok(answer(json!({ "thingGroups": groups, "nextToken": next })))
}

/// `ListThingsInThingGroup`. A page may hold fewer than it could and still have a next one.
async fn things_of(
    call: Call,
    Extension(scope): Extension<Scope>,
    Segment(name): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let limit = limit(&parameters, "maxResults")?;
    let (name, group) = GROUPS.known(&call, &name)?;
    let after = after(&parameters)?;
    let mut groups = vec![name.clone()];
    if parameters.flag("recursive")? {
        groups.extend(read(&call, |catalog| catalog.below(&name, true)));
    }
    let filter = scope.narrow(Filter {
        query: query(&call, &groups)?,
        ..Filter::default()
    });
    let page = call.services.devices.list(filter, after, limit).await?;
    // Queries do not tell `A` from `a`.
    let has_query = Group::of(&group).query.is_some();
    let is_in = |device: &DeviceView| {
        let of = &device.record.attributes.groups;
        has_query || groups.iter().any(|name| of.contains(name))
    };
    let things = page.devices.iter();
    let things = things.filter(|device| scope.has(device) && is_in(device));
    let things: Vec<_> = things.map(|device| device.id.as_str()).collect();
    let next = page.next.map(|next| cursor::encode(next.as_str()));
    Ok(answer(json!({ "things": things, "nextToken": next })))
}

/// What the owners of devices are asked for, who then leave out those that are in none of these groups.
fn query(call: &Call, groups: &[Name]) -> Result<Option<Query>, AwsError> {
    if groups.len() > AT_ONCE_MAX {
        let why = format!(
            "the group has more than {AT_ONCE_MAX} groups below it: request each one separately"
        );
        return Err(AwsError::invalid(why));
    }
    let wrong = |error: &QueryError| AwsError::invalid(error.to_string());
    let mut all: Option<Query> = None;
    for name in groups {
        let one = Query::parse(&format!("group:\"{name}\"")).map_err(|error| wrong(&error))?;
        all = Some(all.map_or_else(|| one.clone(), |all| all.or(&one)));
    }
    let asked = all.map(|all| call.services.catalog.asked(&all));
    let asked = asked.transpose().map_err(|error| wrong(&error))?;
    if let Some(asked) = &asked {
        asked.answerable().map_err(wrong)?;
    }
    Ok(asked)
}
