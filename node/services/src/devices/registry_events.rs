//! AWS registry events: optional messages below `$aws/events` about things, groups and types.
//!
//! The node that handles a change, from any API or provisioning method, compares the old and new
//! state and publishes before it responds. If it crashes in between, subscribers miss the events and
//! the caller gets no response. Sinks and rules get the events of devices from the change log.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use umbel_core::{
    access::Permissions,
    catalog::{Catalog, Change, EventType, Kind, Outcome, Resource},
    device::DeviceRecord,
    groups::{DeviceType, Group},
    ids::{ClientId, Name},
    message::{Message, Qos},
    time::Timestamp,
};

use super::{
    DeviceService,
    arn::{ACCOUNT, THING_GROUP, THING_TYPE, arn, id, resource_id, thing_id_of},
};
use crate::{
    Services,
    catalog::Refused,
    json::{merge_objects, spec_field, spec_fields},
};

/// Placeholder region. An ARN needs one, but a cluster has none.
const REGION: &str = "us-east-1";

struct Event {
    category: EventType,
    /// The topic between `$aws/events` and the operation.
    subject: String,
    operation: &'static str,
    details: Value,
}

/// The event types of devices, and their bits in a request between nodes.
const DEVICE_EVENTS: [(EventType, u8); 3] = [
    (EventType::Thing, 1),
    (EventType::ThingGroupMembership, 2),
    (EventType::ThingTypeAssociation, 4),
];

/// Returns the bits of the enabled [`DEVICE_EVENTS`].
pub(super) fn enabled_device_events(catalog: &Catalog) -> u8 {
    let enabled = DEVICE_EVENTS
        .iter()
        .filter(|(category, _)| catalog.publishes(*category));
    enabled.map(|(_, mask_bit)| mask_bit).sum()
}

/// Builds the events of a device that was created, changed or deleted.
pub(crate) fn device_messages(
    event_type_mask: u8,
    device: &ClientId,
    before: Option<&DeviceRecord>,
    after: Option<&DeviceRecord>,
    now: Timestamp,
) -> Vec<Message> {
    let is_enabled = |event: &Event| {
        DEVICE_EVENTS
            .iter()
            .any(|(category, bit)| *category == event.category && event_type_mask & bit != 0)
    };
    let events = thing_events(device.as_str(), before, after).into_iter();
    events
        .filter(is_enabled)
        .map(|event| event.into_message(now))
        .collect()
}

/// Commits a prepared catalog change and publishes its events.
pub async fn change_catalog(
    services: &Services,
    permissions: &Permissions,
    change: Change,
) -> Result<Outcome, Refused> {
    let catalog = &services.catalog;
    let kind = change.kind;
    let name = change.name.clone();
    if ![Kind::Group, Kind::Type].contains(&kind) {
        return catalog.change_as(change, permissions).await;
    }
    Box::pin(super::check_group_change(services, &change)).await?;

    let read_resource = || {
        catalog.read(|snapshot| {
            snapshot
                .get(kind, &name)
                .cloned()
                .map(|resource| (resource, snapshot.group_ancestors(&name)))
        })
    };
    let before = read_resource();
    let outcome = catalog.change_as(change, permissions).await?;
    let after = read_resource();

    let (operation, latest) = match outcome {
        Outcome::Unchanged(_) => return Ok(outcome),
        Outcome::Created(_) => ("created", &after),
        Outcome::Changed(_) => ("updated", &after),
        Outcome::Deleted(_) => ("deleted", &before),
    };
    let mut events = Vec::new();
    match latest {
        Some((resource, _)) if kind == Kind::Type => {
            events.push(type_event(&name, resource, operation));
        },
        Some((resource, ancestors)) => {
            events.push(group_event(&name, resource, ancestors, operation));
            let parents = [&before, &after].map(|group| {
                group
                    .iter()
                    .filter_map(|(resource, _)| Group::from_resource(resource).parent)
                    .collect()
            });
            events.extend(
                diff_sets(&parents)
                    .map(|(parent, operation)| hierarchy_event(&name, parent, operation)),
            );
        },
        None => {},
    }

    events.retain(|event| {
        services.devices.publishes_events
            && catalog.read(|snapshot| snapshot.publishes(event.category))
    });
    for event in events {
        let devices = &services.devices;
        publish(devices, event.into_message(devices.clock.shared())).await;
    }
    Ok(outcome)
}

/// Yields the items removed from a set, then the added ones.
fn diff_sets<T: Ord>(
    [before, after]: &[BTreeSet<T>; 2],
) -> impl Iterator<Item = (&T, &'static str)> {
    let removed = before.difference(after).map(|item| (item, "removed"));
    removed.chain(after.difference(before).map(|item| (item, "added")))
}

