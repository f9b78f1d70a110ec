//! Firmware downloads: listeners, certificates, limits and device types.

use std::fs;

use serde_json::{Value, json};
use umbel_tests::{ConfiguredNode, Https, Session, TEST_TIMEOUT, TestCa, umbel};

const CONFIG: &str = r#"
[cluster]
shards = 2
[tls]
ca = "@/ca/ca.pem"
certificate = "@/ca/server.pem"
key = "@/ca/server.key"
[api]
bind = "127.0.0.1:0"
requests_per_minute = 5
tls_record_max = "1KiB"
[[listener]]
name = "shared"
kind = "alpn"
bind = "127.0.0.1:0"
identity = "registered-certificate"
[[listener]]
name = "mqtts"
kind = "tls"
bind = "127.0.0.1:0"
identity = "certificate"
"#;

fn image() -> String {
    "firmware".repeat(10_000)
}

fn put(node: &ConfiguredNode, path: &str, body: &Value) {
    let headers = [("Content-Type", "application/json")];
    let response = node.http(
        "PUT",
        &format!("/api/v1/{path}"),
        &headers,
        body.to_string().as_bytes(),
    );
    assert!(response.status < 300, "{}", response.text());
}

/// Starts a node with an artifact for doors, and connects the device `door`.
fn start() -> (ConfiguredNode, Session) {
    let node = ConfiguredNode::start(CONFIG, |folder| TestCa::create(folder).issue("door"));
    let file = node.folder().join("image").display().to_string();
    fs::write(&file, image()).unwrap();
    let server = node.server();
    let upload = umbel(&[
        "ctl",
        "--server",
        &server,
        "artifact",
        "upload",
        "v2",
        &file,
        "--version=2",
        "--device-type=door",
    ]);
    assert_eq!(upload.code, Some(0), "{}", upload.error);
    put(&node, "devices/door", &json!({"type": "Door"}));

    let ca = node.folder().join("ca");
    let mut device = Session::new("door").with_certificate(
        &ca.join("ca.pem"),
        &ca.join("door.pem"),
        &ca.join("door.key"),
    );
    assert_eq!(device.try_open(node.listener_address("mqtts")), Some(0));
    (node, device)
}

fn receive(session: &mut Session) -> Value {
    serde_json::from_str(&session.message(TEST_TIMEOUT).unwrap().payload).unwrap()
}

#[test]
fn a_signed_url_works_on_each_listener_with_any_certificate_and_outside_the_rate_limit() {
    let (node, mut device) = start();
    device.subscribe("$aws/things/door/jobs/notify-next", 1);
    let action = json!({"firmware": {"artifact": "v2", "download_origin": "https://fleet"}});
    put(
        &node,
        "rollouts/r",
        &json!({"spec": {"targets": {"devices": ["door"]}, "action": action}}),
    );

    let job = receive(&mut device);
    let url = job["execution"]["jobDocument"]["url"].as_str().unwrap();
    let path = url.replace("https://fleet/api/v1/", "") + "&attempt=1";
    let (prefix, signature) = url.split_once("&signature=").unwrap();
    assert!(
        !prefix.contains('&') && signature.len() == 64,
        "longer than in 0.3: {url}"
    );

    let foreign = tempfile::tempdir().unwrap();
    TestCa::create(foreign.path()).issue("door");
    let client = |listener, issuer: &std::path::Path| {
        let identity = (issuer.join("ca/door.pem"), issuer.join("ca/door.key"));
        Https::new(
            node.listener_address(listener),
            &node.folder().join("ca/ca.pem"),
            Some(&identity),
        )
    };

    for listener in ["api", "shared"] {
        let get = |path: &str| client(listener, foreign.path()).call("GET", path, &Value::Null);
        for _ in 0..10 {
            assert_eq!(get(&path).text(), image(), "{listener}");
        }
        // These parts are the device's tag and the end of the HMAC.
        for part in [signature.get(..16), signature.get(48..)] {
            let altered = path.replace(part.unwrap(), &"0".repeat(16));
            assert_eq!(get(&altered).status, 403);
        }
    }

    // The foreign certificate passes the handshake, but identifies no device.
    for (issuer, status) in [(foreign.path(), 401), (node.folder(), 200)] {
        let response = client("api", issuer).call("GET", "devices/door", &Value::Null);
        assert_eq!(response.status, status);
    }

    let records = client("api", node.folder())
        .begin("GET", &path, 0)
        .record_lengths();
    assert!(
        records.len() > 78 && records.iter().all(|length| *length < 1_100),
        "{records:?}"
    );
}

#[test]
fn a_stream_serves_only_the_device_types_of_its_artifact() {
    let (node, mut device) = start();
    let mut request = |operation: &str, block: u32| {
        device.publish(
            &format!("$aws/things/door/streams/v2/{operation}/json"),
            &json!({"f": 0, "l": 256, "n": 1, "o": block}).to_string(),
        );
        receive(&mut device)
    };
    assert_eq!(request("get", 0)["l"], 256);

    // A running download uses the cached type.
    put(&node, "devices/door", &json!({"type": "lamp"}));
    assert_eq!(request("get", 1)["l"], 256);

    for attributes in [json!({"type": "camera"}), json!({})] {
        put(&node, "devices/door", &attributes);
        for (operation, block) in [("get", 0), ("get", 1), ("describe", 0)] {
            assert_eq!(request(operation, block)["o"], "Unauthorized");
        }
    }
}
