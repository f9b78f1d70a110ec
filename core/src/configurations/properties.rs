//! Property tests for the module's invariants.

use proptest::prelude::*;

use super::*;
use crate::{
    ids,
    json::{self, Json, JsonObject, Number},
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

fn object(leaf: impl Strategy<Value = Json> + 'static) -> impl Strategy<Value = JsonObject> {
    let object_strategy = |value: BoxedStrategy<Json>| {
        prop::collection::btree_map(prop::sample::select(&KEYS[..]), value, 0..4).prop_map(
            |fields| {
                let fields = fields.into_iter();
                fields
                    .map(|(key, value)| (key.into(), value))
                    .collect::<JsonObject>()
            },
        )
    };
    let tree = leaf.prop_recursive(3, 16, 4, move |inner| {
        object_strategy(inner).prop_map(Json::Object)
    });
    object_strategy(tree.boxed())
}

/// Generates a layer. Nulls remove fields.
fn body() -> impl Strategy<Value = JsonObject> {
    object(prop_oneof![4 => scalar(), 1 => Just(Json::Null)])
}

fn origins(count: usize) -> Vec<Origin> {
    let name = |number| ids::Name::parse(&format!("c{number}")).expect("a name");
    let version: Version = "v1.0".parse().expect("a version");
    (0..count)
        .map(|number| Origin::Configuration(name(number), version))
        .collect()
}

/// Collects the leaf values with their JSON pointers.
fn collect_leaves(fields: &JsonObject, pointer: &str, out: &mut Vec<(String, Json)>) {
    for (name, value) in fields.iter() {
        let pointer = format!("{pointer}/{}", escape_token(name));
        if let Json::Object(inner) = value
            && !inner.is_empty()
        {
            collect_leaves(inner, &pointer, out);
        } else {
            out.push((pointer, value.clone()));
        }
    }
}

fn section(fields: &JsonObject) -> Object {
    shadow::merge(None, Patch::check(fields, 20).expect("a patch"), 1)
}

fn state(section: &Object) -> JsonObject {
    let mut text = String::new();
    section.write_state(&mut text);
    json::members(&text).expect("an object")
}

fn effective_config(body: JsonObject, minor: u64) -> EffectiveConfig {
    EffectiveConfig {
        version: Version::from_number(1_000_000 + minor).expect("a version"),
        body,
        origins: std::collections::BTreeMap::new(),
        issued_hash: None,
    }
}

/// Applies the planned update, and returns the new shadow and its label.
fn apply_update(current: &ConfigShadow, config: &EffectiveConfig) -> Option<(ConfigShadow, Label)> {
    let ConfigAction::Update(label, request) = plan_shadow_update(current, config) else {
        return None;
    };

    let request = json::members(std::str::from_utf8(&request).expect("text")).expect("JSON");
    let state_patch = request
        .get("state")
        .and_then(Json::as_object)
        .expect("state");
    let patch = state_patch.get("desired").and_then(Json::as_object);
    let patch = Patch::check(patch.expect("desired"), 20).expect("a patch");

    let next = ConfigShadow {
        desired: state(&shadow::merge(Some(&section(&current.desired)), patch, 2)),
        version: Some(current.version.unwrap_or_default() + 1),
        ..current.clone()
    };
    Some((next, label))
}

proptest! {
    #[test]
    fn merging_equals_applying_the_patches_in_order(
        bodies in prop::collection::vec(body(), 0..5),
    ) {
        let origins = origins(bodies.len());
        let layers = origins.iter().zip(&bodies).map(|(origin, body)| Layer { origin, body });
        let merged = merge(layers);
        let one_by_one = bodies
            .iter()
            .fold(JsonObject::default(), |all, body| json::apply_merge_patch(&all, body));
        prop_assert_eq!(merged.fields, one_by_one);
    }

    #[test]
    fn each_value_comes_from_its_recorded_origin(
        bodies in prop::collection::vec(body(), 0..5),
    ) {
        let all = origins(bodies.len());
        let layers = all.iter().zip(&bodies).map(|(origin, body)| Layer { origin, body });
        let Merged { fields: members, origins } = merge(layers);
        let mut values = Vec::new();
        collect_leaves(&members, "", &mut values);
        values.sort_by(|(one, _), (other, _)| one.cmp(other));
        let places: Vec<_> = values.iter().map(|(place, _)| place.clone()).collect();
        prop_assert_eq!(places, origins.keys().cloned().collect::<Vec<_>>());
        for (place, value) in values {
            if matches!(value, Json::Object(_)) {
                // An empty object may result from another layer's removals.
                continue;
            }
            let origin = origins.get(&place).expect("an origin");
            let (_, body) = all.iter().zip(&bodies).find(|(one, _)| *one == origin).expect("a layer");
            let mut body_leaves = Vec::new();
            collect_leaves(body, "", &mut body_leaves);
            prop_assert!(body_leaves.contains(&(place, value)));
        }
    }

    #[test]
    fn applying_the_diff_yields_the_new_object(old in object(scalar()), new in object(scalar())) {
        let patch = difference(&old, &new);
        prop_assert_eq!(&json::apply_merge_patch(&old, &patch), &new);
        let patch = Patch::check(&patch, 20).expect("a patch");
        prop_assert_eq!(state(&shadow::merge(Some(&section(&old)), patch, 2)), new);
    }

    #[test]
    fn an_update_is_never_repeated(
        old in object(scalar()),
        new in object(scalar()),
        minor in 0_u64..3,
    ) {
        let before = apply_update(&ConfigShadow::default(), &effective_config(old, 1)).expect("a first time").0;
        let wanted = effective_config(new, minor);
        let after = apply_update(&before, &wanted).map_or(before, |(after, _)| after);
        prop_assert_eq!(plan_shadow_update(&after, &wanted), ConfigAction::UpToDate);
        prop_assert_eq!(after.label().map(|label| label.version), Some(wanted.version));
        prop_assert_eq!(after.body(), wanted.body);
    }

    #[test]
    fn changed_content_gets_a_different_label(
        bodies in prop::collection::vec((object(scalar()), 0_u64..2), 1..6),
    ) {
        let mut held = ConfigShadow::default();
        for (body, minor) in bodies {
            let before = held.clone();
            if let Some((after, label)) = apply_update(&held, &effective_config(body, minor)) {
                prop_assert_ne!(before.label(), Some(label));
                held = after;
            }
        }
    }
}
