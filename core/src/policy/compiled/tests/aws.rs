//! `NotResource`, shared subscriptions, and the prediction of connects.

use super::*;
use crate::policy::Holder;

fn inverted(effect: &str, action: &str, resource: &str) -> String {
    statement(effect, action, resource).replace("Resource", "NotResource")
}

#[test]
fn not_resource_applies_to_all_other_names_on_every_node() {
    let all = statement("Allow", "iot:*", "*");
    let except_a = inverted("Allow", "iot:Receive", "topic/a/*");
    let only_own = inverted("Deny", "iot:Receive", "topic/${iot:ClientId}/*");
    let no_value = "topic/a/${iot:Connection.Thing.ThingName}";
    let never = r#"{"Condition":{"StringEquals":{"iot:ClientId":"other"}},"#;
    for (statements, id, expected) in [
        (format!("{except_a},{all}"), "a", [true, true]),
        (except_a.replacen('{', never, 1), "a", [false, false]),
        (except_a, "a", [false, true]),
        (format!("{all},{only_own}"), "a", [true, false]),
        (format!("{all},{only_own}"), "a/b", [false, false]),
        (
            format!("{all},{}", only_own.replacen('{', never, 1)),
            "a",
            [true, true],
        ),
        (
            inverted("Allow", "iot:Receive", no_value),
            "a",
            [false, true],
        ),
        (
            format!("{all},{}", inverted("Deny", "iot:Receive", no_value)),
            "a",
            [false, false],
        ),
    ] {
        let local = compile(&statements, id);
        let remote = Compiled::from(local.receive_rules());
        for compiled in [&*local, &remote] {
            assert_eq!(
                ["a/b/c", "b"].map(|topic| compiled.may_receive(topic)),
                expected,
                "{id} {statements}"
            );
        }
    }
}

#[test]
fn not_resource_reaches_other_devices() {
    let others = policy(&inverted(
        "Allow",
        "iot:Publish",
        "topic/umbel/devices/lamp/*",
    ));
    assert_ne!(others.cross_device_grants(Holder::Device(Some("lamp"))), []);
}

#[test]
fn a_policy_can_name_the_group_of_a_shared_subscription() {
    let allow = |name: &str| statement("Allow", "iot:Subscribe", &format!("topicfilter/{name}"));
    let group = "topicfilter/$share/g/*";
    for (statements, expected) in [
        (allow("a/+"), [true, true, true]),
        (allow("$share/g/a/+"), [false, true, false]),
        (allow("$share/*/a/+"), [false, true, true]),
        (allow("$share/${iot:ClientId}/*"), [false, false, true]),
        (allow("*/g/*"), [false; 3]),
        (
            [allow("*"), statement("Deny", "iot:Subscribe", group)].join(","),
            [true, false, true],
        ),
        (
            [allow("*"), inverted("Deny", "iot:Subscribe", group)].join(","),
            [false, true, false],
        ),
        (
            [
                allow("$share/*"),
                statement("Deny", "iot:Subscribe", "topicfilter/a/*"),
            ]
            .join(","),
            [false; 3],
        ),
    ] {
        let compiled = compile(&statements, "h");
        let allowed = ["a/+", "$share/g/a/+", "$share/h/a/+"]
            .map(|text| compiled.may_subscribe(&filter(text)));
        assert_eq!(allowed, expected, "{statements}");
    }
}

#[test]
fn a_connect_is_predicted_with_and_without_a_thing() {
    let allow = |name: &str| statement("Allow", "iot:Connect", &format!("client/{name}"));
    let when =
        |condition: &str| allow("*").replacen('{', &format!(r#"{{"Condition":{condition},"#), 1);
    let lamp = DeviceId::parse("lamp").unwrap();
    for (statements, expected) in [
        (statement("Allow", "iot:*", "thing/lamp"), [false, false]),
        (allow("test-*"), [true, true]),
        (allow("${iot:ClientId}"), [true, true]),
        (allow("${iot:Certificate.Subject.CommonName}"), [true, true]),
        (
            allow("${iot:Connection.Thing.ThingName}-jobs"),
            [true, false],
        ),
        (
            allow("${iot:Connection.Thing.Attributes[id]}"),
            [true, false],
        ),
        (
            when(r#"{"Bool":{"iot:Connection.Thing.IsAttached":true}}"#),
            [true, false],
        ),
        (
            when(r#"{"StringLike":{"iot:ClientId":"a-*"}}"#),
            [true, true],
        ),
        (
            [allow("*"), statement("Deny", "iot:*", "*")].join(","),
            [false, false],
        ),
        (
            [allow("*"), inverted("Deny", "iot:Connect", "client/a")].join(","),
            [true, true],
        ),
    ] {
        let parsed = policy(&statements);
        assert_eq!(
            [Some(&lamp), None].map(|thing| parsed.can_connect(thing)),
            expected,
            "{statements}"
        );
    }
}
