//! G9, G11: a device or token that floods a shared resource reaches its own quota, and other callers are unaffected.

use std::{
    fs,
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use umbel_tests::{Exchange, Https, Node, Session, TEST_TIMEOUT, eventually};

const PASSWORD: &str = "a long enough phrase 42";
const NONE: &Value = &Value::Null;
const QUOTA_EXCEEDED: u8 = 0x97;

/// A node with a flooding device `bad` and a well-behaved device `good`.
struct Fleet {
    node: Node,
    admin: Https,
    bad: (PathBuf, PathBuf),
    good: (PathBuf, PathBuf),
}

impl Fleet {
    fn start(settings: &[(&str, &str)]) -> Self {
        let node = Node::with(settings);
        let admin = Https::administrator(&node);
        let user = json!({ "spec": { "password": PASSWORD, "roles": ["operator"] } });
        admin.ok("PUT", "users/anna", &user);
        for device in ["bad", "good", "stolen"] {
            admin.ok("PUT", &format!("devices/{device}"), &json!({}));
        }
        Self {
            bad: node.issue("bad"),
            good: node.issue("good"),
            admin,
            node,
        }
    }

    fn https(&self, identity: Option<&(PathBuf, PathBuf)>) -> Https {
        Https::new(self.node.endpoints.api, &self.node.endpoints.ca, identity)
    }

    fn mqtt(&self, device: &str, (pem, key): &(PathBuf, PathBuf)) -> Session {
        let mut session = Session::new(device).with_certificate(&self.node.endpoints.ca, pem, key);
        assert_eq!(session.try_open(self.node.endpoints.mqtts), Some(0));
        session
    }

    fn token(&self, name: &str) -> Https {
        let spec = json!({ "spec": { "user": "anna" } });
        let created = self
            .admin
            .ok("PUT", &format!("tokens/{name}"), &spec)
            .json();
        self.admin.with_token(created["token"].as_str().unwrap())
    }

    fn is_counted(&self, quota: &str) -> bool {
        let page = self.node.http("GET", "/metrics", &[], b"").text();
        let series = format!("umbel_quota_exceeded_total{{quota=\"{quota}\"}} ");
        let count = page.lines().find_map(|line| line.strip_prefix(&series));
        count.unwrap() != "0"
    }

    /// Asserts that the quota has rejected a request, and that logins, revocation and the other
    /// device still work.
    fn assert_others_unaffected(&self, quota: &str) {
        eventually(quota, || self.is_counted(quota).then_some(()));
        let status = fs::read_to_string(format!("/proc/{}/status", self.node.pid())).unwrap();
        let mut peak = status
            .split_whitespace()
            .skip_while(|word| *word != "VmHWM:");
        let kibibytes: u64 = peak.nth(1).unwrap().parse().unwrap();
        assert!(kibibytes < 1 << 20, "the node has used {kibibytes} KiB");
        let login = json!({ "name": "anna", "password": PASSWORD });
        self.https(None).ok("POST", "login", &login);
        let block = json!({ "until": "2099-01-01T00:00:00Z" });
        self.admin
            .ok("POST", "devices/stolen/certificates/revoke", &block);
        assert_eq!(self.admin.begin("GET", "events/digest", 0).status(), 200);
        let good = self.https(Some(&self.good));
        good.ok("POST", "devices/good/heartbeat", &json!({}));
        good.ok("POST", "devices/good/events", &events(quota, 100));
        good.ok(
            "PUT",
            &format!("devices/good/events/{quota}/attachments/a"),
            &json!("x"),
        );
        good.ok(
            "PATCH",
            "devices/good/shadows/a",
            &json!({ "reported": { "a": 1 } }),
        );
        assert_eq!(
            self.mqtt("good", &self.good)
                .retain("umbel/devices/good/a", "1"),
            0
        );
    }
}

fn events(id: &str, bytes: usize) -> Value {
    json!({ "events": [{ "id": id, "data": { "a": "x".repeat(bytes) } }] })
}

/// Repeats a request until it fails, and checks that the error names the quota.
fn flood(quota: &str, status: u16, request: impl Fn(usize) -> umbel_tests::HttpResponse) {
    let response = (0..200)
        .map(request)
        .find(|attempt| attempt.status >= 300)
        .unwrap();
    let text = response.text();
    assert!(text.contains(&format!("quotas.{quota}`")), "{text}");
    assert_eq!(response.status, status, "{text}");
}

#[test]
fn storage_quotas_isolate_a_flooding_device_and_its_deletion_frees_the_space() {
    let fleet = Fleet::start(&[
        ("UMBEL__MQTT__RETAINED_MESSAGES_MAX", "12"),
        ("UMBEL__QUOTAS__RETAINED_BYTES_PER_CLIENT", "4KiB"),
        ("UMBEL__QUOTAS__NAMED_SHADOWS_PER_DEVICE", "3"),
        ("UMBEL__QUOTAS__EVENT_BYTES_PER_DEVICE", "16KiB"),
        ("UMBEL__MEDIA__MAX_SIZE", "256KiB"),
    ]);
    let (bad, mut session) = (fleet.https(Some(&fleet.bad)), fleet.mqtt("bad", &fleet.bad));
    let topic = |n: usize| format!("umbel/devices/bad/{n}");
    assert_eq!(
        session.retain(&topic(0), &"x".repeat(5_000)),
        QUOTA_EXCEEDED
    );
    fleet.assert_others_unaffected("retained_bytes_per_client");
    let accepted = (0..20).filter(|n| session.retain(&topic(*n), "1") == 0);
    assert_eq!(accepted.count(), 3, "a quarter of the node's limit");
    assert_eq!(session.retain(&topic(0), "2"), 0, "a replacement fits");
    fleet.assert_others_unaffected("retained_messages_per_client");

    let state = json!({ "reported": { "a": 1 } });
    let shadow = |n: usize| bad.call("PATCH", &format!("devices/bad/shadows/s{n}"), &state);
    flood("named_shadows_per_device", 403, shadow);
    session.subscribe("$aws/things/bad/shadow/name/+/update/rejected", 0);
    session.publish(
        "$aws/things/bad/shadow/name/s9/update",
        r#"{"state":{"reported":{"a":1}}}"#,
    );
    assert!(
        session
            .message(TEST_TIMEOUT)
            .unwrap()
            .payload
            .contains("named_shadows_per_device")
    );
    fleet.assert_others_unaffected("named_shadows_per_device");
    bad.ok("DELETE", "devices/bad/shadows/s0", NONE);
    assert!(shadow(7).status < 300 && shadow(1).status < 300 && shadow(8).status == 403);

    let clip = json!("x".repeat(20_000));
    let upload = |n: usize| {
        bad.call(
            "PUT",
            &format!("devices/bad/events/e/attachments/{n}"),
            &clip,
        )
    };
    flood("media_bytes_per_device", 503, upload);
    fleet.assert_others_unaffected("media_bytes_per_device");
    let event = |n: usize| bad.call("POST", "devices/bad/events", &events(&n.to_string(), 5_000));
    flood("event_bytes_per_device", 503, event);
    fleet.assert_others_unaffected("event_bytes_per_device");

    fleet
        .admin
        .ok("DELETE", "devices/bad?shadows=true&retained=true", NONE);
    let mut session = fleet.mqtt("bad", &fleet.bad);
    assert!((10..13).all(|n| session.retain(&topic(n), "1") == 0));
    assert!((10..13).all(|n| shadow(n).status < 300));
    assert!(event(10).status < 300 && upload(10).status < 300);
}

#[test]
fn slow_uploads_from_one_device_do_not_affect_others() {
    let fleet = Fleet::start(&[("UMBEL__QUOTAS__UPLOAD_BUFFER_PER_CALLER", "128KiB")]);
    let bad = fleet.https(Some(&fleet.bad));
    let mut large = bad.begin("POST", "devices/bad/events", 200_000);
    large.send(&vec![b' '; 200_000]);
    assert_eq!(large.status(), 429);
    fleet.assert_others_unaffected("upload_buffer_per_caller");
    // More than the 256 request slots of the listener.
    let path = |n| format!("devices/bad/events/e/attachments/{n}");
    let mut uploads: Vec<Exchange> = Vec::new();
    let mut dripped = Instant::now();
    for n in 0..300 {
        uploads.push(bad.begin("PUT", &path(n), 1_000_000));
        if dripped.elapsed() > Duration::from_secs(2) {
            for upload in &mut uploads {
                upload.send(b"x");
            }
            dripped = Instant::now();
        }
    }
    thread::scope(|scope| {
        let others = scope.spawn(|| fleet.assert_others_unaffected("requests_per_caller"));
        while !others.is_finished() {
            for upload in &mut uploads {
                upload.send(b"x");
            }
            thread::park_timeout(Duration::from_millis(500));
        }
    });
}

#[test]
fn flooding_streams_events_or_the_audit_log_does_not_affect_others() {
    let fleet = Fleet::start(&[
        ("UMBEL__QUOTAS__AUDIT_BYTES_PER_CALLER_PER_HOUR", "8KiB"),
        ("UMBEL__QUOTAS__EVENT_BYTES_PER_DEVICE_PER_MINUTE", "16KiB"),
    ]);
    let (bad, script) = (fleet.https(Some(&fleet.bad)), fleet.token("script"));
    let event = |n: usize| bad.call("POST", "devices/bad/events", &events(&n.to_string(), 8_000));
    flood("event_bytes_per_device_per_minute", 429, event);
    fleet.assert_others_unaffected("event_bytes_per_device_per_minute");

    let state = |n: usize| json!({ "reported": { "a": n.to_string().repeat(1_000) } });
    for n in 0..20 {
        bad.ok("PATCH", "devices/bad/shadows/a", &state(n));
    }
    let log = fleet.admin.ok("GET", "audit?by=device:bad", NONE).json();
    assert_eq!(log["items"], json!([]), "reports are not audited");
    let change = |n| script.call("PATCH", "devices/bad/shadows/a", &state(n));
    flood("audit_bytes_per_caller_per_hour", 429, change);
    script.ok("GET", "devices/bad/shadows/a", NONE);
    fleet.assert_others_unaffected("audit_bytes_per_caller_per_hour");

    // Event streams count as MQTT connections, so four tokens do not fill the listener.
    let mut streams = Vec::new();
    for name in ["a", "b", "c", "d"] {
        let wall = fleet.token(name);
        for _ in 0..32 {
            let mut stream = wall.begin("GET", "events", 0);
            assert_eq!(stream.status(), 200);
            streams.push(stream);
        }
        flood("streams_per_caller", 429, |_| {
            wall.call("GET", "events", NONE)
        });
    }
    assert_eq!(script.begin("GET", "events", 0).status(), 200);
    fleet.assert_others_unaffected("streams_per_caller");
    assert_eq!(streams.len(), 128);
}

#[test]
fn data_above_a_lowered_quota_stays_usable() {
    let mut node = umbel_tests::ConfiguredNode::start(
        "[[listener]]\nname = \"mqtt\"\nkind = \"tcp\"\nbind = \"127.0.0.1:0\"\nidentity = \"anonymous\"\n\
         [quotas]\nnamed_shadows_per_device = 5\nretained_messages_per_client = 5\n",
        |_| {},
    );
    let write = |node: &umbel_tests::ConfiguredNode, n: usize| {
        let mut session = Session::new("meter");
        assert_eq!(session.try_open(node.listener_address("mqtt")), Some(0));
        let (path, json) = (
            format!("/api/v1/devices/meter/shadows/s{n}"),
            "application/merge-patch+json",
        );
        let shadow = node.http(
            "PATCH",
            &path,
            &[("content-type", json)],
            br#"{"reported":{"a":1}}"#,
        );
        (
            shadow.status < 300,
            session.retain(&format!("meter/{n}"), "1") == 0,
        )
    };
    assert!((0..5).all(|n| write(&node, n) == (true, true)));
    node.send_sigterm();
    node.wait_for_exit();
    let config = node.folder().join("umbel.toml");
    let text = fs::read_to_string(&config).unwrap();
    fs::write(config, text.replace(" = 5\n", " = 2\n")).unwrap();
    node.start_again();
    let shadows = node.http("GET", "/api/v1/devices/meter/shadows/s4", &[], b"");
    assert_eq!(shadows.json()["reported"]["a"], 1);
    assert_eq!(
        (write(&node, 4), write(&node, 5)),
        ((true, true), (false, false))
    );
}

#[test]
fn administrators_and_trusted_apps_have_raised_but_finite_quotas() {
    let fleet = Fleet::start(&[
        (
            "UMBEL__QUOTAS__TRUSTED_CALLERS",
            r#"["token:backend", "device:good"]"#,
        ),
        ("UMBEL__QUOTAS__TRUSTED_CLIENTS", r#"["good"]"#),
        ("UMBEL__MQTT__RETAINED_MESSAGES_MAX", "12"),
        ("UMBEL__QUOTAS__NAMED_SHADOWS_PER_DEVICE", "1"),
        ("UMBEL__QUOTAS__UPLOAD_BUFFER_PER_CALLER", "1KiB"),
        ("UMBEL__QUOTAS__EVENT_BYTES_PER_DEVICE", "4KiB"),
        ("UMBEL__QUOTAS__EVENT_BYTES_PER_DEVICE_PER_MINUTE", "4KiB"),
    ]);
    let backend = fleet.token("backend");
    let state = json!({ "reported": { "a": 1 } });
    for (caller, device, quota) in [
        (&fleet.admin, "good", 10),
        (&backend, "bad", 10),
        (&fleet.token("other"), "stolen", 1),
    ] {
        let create = |n| caller.call("PATCH", &format!("devices/{device}/shadows/s{n}"), &state);
        assert_eq!((0..12).filter(|n| create(*n).status < 300).count(), quota);
    }

    for n in 0..5 {
        let message =
            json!({ "topic": format!("news/{n}"), "payload": "1", "qos": 1, "retain": true });
        fleet.admin.ok("POST", "messages", &message);
    }
    let mut session = fleet.mqtt("good", &fleet.good);
    let retained = (0..12).filter(|n| session.retain(&format!("umbel/devices/good/{n}"), "1") == 0);
    assert_eq!(retained.count(), 7, "the rest of the node's limit");

    let device = fleet.https(Some(&fleet.good));
    for id in ["a", "b", "c"] {
        device.ok("POST", "devices/good/events", &events(id, 8_000));
    }

    let mut streams = Vec::new();
    for _ in 0..128 {
        assert_eq!(
            streams.push_mut(backend.begin("GET", "events", 0)).status(),
            200
        );
    }
    assert_eq!(backend.begin("GET", "events", 0).status(), 429);
}
