//! The permissions that a change of the catalog grants.

use crate::{
    access::{
        Area, Rights,
        Verb::{Read, Write},
    },
    catalog::{Change, Verb},
    groups::Group,
    ids::Name,
    json::{Json, Members, members, merged},
    policy::{Holder, Revise, Versions},
    provisioning::TemplateSpec as Template,
    resource::{Catalog, Kind, Resource},
    time::Timestamp,
};

impl Rights {
    /// The permissions that a change grants or withdraws: those of the resource before and after it.
    pub fn granted_by(catalog: &Catalog, change: &Change) -> Self {
        let (before, after) = specs(catalog, change);
        let given = |spec| given(catalog, change.kind, spec);
        let rights = given(&before).and(given(&after));
        let mut removed = Vec::new();
        if change.kind == Kind::Policy {
            removed.push(change.name.clone());
        } else if matches!(change.kind, Kind::Group | Kind::Role) {
            let kept = policies_in(catalog, &after);
            removed = policies_in(catalog, &before);
            removed.retain(|policy| !kept.contains(policy));
        }
        rights.and(Self::of_removed(catalog, &removed))
    }
}

/// The policies that the spec of a group or a role names or inherits.
fn policies_in(catalog: &Catalog, spec: &Members) -> Vec<Name> {
    let mut policies = [names(spec, "policies"), names(spec, "policy")].concat();
    for parent in names(spec, "parent") {
        policies.extend(catalog.policies_of_group(&parent));
    }
    policies
}

/// A rollout that replaces the groups of its devices can take them out of any group.
fn by_regrouping(catalog: &Catalog, rollout: &Members) -> Rights {
    let Some(edit) = edit(rollout).filter(|edit| edit.get("groups").is_some()) else {
        return Rights::none();
    };
    let groups = catalog.list(Kind::Group, None);
    let left: Vec<_> = groups
        .flat_map(|(_, group)| Group::of(group).policies)
        .collect();
    by_groups(catalog, &names(edit, "groups"), Vec::new()).and(Rights::of_removed(catalog, &left))
}

/// The spec before and after a change. A malformed spec counts as empty, because the catalog rejects it.
fn specs(catalog: &Catalog, change: &Change) -> (Members, Members) {
    let stored = catalog.get(change.kind, &change.name);
    let before = stored.map(|stored| stored.members()).unwrap_or_default();
    let parsed = |spec: &str| members(spec).unwrap_or_default();
    let after = match &change.verb {
        Verb::Create(spec)
        | Verb::Replace(spec)
        | Verb::Found(spec)
        | Verb::Revise(Revise::Add { document: spec, .. }) => parsed(spec),
        Verb::Merge(patch) => merged(&before, &parsed(patch)),
        Verb::Revise(Revise::Choose(number)) => stored
            .and_then(|policy| Versions::of(policy).all.remove(number))
            .map(|version| version.document)
            .unwrap_or_default(),
        Verb::Delete | Verb::Revise(_) | Verb::Steer(_) | Verb::Mirror(_) => Members::default(),
    };
    (before, after)
}

/// Whether a change can alter which devices match a device scope.
pub(crate) fn moves_devices(catalog: &Catalog, change: &Change) -> bool {
    let (before, after) = specs(catalog, change);
    change.kind == Kind::Group && before.get("query") != after.get("query")
        || change.kind == Kind::Rollout && edit(&after).is_some()
}

/// The patch that a rollout applies to device records.
fn edit(rollout: &Members) -> Option<&Members> {
    rollout.get("action")?.members()?.get("edit")?.members()
}

fn by_token(catalog: &Catalog, spec: &Members) -> Rights {
    let owner = spec.get("user").and_then(Json::text);
    let owner = owner.and_then(|name| Name::parse(name).ok());
    let owner = owner.and_then(|name| catalog.get(Kind::User, &name));
    let rights = owner.map(|owner| Rights::of_roles(catalog, &roles(&owner.members())));
    let rights = rights.unwrap_or_default();
    let scope = roles(spec);
    let rights = if scope.is_empty() {
        rights
    } else {
        rights.only(Rights::of_roles(catalog, &scope))
    };
    let devices = spec.get("devices").and_then(Json::text);
    match devices.map(|devices| catalog.selector(devices)) {
        Some(Ok(devices)) => rights.among(&devices),
        Some(Err(_)) | None => rights,
    }
}

