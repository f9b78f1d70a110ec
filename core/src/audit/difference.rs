//! What a change changed: the members of two JSON objects that differ, small enough to be kept.

use std::sync::Arc;

use super::entry::PART_BYTES_MAX;
use crate::json::{Json, Members, write_value};

/// Stands where something was left out.
const CUT: &str = "…";
/// Characters of a text that is shortened.
const TEXT_SHOWN: usize = 64;
/// How deep a difference is shown that is too long as it is, one try after the other.
const DEPTHS: [usize; 4] = [8, 4, 2, 1];

/// Members that differ, as they were and as they are. A member that is in one of them only was added or removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Difference {
    /// JSON of at most [`PART_BYTES_MAX`] bytes; none if nothing of it was there.
    pub before: Option<String>,
    /// The same of what is there now.
    pub after: Option<String>,
}

/// Compares two objects. What is too long is shown in outline.
pub fn difference(before: &Members, after: &Members) -> Difference {
    let (before, after) = differing(before, after);
    Difference {
        before: shown(before),
        after: shown(after),
    }
}

fn differing(before: &Members, after: &Members) -> (Members, Members) {
    let (mut was, mut is) = (Vec::new(), Vec::new());
    for (name, old) in before.iter() {
        match (old, after.get(name)) {
            (old, Some(new)) if old == new => {},
            (Json::Object(old), Some(Json::Object(new))) => {
                let (old, new) = differing(old, new);
                let kept = |members: Members| (!members.is_empty()).then_some(members);
                was.extend(kept(old).map(|old| (Arc::clone(name), Json::Object(old))));
                is.extend(kept(new).map(|new| (Arc::clone(name), Json::Object(new))));
            },
            (old, new) => {
                was.push((Arc::clone(name), old.clone()));
                is.extend(new.map(|new| (Arc::clone(name), new.clone())));
            },
        }
    }
    let added = after.iter().filter(|(name, _)| before.get(name).is_none());
    is.extend(added.map(|(name, new)| (Arc::clone(name), new.clone())));
    (was.into_iter().collect(), is.into_iter().collect())
}

/// The text of an object, in outline if it is too long; none if it is empty.
fn shown(members: Members) -> Option<String> {
    if members.is_empty() {
        return None;
    }
    let whole = Json::Object(members);
    let text = written(&whole);
    if text.len() <= PART_BYTES_MAX {
        return Some(text);
    }
    let outlines = DEPTHS.into_iter().map(|depth| outline(&whole, depth));
    let mut texts = outlines.map(|outline| written(&outline));
    let fits = texts.find(|text| text.len() <= PART_BYTES_MAX);
    // Hundreds of members: that is all there is to say.
    fits.or_else(|| Some(written(&Json::Object(remark()))))
}

fn written(value: &Json) -> String {
    let mut text = String::new();
    write_value(&mut text, value);
    text
}

fn remark() -> Members {
    Members::from_iter([(Arc::from(CUT), Json::Text(Arc::from("too large to show")))])
}