fn thing_events(
    name: &str,
    before: Option<&DeviceRecord>,
    after: Option<&DeviceRecord>,
) -> Vec<Event> {
    let Some(record) = after.or(before) else {
        return Vec::new();
    };

    let thing_id = thing_id_of(name, record);
    let operation = match (before, after) {
        (_, None) => Some("deleted"),
        (Some(previous), _) if previous.listed == record.listed => {
            (previous.thing_version() != record.thing_version()).then_some("updated")
        },
        _ => Some("created"),
    };
    let thing_event = operation.map(|operation| Event {
        category: EventType::Thing,
        subject: format!("thing/{name}"),
        operation,
        details: json!({
            "thingId": thing_id,
            "thingName": name,
            "versionNumber": record.thing_version(),
            "thingTypeName": record.attributes.device_type,
            "attributes": record.attributes.thing_attributes().collect::<BTreeMap<_, _>>(),
        }),
    });

    let attributes = [before, after].map(|thing| thing.map(|thing| &thing.attributes));
    // A device type can be any text. Skip invalid names, which would change the topic's structure.
    let types = attributes.map(|attributes| {
        attributes
            .and_then(|attributes| Name::parse(attributes.device_type.as_ref()?).ok())
            .into_iter()
            .collect()
    });
    let types = diff_sets(&types).map(|(device_type, operation)| Event {
        category: EventType::ThingTypeAssociation,
        subject: format!("thingTypeAssociation/thing/{name}/thingType/{device_type}"),
        operation,
        details: json!({ "thingId": thing_id, "thingName": name, "thingTypeName": device_type }),
    });

    let groups = attributes
        .map(|attributes| attributes.map_or_default(|attributes| attributes.groups.clone()));
    let groups = diff_sets(&groups).map(|(group, operation)| Event {
        category: EventType::ThingGroupMembership,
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

    thing_event.into_iter().chain(types).chain(groups).collect()
}

fn type_event(name: &Name, resource: &Resource, operation: &'static str) -> Event {
    let spec = spec_fields(resource);
    let is_deprecated = DeviceType::from_resource(resource).is_deprecated;

    Event {
        category: EventType::ThingType,
        subject: format!("thingType/{name}"),
        operation,
        details: json!({
            "thingTypeId": resource_id(THING_TYPE, name),
            "thingTypeName": name,
            "isDeprecated": is_deprecated,
            "deprecationDate": is_deprecated.then(|| resource.changed_at.millis()),
            "searchableAttributes": spec_field(&spec, "searchable"),
            "description": spec_field(&spec, "description"),
        }),
    }
}

fn group_event(
    name: &Name,
    resource: &Resource,
    ancestors: &[Name],
    operation: &'static str,
) -> Event {
    let spec = spec_fields(resource);
    let ancestors_from_root = ancestors.iter().rev().map(|group| {
        json!({ "groupArn": arn(REGION, THING_GROUP, group.as_str()), "groupId": resource_id(THING_GROUP, group) })
    });

    Event {
        category: EventType::ThingGroup,
        subject: format!("thingGroup/{name}"),
        operation,
        details: json!({
            "thingGroupId": resource_id(THING_GROUP, name),
            "thingGroupName": name,
            "versionNumber": resource.revision,
            "parentGroupName": ancestors.first(),
            "parentGroupId": ancestors.first().map(|parent| resource_id(THING_GROUP, parent)),
            "description": spec_field(&spec, "description"),
            "rootToParentThingGroups": ancestors_from_root.collect::<Vec<_>>(),
            "attributes": spec_field(&spec, "attributes"),
            "dynamicGroupMappingId": null,
        }),
    }
}

fn hierarchy_event(child: &Name, parent: &Name, operation: &'static str) -> Event {
    Event {
        category: EventType::ThingGroupHierarchy,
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

impl Event {
    fn into_message(self, now: Timestamp) -> Message {
        let topic = format!("$aws/events/{}/{}", self.subject, self.operation);
        let common_fields = json!({
            "eventType": format!("{}_EVENT", self.category.as_str().to_uppercase()),
            "eventId": id(&format!("{topic} {} {}", now.millis(), self.details)),
            "timestamp": now.millis(),
            "operation": self.operation.to_uppercase(),
            "accountId": ACCOUNT,
        });
        let payload = merge_objects(common_fields, self.details)
            .to_string()
            .into();
        Message::from_cluster(topic, payload, Qos::AtLeastOnce, now)
    }
}

pub(super) async fn publish(devices: &DeviceService, message: Message) {
    let topic = message.topic.clone();
    if let Err(error) = devices.clients.publish(message).await {
        tracing::warn!(%error, topic, "a registry event did not reach all subscribers");
    }
}