fn given(catalog: &Catalog, kind: Kind, spec: &Members) -> Rights {
    match kind {
        Kind::Role => Rights::of_spec(catalog, spec).and(by_mqtt_role(catalog, spec)),
        Kind::User => {
            let roles = roles(spec);
            let stored = roles
                .iter()
                .filter_map(|role| catalog.get(Kind::Role, role));
            let by_mqtt = stored.map(|role| by_mqtt_role(catalog, &role.members()));
            by_mqtt.fold(Rights::of_roles(catalog, &roles), Rights::and)
        },
        Kind::Token => by_token(catalog, spec),
        Kind::Sink => used_by_sink(spec),
        Kind::Rollout => used_by_rollout(spec).and(by_regrouping(catalog, spec)),
        Kind::Channel => used_by_channel(),
        // Its alerts count and name any devices.
        Kind::AlertRule => Rights::that(|area, verb| area == Area::Devices && verb == Read),
        // A stream reads any topic, and writes the values of any device.
        Kind::Stream => Rights::that(|area, verb| {
            matches!(
                (area, verb),
                (Area::Clients | Area::Shadows, Read) | (Area::Devices, Write)
            )
        }),
        Kind::Profile => used_by_profile(),
        Kind::Group => by_groups(catalog, &names(spec, "parent"), names(spec, "policies")),
        Kind::Policy => {
            let spec = Json::Object(spec.clone()).to_text();
            Rights::of_document(&Kind::Policy.shown(&spec), Holder::Device(None))
        },
        Kind::Template => {
            let resource = Resource {
                spec: Json::Object(spec.clone()).to_text(),
                revision: 0,
                changed_at: Timestamp::default(),
                changed_by: String::new(),
            };
            let template = Template::of(&resource);
            template.map_or_else(Rights::none, |template| by_template(catalog, &template))
        },
        // The holder of a CA's key can sign a certificate for any device.
        Kind::Authority => Rights::of_fleet(),
        Kind::Site
        | Kind::Silence
        | Kind::Command
        | Kind::Session
        | Kind::Setting
        | Kind::Type
        | Kind::Configuration => Rights::none(),
    }
}

/// The users of a role can connect over MQTT with its policy.
fn by_mqtt_role(catalog: &Catalog, role: &Members) -> Rights {
    Rights::of_policies(catalog, &names(role, "policy"), Holder::Any)
}

/// Group policies are equivalent to policies on the certificates of the group's devices.
fn by_groups(catalog: &Catalog, groups: &[Name], mut policies: Vec<Name>) -> Rights {
    policies.extend(
        groups
            .iter()
            .flat_map(|group| catalog.policies_of_group(group)),
    );
    let attaches = Rights::that(|area, verb| {
        !policies.is_empty() && (area, verb) == (Area::Certificates, Write)
    });
    attaches.and(Rights::of_policies(
        catalog,
        &policies,
        Holder::Device(None),
    ))
}

/// The permissions that devices can get from a provisioning template.
pub(crate) fn by_template(catalog: &Catalog, template: &Template) -> Rights {
    let document = &template.document;
    // Parameters can choose these, so they cannot be checked in advance.
    if document.has_variable_policies() || document.has_groups() && catalog.has_group_policies() {
        return Rights::of_fleet();
    }
    let policies: Vec<_> = document
        .policies()
        .chain(template.policies.clone())
        .collect();
    Rights::of_policies(catalog, &policies, Holder::Device(None))
}

/// A profile reads any topic, writes the values and shadows of any device, and gives rights to certificates.
fn used_by_profile() -> Rights {
    Rights::that(|area, verb| {
        matches!(
            (area, verb),
            (Area::Clients | Area::Shadows, Read)
                | (Area::Devices | Area::Shadows | Area::Certificates, Write)
        )
    })
}

/// A rollout does to devices what its author could do to each. A webhook has a node call any address, its own among them.
fn used_by_rollout(spec: &Members) -> Rights {
    let member = |of: Option<&Json>, name: &str| of?.members()?.get(name).cloned();
    let stages = spec.get("stages").map_or(&[][..], Json::one_or_more);
    let mut gates = stages.iter().map(|stage| member(Some(stage), "gate"));
    let calls = gates.any(|gate| member(gate.as_ref(), "webhook").is_some());
    let changed = match member(spec.get("action"), "shadow") {
        Some(_) => Some(Area::Shadows),
        None => spec.get("action").map(|_| Area::Devices),
    };
    Rights::that(|area, verb| {
        verb == Write && (Some(area) == changed || calls && area == Area::Cluster)
    })
}

/// A sink shows whatever is published to whoever has its server, and a bridge lets them publish.
fn used_by_sink(spec: &Members) -> Rights {
    let publishes = spec.get("in").is_some();
    Rights::that(|area, verb| {
        [Area::Devices, Area::Shadows, Area::Clients].contains(&area)
            && (verb == Read || publishes && verb == Write)
    })
}

/// A channel has a node call any address or publish, and shows all alerts there.
fn used_by_channel() -> Rights {
    Rights::that(|area, verb| {
        [(Area::Cluster, Write), (Area::Alerts, Read)].contains(&(area, verb))
    })
}

fn roles(spec: &Members) -> Vec<Name> {
    names(spec, "roles")
}

/// The valid names in a field that holds one name or a list.
fn names(spec: &Members, field: &str) -> Vec<Name> {
    let names = spec.get(field).map_or(&[][..], Json::one_or_more);
    let names = names.iter().filter_map(Json::text);
    names.filter_map(|name| Name::parse(name).ok()).collect()
}
