use serde_json::{Value, json};

use super::Decision;
use crate::{ids::ClientId, policy::Context, time::Timestamp};

fn may_publish(rules: &[(&str, &str)], user: &str, topic: &str) -> bool {
    let acl: Value = rules.iter().map(|(permission, topic)| json!({"permission": permission, "action": "all", "topic": topic})).collect();
    let decision = Decision::from_http(&json!({"result": "allow", "acl": acl}), user)
        .unwrap()
        .unwrap();
    decision
        .policy
        .unwrap()
        .compile(&Context::new(ClientId::parse("c1").unwrap()))
        .may_publish(topic, false)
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
fn a_response_that_is_not_understood_allows_nothing() {
    let qos = json!([{"permission": "allow", "action": "all", "topic": "a", "qos": [0]}]);
    for response in [
        json!({}),
        json!({"result": true}),
        json!({"result": "allow", "acl": qos}),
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
