//! Size-limited diffs of JSON objects.

use std::sync::Arc;

use super::entry::DIFF_BYTES_MAX;
use crate::json::{Json, JsonObject, write_value};

/// Marks omitted content.
const ELLIPSIS: &str = "…";
/// Characters kept of a truncated string.
const STRING_CHARS_MAX: usize = 64;
/// Depth limits, tried in order until an oversized diff fits.
const DEPTHS: [usize; 4] = [8, 4, 2, 1];

/// The old and new values of changed fields. A field on only one side was added or removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Difference {
    /// Old values as JSON of at most [`DIFF_BYTES_MAX`] bytes, or `None` if there are none.
    pub before: Option<String>,
    /// New values, in the same format.
    pub after: Option<String>,
}

/// Compares two objects. An oversized result is truncated.
pub fn difference(before: &JsonObject, after: &JsonObject) -> Difference {
    let (before, after) = changed_fields(before, after);
    Difference {
        before: serialize_bounded(before),
        after: serialize_bounded(after),
    }
}

fn changed_fields(before: &JsonObject, after: &JsonObject) -> (JsonObject, JsonObject) {
    let mut old_fields = Vec::new();
    let mut new_fields = Vec::new();
    for (name, old) in before.iter() {
        match (old, after.get(name)) {
            (old, Some(new)) if old == new => {},
            (Json::Object(old), Some(Json::Object(new))) => {
                let (old, new) = changed_fields(old, new);
                let non_empty = |fields: JsonObject| (!fields.is_empty()).then_some(fields);
                old_fields.extend(non_empty(old).map(|old| (Arc::clone(name), Json::Object(old))));
                new_fields.extend(non_empty(new).map(|new| (Arc::clone(name), Json::Object(new))));
            },
            (old, new) => {
                old_fields.push((Arc::clone(name), old.clone()));
                new_fields.extend(new.map(|new| (Arc::clone(name), new.clone())));
            },
        }
    }

    let added = after.iter().filter(|(name, _)| before.get(name).is_none());
    new_fields.extend(added.map(|(name, new)| (Arc::clone(name), new.clone())));
    (
        old_fields.into_iter().collect(),
        new_fields.into_iter().collect(),
    )
}

/// Serializes an object, truncated if necessary. Returns `None` if it is empty.
fn serialize_bounded(fields: JsonObject) -> Option<String> {
    if fields.is_empty() {
        return None;
    }

    let value = Json::Object(fields);
    let text = to_json_text(&value);
    if text.len() <= DIFF_BYTES_MAX {
        return Some(text);
    }

    let truncated_values = DEPTHS
        .into_iter()
        .map(|depth| truncate_value(&value, depth));
    let mut texts = truncated_values.map(|truncated| to_json_text(&truncated));
    let short_text = texts.find(|text| text.len() <= DIFF_BYTES_MAX);
    // Too many fields to fit at any depth.
    short_text.or_else(|| Some(to_json_text(&Json::Object(too_large_placeholder()))))
}

fn to_json_text(value: &Json) -> String {
    let mut text = String::new();
    write_value(&mut text, value);
    text
}

fn too_large_placeholder() -> JsonObject {
    JsonObject::from_iter([(
        Arc::from(ELLIPSIS),
        Json::Text(Arc::from("too large to show")),
    )])
}

/// Removes the content below `depth` and shortens long strings.
fn truncate_value(value: &Json, depth: usize) -> Json {
    match value {
        Json::Array(_) | Json::Object(_) if depth == 0 => Json::Text(Arc::from(ELLIPSIS)),
        Json::Array(items) => Json::Array(
            items
                .iter()
                .map(|item| truncate_value(item, depth - 1))
                .collect(),
        ),
        Json::Object(fields) => {
            let fields = fields.iter();
            let fields =
                fields.map(|(name, value)| (Arc::clone(name), truncate_value(value, depth - 1)));
            Json::Object(fields.collect())
        },
        Json::Text(text) => match text.char_indices().nth(STRING_CHARS_MAX) {
            Some((end, _)) => {
                let prefix = text.get(..end).unwrap_or_default();
                Json::Text(Arc::from(format!("{prefix}{ELLIPSIS}")))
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

    fn members(text: &str) -> JsonObject {
        match read(text.as_bytes(), &JsonLimits::default()) {
            Ok(Json::Object(members)) => members,
            other => panic!("{text}: {other:?}"),
        }
    }

    fn diff_texts(before: &str, after: &str) -> (String, String) {
        let found = difference(&members(before), &members(after));
        let text = |part: Option<String>| part.unwrap_or_default();
        (text(found.before), text(found.after))
    }

    #[test]
    fn only_changed_fields_are_shown() {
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
            assert_eq!(diff_texts(before, after), (was.to_owned(), is.to_owned()));
        }
    }

    #[test]
    fn an_oversized_diff_is_truncated() {
        let deep = |n: usize| format!(r#"{{"q":{{"w":{{"e":"{}"}},"r":[{{}}]}}}}"#, "x".repeat(n));
        let (_, text) = diff_texts("{}", &deep(DIFF_BYTES_MAX));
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
        let (_, text) = diff_texts("{}", &many(200));
        assert!(text.starts_with(r#"{"m0":"…","m1":"…""#), "{text}");
        let (_, text) = diff_texts("{}", &many(2_000));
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
        /// The diff is empty exactly if the objects are equal.
        #[test]
        fn an_object_differs_from_every_other_one_and_not_from_itself(one in json(), other in json()) {
            let (one, other) = (format!(r#"{{"m":{one}}}"#), format!(r#"{{"m":{other}}}"#));
            let is_same = members(&one) == members(&other);
            let is_nothing = |(one, other): (String, String)| one.is_empty() && other.is_empty();
            prop_assert!(is_nothing(diff_texts(&one, &one)));
            prop_assert_eq!(is_nothing(diff_texts(&one, &other)), is_same);
        }
    }
}
