//! Face-recognition boxes with `curl`, from their registration to the deletion of a person.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    process::Command,
};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use serde_json::{Value, json};
use umbel_core::time::Timestamp;
use umbel_tests::{
    ConfiguredNode, Events, Receiver, TEST_TIMEOUT, TestCa, eventually, outcome, program,
};

use super::events::{JSON, files, start_standalone};

const NODE: &str = r#"
[tls]
ca = "@/ca/ca.pem"
certificate = "@/ca/server.pem"
key = "@/ca/server.key"

[api]
bind = "127.0.0.1:0"

[devices]
heartbeat_intervals = { hasty = "1s" }

[events]
max_per_device = 3
"#;

const FLEET: &str = "
kind: configuration
name: recognition
spec: {type: jetson_nano, versions: {v2.3: {recognition: {confidence_threshold: 0.85}}}}
---
kind: role
name: box
spec:
  rights:
    - {kinds: [events, devices], verbs: [write]}
    - {kinds: [enrollments, devices], verbs: [read]}
";

const PICTURE: &[u8] = b"\xff\xd8 a face \xff\xd9";
/// The `curl` arguments that authenticate as the box.
const BOX_CREDENTIALS: &str = "--cert box.pem --key factory/batch.key -H 'X-Device-ID: cam-007'";

struct Site(ConfiguredNode);

impl Site {
    fn start() -> Self {
        let site = Self(start_standalone(NODE, |folder| {
            drop(TestCa::create(folder));
        }));
        fs::write(site.0.folder().join("fleet.yaml"), FLEET).unwrap();
        site.shell(
            "$UMBEL ca --dir factory init --name Factory
             $UMBEL ca --dir factory issue batch --out factory
             $UMBEL ca --dir factory import factory --bootstrap",
        );
        // Listeners pick up a new CA with a short delay. Any response proves that the handshake
        // succeeded.
        let knock = format!(
            "if curl -s -o /dev/null --cacert ca/ca.pem --cert factory/batch.pem --key factory/batch.key \
             https://localhost:{}/readyz; then echo trusted; fi",
            site.0.listener_address("api").port()
        );
        eventually("the factory is trusted", || {
            site.shell(&knock).contains("trusted").then_some(())
        });
        site
    }

    fn shell(&self, line: &str) -> String {
        let mut command = Command::new("bash");
        command
            .args(["-euo", "pipefail", "-c", line])
            .current_dir(self.0.folder());
        command
            .env("UMBEL", program("umbel"))
            .env("UMBEL_SERVER", self.0.server());
        let output = outcome(&mut command, "");
        assert_eq!(output.code, Some(0), "{line}: {output:?}");
        output.out
    }

    /// Sends an HTTPS request, as a POST if there is a body. Returns the status and response body.
    fn https_request(&self, proof: &str, path: &str, body: Option<&Value>) -> (u16, Value) {
        let data = body.map_or("", |body| {
            fs::write(self.0.folder().join("body"), body.to_string()).unwrap();
            "--json @body"
        });
        let port = self.0.listener_address("api").port();
        let out = self.shell(&format!(
            r"curl -sS --cacert ca/ca.pem {proof} {data} -w '\n%{{http_code}}' 'https://localhost:{port}{path}'"
        ));
        let (body, status) = out.rsplit_once('\n').unwrap();
        (
            status.parse().unwrap(),
            serde_json::from_str(body).unwrap_or_default(),
        )
    }

    /// Sends a request to the local API as an operator.
    fn local_request(&self, method: &str, path: &str, body: &Value) -> Value {
        let body = body.as_object().map_or_default(|_| body.to_string());
        let response = self
            .0
            .http(method, &format!("/api/v1/{path}"), &[JSON], body.as_bytes());
        assert!(response.status < 300, "{path}: {}", response.text());
        response.json()
    }

    fn items(&self, path: &str) -> Vec<Value> {
        self.local_request("GET", path, &Value::Null)["items"]
            .as_array()
            .unwrap()
            .clone()
    }
}

