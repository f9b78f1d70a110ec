//! Groups, types, and what they mean for devices.

use super::*;
use crate::{
    access::{Area, Reach, Rights, Verb as Right},
    device::{Attributes, DeviceRecord, Kind as Client},
    query::{Known, Query},
};

fn below(parent: &str) -> String {
    format!(r#"{{"parent":"{parent}"}}"#)
}

#[test]
fn groups_stand_below_each_other_and_never_below_themselves() {
    let mut world = World::default();
    // A parent need not be there, as files are applied in any order.
    world.put(Kind::Group, "floor", &below("building")).unwrap();
    world.put(Kind::Group, "room", &below("floor")).unwrap();
    world.put(Kind::Group, "building", "{}").unwrap();
    let catalog = &world.catalog;
    assert_eq!(
        catalog.above(&name("room")),
        [name("floor"), name("building")]
    );
    assert_eq!(catalog.below(&name("building"), false), [name("floor")]);
    let all = [name("floor"), name("room")];
    assert_eq!(catalog.below(&name("building"), true), all);
    for parent in ["building", "room", "floor"] {
        let (pointer, detail) = fault(world.put(Kind::Group, "building", &below(parent)));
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
        world.put(Kind::Group, &group, &below(&parent)).unwrap();
    }
    let (_, detail) = fault(world.put(Kind::Group, "7", &below("6")));
    assert!(detail.contains("7 levels"), "{detail}");
}

#[test]
fn what_a_group_and_a_type_say_is_checked() {
    let mut world = World::default();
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
    let mut world = World::default();
    for number in 0..100 {
        let group = number.to_string();
        world
            .put(Kind::Group, &group, r#"{"query":"site:hq"}"#)
            .unwrap();
    }
    let refused = world.put(Kind::Group, "x", r#"{"query":"site:hq"}"#);
    assert!(matches!(refused, Err(Rejected::Full { max: 100, .. })));
    world
        .put(Kind::Group, "7", r#"{"query":"site:lab"}"#)
        .unwrap();
    world
        .put(Kind::Group, "x", r#"{"tags":{"query":"none"}}"#)
        .unwrap();
}

fn said(patch: &str) -> Attributes {
    let patch = bytes::Bytes::copy_from_slice(patch.as_bytes());
    Attributes::default().patched(&patch).unwrap()
}

#[test]
fn a_deprecated_type_and_a_group_with_a_query_take_nobody_new() {
    let mut world = World::default();
    world
        .put(Kind::Type, "old", r#"{"deprecated":true}"#)
        .unwrap();
    world.put(Kind::Type, "new", "{}").unwrap();
    world
        .put(Kind::Group, "cams", r#"{"query":"type:cam*"}"#)
        .unwrap();
    world.put(Kind::Group, "hall", "{}").unwrap();
    let admits = |now: &str, next: &str| {
        let verdict = world.catalog.admits(&said(now), &said(next));
        verdict.map_err(|fault| fault.pointer)
    };
    assert_eq!(
        admits("{}", r#"{"type":"new","groups":["hall","free"]}"#),
        Ok(())
    );
    assert_eq!(admits("{}", r#"{"type":"any word"}"#), Ok(()));
    let kept = r#"{"type":"old","groups":["cams"]}"#;
    assert_eq!(admits(kept, kept), Ok(()));
    assert_eq!(admits("{}", r#"{"type":"old"}"#), Err("/type".to_owned()));
    let put = admits(r#"{"type":"old"}"#, kept);
    assert_eq!(put, Err("/groups".to_owned()));
}

#[test]
fn a_right_for_a_group_follows_its_query() {
    let mut world = World::default();
    world
        .put(Kind::Group, "cams", r#"{"query":"type:cam*"}"#)
        .unwrap();
    let role =
        r#"{"devices":"NOT group:(cams OR hall)","rights":[{"kinds":["devices"],"verbs":["*"]}]}"#;
    world.put(Kind::Role, "others", role).unwrap();
    let mut record = DeviceRecord::new(Client::Device, NOW);
    let mut reaches = |world: &World, attributes: &str| {
        record.attributes = said(attributes);
        let rights = Rights::of_roles(&world.catalog, &[name("others")]);
        let device = Known {
            id: "x",
            record: &record,
            flapping: false,
        };
        let Reach::Devices(devices) = rights.reach(Area::Devices, Right::Write) else {
            panic!("the right is for some devices");
        };
        devices.matches(&device)
    };
    assert!(reaches(&world, r#"{"type":"lamp"}"#));
    assert!(!reaches(&world, r#"{"type":"camera"}"#));
    assert!(!reaches(&world, r#"{"groups":["hall"]}"#));
    world
        .put(Kind::Group, "cams", r#"{"query":"type:lamp"}"#)
        .unwrap();
    assert!(reaches(&world, r#"{"type":"camera"}"#));
    let query = Query::parse("group:cams").unwrap();
    let asked = world.catalog.asked(&query).unwrap();
    assert!(asked.as_str().contains("type:lamp"), "{asked}");
}

#[test]
fn a_moved_or_deleted_group_is_no_longer_below_its_old_parent() {
    let mut world = World::default();
    for (group, parent) in [("floor", "east"), ("a-room", "floor"), ("hall", "east-2")] {
        world.put(Kind::Group, group, &below(parent)).unwrap();
    }
    world.put(Kind::Group, "floor", &below("west")).unwrap();
    assert!(world.catalog.below(&name("east"), true).is_empty());
    let moved = world.catalog.below(&name("west"), true);
    assert_eq!(moved, [name("a-room"), name("floor")]);
    let delete = change(Kind::Group, "a-room", Verb::Delete);
    world.decide(&delete).unwrap();
    assert_eq!(world.catalog.below(&name("west"), true), [name("floor")]);
}
