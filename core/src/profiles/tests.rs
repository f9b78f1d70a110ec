//! Tests of the bundled profiles with real device messages, and of invalid specs.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::{
    device::{DeviceRecord, Kind},
    ids::{ClientId, DeviceId, Name},
    json::{JsonObject, members},
    message::{Message, Qos},
    policy::{Compiled, Context},
    streams::Author,
    time::Timestamp,
    topic::{Filter, Limits},
};

pub(super) const NOW: Timestamp = Timestamp::from_millis(1_800_000_000_000);
const MAC: &str = "0a1b2c3d4e5f";

fn cam() -> Profile {
    Profile::shipped("hive-cam").unwrap()
}

fn f2() -> Profile {
    Profile::shipped("f2").unwrap()
}

pub(super) fn parse_profile(spec: &Value) -> Result<Profile, String> {
    let read = Profile::from_spec(&Name::parse("p").unwrap(), &object(spec));
    read.map_err(|fault| format!("{}: {}", fault.pointer, fault.detail))
}

pub(super) fn object(value: &Value) -> JsonObject {
    members(&value.to_string()).unwrap()
}

pub(super) fn device(id: &str) -> DeviceId {
    DeviceId::parse(id).unwrap()
}

pub(super) fn dry_run(profile: &Profile, topic: &str, payload: &str) -> Value {
    json!(profile.dry_run(topic, payload.to_owned().into(), None, NOW))
}

pub(super) fn message_from(client: &str, topic: &str, payload: &str) -> Message {
    Message {
        publisher: Some(ClientId::parse(client).unwrap()),
        ..Message::from_cluster(
            topic.into(),
            payload.to_owned().into(),
            Qos::AtLeastOnce,
            NOW,
        )
    }
}

fn compiled_policy(profile: &Profile, id: &str) -> std::sync::Arc<Compiled> {
    let mut context = Context::new(device(id).into());
    profile.bind_device_name(&mut context, &device(id));
    profile.policy().compile(&context)
}

fn rendered(
    profile: &Profile,
    name: &str,
    arguments: &Value,
    desired: &Value,
) -> Result<CommandMessage, String> {
    let rule = profile.find_command(name)?;
    let all_arguments = rule.complete(&rule.check(&object(arguments))?, &object(desired))?;
    profile.render(
        rule,
        &device(MAC),
        &crate::device::Attributes::default(),
        &all_arguments,
        "r-1",
        NOW,
    )
}

#[test]
fn bundled_profiles_parse_and_match_their_names() {
    for (name, file) in SHIPPED {
        let document = &crate::resource::document::read(
            file.as_bytes(),
            crate::resource::document::Format::Yaml,
        )
        .unwrap()[0];
        assert_eq!(document.name.as_str(), name);
        Profile::from_spec(&document.name, &members(&document.spec).unwrap()).unwrap();
    }
}

#[test]
fn only_connected_is_online_whatever_form_a_will_has() {
    let (cam, topic) = (cam(), "prod/device/connection/hive-cam/cam1");
    for online in [r#"{"status":"Connected"}"#, "connected\0"] {
        let result = dry_run(&cam, topic, online);
        assert_eq!(
            (&result["device"], &result["presence"]),
            (&json!("CAM1"), &json!("online"))
        );
        assert_eq!(result["restore"], json!(["mode", "settings"]));
    }
    for will in [
        r#"{"status":"lost"}"#,
        r#"{"eventType":"DISCONNECT"}"#,
        "DISCONNECT",
        "",
        "{",
        "[]",
    ] {
        let result = dry_run(&cam, topic, will);
        assert_eq!(result["presence"], "offline", "{will}");
        assert_eq!(
            (&result["error"], &result["restore"]),
            (&Value::Null, &json!([]))
        );
    }
}