fn batch(device: &str) -> Value {
    json!({"device_id": device, "timestamp": "2026-12-05T08:00:05.400000Z", "events": [
        {"event_id": "EV1-1", "device_id": device, "user_id": "EMP-1", "event_type": "facial_id", "confidence": 0.72,
         "timestamp": "2026-12-05T08:00:00.000400Z", "image": BASE64.encode(PICTURE), "metadata": {"distance": 0.28}},
        {"event_id": "EV2.2-1", "device_id": device, "user_id": "EMP-1", "event_type": "emotion", "confidence": 0.88,
         "timestamp": "2026-12-05T08:00:05Z", "image": null, "emotion_code": "EV2.2"},
    ]})
}

fn wrapped(data: &Value) -> Value {
    let header = json!({"from": "cam-007", "auth_token": "box-secret", "timestamp": "2026-12-05T08:10:00.000000Z"});
    json!([{"header": header}, {"data": data}])
}

fn registers_and_follows_its_configuration(site: &Site) {
    let contract =
        "kind: type\nname: jetson_nano\nspec: {shadows: {registration: {reported_by: device}}}";
    site.shell(&format!("echo '{contract}' | $UMBEL ctl apply -f -"));

    let bootstrap = "--cert factory/batch.pem --key factory/batch.key";
    let request = json!({"device_id": "cam-007", "device_type": "jetson_nano", "location": {"site_id": "north"}});
    let (status, registered) = site.https_request(
        bootstrap,
        "/iot-broker/api/registration",
        Some(&wrapped(&request)),
    );
    assert_eq!(status, 201, "{registered}");

    let pem = BASE64.decode(registered["certificate"]["device_cert"].as_str().unwrap());
    fs::write(site.0.folder().join("box.pem"), pem.unwrap()).unwrap();
    assert!(
        site.shell("openssl x509 -in box.pem -noout -subject")
            .contains("cam-007")
    );
    for path in ["/api/v1/devices/register", "/data/devices"] {
        assert_eq!(site.https_request(bootstrap, path, Some(&request)).0, 409);
    }

    let (status, missing) =
        site.https_request(BOX_CREDENTIALS, "/api/v1/devices/cam-007/config", None);
    assert_eq!(
        (status, &missing["code"]),
        (404, &json!("CONFIG_NOT_FOUND"))
    );
    site.shell("$UMBEL ctl apply -f fleet.yaml");

    let heartbeat = |path: &str, is_waiting: bool| {
        eventually(path, || {
            let (_, response) = site.https_request(
                BOX_CREDENTIALS,
                path,
                Some(&json!({"status": "operational"})),
            );
            assert_eq!(response["ack"], true, "{response}");
            (response["config_update_available"] == is_waiting).then_some(())
        });
    };
    heartbeat("/api/v1/devices/cam-007/heartbeat", true);

    let (_, config) = site.https_request(BOX_CREDENTIALS, "/api/v1/devices/cam-007/config", None);
    assert_eq!(config["config_version"], "v2.3");
    assert_eq!(
        site.https_request(
            BOX_CREDENTIALS,
            "/api/v1/devices/cam-007/config?version=v2.3",
            None
        )
        .0,
        304
    );
    heartbeat("/data/devices/cam-007/heartbeat", false);
    heartbeat("/heartbeat", false);
}

fn sends_events_twice_and_again_after_a_refusal(site: &Site) {
    let accepted = (200, json!({"success": true, "accepted": 2, "rejected": 0}));
    for _ in 0..2 {
        assert_eq!(
            site.https_request(BOX_CREDENTIALS, "/api/v1/events", Some(&batch("cam-007"))),
            accepted
        );
        assert_eq!(site.items("devices/cam-007/events").len(), 2);
    }
    assert_eq!(
        site.shell("$UMBEL ctl events download cam-007 EV1-1 | base64")
            .trim(),
        BASE64.encode(PICTURE)
    );
    // The limit is three events per device.
    let extra_events = json!({"events": [
        {"event_id": "x", "event_type": "unknown_face"}, {"event_id": "y", "event_type": "liveness_fail"}, {"event_id": "z"},
    ]});
    assert_eq!(
        site.https_request(BOX_CREDENTIALS, "/api/v1/events", Some(&extra_events))
            .0,
        503
    );
    site.shell("$UMBEL ctl events delete cam-007 EV2.2-1");
    let errors = json!([{"event_id": "z", "error": "`event_type` is missing"}]);
    let partly_accepted = json!({"success": true, "accepted": 2, "rejected": 1, "errors": errors});
    assert_eq!(
        site.https_request(BOX_CREDENTIALS, "/api/v1/events", Some(&extra_events)),
        (207, partly_accepted)
    );
    let stored = site.items("devices/cam-007/events?order=arrival");
    assert!(
        stored.iter().map(|event| &event["kind"]).eq([
            "facial_id",
            "unknown_face",
            "liveness_fail"
        ]
        .iter())
    );
    site.shell("$UMBEL ctl events delete cam-007 x; $UMBEL ctl events delete cam-007 y");
}

