//! Alert rules on one node: regional outages, metrics, rollouts and permissions.
//!
//! The built-in rule has a `for` duration of one minute, which the tests of `umbel-core` cover.
//! These tests shorten it to two seconds.

use std::process::Command;

use serde_json::{Value, json};
use umbel_tests::{
    HttpResponse, Node, RawMqtt, Receiver, Session, TEST_TIMEOUT, eventually, outcome, umbel,
};

pub(crate) const JSON: (&str, &str) = ("content-type", "application/json");

pub(crate) fn ctl(node: &Node, arguments: &[&str], code: i32) -> String {
    let output = umbel(
        &[
            &["ctl", "--server", &node.endpoints.http.to_string()],
            arguments,
        ]
        .concat(),
    );
    assert_eq!(output.code, Some(code), "{output:?}");
    output.out + &output.error
}

pub(crate) fn send(node: &Node, method: &str, path: &str, body: &Value) -> Value {
    let path = format!("/api/v1/{path}");
    let response = node.http(method, &path, &[JSON], body.to_string().as_bytes());
    assert!(response.status < 300, "{path}: {}", response.text());
    response.json()
}

pub(crate) fn define(node: &Node, path: &str, spec: &Value) {
    send(node, "PUT", path, &json!({ "spec": spec }));
}

/// Waits until the rule's newest alert has this state, and returns it.
pub(crate) fn alert(node: &Node, rule: &str, state: &str) -> Value {
    eventually(format_args!("an alert of {rule} is {state}"), || {
        let newest = node.get(&format!("/api/v1/alerts?rule={rule}"))["items"][0].clone();
        (newest["state"] == state).then_some(newest)
    })
}

/// The alerts of a rule, after an evaluation that began after this call.
fn alerts_after_evaluation(node: &Node, rule: &str) -> Value {
    let fetch_alerts = || node.get(&format!("/api/v1/alerts?rule={rule}"));
    let mut page = fetch_alerts();
    for _ in 0..2 {
        page = eventually("the rule is evaluated again", || {
            Some(fetch_alerts()).filter(|next| next["evaluated_at"] != page["evaluated_at"])
        });
    }
    page["items"].clone()
}

fn connect(node: &Node, region: &str, number: usize) -> RawMqtt {
    RawMqtt::connected(node.endpoints.mqtt, &format!("{region}-{number}"), 0)
}

fn region(node: &Node, region: &str, devices: usize) -> Vec<RawMqtt> {
    let add_device = |number| {
        send(
            node,
            "PUT",
            &format!("devices/{region}-{number}"),
            &json!({ "region": region }),
        );
        connect(node, region, number)
    };
    std::thread::scope(|scope| {
        let threads = (0..10).map(|tenth| {
            let numbers = tenth * devices / 10..(tenth + 1) * devices / 10;
            scope.spawn(move || numbers.map(add_device).collect::<Vec<_>>())
        });
        threads
            .collect::<Vec<_>>()
            .into_iter()
            .flat_map(|handle| handle.join().unwrap())
            .collect()
    })
}

fn wait_for_count(node: &Node, query: &str, count: u64) {
    eventually(format_args!("{count} devices with {query}"), || {
        let output = ctl(node, &["devices", "-q", query, "--count", "-o", "json"], 0);
        (serde_json::from_str::<Value>(&output).unwrap()["count"] == count).then_some(())
    });
}

fn node_with_a_short_hold() -> (Node, Receiver) {
    let (node, phone) = (Node::start(), Receiver::start(|_, _| Some((200, ""))));
    let shipped = node.get("/api/v1/alert-rules/region-offline")["spec"].clone();
    assert_eq!(
        [&shipped["above"], &shipped["clear"], &shipped["for"]],
        ["10%", "8%", "1m"]
    );
    send(
        &node,
        "PATCH",
        "alert-rules/region-offline",
        &json!({"spec": {"for": "2s", "every": "1s"}}),
    );
    define(
        &node,
        "channels/phone",
        &json!({"type": "webhook", "url": phone.url("/")}),
    );
    (node, phone)
}

