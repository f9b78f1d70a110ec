//! The fields of specs that the previous release rejects. Its nodes would ignore the whole resource.

use serde_json::Value;

use super::{Kind, dependents::find_query};
use crate::{
    configurations::schema,
    json::{Json, JsonObject, apply_merge_patch, members},
    query::Query,
};

/// `*` stands for each item of a list, or each field of an object.
const NEW_FIELDS: [(Kind, &str); 14] = [
    (Kind::AlertRule, "stalled_after"),
    (Kind::AlertRule, "worker_pools"),
    (Kind::Authorizer, "role"),
    (Kind::Profile, "messages/*/metrics/*/booleans"),
    (Kind::Role, "end_user"),
    (Kind::Rollout, "action/firmware/downgrade"),
    (Kind::Rollout, "action/firmware/freertos_http"),
    (Kind::Stream, "metrics/*/booleans"),
    (Kind::Stream, "states"),
    (Kind::Template, "reprovision"),
    (Kind::Type, "shadows/*/reported"),
    (Kind::Type, "sleeps_for"),
    (Kind::Type, "telemetry"),
    (Kind::Type, "view"),
];
/// The older fields that hold a JSON Schema, which can have new keywords.
const SCHEMAS: [(Kind, &str); 2] = [
    (Kind::Configuration, "schema"),
    (Kind::Type, "shadows/*/desired"),
];

/// Returns the path of a field that is new, or has a new value.
pub fn find_new_field(kind: Kind, text: &str) -> Option<String> {
    let mut spec: Value = serde_json::from_str(text).ok()?;
    if kind == Kind::AlertRule && spec.get("type").is_some_and(|name| name == "state") {
        return Some("type".to_owned());
    }

    let is_new = |text: &str| Query::parse_stored(text).is_ok_and(|query| query.reads_customers());
    find_query(kind, &Json::Object(members(text).ok()?), is_new)
        .or_else(|| remove_new_fields(kind, &mut spec))
        .map(|path| path.replace('.', "/"))
}

/// Returns the spec without its new fields, or `None` if it has none.
pub fn without_new_fields(kind: Kind, spec: &str) -> Option<String> {
    let mut spec: Value = serde_json::from_str(spec).ok()?;
    remove_new_fields(kind, &mut spec).map(|_path| spec.to_string())
}

fn remove_new_fields(kind: Kind, spec: &mut Value) -> Option<&'static str> {
    let mut found = None;
    let mut remove_if = |paths: &[(Kind, &'static str)], is_new: fn(&Value) -> bool| {
        for &(field_kind, path) in paths {
            if field_kind == kind && remove(spec, path, is_new) {
                found = Some(path);
            }
        }
    };
    remove_if(&NEW_FIELDS, |_| true);
    remove_if(&SCHEMAS, is_new_schema);
    found
}

fn is_new_schema(value: &Value) -> bool {
    // In a patch, null removes a keyword.
    let keywords = members(&value.to_string()).unwrap_or_default();
    schema::needs_0_5(&Json::Object(apply_merge_patch(
        &JsonObject::default(),
        &keywords,
    )))
}

fn remove(value: &mut Value, path: &str, is_new: fn(&Value) -> bool) -> bool {
    let (children, rest): (Vec<_>, _) = match (value, path.split_once('/')) {
        (Value::Object(fields), None) => {
            return fields.get(path).is_some_and(is_new) && fields.remove(path).is_some();
        },
        (Value::Array(items), Some(("*", rest))) => (items.iter_mut().collect(), rest),
        (Value::Object(fields), Some(("*", rest))) => (fields.values_mut().collect(), rest),
        (Value::Object(fields), Some((name, rest))) => (Vec::from_iter(fields.get_mut(name)), rest),
        _ => return false,
    };

    let mut is_found = false;
    for child in children {
        is_found |= remove(child, rest, is_new);
    }
    is_found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_field_is_removed_from_each_item_of_its_kind() {
        let spec = r#"{"metrics":[{"booleans":true,"pointer":""},{"booleans":true}]}"#;
        let stripped = r#"{"metrics":[{"pointer":""},{}]}"#;
        assert_eq!(
            without_new_fields(Kind::Stream, spec),
            Some(stripped.to_owned())
        );
        assert_eq!(without_new_fields(Kind::Stream, stripped), None);
        assert_eq!(without_new_fields(Kind::Type, spec), None);
    }

    #[test]
    fn a_schema_is_new_only_with_a_new_keyword_or_a_lookahead() {
        for (schema, is_new) in [
            (r#"{"properties":{"a":{"pattern":"^a","x-b":1}}}"#, false),
            (r#"{"properties":{"a":{"pattern":"^(?!b)"}}}"#, true),
            (r#"{"properties":{"a":{"observable":true}}}"#, true),
            (r#"{"assertFormats":true}"#, true),
        ] {
            let spec = format!(r#"{{"shadows":{{"a":{{"desired":{schema}}}}}}}"#);
            assert_eq!(
                find_new_field(Kind::Type, &spec).is_some(),
                is_new,
                "{schema}"
            );
        }
    }

    #[test]
    fn a_new_type_of_alert_rule_counts_as_a_new_field() {
        let find = |spec| find_new_field(Kind::AlertRule, spec);
        assert_eq!(find(r#"{"type":"state"}"#).as_deref(), Some("type"));
        assert_eq!(
            find(r#"{"type":"rollout","stalled_after":"1h"}"#).as_deref(),
            Some("stalled_after")
        );
        assert_eq!(find(r#"{"type":"sink"}"#), None);
    }

    #[test]
    fn a_query_that_reads_customers_is_new_but_the_same_text_in_a_document_is_not() {
        for (kind, spec, path) in [
            (Kind::AlertRule, r#"{"match":"owner:anna"}"#, Some("match")),
            (Kind::AlertRule, r#"{"match":"type:pump"}"#, None),
            (
                Kind::Rollout,
                r#"{"stages":[{"gate":{"offline":{"query":"owner:anna"}}}]}"#,
                Some("stages/gate/offline/query"),
            ),
            (
                Kind::Configuration,
                r#"{"value":{"query":"owner:anna"}}"#,
                None,
            ),
        ] {
            assert_eq!(find_new_field(kind, spec).as_deref(), path, "{spec}");
        }
    }
}