fn syncs_enrollments(site: &Site) {
    let embedding = BASE64.encode([1; 512]);
    let face = |id: &str| json!({"user_id": id, "embedding": embedding, "model": "ArcFace"});
    let change = |change: Value| site.local_request("POST", "sites/north/enrollments", &change);
    let sync = |query: &str| {
        let path = format!("/data/enrollments/sync?device_id=cam-007&model=ArcFace&{query}");
        let (_, response) = site.https_request(BOX_CREDENTIALS, &path, None);
        let count = |list: &str| response[list].as_array().unwrap().len();
        (
            (
                count("additions"),
                count("removals"),
                response["full_sync_required"] == true,
            ),
            response,
        )
    };
    change(json!({"additions": [face("EMP-0"), face("EMP-1")]}));
    let (summary, first) = sync("since_version=0&force_full=false");
    assert_eq!(summary, (2, 0, false));
    change(json!({"additions": [face("EMP-2")], "removals": ["EMP-0"]}));
    for _ in 0..2 {
        assert_eq!(
            sync(&format!("since_version={}", first["sync_version"])).0,
            (1, 1, false)
        );
    }
    let (summary, full) = sync("since_version=0&force_full=true");
    let digest = site.shell(&format!(
        r"for id in EMP-1 EMP-2; do printf '%s\0' $id; echo {embedding} | base64 -d | openssl sha256 -binary; done | sha256sum"
    ));
    assert_eq!(
        (summary, &full["checksum"]),
        ((2, 0, true), &json!(format!("sha256:{}", &digest[..64])))
    );
    let publish = |id: &Value| {
        let body = json!({"employee_id": id}).to_string();
        site.0
            .http("POST", "/data/enrollment/publish", &[JSON], body.as_bytes())
            .json()
    };
    assert_eq!(
        publish(&json!("EMP-1"))["data"],
        json!({"employee_id": "EMP-1", "devices_notified": 1})
    );
    for id in [json!("EMP-0"), json!(17)] {
        assert_eq!(publish(&id)["code"], "ENROLLMENT_NOT_FOUND");
    }
}

fn uses_later_protocol_versions(site: &Site) {
    let clip =
        wrapped(&json!({"event_id": "EV1-2", "video_clip": BASE64.encode(vec![7; 3 << 20])}));
    assert_eq!(
        site.https_request(BOX_CREDENTIALS, "/media", Some(&clip)).0,
        200
    );
    let message = wrapped(&json!({
        "event_id": "EV1-2", "event_type": "face_recognition", "person_id": "EMP-1", "person_name": "A Name", "debug": [],
        "metadata": {"confidence": 0.72},
    }));
    let accepted = json!({"success": true, "accepted": 1, "rejected": 0, "event_id": "EV1-2"});
    let message_batch = json!({"device_id": "cam-007", "messages": [message]});
    for (path, body) in [
        ("/events", &message),
        ("/data/events", &message),
        ("/iot-broker/api/data/events", &message_batch),
    ] {
        assert_eq!(
            site.https_request(BOX_CREDENTIALS, path, Some(body)),
            (200, accepted.clone())
        );
    }
    let jpeg = format!("{BOX_CREDENTIALS} -H 'Content-Type: image/jpeg' -d picture");
    let (status, stored) = site.https_request(&jpeg, "/v1/images?event_id=EV1-2", None);
    assert_eq!(status, 201, "{stored}");
    assert_eq!(
        site.0
            .http("GET", stored["image_ref"].as_str().unwrap(), &[], b"")
            .text(),
        "picture"
    );
    let matches = site.items("device-events?person=EMP-1&kind=face_recognition");
    assert_eq!(matches.len(), 1, "{matches:?}");
    let event = &matches[0];
    assert_eq!(event["at"], "2026-12-05T08:10:00.000Z");
    assert_eq!(event["data"], json!({"metadata": {"confidence": 0.72}}));
    assert_eq!(event["attachments"][1]["size"], 3 << 20);
}

