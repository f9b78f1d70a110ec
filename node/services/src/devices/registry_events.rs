//! AWS's registry events: messages below `$aws/events` about things, groups and types, if they are switched on.
//!
//! The node that was asked compares what was with what is and publishes before it answers, whichever API or enrolment made the
//! change. If it dies in between, the events are lost, and whoever asked has no answer.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use umbel_actors::DeviceView;
use umbel_core::{
    catalog::{Catalog, Change, EventType, Kind, Outcome, Resource},
    groups::{DeviceType, Group},
    ids::Name,
    message::{Message, Qos},
};

use super::{
    DeviceService,
    arn::{ACCOUNT, THING_GROUP, THING_TYPE, arn, id, resource_id, thing_id},
};
use crate::{
    Services,
    catalog::Refused,
    json::{both, member, said},
};

/// An ARN has a region, and a cluster has none.
const REGION: &str = "us-east-1";

struct Event {
    family: EventType,
    /// The topic between `$aws/events` and the operation.
    subject: String,
    operation: &'static str,
    details: Value,
}

/// Whether anybody wants to hear of changes of devices.
pub fn are_wanted_of_devices(catalog: &Catalog) -> bool {
    let families = [
        EventType::Thing,
        EventType::ThingGroupMembership,
        EventType::ThingTypeAssociation,
    ];
    families.into_iter().any(|family| catalog.publishes(family))
}

/// Publishes the events of a device that was made, changed or deleted.
pub async fn device_changed(
    devices: &DeviceService,
    before: Option<&DeviceView>,
    after: Option<&DeviceView>,
) {
    publish(devices, of_thing(before, after)).await;
}

/// Makes a prepared change of the catalog, and publishes its events.
pub async fn change_catalog(services: &Services, change: Change) -> Result<Outcome, Refused> {
    let (catalog, kind, name) = (&services.catalog, change.kind, change.name.clone());
    if ![Kind::Group, Kind::Type].contains(&kind) {
        return catalog.change(change).await;
    }
    let look = || {
        catalog.read(|all| {
            all.get(kind, &name)
                .cloned()
                .map(|one| (one, all.above(&name)))
        })
    };
    let before = look();
    let outcome = catalog.change(change).await?;
    let after = look();
    let (operation, last) = match outcome {
        Outcome::Unchanged(_) => return Ok(outcome),
        Outcome::Created(_) => ("created", &after),
        Outcome::Changed(_) => ("updated", &after),
        Outcome::Deleted(_) => ("deleted", &before),
    };
    let mut events = Vec::new();
    match last {
        Some((one, _)) if kind == Kind::Type => events.push(of_type(&name, one, operation)),
        Some((one, above)) => {
            events.push(of_group(&name, one, above, operation));
            let parents = [&before, &after].map(|group| {
                group
                    .iter()
                    .filter_map(|(one, _)| Group::of(one).parent)
                    .collect()
            });
            events.extend(
                moves(&parents).map(|(parent, operation)| of_parent(&name, parent, operation)),
            );
        },
        None => {},
    }
    publish(&services.devices, events).await;
    Ok(outcome)
}

/// What was removed from a set, then what was added.
fn moves<T: Ord>([before, after]: &[BTreeSet<T>; 2]) -> impl Iterator<Item = (&T, &'static str)> {
    let removed = before.difference(after).map(|one| (one, "removed"));
    removed.chain(after.difference(before).map(|one| (one, "added")))
}

