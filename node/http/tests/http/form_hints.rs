//! The form hints of the OpenAPI document agree with the validation in core.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};
use umbel_core::{
    catalog::{Catalog, Change, ChangeError, Conditions, InvalidField, Kind, Verb, decide},
    ids::Name,
};

use crate::{node::NOW, support::Api};

async fn schemas() -> Value {
    Api::new().await.get("/api/openapi.json").await.json()["components"]["schemas"].take()
}

fn string_set(list: &Value) -> BTreeSet<&str> {
    list.as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect()
}

fn fields(schema: &Value) -> impl Iterator<Item = (&String, &Value)> {
    schema["properties"]
        .as_object()
        .into_iter()
        .flat_map(Map::iter)
}

fn validation_error(kind: Kind, spec: &Value) -> Option<InvalidField> {
    let change = Change {
        kind,
        name: Name::parse("test").expect("a name"),
        verb: Verb::Create(spec.to_string()),
        conditions: Conditions::default(),
        caller: "test".to_owned(),
    };
    match decide(&Catalog::default(), &change, 1, NOW) {
        Ok(_) => None,
        Err(ChangeError::Invalid(fault)) => Some(fault),
        Err(other) => unreachable!("{spec}: {other}"),
    }
}

/// The smallest valid spec of every type.
fn examples() -> [(Kind, &'static str, Value); 3] {
    let url = "https://example.com";
    let rules = json!([
        {"type": "offline"}, {"type": "rollout"}, {"type": "certificate"}, {"type": "node"}, {"type": "sink"}, {"type": "site"},
        {"type": "rollout_failures"},
        {"type": "device_import"},
        {"type": "sink", "worker_pools": true, "max_lag": "5m"},
        {"type": "query", "match": "site:hq"},
        {"type": "metric", "metric": "m", "value_above": 1},
        {"type": "state", "state": "fault", "is": ["E12"]},
        {"type": "absent", "metric": "m", "silent_for": "1m"},
        {"type": "stream", "stream": "telemetry", "silent_for": "1m"},
    ]);
    let channels = json!([
        {"type": "webhook", "url": url},
        {"type": "slack", "webhook_url": url},
        {"type": "telegram", "token": "1:a", "chat_id": 1},
        {"type": "email", "host": "example.com", "from": "a@example.com", "to": "b@example.com"},
        {"type": "mqtt", "topic": "alerts"},
    ]);
    let sinks = json!([
        {"type": "kafka", "brokers": ["example.com"], "topic": "t"},
        {"type": "postgres", "url": "postgres://me@example.com/db"},
        {"type": "webhook", "url": url},
        {"type": "mqtt", "url": "mqtts://example.com", "out": [{"filter": "a"}]},
        {"type": "lambda", "region": "us-east-1", "access_key_id": "a", "secret_access_key": "b"},
        {"type": "sqs", "region": "us-east-1", "access_key_id": "a", "secret_access_key": "b"},
    ]);
    [
        (Kind::AlertRule, "AlertRuleSpec", rules),
        (Kind::Channel, "ChannelSpec", channels),
        (Kind::Sink, "SinkSpec", sinks),
    ]
}

/// Fields of the examples that another field can replace.
const ALTERNATIVES: [(Kind, &str); 4] = [
    (Kind::AlertRule, "is"),
    (Kind::AlertRule, "value_above"),
    (Kind::Channel, "url"),
    (Kind::Sink, "out"),
];

fn check_field(kind: Kind, example: &Value, field: &str, hints: &Value) {
    let type_name = example["type"].as_str().expect("a type");
    let label = format!("{kind} {type_name} {field}");
    let error_with = |value: &Value| {
        let mut spec = example.clone();
        spec[field] = value.clone();
        validation_error(kind, &spec)
            .filter(|invalid| invalid.pointer == format!("/spec/{field}"))
            .map_or_default(|invalid| invalid.detail)
    };
    let error = error_with(&json!("?"));
    let applies = hints
        .get("x-types")
        .is_none_or(|types| string_set(types).contains(type_name));
    assert_eq!(
        applies,
        !error.contains("does not apply"),
        "{label}: {error}"
    );
    if field != "type" {
        let mut without = example.clone();
        without.as_object_mut().expect("an object").remove(field);
        let is_required =
            validation_error(kind, &without).is_some() && !ALTERNATIVES.contains(&(kind, field));
        assert_eq!(
            string_set(&hints["x-required-for"]).contains(type_name),
            is_required,
            "{label}"
        );
    }
    if let Some(default) = hints.get("x-default").filter(|_| applies) {
        assert_eq!(error_with(default), "", "{label}");
    }
    // Postgres has only some of the formats.
    if error.starts_with("must be one of ") && (type_name, field) != ("postgres", "format") {
        assert_eq!(string_set(&hints["x-values"]), choices(&error), "{label}");
    }
}

fn choices(error: &str) -> BTreeSet<&str> {
    let list = error.trim_start_matches("must be one of ").split(", ");
    list.filter_map(|choice| choice.split(' ').next()).collect()
}

#[tokio::test]
async fn each_type_has_the_fields_that_its_hints_name() {
    let schemas = schemas().await;
    for (kind, name, examples) in examples() {
        let (schema, examples) = (&schemas[name], examples.as_array().expect("a list"));
        let types: Value = examples
            .iter()
            .map(|example| example["type"].clone())
            .collect();
        assert_eq!(
            string_set(&types),
            string_set(&schema["properties"]["type"]["x-values"])
        );
        for example in examples {
            assert_eq!(validation_error(kind, example), None, "{example}");
            for (field, hints) in fields(schema) {
                check_field(kind, example, field, hints);
            }
        }
    }
}

#[tokio::test]
async fn nested_choices_are_those_that_core_accepts() {
    let schemas = schemas().await;
    let sink =
        json!({"type": "webhook", "url": "https://example.com", "spool": {"when_full": "?"}});
    let stream = json!({"topics": ["a"], "format": "bytes", "metrics": [{"name": "m", "offset": 0, "type": "?"}]});
    let profile = json!({"device": {"case": "?"}});
    for (kind, spec, schema, field) in [
        (Kind::Sink, sink, "SinkSpool", "when_full"),
        (Kind::Stream, stream, "StreamMetric", "type"),
        (Kind::Profile, profile, "ProfileNaming", "case"),
    ] {
        let error = validation_error(kind, &spec)
            .expect("an invalid choice")
            .detail;
        assert_eq!(
            string_set(&schemas[schema]["properties"][field]["x-values"]),
            choices(&error),
            "{error}"
        );
    }
}

#[tokio::test]
async fn hints_name_only_fields_and_kinds_that_exist() {
    let schemas = schemas().await;
    for (name, schema) in schemas.as_object().expect("schemas") {
        for field in string_set(&schema["x-order"]) {
            assert!(schema["properties"].get(field).is_some(), "{name} {field}");
        }
        for (field, hints) in fields(schema) {
            let is_declared = ["type", "description", "$ref", "oneOf"]
                .iter()
                .any(|key| hints.get(key).is_some());
            assert!(is_declared || *hints == json!({}), "{name} {field}");
            if let Some(source) = hints["x-suggest"].as_str() {
                assert!(
                    ["metrics", "states", "fields"].contains(&source)
                        || Kind::parse(source).is_some(),
                    "{name} {field}"
                );
            }
        }
    }
    assert_eq!(
        schemas["ChannelSpec"]["properties"]["token"]["x-secret"],
        true
    );
}