#[test]
#[ignore = "system: needs curl"]
fn a_blocked_box_with_a_token_gets_no_faces_and_stores_no_events() {
    let site = Site::start();
    site.shell("$UMBEL ctl apply -f fleet.yaml");
    site.local_request("PUT", "devices/cam-007", &json!({"site": "hq"}));
    let token = site.shell("$UMBEL token create cam-007 --role box --devices id:cam-007");
    let credentials = format!("-H 'Authorization: Bearer {}'", token.trim());
    let statuses = || {
        let sync = "/api/v1/enrollments/sync?device_id=cam-007&since_version=0";
        [
            site.https_request(&credentials, sync, None).0,
            site.https_request(&credentials, "/api/v1/events", Some(&batch("cam-007")))
                .0,
        ]
    };

    for (command, status) in [("block", 403), ("unblock", 200)] {
        site.shell(&format!("$UMBEL ctl device {command} cam-007"));
        eventually(command, || (statuses() == [status; 2]).then_some(()));
    }
}

fn gets_errors_in_its_own_format(site: &Site) {
    site.local_request("PUT", "devices/cam-008", &json!({"type": "hasty"}));
    let auth_header = |arguments: &str| {
        let token = site.shell(&format!("$UMBEL token create {arguments}"));
        format!("-H 'Authorization: Bearer {}'", token.trim())
    };
    let other = auth_header("cam-008 --role box --devices id:cam-008");

    let large = json!({"events": [{"image": "A".repeat(4 << 20)}]});
    for (credentials, body, expected, code) in [
        (
            other.as_str(),
            batch("cam-009"),
            404,
            "DEVICE_NOT_REGISTERED",
        ),
        (&other, batch("cam-007"), 404, "DEVICE_NOT_REGISTERED"),
        (
            "-H 'X-Device-ID: cam-007'",
            batch("cam-007"),
            401,
            "DEVICE_NOT_REGISTERED",
        ),
        (BOX_CREDENTIALS, batch("cam-008"), 403, "FORBIDDEN"),
        (
            BOX_CREDENTIALS,
            json!({"events": 1}),
            400,
            "INVALID_EVENT_FORMAT",
        ),
        (BOX_CREDENTIALS, large, 413, "UPLOAD_TOO_LARGE"),
    ] {
        let (status, response) = site.https_request(credentials, "/api/v1/events", Some(&body));
        let expected_body = json!({"success": false, "error": response["error"].as_str(), "code": code, "details": {}});
        assert_eq!((status, response), (expected, expected_body));
    }

    // These events have the same IDs as those of the other box.
    assert_eq!(
        site.https_request(&other, "/api/v1/events", Some(&batch("cam-008")))
            .0,
        200
    );
    assert_eq!(
        site.https_request(&other, "/heartbeat", Some(&json!({"device_id": "cam-008"})))
            .0,
        200
    );

    let (viewer, scoped) = (
        auth_header("v --role viewer"),
        auth_header("n --role operator --devices id:cam-008"),
    );
    let picture = "/api/v1/devices/cam-007/events/EV1-1/attachments/image";
    assert_eq!(
        [&viewer, BOX_CREDENTIALS, &scoped].map(|proof| site.https_request(proof, picture, None).0),
        [403, 403, 404]
    );
    let (_, events) = site.https_request(&scoped, "/api/v1/device-events?id=EV1-1", None);
    assert_eq!(
        (&events["items"][0]["device"], events["items"].get(1)),
        (&json!("cam-008"), None)
    );

    let (_, deleted) = site.https_request(
        &format!("{scoped} -X DELETE"),
        "/api/v1/persons/EMP-1/events",
        None,
    );
    assert_eq!(
        deleted["events"], 2,
        "only the events of the device in scope"
    );
}

