//! Tests the example profile from the docs, and the shipped profiles on a cluster.

use std::{fs, net::SocketAddr, path::Path, process::Command};

use serde_json::{Value, json};
use umbel_tests::{
    Cluster, ClusterOptions, Message, Node, Outcome, Session, TEST_TIMEOUT, eventually, outcome,
    program, request, umbel,
};

const PAGE: &str = include_str!("../../docs/profiles.md");
const NOT_AUTHORIZED: u8 = 0x87;

/// Returns the page's first code block in this language.
fn block(language: &str) -> &'static str {
    let (_, rest) = PAGE.split_once(&format!("```{language}\n")).unwrap();
    rest.split_once("```").unwrap().0
}

fn ctl(api: SocketAddr, line: &str) -> Outcome {
    let server = format!("http://{api}");
    let arguments = ["ctl", "--server", &server]
        .into_iter()
        .chain(line.split(' '));
    umbel(&arguments.collect::<Vec<_>>())
}

fn get(api: SocketAddr, path: &str) -> Value {
    eventually(format!("{path} is there"), || {
        let response = request(api, "GET", &format!("/api/v1/{path}"), &[], b"").ok()?;
        (response.status == 200).then(|| response.json())
    })
}

fn wait_for_value(api: SocketAddr, path: &str, pointer: &str, value: &Value) {
    eventually(format!("{pointer} of {path} is {value}"), || {
        (get(api, path).pointer(pointer) == Some(value)).then_some(())
    });
}

/// Sends a command and returns the API path of its execution.
fn command(api: SocketAddr, device: &str, arguments: &str) -> String {
    let output = ctl(api, &format!("command {device} {arguments} -o json"));
    assert_eq!(output.code, Some(0), "{output:?}");
    let execution: Value = serde_json::from_str(&output.out).unwrap();
    format!(
        "devices/{device}/commands/{}",
        execution["id"].as_str().unwrap()
    )
}

fn session_with_certificate(folder: &Path, ca: &Path, name: &str, client: &str) -> Session {
    let file = |extension: &str| folder.join(format!("{name}.{extension}"));
    Session::new(client).with_certificate(ca, &file("pem"), &file("key"))
}

fn open(mut session: Session, at: SocketAddr) -> Session {
    eventually("the connection is accepted", || {
        (session.try_open(at) == Some(0)).then_some(())
    });
    session
}

fn next(session: &mut Session) -> (String, Value) {
    let Message { topic, payload, .. } = session.message(TEST_TIMEOUT).unwrap();
    (
        topic,
        serde_json::from_str(&payload).unwrap_or(Value::String(payload)),
    )
}

#[test]
fn the_documented_example_can_be_tested_without_a_server() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("valve.yaml");
    let test = |spec: &str, topic: &str| {
        fs::write(&file, spec).unwrap();
        let mut command = Command::new(program("umbel"));
        command
            .args(["ctl", "profile", "test", "--topic", topic, "-f"])
            .arg(&file);
        outcome(
            &mut command,
            r#"{"lpm": 12.5, "mv": 3600, "open": true, "fw": "2.1"}"#,
        )
    };
    let read = |text: &str| serde_json::from_str::<Value>(text).unwrap();
    let saved_on_windows = format!("\u{feff}{}", block("yaml").replace('\n', "\r\n"));
    let output = test(&saved_on_windows, "aq/a17/out/state");
    assert_eq!(
        (output.code, read(&output.out)),
        (Some(0), read(block("json")))
    );
    let output = test(block("yaml"), "aq/a17/state");
    assert_eq!(output.code, Some(3));
    assert!(
        output.error.contains("it matches `aq/{device}/out/link`"),
        "{output:?}"
    );
    let output = test(
        &block("yaml").replace("registration", "registraton"),
        "aq/a17/out/state",
    );
    assert_eq!(output.code, Some(2));
    assert!(
        output
            .error
            .contains("did you mean `registration`?, in /spec/messages/1"),
        "{output:?}"
    );
}

