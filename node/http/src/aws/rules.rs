//! Topic rules.

use axum::{http::HeaderMap, response::Response};
use bytes::Bytes;
use serde_json::{Value, json};
use umbel_core::{
    catalog::{Kind, Resource, Verb},
    ids::Name,
    rules::{Rule, SQL_VERSION, aws},
};
use umbel_services::json::{merge_objects, spec_fields};

use super::{
    call::Call,
    catalog::{RULES, parse_name, read, spec, value},
    error::AwsError,
    input::{Parameters, Segment},
    routes::{Route, routes},
    tags::{self, Tag},
    wire::{json_response, one_of, parse_body},
};

pub(super) fn routes() -> Vec<Route> {
    routes! {
        GET "/rules" => list, Scoped(Catalog(Kind::Rule), Read);
        GET "/rules/{name}" => get, Scoped(Catalog(Kind::Rule), Read);
        POST "/rules/{name}" => create, Scoped(Catalog(Kind::Rule), Write), ("rule", "create");
        PATCH "/rules/{name}" => replace, Scoped(Catalog(Kind::Rule), Write), ("rule", "change");
        DELETE "/rules/{name}" => delete, Scoped(Catalog(Kind::Rule), Delete), ("rule", "delete");
        POST "/rules/{name}/enable" => enable, Scoped(Catalog(Kind::Rule), Write), ("rule", "change");
        POST "/rules/{name}/disable" => disable, Scoped(Catalog(Kind::Rule), Write), ("rule", "change");
    }
}

/// `current` is `null` for a new rule.
fn read_payload(call: &Call, body: &Bytes, current: &Value) -> Result<Value, AwsError> {
    let payload: Value = parse_body(body)?;
    one_of(
        "awsIotSqlVersion",
        payload.get("awsIotSqlVersion").and_then(Value::as_str),
        &[SQL_VERSION],
    )?;
    let sinks: Vec<_> = read(call, |catalog| {
        catalog
            .list(Kind::Sink, None)
            .map(|(name, sink)| (name.to_string(), value(sink)))
            .collect()
    });
    aws::replace_spec(current, &payload, &sinks).map_err(AwsError::invalid)
}

/// `CreateTopicRule`.
async fn create(
    call: Call,
    Segment(name): Segment,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, AwsError> {
    let pairs = headers
        .get("x-amz-tagging")
        .into_iter()
        .flat_map(|tags| form_urlencoded::parse(tags.as_bytes()).into_owned());
    let tags = tags::store::validate_tags(
        &pairs
            .map(|(key, value)| Tag { key, value })
            .collect::<Vec<_>>(),
    )?;

    let name = parse_name(&name)?;
    RULES
        .create(&call, &name, &read_payload(&call, &body, &Value::Null)?)
        .await?;
    tags::store::set(&call, RULES, &name, tags).await?;
    Ok(json_response(json!({})))
}

async fn change(call: &Call, name: &str, verb: Verb) -> Result<Response, AwsError> {
    let (name, _) = RULES.require(call, name)?;
    RULES.change(call, &name, verb, None).await?;
    Ok(json_response(json!({})))
}

/// `ReplaceTopicRule`.
async fn replace(call: Call, Segment(name): Segment, body: Bytes) -> Result<Response, AwsError> {
    let (_, current) = RULES.require(&call, &name)?;
    let new_spec = read_payload(&call, &body, &value(&current))?;
    change(&call, &name, Verb::Replace(spec(&new_spec))).await
}

/// `DeleteTopicRule`.
async fn delete(call: Call, Segment(name): Segment) -> Result<Response, AwsError> {
    let response = change(&call, &name, Verb::Delete).await?;
    tags::store::set(&call, RULES, &parse_name(&name)?, serde_json::Map::new())
        .await
        .map(|()| response)
}

/// `EnableTopicRule`.
async fn enable(call: Call, Segment(name): Segment) -> Result<Response, AwsError> {
    change(
        &call,
        &name,
        Verb::Merge(json!({"disabled": null}).to_string()),
    )
    .await
}

/// `DisableTopicRule`.
async fn disable(call: Call, Segment(name): Segment) -> Result<Response, AwsError> {
    change(
        &call,
        &name,
        Verb::Merge(json!({"disabled": true}).to_string()),
    )
    .await
}

fn rule_identity_fields(call: &Call, name: &Name, rule: &Resource) -> Value {
    json!({"ruleName": name, "createdAt": RULES.created_at(call, name, rule).seconds()})
}

/// `GetTopicRule`.
async fn get(call: Call, Segment(name): Segment) -> Result<Response, AwsError> {
    let (name, rule) = RULES.require(&call, &name)?;
    let rule = merge_objects(
        rule_identity_fields(&call, &name, &rule),
        aws::from_spec(&value(&rule)),
    );
    Ok(json_response(
        json!({"ruleArn": RULES.arn(&call, &name), "rule": rule}),
    ))
}

/// `ListTopicRules`.
async fn list(call: Call, parameters: Parameters) -> Result<Response, AwsError> {
    let filter_and_disabled = |rule: &Resource| {
        Rule::from_spec(&spec_fields(rule)).map_or((None, true), |rule| {
            (
                rule.filter.map(|filter| filter.as_str().to_owned()),
                rule.is_disabled,
            )
        })
    };

    let disabled_filter = parameters
        .get("ruleDisabled")
        .map(|_| parameters.flag("ruleDisabled"))
        .transpose()?;
    let (page, next) = RULES.list(&call, &parameters, |_, rule| {
        let (filter, is_disabled) = filter_and_disabled(rule);
        disabled_filter.is_none_or(|expected| expected == is_disabled)
            && parameters
                .get("topic")
                .is_none_or(|topic| filter.as_deref() == Some(topic))
    })?;

    let rules = page.iter().map(|(name, rule)| {
        let (filter, is_disabled) = filter_and_disabled(rule);
        merge_objects(rule_identity_fields(&call, name, rule), json!({"ruleArn": RULES.arn(&call, name), "topicPattern": filter, "ruleDisabled": is_disabled}))
    });
    Ok(json_response(
        json!({"rules": rules.collect::<Value>(), "nextToken": next}),
    ))
}