fn tolerates_minor_errors_and_never_merges_different_persons(site: &Site) {
    let events = json!({"device_id": "cam-008", "events": [
        {"event_id": "same", "event_type": "facial_id", "user_id": "EMP-8", "confidence": 1.000_000_1,
         "timestamp": "2026-12-05T08:00:00+00:00Z", "metadata": {"landmarks": "0".repeat(9_000)}},
        {"event_id": "same", "event_type": "facial_id", "user_id": "EMP-9", "image": BASE64.encode(PICTURE)},
        {"event_id": "..", "event_type": "facial_id"},
    ]});
    let response = site.local_request("POST", "events", &events);
    assert_eq!(response["errors"][0]["event_id"], "..", "{response}");
    let stored = site.local_request("GET", "devices/cam-008/events/same", &Value::Null);
    let fields = ["person", "confidence", "at", "attachments"].map(|name| &stored[name]);
    assert_eq!(
        json!(fields),
        json!(["EMP-8", 1.0, "2026-12-05T08:00:00.000Z", []])
    );
    site.local_request("DELETE", "persons/EMP-8", &Value::Null);

    let mut stream = TcpStream::connect(site.0.listener_address("http")).unwrap();
    stream
        .write_all(b"POST /events HTTP/1.0\r\nContent-Length: 99\r\n\r\n[")
        .unwrap();
    stream.set_read_timeout(Some(TEST_TIMEOUT * 2)).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    assert!(
        response.contains(" 503 ") && response.contains("retry-after"),
        "a stalled connection: {response}"
    );
}

fn is_offline_after_three_missed_heartbeats(site: &Site) {
    let beat = site.local_request("POST", "devices/cam-008/heartbeat", &json!({}));
    let at = |value: &Value| Timestamp::parse(value.as_str().unwrap()).unwrap();
    let device = eventually("the device is offline", || {
        Some(site.local_request("GET", "devices/cam-008", &Value::Null))
            .filter(|device| device["state"] == "offline")
    });
    let last = &device["heartbeat"]["at"];
    assert!(at(last) <= at(&beat["server_time"]), "{device}");
    assert!(
        at(&device["since"]).since(at(last)).as_millis() >= 2_900,
        "{device}"
    );
}

#[test]
#[ignore = "system: needs curl"]
fn a_box_completes_its_lifecycle_and_a_person_is_deleted() {
    let (site, hook) = (Site::start(), Receiver::start(|_, _| Some((204, ""))));
    let sink = json!({"kind": "sink", "name": "hook", "spec": {"type": "webhook", "url": hook.url("/"), "streams": ["device-events"]}});
    site.shell(&format!("echo '{sink}' | $UMBEL ctl apply -f -"));

    registers_and_follows_its_configuration(&site);
    let mut event_stream = Events::open(site.0.listener_address("http"), &[]);
    sends_events_twice_and_again_after_a_refusal(&site);
    syncs_enrollments(&site);
    uses_later_protocol_versions(&site);
    gets_errors_in_its_own_format(&site);
    tolerates_minor_errors_and_never_merges_different_persons(&site);
    is_offline_after_three_missed_heartbeats(&site);

    let timeline = eventually("the timeline has the events and the status", || {
        let items = site.items("devices/cam-007/timeline?kind=event");
        let is_status = |item: &&Value| item["details"]["heartbeat"]["status"].is_string();
        let statuses = items.iter().filter(is_status).count();
        (statuses > 0 && items.len() == 5 + statuses).then_some(items)
    });
    let posted = hook.wait_for("/", 8).into_iter().map(|item| item.body);
    let outputs = [
        event_stream.next_for_device("EV1-1").1,
        json!(timeline).to_string(),
        posted.collect(),
    ];
    for output in outputs {
        assert!(
            output.contains("facial_id") && !output.contains("EMP-1"),
            "{output}"
        );
    }

    assert!(
        site.shell("$UMBEL ctl events --person EMP-1")
            .contains("image, video")
    );
    let deleted = site.shell("$UMBEL ctl events delete-person EMP-1");
    assert_eq!(deleted, "deleted: events 2, attachments 3, enrolments 1\n");

    let jpeg = format!("{BOX_CREDENTIALS} -H 'Content-Type: image/jpeg' -d late");
    assert_eq!(
        site.https_request(&jpeg, "/v1/images?event_id=EV1-1", None)
            .0,
        201
    );
    let clip = json!({"event_id": "EV1-2", "event_type": "facial_id", "person_id": "EMP-1", "video_clip": "AAAA"});
    assert_eq!(
        site.https_request(BOX_CREDENTIALS, "/data/events/video", Some(&clip))
            .0,
        200
    );
    assert_eq!(site.items("device-events"), [] as [Value; 0]);
    eventually("no file is left", || {
        files(&site.0.folder().join("data/media"))
            .is_empty()
            .then_some(())
    });

    let audited = eventually("the deletion is audited", || {
        let entries = site.shell("$UMBEL ctl audit --kind person --name EMP-1 -o json");
        let entries: Value = serde_json::from_str(&entries).unwrap();
        entries["items"]
            .as_array()?
            .iter()
            .find(|entry| entry["verb"] == "delete")
            .cloned()
    });
    assert_eq!(audited["before"]["events"], 2, "{audited}");
    assert!(
        !["EMP-1", "A Name", "box-secret"]
            .iter()
            .any(|word| site.0.log().contains(word))
    );
}