#[test]
#[expect(clippy::cognitive_complexity, reason = "one scenario")]
fn a_custom_profile_makes_a_valve_a_regular_device() {
    let mut node = Node::start();
    let file = node.folder().join("valve.yaml");
    fs::write(&file, block("yaml")).unwrap();
    assert_eq!(
        ctl(node.endpoints.http, &format!("apply -f {}", file.display())).code,
        Some(0)
    );
    node.issue("valve-A17");
    let connect_valve = |node: &Node| {
        let valve = session_with_certificate(
            &node.folder().join("issued"),
            &node.endpoints.ca,
            "valve-A17",
            "aq_a17",
        );
        let mut valve = open(valve.with_will("aq/A17/out/link", ""), node.endpoints.mqtts);
        // The valve announces itself before it subscribes.
        assert_eq!(valve.publish("aq/A17/out/link", "UP"), 0);
        assert_eq!(valve.subscribe("aq/A17/in/+", 1), 1);
        valve
    };
    let (mut valve, api) = (connect_valve(&node), node.endpoints.http);
    assert_eq!(valve.publish("aq/B2/out/link", "up"), NOT_AUTHORIZED);
    assert_eq!(
        valve.publish("aq/A17/out/state", r#"{"lpm":12.5,"open":true,"fw":"2.1"}"#),
        0
    );
    assert_eq!(
        get(api, "devices?q=type:valve+firmware:2.1")["items"][0]["id"],
        "valve-A17"
    );
    wait_for_value(
        api,
        "devices/valve-A17/metrics",
        "/metrics/flow/value",
        &json!(12.5),
    );

    let refused = ctl(api, "command valve-A17 open minutes=500");
    assert!(refused.error.contains("from 1 to 120"), "{refused:?}");
    for (error, status) in [(Value::Null, "succeeded"), (json!("jammed"), "failed")] {
        let execution = command(api, "valve-A17", "open minutes=15");
        let (topic, request) = next(&mut valve);
        assert_eq!(
            (topic.as_str(), &request["min"]),
            ("aq/A17/in/open", &json!(15))
        );
        assert_eq!(get(api, &execution)["status"], "sent");
        let response = json!({"ref": request["ref"], "err": error}).to_string();
        assert_eq!(valve.publish("aq/A17/out/ack", &response), 0);
        let execution = get(api, &execution);
        assert_eq!(
            (&execution["status"], &execution["reason"]),
            (&json!(status), &error)
        );
    }
    command(api, "valve-A17", "schedule minutes=20");
    command(api, "valve-A17", "schedule start=07:30");
    assert_eq!(
        [next(&mut valve).1, next(&mut valve).1],
        ["06:00,20", "07:30,20"]
    );

    assert_eq!(valve.publish("aq/A17/out/state", "{\"lpm\":"), 0);
    let status = ctl(api, "profile status valve");
    assert!(status.out.contains("the payload is not JSON"), "{status:?}");

    // Acknowledged events survive a crash.
    for _ in 0..2 {
        assert_eq!(valve.publish("aq/A17/out/leak", r#"{"ts":1,"l":3}"#), 0);
    }
    node.restart();
    let api = node.endpoints.http;
    let events = &get(api, "devices/valve-A17/events")["items"];
    assert_eq!(
        (&events[0]["data"], &events[1]),
        (&json!({"litres": 3}), &Value::Null)
    );
    let mut valve = connect_valve(&node);
    assert_eq!(next(&mut valve).1, "07:30,20");
    valve.reset();
    wait_for_value(
        api,
        "devices/valve-A17/shadows/$classic",
        "/reported/connected",
        &json!(false),
    );

    // A bridge reports for a valve that has no connection of its own.
    let mut bridge = open(Session::new("bridge.1"), node.endpoints.mqtt);
    for (payload, state) in [("up", "online"), ("down", "offline")] {
        assert_eq!(bridge.publish("aq/b2/out/link", payload), 0);
        let device = get(api, "devices/valve-B2");
        assert_eq!(
            (&device["state"], &device["type"]),
            (&json!(state), &json!("valve"))
        );
    }
}

#[test]
fn shipped_profiles_apply_on_every_node_of_a_cluster() {
    let cluster = Cluster::with(ClusterOptions {
        has_certificates: true,
        ..ClusterOptions::default()
    });
    let api = cluster.node(0).listener_address("http");
    let output = ctl(api, "profile apply hive-cam f2");
    assert_eq!(output.code, Some(0), "{output:?}");
    for node in cluster.running() {
        wait_for_value(
            node.listener_address("http"),
            "profiles",
            "/items/1/name",
            &json!("hive-cam"),
        );
    }
    rejected_restore(&cluster);
    cameras(&cluster);
    controller(&cluster);
    script_only_controller(&cluster);
}

fn cluster_session(cluster: &Cluster, name: &str, client: &str) -> Session {
    let folder = cluster.issue_once(name);
    session_with_certificate(&folder, &folder.join("ca.pem"), name, client)
}

fn cameras(cluster: &Cluster) {
    let (api, address) = (cluster.node(0).listener_address("http"), |node| {
        cluster.node(node).listener_address("mqtts")
    });
    let (connection, connected) = (
        "prod/device/connection/hive-cam/CAM1",
        r#"{"status":"connected"}"#,
    );
    let connect = |node| {
        let camera =
            cluster_session(cluster, "camera_client", "CAM1").with_will(connection, "DISCONNECT");
        let mut camera = open(camera, address(node));
        assert_eq!(camera.subscribe("prod/honeycomb/CAM1/#", 1), 1);
        assert_eq!(camera.publish(connection, connected), 0);
        camera
    };

    let mut first = connect(1);
    let mut other = open(
        cluster_session(cluster, "camera_client", "CAM2"),
        address(2),
    );
    assert_eq!(other.subscribe("prod/honeycomb/CAM1/#", 1), NOT_AUTHORIZED);
    assert_eq!(other.publish(connection, ""), NOT_AUTHORIZED);
    assert_eq!(
        other.publish("$aws/things/CAM2/shadow/get", ""),
        NOT_AUTHORIZED
    );

    let _own = open(cluster_session(cluster, "LAMP", "LAMP"), address(0));
    open(cluster_session(cluster, "DOOR", "DOOR"), address(0)).disconnect();
    wait_for_value(api, "devices/DOOR", "/state", &json!("offline"));
    let json = [("content-type", "application/json")];
    eventually("a lock is registered", || {
        let response = request(
            api,
            "PUT",
            "/api/v1/devices/LOCK",
            &json,
            br#"{"type":"lock"}"#,
        );
        response.ok().filter(|response| response.status < 300)
    });

    for client_id in ["+", "CAM1/x", "#", "LAMP", "lamp", "DOOR", "LOCK"] {
        let code = cluster_session(cluster, "camera_client", client_id).try_open(address(2));
        assert!(code > Some(0), "{client_id}: {code:?}");
    }

    command(api, "CAM1", "mode mode=armed");
    assert_eq!(next(&mut first).1["mode"], "ARMED");
    for (payload, state) in [
        (r#"{"status":"sleeping"}"#, "offline"),
        (connected, "online"),
    ] {
        assert_eq!(first.publish(connection, payload), 0);
        assert_eq!(get(api, "devices/CAM1")["state"], state);
    }

    // The first connection's will arrives after the second has connected. The second receives its
    // mode once.
    let mut second = connect(2);
    assert_eq!(second.publish(connection, connected), 0);
    command(api, "CAM1", "reboot");
    let (restored, next_topic) = (next(&mut second).1, next(&mut second).0);
    assert!(
        restored["requestId"]
            .as_str()
            .unwrap()
            .starts_with("restore_"),
        "{restored}"
    );
    assert_eq!(
        (&restored["mode"], next_topic.as_str()),
        (&json!("ARMED"), "prod/honeycomb/CAM1/system/reboot")
    );
    assert_eq!(get(api, "devices/CAM1")["state"], "online");

    let revocation = ctl(api, "certificate revoke --device CAM1 --until 1d");
    assert_eq!(revocation.code, Some(0), "{revocation:?}");
    assert_eq!(second.wait_for_close(), Some(NOT_AUTHORIZED));
    let code = cluster_session(cluster, "camera_client", "cam1").try_open(address(2));
    assert_eq!(code, Some(NOT_AUTHORIZED));

    open(
        cluster_session(cluster, "camera_client", "CAM3"),
        address(1),
    )
    .disconnect();
    other.ping();
    assert_eq!(ctl(api, "delete profile hive-cam").code, Some(0));
    assert_eq!(other.wait_for_close(), Some(NOT_AUTHORIZED));
}

#[expect(clippy::cognitive_complexity, reason = "one scenario")]
fn controller(cluster: &Cluster) {
    const MAC: &str = "0a1b2c3d4e5f";
    let (api, address) = (cluster.node(0).listener_address("http"), |node| {
        cluster.node(node).listener_address("mqtts")
    });

    let session = cluster_session(cluster, MAC, "f2-0a:1b:2c:3d:4e:5f");
    let mut device = open(session, address(1));
    assert_eq!(device.subscribe(&format!("cmnd/f2-{MAC}/+/+/+"), 1), 1);
    assert_eq!(
        device.publish("stat/f2-0a1b2c3d4e50/network", "{}"),
        NOT_AUTHORIZED
    );
    let epoch = get(api, &format!("devices/{MAC}"))["epoch"].clone();

    let execution = command(api, MAC, "strike-state connector=2");
    assert_eq!(
        next(&mut device),
        (
            format!("cmnd/f2-{MAC}/access-control-mode/J2/strike-1"),
            json!("")
        )
    );
    let response_topic = format!("stat/f2-{MAC}/access-control-mode/J2/strike-1");
    assert_eq!(device.publish(&response_topic, r#"{"status":false}"#), 0);
    assert_eq!(get(api, &execution)["status"], "succeeded");

    // Commands use the MAC format of the latest subscription, and stay open until the device
    // reports the requested state.
    assert_eq!(device.subscribe("cmnd/f2-0a:1b:2c:3d:4e:5f/+/+/+", 1), 1);
    let execution = command(api, MAC, "strike connector=J2 power-flag=1");
    assert_eq!(
        next(&mut device).0,
        "cmnd/f2-0a:1b:2c:3d:4e:5f/access-control-mode/J2/strike-1"
    );
    for (state, status) in [(false, "sent"), (true, "succeeded")] {
        assert_eq!(
            device.publish(&response_topic, &json!({"status": state}).to_string()),
            0
        );
        assert_eq!(get(api, &execution)["status"], status);
    }

    let reader = format!("tele/f2-{MAC}/access-control-mode/J2/reader-1");
    for _ in 0..2 {
        let reading = r#"{"timestamp":"2030-01-01 08:00:00.000001","data":"b'badge'"}"#;
        assert_eq!(device.publish(&reader, reading), 0);
    }
    let events = &get(api, &format!("devices/{MAC}/events"))["items"];
    assert_eq!(
        (&events[0]["data"]["text"], &events[1]),
        (&json!("badge"), &Value::Null)
    );
    let shadow = get(api, &format!("devices/{MAC}/shadows/$classic"));
    assert!(!shadow.to_string().contains("badge"), "{shadow}");

    // A script on the controller keeps the controller's identity, even with another controller's
    // client ID.
    let mut script = open(cluster_session(cluster, MAC, "f2-0a1b2c3d4e50"), address(2));
    assert_eq!(
        script.publish("stat/f2-0a1b2c3d4e50/network", "{}"),
        NOT_AUTHORIZED
    );
    assert_eq!(
        script.publish(&format!("stat/f2-{MAC}/network"), r#"{"ip":"192.0.2.6"}"#),
        0
    );
    let record = get(api, &format!("devices/{MAC}"));
    assert_eq!(record["network"]["ip_address"], "192.0.2.6");
    assert_eq!(
        (&record["state"], &record["epoch"]),
        (&json!("online"), &epoch)
    );

    let revocation = ctl(api, &format!("certificate revoke --device {MAC}"));
    assert_eq!(revocation.code, Some(0), "{revocation:?}");
    assert_eq!(
        [device.wait_for_close(), script.wait_for_close()],
        [Some(NOT_AUTHORIZED); 2]
    );
}

fn script_only_controller(cluster: &Cluster) {
    const MAC: &str = "0a1b2c3d4e77";
    let api = cluster.node(0).listener_address("http");
    let address = cluster.node(1).listener_address("mqtts");
    let mut script = open(cluster_session(cluster, MAC, "script"), address);

    let reader = format!("tele/f2-{MAC}/access-control-mode/J2/reader-1");
    let reading = r#"{"timestamp":"2030-01-01 08:00:00.000001","data":"b'badge'"}"#;
    assert_eq!(script.publish(&reader, reading), 0);

    let events = get(api, &format!("devices/{MAC}/events"));
    assert_eq!(events["items"][0]["data"]["text"], "badge");
    let record = get(api, &format!("devices/{MAC}"));
    assert_eq!(record["type"], "f2");
    assert_ne!(record["state"], "online");
}

fn rejected_restore(cluster: &Cluster) {
    let api = cluster.node(0).listener_address("http");
    let write = |method: &str, path: &str, content_type: &str, body: Value| {
        let headers = [("content-type", content_type)];
        let path = format!("/api/v1/{path}");
        let response = request(api, method, &path, &headers, body.to_string().as_bytes()).unwrap();
        assert!(response.status < 300, "{}", response.text());
    };
    let settings = json!({"properties": {"cameraAudio": {"const": false}}});
    let spec =
        json!({"shadows": {"$classic": {"desired": {"properties": {"settings": settings}}}}});
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("type.yaml");
    fs::write(&file, format!("kind: type\nname: muted\nspec: {spec}")).unwrap();
    assert_eq!(
        ctl(api, &format!("apply -f {}", file.display())).code,
        Some(0)
    );

    let record = json!({"type": "muted", "attributes": {"profile": "hive-cam"}});
    write("PUT", "devices/CAM9", "application/json", record);
    let state = json!({"desired": {"settings": {"volume": "LOW"}}});
    write(
        "PATCH",
        "devices/CAM9/shadows/$classic",
        "application/merge-patch+json",
        state,
    );
    eventually("the shard owner applies the schema", || {
        let result = ctl(api, "command CAM9 settings volume=LOW");
        (result.code != Some(0)).then_some(())
    });

    let session = cluster_session(cluster, "camera_client", "CAM9");
    let mut camera = open(session, cluster.node(1).listener_address("mqtts"));
    assert_eq!(camera.subscribe("prod/honeycomb/CAM9/#", 1), 1);
    let topic = "prod/device/connection/hive-cam/CAM9";
    assert_eq!(camera.publish(topic, r#"{"status":"connected"}"#), 0);
    for path in ["devices/CAM9", "stream-status"] {
        eventually(format!("{path} shows the rejection"), || {
            let text = get(api, path).to_string();
            text.contains("cannot send the desired state").then_some(())
        });
    }
}
