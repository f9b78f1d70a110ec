//! What a change of the catalog hands out. Nobody gives what they do not have: whoever may make users or tokens, and no more,
//! could otherwise make themselves an administrator.

use super::{
    Area, Rights,
    Verb::{Read, Write},
};
use crate::{
    catalog::{Catalog, Change, Kind, Name, Verb, members, merged},
    json::{Json, Members},
};

impl Rights {
    /// The rights that somebody comes to have, to have the keys of, or to lose by a change: those of the resource before and
    /// after it.
    pub fn granted_by(catalog: &Catalog, change: &Change) -> Self {
        let stored = catalog.get(change.kind, &change.name);
        let before = stored.map(|stored| stored.members()).unwrap_or_default();
        // What is no object is refused later.
        let said = |spec: &str| members(spec).unwrap_or_default();
        let after = match &change.verb {
            Verb::Create(spec) | Verb::Replace(spec) | Verb::Found(spec) => said(spec),
            Verb::Merge(patch) => merged(&before, &said(patch)),
            // Whoever takes somebody's keys away has to be able to give them.
            Verb::Delete | Verb::Revise(_) | Verb::Steer(_) | Verb::Mirror(_) => Members::default(),
        };
        let given = |spec| given(catalog, change.kind, spec);
        given(&before).and(given(&after))
    }
}

fn given(catalog: &Catalog, kind: Kind, spec: &Members) -> Rights {
    match kind {
        Kind::Role => Rights::of_spec(catalog, spec),
        Kind::User => Rights::of_roles(catalog, &roles(spec)),
        Kind::Token => {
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
        },
        Kind::Sink => used_by_sink(spec),
        Kind::Rollout => used_by_rollout(spec),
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
        // Giving policies to its devices is the same as giving them to their certificates.
        Kind::Group if spec.get("policies").is_some() => {
            Rights::that(|area, verb| (area, verb) == (Area::Certificates, Write))
        },
        Kind::Site
        | Kind::Silence
        | Kind::Command
        | Kind::Group
        | Kind::Policy
        | Kind::Session
        | Kind::Setting
        | Kind::Authority
        | Kind::Template
        | Kind::Type
        | Kind::Configuration => Rights::none(),
    }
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
    let roles = spec.get("roles").map_or(&[][..], Json::one_or_more);
    let names = roles.iter().filter_map(Json::text);
    names.filter_map(|name| Name::parse(name).ok()).collect()
}
