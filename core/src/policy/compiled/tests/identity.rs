//! Statements and variables that must keep clients apart.

use super::*;
use crate::{certificates::requested_common_name, policy::SUBJECT_VARIABLE};

/// Whether the device `meter`, with this value of a variable, may publish below `data/LEVEL`.
fn reaches(variable: &str, value: &str, level: &str) -> bool {
    let context = Context {
        thing: DeviceId::parse("meter").ok(),
        variables: [(variable.to_owned(), value.to_owned())].into(),
        ..Context::new(client("meter"))
    };
    let allow_own = statement(
        "Allow",
        "iot:Publish",
        &format!("topic/data/${{{variable}}}/*"),
    );
    policy(&allow_own)
        .compile(&context)
        .may_publish(&format!("data/{level}/x"), false)
}

#[test]
fn the_jobs_service_has_only_job_actions() {
    for (action, resource, expected) in [
        ("iotjobsdata:*", "*", 4),
        ("IotJobsData:Get*", "*", 1),
        ("iotjobsdata:Publish", "*", 0),
        ("iotjobsdata:*", "topic/*", 0),
    ] {
        let compiled = compile(&statement("Allow", action, resource), "c");
        let allowed = Action::ALL
            .into_iter()
            .filter(|action| compiled.allows(*action, "a"));
        assert_eq!(allowed.count(), expected, "{action} on {resource}");
    }
}

#[test]
fn a_variable_selects_one_topic_level() {
    for variable in [SUBJECT_VARIABLE, "iot:Connection.Thing.Attributes[floor]"] {
        assert!(reaches(variable, "auth0|ada", "auth0|ada"));
        for (value, level) in [("ada", "bob"), ("*", "bob"), ("bob/private", "bob/private")] {
            assert!(!reaches(variable, value, level), "{variable} = {value}");
        }
    }
}

#[test]
fn a_requested_common_name_counts_only_for_its_own_device() {
    let requested = |name| requested_common_name(Some(name), "0123456789abcdef0123");
    assert!(DeviceId::parse(&requested("meter")).is_err());
    assert!(reaches(COMMON_NAME, &requested("meter"), "meter"));
    assert!(!reaches(COMMON_NAME, &requested("vault"), "vault"));
    assert!(reaches(
        COMMON_NAME,
        &requested("vault"),
        "Umbel 0123456789abcdef"
    ));
    assert!(!reaches(COMMON_NAME, UNNAMED, UNNAMED));
}

#[test]
fn detaching_a_thing_does_not_open_the_topics_of_others() {
    let own_topics = policy(&statement(
        "Allow",
        "iot:Publish",
        "topic/umbel/devices/${iot:ClientId}/*",
    ));
    for is_detached in [false, true] {
        let compiled = own_topics.compile(&Context {
            is_detached,
            ..Context::new(client("vault"))
        });
        assert_eq!(
            compiled.may_publish("umbel/devices/vault/x", false),
            !is_detached
        );
    }
}

#[test]
fn receive_rules_decide_like_their_policy() {
    let statements = [
        statement("Allow", "iot:Receive", "topic/a/${iot:ClientId}/*"),
        statement("Allow", "iot:Receive", "topic/b/*"),
        statement("Deny", "iot:Receive", "topic/b/${umbel:Subject}/secret"),
        r#"{"Effect":"Deny","Action":"iot:Receive","Resource":"topic/b/x","Condition":{"StringEquals":{"iot:ClientId":"c"}}}"#.to_owned(),
    ];
    for id in ["c", "d", "c/1", "*"] {
        let original = compile(&statements.join(","), id);
        let copy = Compiled::from(original.receive_rules());
        for topic in ["a/c/1/x", "a/d/x", "b/x", "b/y/secret", "c"] {
            assert_eq!(
                copy.may_receive(topic),
                original.may_receive(topic),
                "{id} {topic}"
            );
        }
    }
}