#[test]
fn a_regional_outage_notifies_once_on_firing_and_once_on_resolving() {
    let (node, receiver) = node_with_a_short_hold();
    let mut devices = region(&node, "eu-north", 100);
    assert_eq!(alerts_after_evaluation(&node, "region-offline"), json!([]));

    devices.drain(..10).for_each(RawMqtt::reset);
    wait_for_count(&node, "state:offline", 10);
    assert_eq!(
        alerts_after_evaluation(&node, "region-offline"),
        json!([]),
        "exactly 10% must not fire"
    );

    devices.remove(0).reset();
    let notification = receiver.wait_for("/", 1)[0].json();
    assert_eq!(
        notification["title"],
        "[FIRING] 11 of 100 devices (11%) in region eu-north are offline"
    );

    let firing = alert(&node, "region-offline", "firing");
    assert_eq!(
        [&firing["timeline"][0]["state"], &firing["cause"]],
        ["pending", "theirs"]
    );
    wait_for_count(&node, firing["query"].as_str().unwrap(), 11);
    let link = format!(
        "https://{}/alerts/{}?action=acknowledge",
        node.endpoints.api, firing["id"]
    );
    assert_eq!(notification["alerts"][0]["links"]["acknowledge"], link);

    devices.extend([0, 1].map(|number| connect(&node, "eu-north", number)));
    assert_eq!(
        alerts_after_evaluation(&node, "region-offline")[0]["state"],
        "firing"
    );
    devices.push(connect(&node, "eu-north", 2));
    assert_eq!(
        receiver.wait_for("/", 2)[1].json()["alerts"][0]["event"],
        "resolved"
    );

    for _ in 0..6 {
        connect(&node, "eu-north", 3).reset();
        wait_for_count(&node, "id:eu-north-3 state:offline", 1);
    }
    wait_for_count(&node, "flapping:true", 1);
    assert_eq!(
        alerts_after_evaluation(&node, "region-offline")
            .as_array()
            .unwrap()
            .len(),
        1
    );
    assert_eq!(receiver.received("/").len(), 2);

    a_reconnected_device_gets_its_pending_delta(&node, "eu-north-4");
}