#[test]
fn the_simulator_needs_only_a_node() {
    let node = start_standalone("", |_| {});
    let mut command = Command::new(program("umbel-loadtest"));
    command.args([
        "faces",
        "--every",
        "200ms",
        "--server",
        &node.listener_address("http").to_string(),
    ]);
    let _simulator = umbel_tests::BackgroundProcess::start(&mut command);
    for number in 1..=3 {
        eventually(
            "each generation sends heartbeats, syncs and uploads pictures",
            || {
                let get = |suffix: &str| {
                    node.http(
                        "GET",
                        &format!("/api/v1/devices/face-box-{number}{suffix}"),
                        &[],
                        b"",
                    )
                    .json()
                };
                let has_picture = get("/events")["items"][0]["attachments"][0]["name"] == "image";
                let is_ready =
                    get("")["state"] == "online" && get("/enrollment-status")["status"] == "synced";
                (has_picture && is_ready).then_some(())
            },
        );
    }
}

#[test]
#[ignore = "system: needs curl"]
fn a_token_gains_no_access_through_an_alias_or_a_list_sync() {
    let site = Site::start();
    let contract =
        "kind: type\nname: box\nspec: {shadows: {enrollment-faces: {reported_by: device}}}";
    site.shell(&format!(
        "echo '{contract}' | $UMBEL ctl apply -f -; $UMBEL ctl profile apply hive-cam"
    ));
    let auth_header = |arguments: &str| {
        let token = site.shell(&format!("$UMBEL token create {arguments}"));
        format!("-H 'Authorization: Bearer {}'", token.trim())
    };
    let admin = auth_header("all --role admin");
    let scoped = auth_header("y --role operator --devices site:y");
    site.shell("$UMBEL ctl apply -f fleet.yaml");
    let reader = auth_header("b --role box");

    let camera = |place: &str| json!({"type": "hive-cam", "site": place});
    for (id, place) in [("CAM1", "x"), ("cam1", "y"), ("CAM2", "y"), ("cam2", "y")] {
        site.local_request("PUT", &format!("devices/{id}"), &camera(place));
    }
    let scoped_put = format!("{scoped} -X PUT");
    let reboot = json!({"name": "reboot"});
    for (credentials, path, body, expected) in [
        (&admin, "cam1/commands", &reboot, 201),
        (&scoped, "cam2/commands", &reboot, 201),
        (&scoped, "cam1/commands", &reboot, 403),
        (&scoped, "cam1/shadows/$classic/revert", &json!({}), 403),
        (&scoped_put, "Cam1", &camera("y"), 403),
        (&scoped_put, "cam3", &camera("y"), 201),
    ] {
        let path = format!("/api/v1/devices/{path}");
        let (status, response) = site.https_request(credentials, &path, Some(body));
        assert_eq!(status, expected, "{path}: {response}");
    }

    site.local_request("PUT", "devices/b", &json!({"type": "box", "site": "y"}));
    let sync = "/api/v1/enrollments/sync?device_id=b";
    let shadow = "/api/v1/devices/b/shadows/enrollment-faces";
    for (credentials, expected) in [(&reader, 404), (&admin, 200)] {
        site.https_request(credentials, sync, None);
        assert_eq!(site.https_request(&admin, shadow, None).0, expected);
    }
}
