//! Properties that bear the names of the laws.

use proptest::prelude::*;

use super::*;
use crate::{
    ids,
    json::{self, Json, Members, Number},
    json::{difference, escape_token},
    shadow::{self, Object, Patch},
};

const KEYS: [&str; 5] = ["a", "b", "c", "a/b", "~"];

fn scalar() -> impl Strategy<Value = Json> {
    prop_oneof![
        any::<bool>().prop_map(Json::Bool),
        (0_u64..4).prop_map(|number| Json::Number(Number::Plain(number.into()))),
        "[a-c\"]{0,2}".prop_map(|text| Json::Text(text.into())),
        prop::collection::vec(any::<bool>().prop_map(Json::Bool), 0..3).prop_map(Json::Array),
    ]
}

fn object(leaf: impl Strategy<Value = Json> + 'static) -> impl Strategy<Value = Members> {
    let members = |value: BoxedStrategy<Json>| {
        prop::collection::btree_map(prop::sample::select(&KEYS[..]), value, 0..4).prop_map(
            |members| {
                let members = members.into_iter();
                members
                    .map(|(key, value)| (key.into(), value))
                    .collect::<Members>()
            },
        )
    };
    let tree = leaf.prop_recursive(3, 16, 4, move |inner| members(inner).prop_map(Json::Object));
    members(tree.boxed())
}

/// What a layer says: nulls take away.
fn body() -> impl Strategy<Value = Members> {
    object(prop_oneof![4 => scalar(), 1 => Just(Json::Null)])
}

fn origins(count: usize) -> Vec<Origin> {
    let name = |number| ids::Name::parse(&format!("c{number}")).expect("a name");
    let version: Version = "v1.0".parse().expect("a version");
    (0..count)
        .map(|number| Origin::Configuration(name(number), version))
        .collect()
}

/// The places of values without members, as pointers.
fn leaves(members: &Members, at: &str, found: &mut Vec<(String, Json)>) {
    for (name, value) in members.iter() {
        let at = format!("{at}/{}", escape_token(name));
        if let Json::Object(inner) = value
            && !inner.is_empty()
        {
            leaves(inner, &at, found);
        } else {
            found.push((at, value.clone()));
        }
    }
}

fn section(members: &Members) -> Object {
    shadow::merge(None, Patch::check(members, 20).expect("a patch"), 1)
}

fn state(section: &Object) -> Members {
    let mut text = String::new();
    section.write_state(&mut text);
    json::members(&text).expect("an object")
}

fn wanted(body: Members, minor: u64) -> Wanted {
    Wanted {
        version: Version::from_number(1_000_000 + minor).expect("a version"),
        body,
        origins: std::collections::BTreeMap::new(),
        issued: None,
    }
}

/// The shadow after what a device is told, and the label it was given.
fn told(held: &Held, wanted: &Wanted) -> Option<(Held, Label)> {
    let Step::Tell(label, request) = step(held, wanted) else {
        return None;
    };
    let request = json::members(std::str::from_utf8(&request).expect("text")).expect("JSON");
    let state_patch = request.get("state").and_then(Json::members).expect("state");
    let patch = state_patch.get("desired").and_then(Json::members);
    let patch = Patch::check(patch.expect("desired"), 20).expect("a patch");
    let next = Held {
        desired: state(&shadow::merge(Some(&section(&held.desired)), patch, 2)),
        version: Some(held.version.unwrap_or_default() + 1),
        ..held.clone()
    };
    Some((next, label))
}

proptest! {
    #[test]
    fn the_members_are_those_of_the_merges_one_after_the_other(
        bodies in prop::collection::vec(body(), 0..5),
    ) {
        let origins = origins(bodies.len());
        let layers = origins.iter().zip(&bodies).map(|(origin, body)| Layer { origin, body });
        let merged = merge(layers);
        let one_by_one = bodies
            .iter()
            .fold(Members::default(), |all, body| json::merged(&all, body));
        prop_assert_eq!(merged.members, one_by_one);
    }

    #[test]
    fn each_value_has_one_origin_whose_layer_says_it(
        bodies in prop::collection::vec(body(), 0..5),
    ) {
        let all = origins(bodies.len());
        let layers = all.iter().zip(&bodies).map(|(origin, body)| Layer { origin, body });
        let Merged { members, origins } = merge(layers);
        let mut values = Vec::new();
        leaves(&members, "", &mut values);
        values.sort_by(|(one, _), (other, _)| one.cmp(other));
        let places: Vec<_> = values.iter().map(|(place, _)| place.clone()).collect();
        prop_assert_eq!(places, origins.keys().cloned().collect::<Vec<_>>());
        for (place, value) in values {
            if matches!(value, Json::Object(_)) {
                // It may be what another layer left of it.
                continue;
            }
            let origin = origins.get(&place).expect("an origin");
            let (_, body) = all.iter().zip(&bodies).find(|(one, _)| *one == origin).expect("a layer");
            let mut said = Vec::new();
            leaves(body, "", &mut said);
            prop_assert!(said.contains(&(place, value)));
        }
    }

    #[test]
    fn the_patch_makes_it_so(old in object(scalar()), new in object(scalar())) {
        let patch = difference(&old, &new);
        prop_assert_eq!(&json::merged(&old, &patch), &new);
        let patch = Patch::check(&patch, 20).expect("a patch");
        prop_assert_eq!(state(&shadow::merge(Some(&section(&old)), patch, 2)), new);
    }

    #[test]
    fn what_was_told_is_not_told_again(
        old in object(scalar()),
        new in object(scalar()),
        minor in 0_u64..3,
    ) {
        let before = told(&Held::default(), &wanted(old, 1)).expect("a first time").0;
        let wanted = wanted(new, minor);
        let after = told(&before, &wanted).map_or(before, |(after, _)| after);
        prop_assert_eq!(step(&after, &wanted), Step::Nothing);
        prop_assert_eq!(after.label().map(|label| label.version), Some(wanted.version));
        prop_assert_eq!(after.body(), wanted.body);
    }

    #[test]
    fn another_content_never_has_the_label_of_the_one_before(
        bodies in prop::collection::vec((object(scalar()), 0_u64..2), 1..6),
    ) {
        let mut held = Held::default();
        for (body, minor) in bodies {
            let before = held.clone();
            if let Some((after, label)) = told(&held, &wanted(body, minor)) {
                prop_assert_ne!(before.label(), Some(label));
                held = after;
            }
        }
    }
}