fn a_reconnected_device_gets_its_pending_delta(node: &Node, device: &str) {
    let (path, topic) = (
        format!("devices/{device}/shadows/$classic"),
        format!("$aws/things/{device}/shadow"),
    );
    send(
        node,
        "PATCH",
        &path,
        &json!({"desired": {"fan_speed": 100}}),
    );
    let mut session = Session::new(device);
    assert_eq!(session.try_open(node.endpoints.mqtt), Some(0));
    session.subscribe(&format!("{topic}/get/accepted"), 1);
    let mut report = |state: &str| {
        session.publish(&format!("{topic}/update"), state);
        session.publish(&format!("{topic}/get"), "");
        let shadow: Value =
            serde_json::from_str(&session.message(TEST_TIMEOUT).unwrap().payload).unwrap();
        shadow["state"]["delta"].clone()
    };
    assert_eq!(
        report(r#"{"state":{"reported":{"fan_speed":50}}}"#),
        json!({"fan_speed": 100})
    );
    assert_eq!(
        report(r#"{"state":{"reported":{"fan_speed":100}}}"#),
        Value::Null
    );
}

#[test]
#[ignore = "slow"]
fn sixty_flapping_devices_of_1000_do_not_notify_and_101_offline_notify_once() {
    let (node, phone) = node_with_a_short_hold();
    let mut devices = region(&node, "west", 1_000);
    // Together with these 50, the 60 flapping devices exceed 10%.
    devices.drain(950..).for_each(RawMqtt::reset);
    send(
        &node,
        "PATCH",
        "alert-rules/region-offline",
        &json!({"spec": {"for": "1m"}}),
    );
    for round in 0..6 {
        devices.drain(devices.len() - 60..).for_each(RawMqtt::reset);
        wait_for_count(&node, "state:offline", 110);
        if round < 5 {
            devices.extend((890..950).map(|number| connect(&node, "west", number)));
        }
    }
    wait_for_count(&node, "flapping:true", 60);
    send(
        &node,
        "PATCH",
        "alert-rules/region-offline",
        &json!({"spec": {"for": "2s"}}),
    );
    assert_eq!(alerts_after_evaluation(&node, "region-offline"), json!([]));
    let _back = (890..950)
        .map(|number| connect(&node, "west", number))
        .collect::<Vec<_>>();

    devices.drain(..51).for_each(RawMqtt::reset);
    let title = "[FIRING] 101 of 1000 devices (10.1%) in region west are offline";
    assert_eq!(phone.wait_for("/", 1)[0].json()["title"], title);
    alerts_after_evaluation(&node, "region-offline");
    assert_eq!(phone.received("/").len(), 1);
    let page = node.http("GET", "/metrics", &[], b"").text();
    let series = r#"umbel_alert_group_affected{rule="region-offline",group="west"} 101"#;
    assert!(page.contains(series), "{page}");
}

#[test]
fn metrics_their_absence_and_silent_streams_fire_and_resolve() {
    let node = Node::start();
    let metric_rule = json!({"type": "metric", "metric": "air.t", "value_above": 80, "value_clear": 75, "every": "1s"});
    define(&node, "alert-rules/hot", &metric_rule);

    let mut ovens = ["oven-1", "oven-2"].map(Session::new);
    for (oven, number) in ovens.iter_mut().zip(1..) {
        assert_eq!(oven.try_open(node.endpoints.mqtt), Some(0));
        oven.publish(
            &format!("umbel/devices/oven-{number}/telemetry"),
            r#"{"air":{"t":20}}"#,
        );
    }
    let mut report = |degrees: u32| {
        let payload = json!({"air": {"t": degrees}}).to_string();
        ovens[0].publish("umbel/devices/oven-1/telemetry", &payload);
    };

    report(90);
    let firing = alert(&node, "hot", "firing");
    assert_eq!(firing["examples"], json!(["oven-1"]));
    wait_for_count(&node, firing["query"].as_str().unwrap(), 1);
    report(70);
    alert(&node, "hot", "resolved");

    let stream_rule =
        json!({"type": "stream", "stream": "telemetry", "silent_for": "3s", "every": "1s"});
    define(&node, "alert-rules/quiet", &stream_rule);
    let absence_rule =
        json!({"type": "absent", "metric": "air.t", "silent_for": "3s", "every": "1s", "above": 1});
    define(&node, "alert-rules/mute", &absence_rule);
    assert_eq!(alert(&node, "mute", "firing")["count"], 2);
    alert(&node, "quiet", "firing");
    eventually("both resolve", || {
        report(20);
        let resolved = node.get("/api/v1/alerts?state=resolved");
        (resolved["items"].as_array().unwrap().len() == 3).then_some(())
    });
}

#[test]
fn sensors_behind_a_gateway_fire_and_the_next_one_reopens_an_acknowledged_alert() {
    let mut node = Node::start();
    define(
        &node,
        "streams/radio",
        &json!({"topics": ["radio/{device}"], "time_pointer": "/at"}),
    );
    define(
        &node,
        "alert-rules/warm",
        &json!({"type": "metric", "metric": "t", "value_above": -10, "every": "1s"}),
    );
    send(&node, "PUT", "devices/registered", &json!({}));
    let mut gateway = Session::new("gateway");
    assert_eq!(gateway.try_open(node.endpoints.mqtt), Some(0));
    let hours_ago = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() - 7 * 3_600;
    let warm = json!({"t": 8, "at": hours_ago}).to_string();
    eventually("the stream runs", || {
        gateway.publish("radio/registered", &warm);
        node.get("/api/v1/devices/registered/metrics")["metrics"]
            .get("t")
            .map(drop)
    });
    let first = alert(&node, "warm", "firing");
    ctl(&node, &["alerts", "ack", &first["id"].to_string()], 0);
    gateway.publish("radio/unregistered", &warm);
    let reopened = alert(&node, "warm", "firing");
    assert_eq!(reopened["id"], first["id"]);
    assert_eq!(reopened["examples"], json!(["unregistered", "registered"]));

    // A restart loses the metric values. The alert waits for new ones until the device is deleted.
    node.kill();
    node.restart();
    ctl(&node, &["delete", "registered"], 0);
    eventually("the unregistered sensor keeps the alert open", || {
        let open = alert(&node, "warm", "firing");
        let summary = open["summary"].as_str()?;
        summary.ends_with("no data from unregistered").then_some(())
    });
    send(&node, "PUT", "devices/unregistered", &json!({}));
    ctl(&node, &["delete", "unregistered"], 0);
    alert(&node, "warm", "resolved");
}

#[test]
fn an_alert_stops_a_gated_rollout_which_raises_another_alert() {
    let node = Node::start();
    let _devices = region(&node, "lab", 3);
    define(
        &node,
        "alert-rules/broken",
        &json!({"type": "query", "match": "tags.v:2", "for": "1h"}),
    );
    let mut rollout = json!({
        "targets": {"query": "region:lab"},
        "action": {"edit": {"tags": {"v": "2"}}},
        "stages": [{"size": 1}, {"size": "100%", "gate": {"alerts": ["missing"]}}],
    });
    let body = json!({ "spec": rollout }).to_string();
    let refused = node.http("PUT", "/api/v1/rollouts/v2", &[JSON], body.as_bytes());
    assert!(
        refused.text().contains("no alert-rule `missing`"),
        "{}",
        refused.text()
    );
    rollout["stages"][1]["gate"]["alerts"] = json!(["region-offline", "broken"]);
    define(&node, "rollouts/v2", &rollout);

    let stopped = alert(&node, "rollouts-stopped", "firing");
    let summary = stopped["summary"].as_str().unwrap();
    assert!(
        summary.contains("v2 is paused") && summary.contains("`broken` is pending"),
        "{summary}"
    );
    wait_for_count(&node, "tags.v:2", 1);
    send(
        &node,
        "PATCH",
        "alert-rules/broken",
        &json!({"spec": {"match": "tags.v:3"}}),
    );
    ctl(&node, &["rollout", "resume", "v2"], 0);
    wait_for_count(&node, "tags.v:2", 3);
    alert(&node, "rollouts-stopped", "resolved");
}

fn request_as(node: &Node, token: &str, method: &str, path: &str, body: &Value) -> HttpResponse {
    let bearer = format!("Bearer {}", token.trim());
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    node.http(
        method,
        &format!("/api/v1/{path}"),
        &[JSON, ("authorization", &bearer)],
        body.as_bytes(),
    )
}

/// Tokens of an administrator, an operator, a viewer, and an operator of the site `hq`.
fn tokens(node: &Node) -> [String; 4] {
    let admin =
        std::fs::read_to_string(node.folder().join("data/state/local-admin-token")).unwrap();
    let request = |token: &str, method: &str, path: &str, body: Value| {
        request_as(node, token, method, path, &body)
    };
    request(
        &admin,
        "PUT",
        "users/anna",
        json!({"spec": {"roles": ["operator"]}}),
    );

    let [operator, viewer, hq_operator] = [
        ("operator", json!({"user": "anna"})),
        ("viewer", json!({"user": "anna", "roles": ["viewer"]})),
        ("hq", json!({"user": "anna", "devices": "site:hq"})),
    ]
    .map(|(name, spec)| {
        let response = request(
            &admin,
            "PUT",
            &format!("tokens/{name}"),
            json!({ "spec": spec }),
        );
        response.json()["token"].as_str().unwrap().to_owned()
    });
    [admin, operator, viewer, hq_operator]
}

#[test]
fn users_see_and_silence_only_alerts_in_their_scope_and_silences_survive_a_crash() {
    let mut node = Node::start();
    let [admin, operator, viewer, hq_operator] = tokens(&node);
    let request = |token: &str, method: &str, path: &str, body: Value| {
        request_as(&node, token, method, path, &body)
    };

    let channel = json!({"spec": {"type": "mqtt", "topic": "ops"}});
    assert_eq!(
        request(&operator, "PUT", "channels/ops", channel.clone()).status,
        403
    );
    assert_eq!(request(&admin, "PUT", "channels/ops", channel).status, 201);

    for site in ["hq", "lab"] {
        send(
            &node,
            "PUT",
            &format!("devices/{site}-door"),
            &json!({ "site": site }),
        );
        RawMqtt::connected(node.endpoints.mqtt, &format!("{site}-door"), 0).reset();
    }
    wait_for_count(&node, "state:offline", 2);

    let rule = json!({"spec": {"type": "offline", "by": "site"}});
    assert_eq!(
        request(&hq_operator, "PUT", "alert-rules/sites", rule.clone()).status,
        403
    );
    assert_eq!(
        request(&operator, "PUT", "alert-rules/sites", rule).status,
        201
    );
    assert_eq!(alert(&node, "sites", "firing")["group"], "lab");
    eventually("one notification covers both alerts", || {
        (node.get("/api/v1/deliveries?alert=1")["items"][0]["alerts"] == json!([1, 2]))
            .then_some(())
    });

    for path in ["alerts", "deliveries"] {
        let body = request(&hq_operator, "GET", path, Value::Null).text();
        assert!(
            !body.contains("lab") && body.contains("hq-door") == (path == "alerts"),
            "{body}"
        );
    }

    let two_hours = json!({"duration": "2h"});
    assert_eq!(
        request(&hq_operator, "GET", "alerts/2", Value::Null).status,
        404
    );
    assert_eq!(
        request(&hq_operator, "POST", "alerts/2/silence", two_hours.clone()).status,
        404
    );
    assert_eq!(
        request(&viewer, "POST", "alerts/1/acknowledge", json!({})).status,
        403
    );
    assert_eq!(
        request(&hq_operator, "POST", "alerts/1/silence", two_hours).status,
        200
    );
    assert!(ctl(&node, &["alerts", "ack", "2", "--comment", "on my way"], 0).contains("on my way"));

    let first = node.get("/api/v1/alerts?limit=1");
    let second = node.get(&format!(
        "/api/v1/alerts?limit=1&cursor={}",
        first["next"].as_str().unwrap()
    ));
    assert_eq!(
        (&second["items"][0]["id"], second.get("next")),
        (&json!(1), None)
    );

    silences_and_acknowledgments_survive_a_crash(&mut node, &hq_operator);
}

fn silences_and_acknowledgments_survive_a_crash(node: &mut Node, hq_token: &str) {
    node.restart();
    let states = alerts_after_evaluation(node, "sites")
        .as_array()
        .unwrap()
        .iter()
        .map(|item| item["state"].clone())
        .collect::<Vec<_>>();
    assert_eq!(states, ["acknowledged", "silenced"]);
    let audit = ctl(node, &["audit", "--kind", "alert"], 0);
    assert!(
        audit.contains("on my way") && audit.contains("token:hq"),
        "{audit}"
    );
    ctl(node, &["alerts", "unsilence", "2"], 3);
    ctl(node, &["alerts", "unsilence", "1", "--token", hq_token], 0);
    eventually("the alert fires again", || {
        ctl(node, &["alerts"], 0).contains("firing").then_some(())
    });
}

#[test]
#[ignore = "system: needs OpenSSL"]
fn an_expiring_certificate_raises_an_alert() {
    let node = Node::start();
    let script = r#"set -e
        touch index; echo 01 > serial
        printf '[ca]\ndefault_ca=d\n[d]\ndatabase=index\nserial=serial\nnew_certs_dir=.\ndefault_md=sha256\npolicy=p\n[p]\nCN=supplied\n' > ca.conf
        printf 'extendedKeyUsage=clientAuth\n' > use.conf
        openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key -subj "/CN=$0" -out csr
        openssl ca -batch -notext -config ca.conf -extfile use.conf -cert data/ca/ca.pem -keyfile data/ca/ca.key -in csr \
            -startdate "$(date -u -d "$1 days ago" +%y%m%d%H%M%SZ)" -days 5
        rm index*"#;
    for (device, age_in_days) in [("young", "1"), ("late", "360")] {
        let mut openssl = Command::new("sh");
        let issued = outcome(
            openssl
                .args(["-c", script, device, age_in_days])
                .current_dir(node.folder()),
            "",
        );
        assert_eq!(issued.code, Some(0), "{}", issued.error);
        send(&node, "POST", "certificates", &json!({ "pem": issued.out }));
    }
    define(
        &node,
        "alert-rules/ending",
        &json!({"type": "certificate", "within": "7d"}),
    );
    let firing = alert(&node, "ending", "firing");
    assert_eq!(firing["summary"], "1 device certificate expires within 7d");
    assert_eq!(firing["query"], r#"id:("late")"#);
}

#[test]
fn a_failing_sink_raises_an_alert_until_it_recovers() {
    let node = Node::start();
    let server = Receiver::start(|path, _| Some((if path == "/broken" { 503 } else { 200 }, "")));
    send(
        &node,
        "PATCH",
        "alert-rules/sinks-failing",
        &json!({"spec": {"for": "0s", "every": "1s"}}),
    );
    let sink = |path| json!({"type": "webhook", "url": server.url(path), "streams": "*"});
    define(&node, "sinks/lake", &sink("/broken"));
    let mut device = Session::new("pump");
    assert_eq!(device.try_open(node.endpoints.mqtt), Some(0));
    eventually("the sink attempts a delivery", || {
        device.publish("umbel/devices/pump/telemetry", r#"{"bar":2}"#);
        server.received("/broken").pop()
    });
    let firing = alert(&node, "sinks-failing", "firing");
    assert_eq!(firing["group"], "lake");
    assert!(
        firing["summary"].as_str().unwrap().contains("503"),
        "{firing}"
    );
    define(&node, "sinks/lake", &sink("/mended"));
    alert(&node, "sinks-failing", "resolved");
}

#[test]
fn the_dead_letters_of_a_sink_raise_an_alert_until_they_are_purged() {
    let node = Node::start();
    let server = Receiver::start(|_, _| Some((400, "")));
    let rule = json!({"spec": {"for": "0s", "every": "1s"}});
    send(&node, "PATCH", "alert-rules/sinks-failing", &rule);
    let sink = json!({"type": "webhook", "url": server.url("/"), "streams": "*"});
    define(&node, "sinks/lake", &sink);
    let mut device = Session::new("pump");
    assert_eq!(device.try_open(node.endpoints.mqtt), Some(0));
    let is_firing = || {
        let alerts = node.get("/api/v1/alerts?state=firing");
        let mut alerts = alerts["items"].as_array().unwrap().iter();
        alerts.any(|alert| alert["group"] == "lake dead letters")
    };

    eventually("the sink attempts a delivery", || {
        device.publish("umbel/devices/pump/telemetry", r#"{"bar":2}"#);
        server.received("/").pop()
    });
    eventually("the alert fires", || is_firing().then_some(()));
    eventually("the alert resolves", || {
        send(&node, "DELETE", "sinks/lake/dead-letters", &Value::Null);
        (!is_firing()).then_some(())
    });
}

#[test]
fn a_filling_disk_fires_an_alert_while_the_node_still_works() {
    let node = Node::with(&[("UMBEL__STORAGE__WARN_BELOW", "1000000GiB")]);
    define(
        &node,
        "alert-rules/disks",
        &json!({"type": "node", "for": "0s", "every": "1s"}),
    );
    let warning = "its disk is filling up";
    assert!(
        alert(&node, "disks", "firing")
            .to_string()
            .contains(warning)
    );
    assert!(ctl(&node, &["status"], 0).contains(warning));
    assert_eq!(node.get("/api/v1/cluster/nodes")["items"][0]["state"], "up");
}
