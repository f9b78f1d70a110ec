mod aws;
mod identity;

use proptest::prelude::*;

use super::*;
use crate::{
    policy::{
        document::Statement,
        pattern::{Token, tokens},
    },
    topic::Limits,
};

fn client(id: &str) -> ClientId {
    ClientId::parse(id).expect("a client id")
}

fn policy(statements: &str) -> Policy {
    Policy::parse(&format!(
        r#"{{"Version":"2012-10-17","Statement":[{statements}]}}"#
    ))
    .expect("a policy")
}

fn statement(effect: &str, action: &str, resource: &str) -> String {
    format!(r#"{{"Effect":"{effect}","Action":"{action}","Resource":"{resource}"}}"#)
}

fn compile(statements: &str, id: &str) -> Arc<Compiled> {
    policy(statements).compile(&Context::new(client(id)))
}

fn filter(text: &str) -> Filter {
    Filter::parse(text, &Limits::default()).expect("a filter")
}

fn device(id: &str) -> Arc<Compiled> {
    let thing = DeviceId::parse(id).expect("a device id");
    let context = Context {
        thing: Some(thing),
        ..Context::new(client(id))
    };
    Policy::device_default().compile(&context)
}

#[test]
fn an_empty_policy_denies() {
    let nothing = Policy::deny_all().compile(&Context::new(client("c")));
    for action in Action::ALL {
        assert!(
            !nothing.allows(action, "") && !nothing.allows(action, "a"),
            "{action:?}"
        );
    }
}

#[test]
fn an_explicit_deny_wins_in_any_position() {
    let allow = statement("Allow", "iot:*", "*");
    let deny = statement(
        "Deny",
        "iot:Publish",
        "arn:aws:iot:eu-west-1:123456789012:topic/a/*",
    );
    for statements in [format!("{allow},{deny}"), format!("{deny},{allow}")] {
        let compiled = compile(&statements, "c");
        assert!(!compiled.allows(Action::Publish, "a/b"));
        assert!(compiled.allows(Action::Publish, "a"));
        assert!(compiled.allows(Action::Receive, "a/b"));
    }
}

#[test]
fn resources_are_arns_or_short_and_of_the_kind_the_action_asks_for() {
    for (resource, action, name, granted) in [
        ("topic/a", Action::Publish, "a", true),
        ("arn:aws:iot:*:*:topic/a:b", Action::Publish, "a:b", true),
        ("arn:aws-cn:iot:::topic/a", Action::Publish, "a", true),
        ("arn:aws:iot:*", Action::Publish, "a", true),
        ("arn:*", Action::Connect, "a", true),
        ("*", Action::ListRetainedMessages, "", true),
        ("topic/*", Action::ListRetainedMessages, "", false),
        ("*/a", Action::Publish, "a", true),
        ("*/a", Action::Publish, "b/a", true),
        ("top*", Action::Subscribe, "a/#", true),
        ("topic/a", Action::Subscribe, "a", false),
        ("topicfilter/a/*", Action::Subscribe, "a/#", true),
        ("topicfilter/a/*", Action::Publish, "a/b", false),
        ("client/c", Action::Connect, "c", true),
        ("client/c", Action::Connect, "cc", false),
        ("thing/t", Action::GetThingShadow, "t", true),
        (
            "arn:aws:greengrass:x:1:topic/a",
            Action::Publish,
            "a",
            false,
        ),
    ] {
        let compiled = compile(&statement("Allow", "iot:*", resource), "c");
        assert_eq!(
            compiled.allows(action, name),
            granted,
            "{resource} {action:?} {name}"
        );
    }
}

#[test]
fn actions_may_be_many_wild_and_of_any_case() {
    let compiled = compile(
        r#"{"Effect":"Allow","Action":["IOT:publish","iot:Get*","greengrass:Discover"],"Resource":["*"]}"#,
        "c",
    );
    assert!(compiled.allows(Action::Publish, "a"));
    assert!(compiled.allows(Action::GetThingShadow, "a"));
    assert!(compiled.allows(Action::GetPendingJobExecutions, "a"));
    assert!(!compiled.allows(Action::RetainPublish, "a"));
    assert!(!compiled.allows(Action::Connect, "a"));
}

#[test]
fn variables_take_the_values_of_the_client() {
    let text = [
        statement("Allow", "iot:Publish", "topic/${iot:ClientId}/x"),
        statement(
            "Allow",
            "iot:Publish",
            "topic/thing/${iot:Connection.Thing.ThingName}",
        ),
        statement(
            "Allow",
            "iot:Publish",
            "topic/cn/${iot:Certificate.Subject.CommonName}",
        ),
    ]
    .join(",");
    let mut context = Context::new(client("me"));
    let before = policy(&text).compile(&context);
    assert!(before.allows(Action::Publish, "me/x"));
    for closed in ["you/x", "m/x", "/x", "thing/", "thing/me", "cn/", "cn/c1"] {
        assert!(!before.allows(Action::Publish, closed), "{closed}");
    }

    context.thing = Some(DeviceId::parse("t1").expect("a device id"));
    context.variables.insert(
        "iot:Certificate.Subject.CommonName".to_owned(),
        "c1".to_owned(),
    );
    let after = policy(&text).compile(&context);
    assert!(after.allows(Action::Publish, "thing/t1"));
    assert!(after.allows(Action::Publish, "cn/c1"));
}

#[test]
fn a_value_with_wildcards_allows_nothing_not_even_itself() {
    for id in ["*", "a*", "?", "+", "#", "a#b"] {
        let compiled = compile(&statement("Allow", "*", "*/${iot:ClientId}"), id);
        for name in [id, "a", "victim"] {
            assert!(!compiled.allows(Action::Connect, name), "{id} {name}");
            assert!(!compiled.allows(Action::Subscribe, name), "{id} {name}");
        }
    }
}

#[test]
fn a_client_id_with_a_slash_does_not_reach_into_another_clients_topics() {
    let text = statement("Allow", "iot:*", "*/${iot:ClientId}/*");
    let compiled = compile(&text, "victim/private");
    assert!(!compiled.allows(Action::Receive, "victim/private/x"));
    let connect = compile(
        &statement("Allow", "iot:Connect", "client/${iot:ClientId}"),
        "a/b",
    );
    assert!(connect.may_connect(&client("a/b")));
}

#[test]
fn no_client_id_evades_a_deny() {
    let text = [
        statement("Allow", "iot:*", "*"),
        statement("Deny", "iot:Publish", "topic/approved/${iot:ClientId}"),
        statement("Deny", "iot:Subscribe", "topicfilter/*/${iot:ClientId}/x"),
        statement(
            "Deny",
            "iot:Receive",
            "topic/${iot:Certificate.Subject.CommonName}/y",
        ),
    ]
    .join(",");
    for id in ["plain", "plant/7", "a*b", "*", "a?", "+", "#", "$x"] {
        let compiled = compile(&text, id);
        assert!(
            !compiled.allows(Action::Publish, &format!("approved/{id}")),
            "{id}"
        );
        assert!(
            !compiled.allows(Action::Subscribe, &format!("a/b/{id}/x")),
            "{id}"
        );
        assert!(
            compiled.allows(Action::Publish, "approved/of others"),
            "{id}"
        );
        // Without a certificate, the variable matches any name.
        assert!(!compiled.allows(Action::Receive, "any/y"), "{id}");
        assert!(compiled.allows(Action::Receive, "any/z"), "{id}");
    }
}

#[test]
fn a_named_shadow_is_a_resource_of_its_own() {
    let (thing, wifi) = (
        DeviceId::parse("cam-1").expect("a device id"),
        ShadowName::parse("wifi").expect("a name"),
    );
    let allows = |text: &str, shadow| {
        compile(text, "c").allows_shadow(Action::GetThingShadow, &thing, shadow)
    };
    let only_classic = statement("Allow", "iot:GetThingShadow", "thing/cam-1");
    assert!(allows(&only_classic, None) && !allows(&only_classic, Some(&wifi)));
    let denied = [
        statement("Allow", "iot:*", "*"),
        statement("Deny", "iot:GetThingShadow", "thing/*/wifi"),
    ]
    .join(",");
    assert!(allows(&denied, None) && !allows(&denied, Some(&wifi)));
}

#[test]
fn a_device_publishes_only_to_its_own_topics() {
    let compiled = device("cam-1");
    assert!(compiled.may_connect(&client("cam-1")));
    assert!(!compiled.may_connect(&client("cam-2")));
    for topic in [
        "umbel/devices/cam-1/telemetry",
        "$aws/things/cam-1/shadow/update",
        "$aws/things/cam-1/shadow/name/config/get",
        "$aws/things/cam-1/jobs/start-next",
        "$aws/things/cam-1/jobs/job-1/update",
        "$aws/commands/things/cam-1/executions/e1/response/json",
    ] {
        assert!(compiled.may_publish(topic, false), "{topic}");
        assert_eq!(
            compiled.may_publish(topic, true),
            topic.starts_with("umbel/"),
            "{topic}"
        );
    }
    for topic in [
        "umbel/devices/cam-1",
        "umbel/devices/cam-10/telemetry",
        "$aws/things/cam-2/shadow/update",
        "$aws/things/cam-1/shadow/update/accepted",
        "$aws/things/cam-1/shadow/name/config/update/delta",
        "$aws/things/cam-1/jobs/notify",
        "$aws/events/presence/connected/cam-1",
        "$SYS/x",
        "other",
    ] {
        assert!(!compiled.may_publish(topic, false), "{topic}");
    }
}

#[test]
fn a_device_receives_only_its_own_topics() {
    let compiled = device("cam-1");
    for text in [
        "$aws/things/cam-1/shadow/update/delta",
        "$aws/things/cam-1/shadow/get/+",
        "$aws/things/cam-1/jobs/$next/get/+",
        "$aws/commands/things/cam-1/executions/+/request/#",
        "umbel/devices/cam-1/#",
        "$share/g/umbel/devices/cam-1/#",
    ] {
        assert!(compiled.may_subscribe(&filter(text)), "{text}");
    }
    for text in [
        "#",
        "$aws/things/+/shadow/#",
        "umbel/devices/+/x",
        "$share/g/#",
        "$SYS/#",
    ] {
        assert!(!compiled.may_subscribe(&filter(text)), "{text}");
    }
    assert!(compiled.may_receive("$aws/things/cam-1/shadow/update/delta"));
    assert!(!compiled.may_receive("$aws/things/cam-2/shadow/update/delta"));
    assert!(compiled.allows(Action::GetThingShadow, "cam-1"));
    assert!(compiled.allows(Action::GetThingShadow, "cam-1/config"));
    assert!(!compiled.allows(Action::GetThingShadow, "cam-2"));
}

#[test]
fn the_device_policy_grants_nothing_without_a_device_identity() {
    let compiled = Policy::device_default().compile(&Context::new(client("cam-1")));
    assert!(!compiled.may_connect(&client("cam-1")));
    assert!(!compiled.may_publish("umbel/devices/cam-1/x", false));
}

#[test]
fn the_claim_policy_allows_only_provisioning() {
    let claim = Policy::claim().compile(&Context::new(client("claim/test-uuid")));
    assert!(claim.may_connect(&client("claim/test-uuid")));
    for topic in [
        "$aws/certificates/create/json",
        "$aws/certificates/create-from-csr/cbor",
        "$aws/provisioning-templates/lamps/provision/json",
    ] {
        assert!(claim.may_publish(topic, false), "{topic}");
        for response in ["accepted", "rejected"] {
            let response = format!("{topic}/{response}");
            assert!(claim.may_subscribe(&filter(&response)), "{response}");
            assert!(claim.may_receive(&response), "{response}");
            assert!(!claim.may_publish(&response, false), "{response}");
        }
    }
    for forbidden in [
        "a",
        "umbel/devices/claim/test-uuid/a",
        "$aws/things/lamp/shadow/update",
        "$aws/things/lamp/jobs/get",
    ] {
        assert!(!claim.may_publish(forbidden, false), "{forbidden}");
        assert!(!claim.may_subscribe(&filter(forbidden)), "{forbidden}");
        assert!(!claim.may_receive(forbidden), "{forbidden}");
    }
}

#[test]
fn open_and_app_policies_share_one_binding_and_keep_server_topics_closed() {
    for policy in [Policy::open(), Policy::app_default()] {
        let first = policy.compile(&Context::new(client("a")));
        let second = policy.compile(&Context::new(client("b")));
        assert!(Arc::ptr_eq(&first, &second));
        assert!(first.may_connect(&client("x")) && first.may_publish("any", true));
        assert!(first.may_publish("$aws/things/d/shadow/update", false));
        assert!(first.may_subscribe(&filter("$aws/events/#")) && first.may_receive("$SYS/x"));
        assert!(first.allows(Action::ListRetainedMessages, ""));
        for forbidden in [
            "$SYS/x",
            "$aws/events/x",
            "$aws/things/d/shadow/update/accepted",
        ] {
            assert!(!first.may_publish(forbidden, false), "{forbidden}");
        }
    }
}

#[test]
fn merged_policies_grant_the_sum_and_deny_the_sum() {
    let allow_own = policy(&statement(
        "Allow",
        "iot:Publish",
        "topic/${iot:ClientId}/*",
    ));
    let allow_shared = policy(&statement("Allow", "iot:Publish", "topic/all"));
    let deny = policy(&statement("Deny", "iot:Publish", "topic/*/secret"));
    let compiled =
        Policy::merge([allow_own, allow_shared, deny]).compile(&Context::new(client("c")));
    assert!(compiled.allows(Action::Publish, "c/x"));
    assert!(compiled.allows(Action::Publish, "all"));
    assert!(!compiled.allows(Action::Publish, "c/secret"));
}

#[test]
fn a_binding_is_small() {
    assert!(size_of::<Compiled>() <= 24 && size_of::<Value>() <= 24);
    assert_eq!(device("cam-1").values.len(), 1);
}

/// A reference implementation that substitutes the variables and checks every statement.
fn granted(statements: &[Statement], action: Action, name: &str, id: &str) -> bool {
    let resource = format!("{}{name}", action.kind().prefix());
    let applies = |statement: &&Statement| {
        statement.actions.contains(&action)
            && statement.resources.iter().any(|text| {
                let tokens = tokens(text).expect("parsing validated the pattern");
                let usable = !statement.allow
                    || !id.contains(WILDCARDS) && (action == Action::Connect || !id.contains('/'));
                let has_variable = tokens
                    .iter()
                    .any(|token| matches!(token, Token::Variable(_)));
                (usable || !has_variable) && naive(&tokens, &resource, id)
            })
    };
    statements
        .iter()
        .filter(|statement| statement.allow)
        .any(|statement| applies(&statement))
        && !statements
            .iter()
            .filter(|statement| !statement.allow)
            .any(|statement| applies(&statement))
}

fn naive(tokens: &[Token], text: &str, value: &str) -> bool {
    let Some((token, behind)) = tokens.split_first() else {
        return text.is_empty();
    };
    match token {
        Token::Any => (0..=text.len())
            .any(|at| text.is_char_boundary(at) && naive(behind, &text[at..], value)),
        Token::One => text
            .chars()
            .next()
            .is_some_and(|c| naive(behind, &text[c.len_utf8()..], value)),
        Token::Character(c) => text
            .strip_prefix(*c)
            .is_some_and(|rest| naive(behind, rest, value)),
        Token::Variable(_) => text
            .strip_prefix(value)
            .is_some_and(|rest| naive(behind, rest, value)),
    }
}

fn pieces(choices: Vec<&'static str>, limit: usize) -> impl Strategy<Value = String> {
    prop::collection::vec(prop::sample::select(choices), 0..limit)
        .prop_map(|pieces| pieces.concat())
}

fn any_statement() -> impl Strategy<Value = String> {
    let action = prop::sample::select(vec!["iot:Publish", "iot:Subscribe", "iot:Connect", "iot:*"]);
    let kind = prop::sample::select(vec![
        "topic/",
        "topicfilter/",
        "client/",
        "*",
        "topic*",
        "?opic/",
    ]);
    let rest = pieces(
        vec!["a", "b", "/", "*", "?", "+", "#", "${iot:ClientId}"],
        6,
    );
    (prop::bool::weighted(0.3), action, kind, rest).prop_map(|(deny, action, kind, rest)| {
        statement(
            if deny { "Deny" } else { "Allow" },
            action,
            &format!("{kind}{rest}"),
        )
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn compiled_policies_match_the_reference_implementation(
        statements in prop::collection::vec(any_statement(), 0..5),
        action in prop::sample::select(vec![Action::Publish, Action::Subscribe, Action::Connect]),
        name in pieces(vec!["a", "b", "/", "+", "#", "ab"], 6),
        id in prop::sample::select(vec!["a", "ab", "a/b", "+", "a*"]),
    ) {
        let usable = |text: &&String| {
            Policy::parse(&format!(r#"{{"Version":"2012-10-17","Statement":[{text}]}}"#)).is_ok()
        };
        let statements: Vec<_> = statements.iter().filter(usable).cloned().collect();
        let policy = policy(&statements.join(","));
        let compiled = policy.compile(&Context::new(client(id)));
        prop_assert_eq!(
            compiled.allows(action, &name),
            granted(&policy.statements, action, &name, id)
        );
    }

    #[test]
    fn the_parser_never_panics(text in any::<String>(), resource in any::<String>()) {
        prop_assert!(Policy::parse(&text).is_err());
        let resource = serde_json::to_string(&resource).expect("a string is JSON");
        let text = format!(
            r#"{{"Version":"2012-10-17","Statement":{{"Effect":"Allow","Action":"*","Resource":{resource}}}}}"#
        );
        if let Ok(policy) = Policy::parse(&text) {
            policy.compile(&Context::new(client("c"))).allows(Action::Publish, &text);
        }
    }
}