#[test]
fn a_status_gives_metrics_and_never_a_mode() {
    let cam = cam();
    let status = r#"{"mode":"privacy","uptime":7,"battery":{"level":80,"chargingStatus":"FULL"},"ethernet":{"ipAddress":"192.0.2.7"}}"#;
    let result = dry_run(&cam, "prod/device/status/hive-cam/C", status);
    assert_eq!(
        result["metrics"],
        json!({"uptime": 7.0, "battery.level": 80.0})
    );
    assert_eq!(
        result["shadow"],
        json!({"reported": {"charging_status": "FULL"}})
    );
    assert_eq!(
        result["registration"],
        json!({"network": {"ip_address": "192.0.2.7"}})
    );
    assert_eq!(result["presence"], "online");
    let state_topic = "prod/device/message/hive-cam/C/camera/state";
    assert_eq!(
        dry_run(&cam, state_topic, status)["shadow"],
        json!({"reported": {"mode": "PRIVACY"}})
    );
    assert_eq!(
        dry_run(&cam, state_topic, r#"{"uptime":8}"#)["metrics"],
        json!({"uptime": 8.0})
    );
}

#[test]
fn an_event_has_the_time_of_its_device_in_any_form_and_a_will_that_of_the_server() {
    let (cam, start_topic) = (cam(), "prod/device/message/hive-cam/C/activity/start");
    for time in [
        r#""timestamp":1700000000"#,
        r#""timestamp":1700000000000"#,
        r#""timestamp":"1700000000""#,
        r#""timestamp":"2023-11-15T00:13:20+02:00""#,
        r#""timestamp":null,"creationTimestamp":"2023-11-14 22:13:20""#,
    ] {
        let event = &dry_run(&cam, start_topic, &format!("{{{time}}}"))["event"];
        assert_eq!(event["at"], "2023-11-14T22:13:20Z", "{time}");
        assert_eq!(event["id"], "activity_C_1700000000");
    }
    let invalid_time = dry_run(
        &cam,
        start_topic,
        r#"{"eventId":7,"timestamp":"noon","confidence":3}"#,
    );
    assert_eq!(
        (&invalid_time["event"]["id"], &invalid_time["event"]["at"]),
        (&json!("7"), &json!(NOW.rfc3339()))
    );
    assert!(
        invalid_time["error"]
            .as_str()
            .unwrap()
            .contains("`noon` is not a time")
    );
    let will = message_from("C", start_topic, r#"{"timestamp":1700000000}"#);
    let event = cam
        .interpret(&will, Author::Unverified)
        .unwrap()
        .event
        .unwrap();
    assert_eq!(event.at, Some(NOW));
    let end_topic = "prod/device/message/hive-cam/C/activity/end";
    let event = &dry_run(&cam, end_topic, r#"{"eventId":"e"}"#)["event"];
    assert_eq!(
        (&event["at"], &event["ended_at"]),
        (&Value::Null, &json!(NOW.rfc3339()))
    );
    for malformed in ["{}", "[1]", "7", "\u{0}", "{\"eventId\":"] {
        let result = dry_run(&cam, end_topic, malformed);
        assert!(
            result["event"].is_null() && result["error"].is_string(),
            "{result}"
        );
    }
}

#[test]
fn an_unset_clock_is_ignored_and_a_zone_offset_is_accepted() {
    let (cam, start) = (cam(), "prod/device/message/hive-cam/C/activity/start");
    let (now, ahead) = (NOW.seconds(), NOW.seconds() + 26 * 3600);
    for (timestamp, expected) in [
        (37, now),
        (946_684_800, now),
        (ahead, ahead),
        (ahead + 1, now),
    ] {
        let event = &dry_run(&cam, start, &json!({"timestamp": timestamp}).to_string())["event"];
        assert_eq!(
            event["at"],
            Timestamp::from_millis(expected * 1000).rfc3339()
        );
    }
}

#[test]
fn only_an_explicit_status_makes_a_camera_offline() {
    let cam = cam();
    for (status, expected) in [
        ("connected", Some("online")),
        ("Offline", Some("offline")),
        ("ARMED", None),
    ] {
        let payload = json!({"status": status}).to_string();
        let result = dry_run(&cam, "prod/device/status/hive-cam/C", &payload);
        assert_eq!(result["presence"].as_str(), expected, "{status}");
    }
}

#[test]
fn an_error_of_zero_is_no_failure() {
    let rule = json!({"topics": "{device}", "answers": "a", "failure": "{/error}"});
    let profile = parse_profile(&json!({"messages": [rule]})).unwrap();
    let failure = |error: &str| {
        let message = message_from("d", "d", &format!(r#"{{"error":{error}}}"#));
        let result = profile.interpret(&message, Author::Trusted).unwrap();
        result.response.unwrap().failure
    };
    for error in ["0", "0.0", r#""0""#, "false", r#""""#, "null"] {
        assert_eq!(failure(error), None, "{error}");
    }
    assert_eq!(failure("7").as_deref(), Some("7"));
}

#[test]
fn a_topic_that_the_policy_denies_is_rejected() {
    let read = |topics: &[&str], order: &str| {
        parse_profile(&json!({
            "certificate": {"shared": "all"},
            "policy": {"publish": "up/{device}/#", "subscribe": "down/x-{device}/+"},
            "messages": [{"topics": topics}],
            "commands": {"a": {"topic": order}},
        }))
    };
    let order = "down/x-{device}/a";
    read(&["up/{device}", "bridge/{device}"], order).unwrap();
    read(&["bridge/all"], order).unwrap();
    let refused = read(&["upp/{device}/a"], order).unwrap_err();
    assert!(refused.starts_with("/spec/messages/0/topics"), "{refused}");
    for shut in [
        "down/x-{device}",
        "down/x-{device}/a/b",
        "down/y-{device}/a",
    ] {
        let refused = read(&["up/{device}/a"], shut).unwrap_err();
        assert!(refused.starts_with("/spec/commands/a/topic"), "{refused}");
    }
}

#[test]
fn a_controller_is_one_device_however_its_address_is_spelled() {
    let f2 = f2();
    let result = dry_run(
        &f2,
        "stat/f2-0A:1B:2C:3D:4E:5F/access-control-mode/2/strike-1",
        r#"{"status":true}"#,
    );
    assert_eq!(
        (&result["device"], &result["answers"]),
        (&json!(MAC), &json!(["J2/strike-1 true", "J2/strike-1"]))
    );
    assert_eq!(
        result["shadow"],
        json!({"reported": {"J2": {"strike-1": true}}})
    );
    assert_eq!(result["metrics"], json!({"J2.strike-1.status": 1.0}));
    let invalid_address = dry_run(&f2, "stat/f2-0a1b/network", "{}");
    assert!(
        invalid_address["error"]
            .as_str()
            .unwrap()
            .contains("12 hexadecimal digits")
    );
    let reader_topic = format!("tele/f2-{MAC}/access-control-mode/J1/reader-2");
    for (raw, text) in [
        (r"b'K\xc3\xb6ln \'1\''", "Köln '1'"),
        (r"b'\xff'", r"b'\xff'"),
        ("plain", "plain"),
    ] {
        let data = &dry_run(&f2, &reader_topic, &json!({"data": raw}).to_string())["event"]["data"];
        assert_eq!((&data["text"], &data["raw"]), (&json!(text), &json!(raw)));
    }
}

#[test]
fn the_client_id_selects_the_device_or_a_secondary_client() {
    let f2 = f2();
    let role = |id: &str| f2.role(&device(MAC), &ClientId::parse(id).unwrap(), false);
    for own_id in [MAC, "f2-0a1b2c3d4e5f", "f2-0A:1b:2c:3d:4e:5f"] {
        assert_eq!(role(own_id), Role::Device, "{own_id}");
    }
    for other in ["f2-ffffffffffff", "a/#", &"x".repeat(128)] {
        let Role::Secondary(name) = role(other) else {
            panic!("{other}")
        };
        assert!(is_secondary_client(&name, &device(MAC)) && name.as_device().is_none());
    }
    let profiles: Profiles = [f2.clone(), cam()].into_iter().collect();
    assert!(
        profiles.by_device_name(&device(MAC)).is_some()
            && profiles.by_shared_name("camera_client").is_some()
    );
    for foreign in ["0A1B2C3D4E5F", "0a:1b:2c:3d:4e:5f", "lamp"] {
        assert!(
            profiles.by_device_name(&device(foreign)).is_none(),
            "{foreign}"
        );
    }
    for wildcard in ["+", "#", "A/B", "A*", "${iot:ClientId}"] {
        assert!(cam().claimed_device(wildcard).is_err(), "{wildcard}");
    }
}

#[test]
fn a_policy_allows_only_the_listed_levels() {
    let policy = compiled_policy(&f2(), MAC);
    for (topic, is_allowed) in [
        ("stat/f2-0a1b2c3d4e5f/a/b/c", true),
        ("tele/f2-0A:1B:2C:3D:4E:5F/a/b/c", true),
        ("stat/f2-0a1b2c3d4e5f/network", true),
        ("stat/f2-0a1b2c3d4e5f/a/b", false),
        ("stat/f2-0a1b2c3d4e5f/a/b/c/d", false),
        ("stat/f2-0a1b2c3d4e50/a/b/c", false),
        ("cmnd/f2-0a1b2c3d4e5f/a/b/c", false),
    ] {
        assert_eq!(policy.may_publish(topic, true), is_allowed, "{topic}");
    }
    let may_subscribe =
        |text| policy.may_subscribe(&Filter::parse(text, &Limits::default()).unwrap());
    assert!(may_subscribe("cmnd/f2-0a1b2c3d4e5f/+/+/+") && may_subscribe("cmnd/f2-0a1b2c3d4e5f/#"));
    assert!(!may_subscribe("cmnd/+/+/+/+") && !may_subscribe("#"));
    assert!(policy.may_receive("cmnd/f2-0a1b2c3d4e5f/a/b/c/success"));
    assert!(!policy.may_receive("cmnd/f2-0a1b2c3d4e5f/a/b/c/d"));
}

#[test]
fn a_payload_can_name_another_device_only_with_permission() {
    let profile = parse_profile(
        &json!({"messages": [{"topics": "up", "device": "{/id}", "shadow": "{/state}"}]}),
    )
    .unwrap();
    let deny_all = crate::policy::Policy::deny_all().compile(&Context::new(device("a").into()));
    let interpret = |client, author| {
        let message = message_from(client, "up", r#"{"id":"a","state":{"on":1}}"#);
        profile.interpret(&message, author).unwrap()
    };
    assert!(interpret("a", Author::Client(&deny_all)).is_durable());
    assert!(interpret("b", Author::Trusted).is_durable());
    for forged in [
        interpret("b", Author::Client(&deny_all)),
        interpret("b", Author::Unverified),
    ] {
        assert!(!forged.is_durable() && forged.decoded.device.is_none());
    }
}

#[test]
fn a_rule_does_not_let_a_payload_name_another_device() {
    let profile = parse_profile(&json!({"messages": [
        {"topics": "up", "device": "{/id}", "shadow": "{/state}"},
        {"topics": "up/{device}", "shadow": "{/state}"},
    ]}))
    .unwrap();
    let stranger = crate::streams::Publisher::default();
    for (items, topic, is_fixed) in [
        ("id", "up", false),
        ("topic(2) AS id", "up", true),
        ("id", "up/${id}", false),
        ("id", "up/door", true),
    ] {
        let (message, provenance) = crate::rules::tests::republished(items, topic);
        let result = profile.interpret(&message, Author::Rule(&stranger, &provenance));
        assert_eq!(result.unwrap().is_durable(), is_fixed, "{items} to {topic}");
    }
}

#[test]
fn settings_are_merged_over_the_stored_desired_state() {
    let desired = json!({"settings": {"volume": "HIGH", "wdr": true, "nightVision": "rubbish"}});
    let published = rendered(
        &cam(),
        "settings",
        &json!({"resolution": "1080P", "wdr": "off"}),
        &desired,
    )
    .unwrap();
    let payload: Value = serde_json::from_str(&published.payload).unwrap();
    assert_eq!(payload.as_object().unwrap().len(), 20 + 4);
    let members = ["resolution", "volume", "wdr", "nightVision", "requestId"];
    assert_eq!(
        json!(members.map(|name| &payload[name])),
        json!(["R_1080P", "HIGH", false, "AUTO", "r-1"])
    );
}

#[test]
fn payloads_are_json_bare_or_empty_and_parameters_are_checked() {
    let (f2, none) = (f2(), json!({}));
    let payload = |name, parameters: Value| {
        rendered(&f2, name, &parameters, &none).map(|message| message.payload)
    };
    let strike = json!({"connector": 2, "power-flag": "2", "period": 3.0});
    let published = rendered(&f2, "strike", &strike, &none).unwrap();
    assert_eq!(
        published.topic,
        format!("cmnd/f2-{MAC}/access-control-mode/J2/strike-1")
    );
    assert_eq!(published.payload, r#"{"period":3,"power-flag":2}"#);
    assert_eq!(
        payload("siren", json!({"connector": "j1", "state": true})).unwrap(),
        "1"
    );
    assert_eq!(
        payload("strike-state", json!({"connector": "J1"})).unwrap(),
        ""
    );

    for (name, parameters, expected) in [
        (
            "strik",
            json!({}),
            "no command `strik`; expected one of reader-result",
        ),
        (
            "strike",
            json!({"power-flag": 1}),
            "`connector` is required: one of J1",
        ),
        (
            "strike",
            json!({"connector": "J1", "power-flag": 2}),
            "`period` is required",
        ),
        ("strike", json!({"period": 256}), "from 1 to 255, not 256"),
        ("strike", json!({"period": 1.5}), "a whole number"),
        ("strike", json!({"perod": 1}), "did you mean `period`?"),
    ] {
        let error = payload(name, parameters).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }

    let profile = json!({"commands": {"say": {"topic": "d/{device}/{to}", "parameters": {"to": {}}, "payload": {"to": "<{to}>"}}}});
    let profile = parse_profile(&profile).unwrap();
    let render = |to| rendered(&profile, "say", &json!({"to": to}), &none);
    assert_eq!(render("\",\"a").unwrap().payload, r#"{"to":"<\",\"a>"}"#);
    assert!(["../b", "#", ""].into_iter().all(|to| render(to).is_err()));
}

#[test]
fn an_invalid_spec_is_rejected_with_its_pointer() {
    let rule = |mut rule: Value| {
        rule["topics"] = json!(["a/{device}"]);
        json!({"messages": [rule]})
    };
    let shared = json!({"shared": "all"});

    for (spec, expected) in [
        (
            json!({"certificate": {}}),
            "/spec/certificate: would match every certificate",
        ),
        (json!({"policy": {}}), "requires `certificate`"),
        (
            json!({"certificate": shared, "policy": {"subscribe": ["a/+"]}}),
            "/spec/policy/subscribe/0: has a wildcard",
        ),
        (
            json!({"certificate": shared, "policy": {"publish": "$aws/{device}"}}),
            "reserved for the server",
        ),
        (
            json!({"messages": [{"topics": ["a/{x}{y}"]}]}),
            "/spec/messages/0/topics/0",
        ),
        (
            rule(json!({"shadow": {"a": {"b": "{devize}"}}})),
            "/spec/messages/0/shadow/a/b: `{devize}` is not a valid placeholder",
        ),
        (rule(json!({"shadow": {"on": {}}})), "needs quotes"),
        (rule(json!({"time": "{/t | date}"})), "filter `date`"),
        (rule(json!({"time": "{/t"})), "unmatched brace"),
        (
            rule(json!({"restore": ["mode"]})),
            "/spec/messages/0/restore/0",
        ),
        (
            rule(json!({"metrics": [{"pointer": "t"}]})),
            "/spec/messages/0/metrics/0/pointer",
        ),
        (
            json!({"commands": {"a": {"topic": "all"}}}),
            "/spec/commands/a/topic: must contain `{device}`",
        ),
        (
            json!({"commands": {"a": {"topic": "{device}", "parameters": {"n": {"type": "integer", "default": "x"}}}}}),
            "n/default",
        ),
    ] {
        let error = parse_profile(&spec).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

proptest! {
    #[test]
    fn a_camera_can_use_only_its_own_topics(own in "[aAbB:-]{1,3}", other in "[aAbB:/-]{1,5}") {
        static CAM: std::sync::LazyLock<Profile> = std::sync::LazyLock::new(cam);
        let id = CAM.claimed_device(&own).unwrap();
        let may = compiled_policy(&CAM, id.as_str());
        let topic = format!("prod/device/status/hive-cam/{other}");
        let about = CAM.device_id(other.split('/').next().unwrap()).ok();
        if may.may_publish(&topic, false) || may.may_receive(&format!("prod/honeycomb/{other}")) {
            prop_assert_eq!(about, Some(id));
        }
    }
}

#[test]
fn a_shared_certificate_claims_a_device_in_service_elsewhere_only_by_its_type() {
    let profile = cam();
    let mut record = DeviceRecord::new(Kind::Device, NOW);
    assert!(profile.may_claim(&record));
    record.attributes.is_in_service_elsewhere = true;
    assert!(!profile.may_claim(&record));
    record.attributes.device_type = Some(profile.device_type.clone());
    assert!(profile.may_claim(&record));
}