fn of_thing(before: Option<&DeviceView>, after: Option<&DeviceView>) -> Vec<Event> {
    let Some(thing) = after.or(before) else {
        return Vec::new();
    };
    let (name, thing_id, record) = (thing.id.as_str(), thing_id(thing), &thing.record);
    let operation = match (before.map(|before| &before.record), after) {
        (_, None) => Some("deleted"),
        (Some(was), _) if was.listed == record.listed => {
            (was.thing_version() != record.thing_version()).then_some("updated")
        },
        _ => Some("created"),
    };
    let itself = operation.map(|operation| Event {
        family: EventType::Thing,
        subject: format!("thing/{name}"),
        operation,
        details: json!({
            "thingId": thing_id,
            "thingName": name,
            "versionNumber": record.thing_version(),
            "thingTypeName": record.attributes.device_type,
            "attributes": record.attributes.of_thing().collect::<BTreeMap<_, _>>(),
        }),
    });
    let said = [before, after].map(|thing| thing.map(|thing| &thing.record.attributes));
    // A type may be any text here. One that is no name would make another topic.
    let types = said.map(|said| {
        said.and_then(|said| Name::parse(said.device_type.as_ref()?).ok())
            .into_iter()
            .collect()
    });
    let types = moves(&types).map(|(kind, operation)| Event {
        family: EventType::ThingTypeAssociation,
        subject: format!("thingTypeAssociation/thing/{name}/thingType/{kind}"),
        operation,
        details: json!({ "thingId": thing_id, "thingName": name, "thingTypeName": kind }),
    });
    let groups = said.map(|said| said.map(|said| said.groups.clone()).unwrap_or_default());
    let groups = moves(&groups).map(|(group, operation)| Event {
        family: EventType::ThingGroupMembership,
        subject: format!("thingGroupMembership/thingGroup/{group}/thing/{name}"),
        operation,
        details: json!({
            "groupArn": arn(REGION, THING_GROUP, group.as_str()),
            "groupId": resource_id(THING_GROUP, group),
            "thingArn": arn(REGION, "thing", name),
            "thingId": thing_id,
            "membershipId": id(&format!("{group}/{thing_id}")),
        }),
    });
    itself.into_iter().chain(types).chain(groups).collect()
}

fn of_type(name: &Name, one: &Resource, operation: &'static str) -> Event {
    let (says, is_deprecated) = (said(one), DeviceType::of(one).is_deprecated);
    Event {
        family: EventType::ThingType,
        subject: format!("thingType/{name}"),
        operation,
        details: json!({
            "thingTypeId": resource_id(THING_TYPE, name),
            "thingTypeName": name,
            "isDeprecated": is_deprecated,
            "deprecationDate": is_deprecated.then(|| one.changed_at.millis()),
            "searchableAttributes": member(&says, "searchable"),
            "description": member(&says, "description"),
        }),
    }
}

fn of_group(name: &Name, one: &Resource, above: &[Name], operation: &'static str) -> Event {
    let says = said(one);
    let from_root = above.iter().rev().map(|group| {
        json!({ "groupArn": arn(REGION, THING_GROUP, group.as_str()), "groupId": resource_id(THING_GROUP, group) })
    });
    Event {
        family: EventType::ThingGroup,
        subject: format!("thingGroup/{name}"),
        operation,
        details: json!({
            "thingGroupId": resource_id(THING_GROUP, name),
            "thingGroupName": name,
            "versionNumber": one.revision,
            "parentGroupName": above.first(),
            "parentGroupId": above.first().map(|parent| resource_id(THING_GROUP, parent)),
            "description": member(&says, "description"),
            "rootToParentThingGroups": from_root.collect::<Vec<_>>(),
            "attributes": member(&says, "attributes"),
            "dynamicGroupMappingId": null,
        }),
    }
}

fn of_parent(child: &Name, parent: &Name, operation: &'static str) -> Event {
    Event {
        family: EventType::ThingGroupHierarchy,
        subject: format!("thingGroupHierarchy/thingGroup/{parent}/childThingGroup/{child}"),
        operation,
        details: json!({
            "thingGroupId": resource_id(THING_GROUP, parent),
            "thingGroupName": parent,
            "childGroupId": resource_id(THING_GROUP, child),
            "childGroupName": child,
        }),
    }
}

fn is_on(devices: &DeviceService, family: EventType) -> bool {
    devices.catalog.read(|catalog| catalog.publishes(family))
}

async fn publish(devices: &DeviceService, mut events: Vec<Event>) {
    events.retain(|event| is_on(devices, event.family));
    for Event {
        family,
        subject,
        operation,
        details,
    } in events
    {
        let (topic, now) = (
            format!("$aws/events/{subject}/{operation}"),
            devices.clock.shared(),
        );
        let head = json!({
            "eventType": format!("{}_EVENT", family.word().to_uppercase()),
            "eventId": id(&format!("{topic} {} {details}", now.millis())),
            "timestamp": now.millis(),
            "operation": operation.to_uppercase(),
            "accountId": ACCOUNT,
        });
        let payload = both(head, details).to_string().into();
        let message = Message::from_cluster(topic, payload, Qos::AtLeastOnce, now);
        if let Err(error) = devices.clients.publish(message).await {
            tracing::warn!(%error, subject, operation, "a registry event did not reach all subscribers");
        }
    }
}
