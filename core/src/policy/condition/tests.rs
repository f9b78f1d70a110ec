use serde_json::{Value, json};

use crate::{
    ids::{ClientId, DeviceId},
    policy::{Context, Policy},
};

const FLOOR: &str = "iot:Connection.Thing.Attributes[floor]";

fn policy(statements: &Value) -> Result<Policy, String> {
    Policy::parse(&json!({"Version": "2012-10-17", "Statement": statements}).to_string())
        .map_err(|error| error.to_string())
}

fn statement(effect: &str, condition: &Value) -> Value {
    json!({"Effect": effect, "Action": "iot:*", "Resource": "*", "Condition": condition})
}

fn context(client: &str) -> Context {
    Context {
        thing: DeviceId::parse("door-7").ok(),
        ..Context::new(ClientId::parse(client).unwrap())
    }
}

/// Whether the condition lets a client connect in an `Allow`, and keeps it out in a `Deny`.
fn effects(condition: &Value, context: &Context) -> (bool, bool) {
    let connects = |statements| {
        policy(&statements)
            .unwrap()
            .compile(context)
            .may_connect(&context.client)
    };
    (
        connects(statement("Allow", condition)),
        !connects(json!([
            statement("Allow", &json!({})),
            statement("Deny", condition)
        ])),
    )
}

#[test]
fn operators_follow_iam() {
    let cases: [(&str, Value, &[&str], bool); 22] = [
        ("StringEquals", json!(["a", "b"]), &["b"], true),
        ("StringEquals", json!("a*"), &["ab"], false),
        ("StringEquals", json!("a"), &[], false),
        ("StringEqualsIfExists", json!("a"), &[], true),
        ("StringNotEquals", json!(["a", "b"]), &["b"], false),
        ("StringNotEquals", json!("a"), &[], true),
        ("StringEqualsIgnoreCase", json!("Ä"), &["ä"], true),
        (
            "StringLike",
            json!("${iot:ClientId}-?*"),
            &["door-7-a"],
            true,
        ),
        ("StringNotLike", json!("a*"), &["ab"], false),
        (
            "ForAllValues:StringEquals",
            json!(["a"]),
            &["a", "b"],
            false,
        ),
        ("ForAllValues:StringEquals", json!([]), &[], true),
        ("ForAnyValue:StringEquals", json!(["a"]), &["a", "b"], true),
        ("ForAnyValue:StringNotEquals", json!(["a"]), &[], false),
        ("NumericLessThan", json!(10), &["9"], true),
        ("NumericGreaterThanEquals", json!("10"), &["many"], false),
        ("IpAddress", json!("192.0.2.0/25"), &["192.0.2.127"], true),
        ("IpAddress", json!("192.0.2.0/25"), &["192.0.2.128"], false),
        ("IpAddress", json!("::/0"), &["192.0.2.1"], false),
        (
            "NotIpAddress",
            json!("2001:db8::/32"),
            &["2001:db9::1"],
            true,
        ),
        ("Bool", json!(true), &["true"], true),
        ("Null", json!("true"), &[], true),
        ("Null", json!("true"), &["a"], false),
    ];
    for (operator, operand, values, expected) in cases {
        let mut context = context("door-7");
        let values: Vec<_> = values.iter().map(ToString::to_string).collect();
        context.resolved.push((FLOOR.into(), values.clone()));
        assert_eq!(
            effects(&json!({operator: {FLOOR: operand}}), &context),
            (expected, expected),
            "{operator} {operand} {values:?}"
        );
    }
}

#[test]
fn a_variable_that_was_not_looked_up_allows_nothing_and_evades_no_deny() {
    for operator in ["StringEquals", "StringNotEquals"] {
        assert_eq!(
            effects(&json!({operator: {FLOOR: "3"}}), &context("door-7")),
            (false, true)
        );
    }
}

#[test]
fn a_client_id_adds_no_wildcard_to_a_condition() {
    let condition = json!({"StringLike": {"iot:Connection.Thing.ThingName": "${iot:ClientId}"}});
    assert_eq!(effects(&condition, &context("*")), (false, false));
}

#[test]
fn another_client_id_is_not_attached_and_gets_no_topics_of_that_device() {
    let attached = json!({"Bool": {"iot:Connection.Thing.IsAttached": "true"}});
    let topics = [
        "topic/$aws/things/${iot:ClientId}/*",
        "topic/own/${iot:ClientId}",
    ];
    let by_id =
        policy(&json!({"Effect": "Allow", "Action": "iot:Receive", "Resource": topics})).unwrap();
    for (client, is_thing) in [("door-7", true), ("door-8", false)] {
        assert_eq!(effects(&attached, &context(client)), (is_thing, is_thing));
        let compiled = by_id.compile(&context(client));
        assert_eq!(
            compiled.may_receive(&format!("$aws/things/{client}/shadow/get/accepted")),
            is_thing
        );
        assert!(compiled.may_receive(&format!("own/{client}")));
    }
}

#[test]
fn unsupported_parts_of_a_condition_are_rejected_by_name() {
    for (condition, name) in [
        (
            json!({"DateLessThan": {FLOOR: "2027"}}),
            "operator DateLessThan",
        ),
        (
            json!({"StringEquals": {"aws:SourceVpc": "a"}}),
            "${aws:SourceVpc}",
        ),
        (
            json!({"StringEquals": {FLOOR: "${aws:userid}"}}),
            "${aws:userid}",
        ),
        (
            json!({"IpAddress": {"aws:SourceIp": "10.0.0.0/33"}}),
            "CIDR",
        ),
        (json!({"Bool": {FLOOR: "yes"}}), "true or false"),
    ] {
        let error = policy(&statement("Deny", &condition)).unwrap_err();
        assert!(error.contains(name), "{error}");
    }
}