/// A value without what lies deeper, and with the beginnings of long texts.
fn outline(value: &Json, depth: usize) -> Json {
    match value {
        Json::Array(_) | Json::Object(_) if depth == 0 => Json::Text(Arc::from(CUT)),
        Json::Array(items) => {
            Json::Array(items.iter().map(|item| outline(item, depth - 1)).collect())
        },
        Json::Object(members) => {
            let members = members.iter();
            let members =
                members.map(|(name, value)| (Arc::clone(name), outline(value, depth - 1)));
            Json::Object(members.collect())
        },
        Json::Text(text) => match text.char_indices().nth(TEXT_SHOWN) {
            Some((end, _)) => {
                let begin = text.get(..end).unwrap_or_default();
                Json::Text(Arc::from(format!("{begin}{CUT}")))
            },
            None => value.clone(),
        },
        Json::Null | Json::Bool(_) | Json::Number(_) => value.clone(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::json::{JsonLimits, read};

    fn members(text: &str) -> Members {
        match read(text.as_bytes(), &JsonLimits::default()) {
            Ok(Json::Object(members)) => members,
            other => panic!("{text}: {other:?}"),
        }
    }

    fn between(before: &str, after: &str) -> (String, String) {
        let found = difference(&members(before), &members(after));
        let text = |part: Option<String>| part.unwrap_or_default();
        (text(found.before), text(found.after))
    }

    #[test]
    fn only_members_that_changed_are_shown() {
        for (before, after, was, is) in [
            ("{}", "{}", "", ""),
            (
                r#"{"a":1,"b":2}"#,
                r#"{"a":1,"b":3}"#,
                r#"{"b":2}"#,
                r#"{"b":3}"#,
            ),
            (r#"{"a":1}"#, r#"{"b":1}"#, r#"{"a":1}"#, r#"{"b":1}"#),
            (
                r#"{"t":{"x":1,"y":[1]},"s":0}"#,
                r#"{"t":{"x":1,"y":[1,2],"z":{}},"s":0}"#,
                r#"{"t":{"y":[1]}}"#,
                r#"{"t":{"y":[1,2],"z":{}}}"#,
            ),
            (r#"{"t":{}}"#, r#"{"t":{"x":1}}"#, "", r#"{"t":{"x":1}}"#),
            (
                r#"{"t":{"x":1}}"#,
                r#"{"t":5}"#,
                r#"{"t":{"x":1}}"#,
                r#"{"t":5}"#,
            ),
        ] {
            assert_eq!(between(before, after), (was.to_owned(), is.to_owned()));
        }
    }

    #[test]
    fn what_is_too_long_is_shown_in_outline() {
        let deep = |n: usize| format!(r#"{{"q":{{"w":{{"e":"{}"}},"r":[{{}}]}}}}"#, "x".repeat(n));
        let (_, text) = between("{}", &deep(PART_BYTES_MAX));
        assert_eq!(
            text,
            format!(
                r#"{{"q":{{"r":[{{}}],"w":{{"e":"{}…"}}}}}}"#,
                "x".repeat(64)
            )
        );
        let many = |n: usize| {
            let all: Vec<_> = (0..n)
                .map(|n| format!(r#""m{n}":{{"a":1234567890}}"#))
                .collect();
            format!("{{{}}}", all.join(","))
        };
        let (_, text) = between("{}", &many(200));
        assert!(text.starts_with(r#"{"m0":"…","m1":"…""#), "{text}");
        let (_, text) = between("{}", &many(2_000));
        assert_eq!(text, r#"{"…":"too large to show"}"#);
    }

    fn json() -> impl Strategy<Value = String> {
        let leaf = prop_oneof![
            Just("null".to_owned()),
            "[a-c]{0,3}".prop_map(|text| format!("\"{text}\"")),
            (0..5).prop_map(|number: i32| number.to_string()),
        ];
        leaf.prop_recursive(3, 24, 4, |inner| {
            let members = proptest::collection::btree_map("[a-e]", inner.clone(), 0..4);
            let object = members.prop_map(|members| {
                let all: Vec<_> = members
                    .iter()
                    .map(|(k, v)| format!("\"{k}\":{v}"))
                    .collect();
                format!("{{{}}}", all.join(","))
            });
            let items = proptest::collection::vec(inner, 0..4);
            prop_oneof![
                object,
                items.prop_map(|items| format!("[{}]", items.join(",")))
            ]
        })
    }

    proptest! {
        /// Nothing differs exactly if both are the same, apart from objects that lost or got nothing.
        #[test]
        fn an_object_differs_from_every_other_one_and_not_from_itself(one in json(), other in json()) {
            let (one, other) = (format!(r#"{{"m":{one}}}"#), format!(r#"{{"m":{other}}}"#));
            let is_same = members(&one) == members(&other);
            let is_nothing = |(one, other): (String, String)| one.is_empty() && other.is_empty();
            prop_assert!(is_nothing(between(&one, &one)));
            prop_assert_eq!(is_nothing(between(&one, &other)), is_same);
        }
    }
}
