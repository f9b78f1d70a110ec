use std::sync::Arc;

use serde_json::{Value, json};

use super::Decision;
use crate::{
    ids::ClientId,
    policy::{Action, Compiled, Context},
    time::Timestamp,
};

fn decide(acl: &Value, user: &str) -> Decision {
    Decision::from_http(&json!({"result": "allow", "acl": acl}), user)
        .unwrap()
        .unwrap()
}

fn compile(decision: &Decision) -> Arc<Compiled> {
    decision
        .policy()
        .unwrap()
        .compile(&Context::new(ClientId::parse("c1").unwrap()))
}

fn may_publish(rules: &[(&str, &str)], user: &str, topic: &str) -> bool {
    let acl: Value = rules.iter().map(|(permission, topic)| json!({"permission": permission, "action": "all", "topic": topic})).collect();
    compile(&decide(&acl, user)).may_publish(topic, false)
}

#[test]
fn an_acl_matches_like_topic_filters_in_its_order() {
    let rules = [
        ("deny", "a/secret"),
        ("allow", "a/#"),
        ("allow", "+/${clientid}/${username}"),
        ("deny", "#"),
    ];
    for (topic, is_allowed) in [
        ("a", true),
        ("a/b/c", true),
        ("a/secret", false),
        ("x/c1/ada", true),
        ("x/y/c1/ada", false),
        ("$x/c1/ada", false),
        ("b", false),
    ] {
        assert_eq!(may_publish(&rules, "ada", topic), is_allowed, "{topic}");
    }
    assert!(!may_publish(&rules, "*", "x/c1/ada"));
    assert!(!may_publish(
        &[("allow", "#")],
        "ada",
        "$aws/things/a/shadow/update"
    ));
}

#[test]
fn an_unusable_user_name_grants_no_topic_and_evades_no_deny() {
    let allowing = [("allow", "news"), ("allow", "u/${username}/#")];
    let denying = [("deny", "u/${username}/secret"), ("allow", "u/#")];
    for user in ["", "ada+iot", "ada/x", &"a".repeat(300)] {
        assert!(may_publish(&allowing, user, "news"));
        assert!(!may_publish(&allowing, user, &format!("u/{user}/a")));
        assert!(!may_publish(&denying, user, &format!("u/{user}/secret")));
        assert!(may_publish(&denying, user, "u/open"));
    }
}

#[test]
fn long_user_names_have_distinct_principals() {
    let user = "u".repeat(140);
    let principal = |user: &str| decide(&Value::Null, user).principal;
    assert!(may_publish(&[("allow", "${username}")], &user, &user));
    assert_ne!(principal(&user), principal(&format!("{user}2")));
    assert_ne!(principal(&user), principal(&principal(&user)));
}

#[test]
fn an_acl_can_list_topics_by_action() {
    let acl = json!({"pub": ["p/%u/%c"], "sub": ["eq s/#", "eq e/${username}"], "all": ["a/${username}"]});
    let policy = compile(&decide(&acl, "ada"));
    assert!(policy.may_publish("p/ada/c1", true) && !policy.may_receive("p/ada/c1"));
    assert!(policy.allows(Action::Subscribe, "s/#") && !policy.allows(Action::Subscribe, "s/1"));
    assert!(policy.may_receive("s/1") && !policy.may_publish("s/1", false));
    assert!(policy.may_receive("e/${username}") && !policy.may_receive("e/ada"));
    assert!(policy.may_publish("a/ada", false) && policy.may_receive("a/ada"));
}

#[test]
fn a_restricted_rule_never_allows_more_than_in_emqx() {
    // The last column holds the expected decisions for a plain and a retained message.
    for (permission, field, value, expected) in [
        ("allow", "qos", json!([0, 1, 2]), [true, true]),
        ("allow", "qos", json!([0]), [false, false]),
        ("allow", "retain", json!(false), [true, false]),
        ("allow", "retain", json!(true), [false, false]),
        ("allow", "zone", json!("hq"), [false, false]),
        ("allow", "topics", json!(["t/${zone}"]), [false, false]),
        ("deny", "qos", json!(2), [false, false]),
        ("deny", "retain", json!(true), [true, false]),
        ("deny", "retain", json!(false), [false, false]),
        ("deny", "topics", json!(["t/${zone}"]), [false, false]),
    ] {
        let mut rule = json!({"permission": permission, "action": "pub", "topics": ["t/1"]});
        rule[field] = value;
        let opposite = if permission == "allow" {
            "deny"
        } else {
            "allow"
        };
        let acl = json!([rule, {"permission": opposite, "action": "all", "topic": "#"}]);

        let decision = decide(&acl, "ada");
        let allowed = [false, true].map(|retain| compile(&decision).may_publish("t/1", retain));
        assert_eq!(allowed, expected, "{rule}");
        assert_eq!(
            decision.warning.is_some(),
            permission == "allow" && !allowed[0]
        );
    }
}

#[test]
fn an_expiry_can_have_a_fraction() {
    let decision = Decision::from_claims(&json!({"sub": "ada", "exp": 1.25})).unwrap();
    assert_eq!(decision.expires_at, Some(Timestamp::from_millis(1250)));
}

#[test]
fn an_aws_result_can_be_text_and_have_an_allow_without_effect() {
    let read = |effect: &str| {
        let idle = json!({"Effect": effect, "Action": "iot:Receive", "Resource": "topicfilter/a"});
        let publish = json!({"Effect": "Allow", "Action": "iot:Publish", "Resource": "topic/a"});
        let documents = [json!([idle, publish, idle]), idle]
            .map(|statements| json!({"Version": "2012-10-17", "Statement": statements}));
        let result =
            json!({"isAuthenticated": true, "principalId": "p", "policyDocuments": documents});
        Decision::from_aws(&result.to_string().into(), Timestamp::default())
    };
    let decision = read("Allow").unwrap().unwrap();
    assert!(compile(&decision).may_publish("a", false) && !compile(&decision).may_receive("a"));
    assert!(decision.warning.unwrap().contains("statement 1"));
    assert!(read("Deny").is_err());
}

#[test]
fn a_response_that_is_not_understood_allows_nothing() {
    let no_topic = json!([{"permission": "deny", "action": "all"}]);
    for response in [
        json!({}),
        json!({"result": true}),
        json!({"result": "allow", "acl": no_topic}),
        json!({"result": "allow", "acl": {"deny": ["a"]}}),
        json!({"result": "allow", "acl": {"pub": vec!["a"; 201]}}),
        json!({"result": "allow", "expire_at": "soon"}),
    ] {
        assert!(Decision::from_http(&response, "ada").is_err(), "{response}");
    }
    for response in [
        json!({"isAuthenticated": "true"}),
        json!({"isAuthenticated": true, "principalId": "a", "policyDocuments": [{}]}),
    ] {
        assert!(
            Decision::from_aws(&response, Timestamp::default()).is_err(),
            "{response}"
        );
    }
}
