//! Groups, types, and what they mean for devices.

use super::*;
use crate::{
    access::{AccessScope, Area, Permissions, Verb as Right},
    device::{Attributes, DeviceRecord, Kind as Client},
    query::{Query, QueryableDevice},
};

fn spec_with_parent(parent: &str) -> String {
    format!(r#"{{"parent":"{parent}"}}"#)
}

#[test]
fn groups_nest_without_cycles() {
    let mut world = Fixture::default();
    // The parent may be missing, because files are applied in any order.
    world
        .put(Kind::Group, "floor", &spec_with_parent("building"))
        .unwrap();
    world
        .put(Kind::Group, "room", &spec_with_parent("floor"))
        .unwrap();
    world.put(Kind::Group, "building", "{}").unwrap();
    let catalog = &world.catalog;
    assert_eq!(
        catalog.group_ancestors(&name("room")),
        [name("floor"), name("building")]
    );
    assert_eq!(
        catalog.group_descendants(&name("building"), false),
        [name("floor")]
    );
    let all = [name("floor"), name("room")];
    assert_eq!(catalog.group_descendants(&name("building"), true), all);
    for parent in ["building", "room", "floor"] {
        let (pointer, detail) =
            fault(world.put(Kind::Group, "building", &spec_with_parent(parent)));
        assert_eq!(pointer, "/spec/parent");
        assert!(detail.contains("own ancestor"), "{detail}");
    }
    for level in 3..7 {
        let parent = if level == 3 {
            "room".to_owned()
        } else {
            (level - 1).to_string()
        };
        let group = level.to_string();
        world
            .put(Kind::Group, &group, &spec_with_parent(&parent))
            .unwrap();
    }
    let (_, detail) = fault(world.put(Kind::Group, "7", &spec_with_parent("6")));
    assert!(detail.contains("7 levels"), "{detail}");
}

#[test]
fn group_and_type_specs_are_validated() {
    let mut world = Fixture::default();
    for (kind, spec, pointer) in [
        (Kind::Group, r#"{"parent":"a","query":"*"}"#, "/spec/parent"),
        (Kind::Group, r#"{"query":"sit:a"}"#, "/spec/query"),
        (Kind::Group, r#"{"tags":{"a*b":"c"}}"#, "/spec/tags"),
        (Kind::Group, r#"{"attributes":["a"]}"#, "/spec/attributes"),
        (Kind::Type, r#"{"deprecated":"yes"}"#, "/spec/deprecated"),
        (
            Kind::Type,
            r#"{"searchable":["a","b","c","d"]}"#,
            "/spec/searchable",
        ),
        (Kind::Type, r#"{"parent":"a"}"#, "/spec/parent"),
    ] {
        assert_eq!(fault(world.put(kind, "x", spec)).0, pointer, "{spec}");
    }
    let group = r#"{"attributes":{"a":"1"},"description":"d","tags":{"t":""}}"#;
    world.put(Kind::Group, "x", group).unwrap();
    world
        .put(Kind::Type, "x", r#"{"searchable":["model"]}"#)
        .unwrap();
}

#[test]
fn a_hundred_groups_may_have_a_query() {
    let mut world = Fixture::default();
    for number in 0..100 {
        let group = number.to_string();
        world
            .put(Kind::Group, &group, r#"{"query":"site:hq"}"#)
            .unwrap();
    }
    let refused = world.put(Kind::Group, "x", r#"{"query":"site:hq"}"#);
    assert!(matches!(refused, Err(ChangeError::Full { max: 100, .. })));
    world
        .put(Kind::Group, "7", r#"{"query":"site:lab"}"#)
        .unwrap();
    world
        .put(Kind::Group, "x", r#"{"tags":{"query":"none"}}"#)
        .unwrap();
}

fn attributes_from(patch: &str) -> Attributes {
    let patch = bytes::Bytes::copy_from_slice(patch.as_bytes());
    Attributes::default().patched(&patch).unwrap()
}

#[test]
fn deprecated_types_and_dynamic_groups_reject_new_assignments() {
    let mut world = Fixture::default();
    world
        .put(Kind::Type, "old", r#"{"deprecated":true}"#)
        .unwrap();
    world.put(Kind::Type, "new", "{}").unwrap();
    world
        .put(Kind::Group, "cams", r#"{"query":"type:cam*"}"#)
        .unwrap();
    world.put(Kind::Group, "hall", "{}").unwrap();
    let check_change = |current: &str, next: &str| {
        let result = world
            .catalog
            .check_attribute_change(&attributes_from(current), &attributes_from(next));
        result.map_err(|error| error.pointer)
    };
    assert_eq!(
        check_change("{}", r#"{"type":"new","groups":["hall","free"]}"#),
        Ok(())
    );
    assert_eq!(check_change("{}", r#"{"type":"any word"}"#), Ok(()));
    let existing = r#"{"type":"old","groups":["cams"]}"#;
    assert_eq!(check_change(existing, existing), Ok(()));
    assert_eq!(
        check_change("{}", r#"{"type":"old"}"#),
        Err("/type".to_owned())
    );
    let result = check_change(r#"{"type":"old"}"#, existing);
    assert_eq!(result, Err("/groups".to_owned()));
}

#[test]
fn a_scope_on_a_dynamic_group_follows_its_query() {
    let mut world = Fixture::default();
    world
        .put(Kind::Group, "cams", r#"{"query":"type:cam*"}"#)
        .unwrap();
    let role =
        r#"{"devices":"NOT group:(cams OR hall)","rights":[{"kinds":["devices"],"verbs":["*"]}]}"#;
    world.put(Kind::Role, "others", role).unwrap();

    let mut record = DeviceRecord::new(Client::Device, NOW);
    let mut is_in_scope = |world: &Fixture, attributes: &str| {
        record.attributes = attributes_from(attributes);
        let permissions = Permissions::from_roles(&world.catalog, &[name("others")]);
        let device = QueryableDevice {
            id: "x",
            record: &record,
            flapping: false,
        };
        let AccessScope::Devices(devices) = permissions.scope(Area::Devices, Right::Write) else {
            panic!("expected a device scope");
        };
        devices.matches(&device)
    };

    assert!(is_in_scope(&world, r#"{"type":"lamp"}"#));
    assert!(!is_in_scope(&world, r#"{"type":"camera"}"#));
    assert!(!is_in_scope(&world, r#"{"groups":["hall"]}"#));
    world
        .put(Kind::Group, "cams", r#"{"query":"type:lamp"}"#)
        .unwrap();
    assert!(is_in_scope(&world, r#"{"type":"camera"}"#));

    let query = Query::parse("group:cams").unwrap();
    let expanded = world.catalog.expand_query(&query).unwrap();
    assert!(expanded.as_str().contains("type:lamp"), "{expanded}");
}

#[test]
fn a_moved_or_deleted_group_is_no_longer_below_its_old_parent() {
    let mut world = Fixture::default();
    for (group, parent) in [("floor", "east"), ("a-room", "floor"), ("hall", "east-2")] {
        world
            .put(Kind::Group, group, &spec_with_parent(parent))
            .unwrap();
    }
    world
        .put(Kind::Group, "floor", &spec_with_parent("west"))
        .unwrap();
    assert!(
        world
            .catalog
            .group_descendants(&name("east"), true)
            .is_empty()
    );
    let moved = world.catalog.group_descendants(&name("west"), true);
    assert_eq!(moved, [name("a-room"), name("floor")]);
    let delete = change(Kind::Group, "a-room", Verb::Delete);
    world.decide(&delete).unwrap();
    assert_eq!(
        world.catalog.group_descendants(&name("west"), true),
        [name("floor")]
    );
}
