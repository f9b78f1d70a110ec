//! The routes behind the console's management pages: certificates, previews, units, clients and node usage.

use std::{fs, net::SocketAddr};

use serde_json::{Value, json};
use umbel_tests::{Cluster, ConfiguredNode, Node, Session, TestCa, eventually, request};

const JSON: (&str, &str) = ("content-type", "application/json");

#[track_caller]
fn send(address: SocketAddr, (method, path): (&str, &str), body: &Value, status: u16) -> Value {
    let response = request(
        address,
        method,
        &format!("/api/v1/{path}"),
        &[JSON],
        body.to_string().as_bytes(),
    )
    .unwrap();
    assert_eq!(response.status, status, "{}", response.text());
    response.json()
}

fn report(node: &Node, device: &str, celsius: u32) {
    let mut session = Session::new(device);
    assert_eq!(session.try_open(node.endpoints.mqtt), Some(0));
    let topic = format!("umbel/devices/{device}/telemetry");
    assert!(session.publish(&topic, &json!({"celsius": celsius}).to_string()) < 0x80);
}

const ISSUE: (&str, &str) = ("POST", "devices/door/certificates");

#[test]
fn a_device_connects_with_the_files_and_the_endpoint_that_it_was_issued() {
    let node = Node::start();
    let at = node.endpoints.http;
    send(at, ISSUE, &json!({}), 404);
    send(at, ("PUT", "devices/door"), &json!({"site": "hq"}), 201);
    send(at, ISSUE, &json!({"csr": "not a CSR"}), 400);
    let connects = |issued: &Value| {
        let [ca, certificate, key] = ["ca", "certificate", "private_key"].map(|field| {
            let file = node.folder().join(format!("issued-{field}.pem"));
            fs::write(&file, issued[field].as_str().unwrap()).unwrap();
            file
        });
        Session::new("door")
            .with_certificate(&ca, &certificate, &key)
            .try_open(node.endpoints.mqtts)
            == Some(0)
    };
    let first = send(at, ISSUE, &json!({}), 201);
    assert_eq!(first["mqtt"]["port"], node.endpoints.mqtts.port());
    assert_eq!(first["mqtt"]["verified_by_ca"], true);
    assert_eq!(first["api_port"], node.endpoints.api.port());
    assert!(connects(&first));
    assert_eq!(
        node.get("/api/v1/devices/door/certificates")["items"][0]["id"],
        first["id"]
    );
    let log = node.get("/api/v1/provisioning/log?device=door").to_string();
    assert!(
        log.contains("accepted") && !log.contains("PRIVATE"),
        "{log}"
    );

    send(
        at,
        ("POST", "devices/door/certificates/revoke"),
        &json!({"block": true}),
        200,
    );
    assert!(!connects(&first));
    // Certificates have times in whole seconds.
    eventually("a replacement is newer than the block", || {
        connects(&send(at, ISSUE, &json!({}), 201)).then_some(())
    });
}

const FOREIGN_SERVER: &str = r#"
[cluster]
shards = 4

[tls]
ca = "@/ca/ca.pem"
certificate = "@/public/server.pem"
key = "@/public/server.key"

[[listener]]
name = "mqtts"
kind = "tls"
bind = "127.0.0.1:0"
identity = "certificate"
"#;

#[test]
fn an_installed_node_issues_once_it_has_a_ca_key_and_names_a_host_of_its_certificate() {
    let node = ConfiguredNode::start(FOREIGN_SERVER, |folder| {
        TestCa::create(folder);
        fs::rename(folder.join("ca/ca.key"), folder.join("offline.key")).unwrap();
        let public = folder.join("public").display().to_string();
        for command in [
            &["init"][..],
            &["server", "*.example.com", "mqtt.example.org"],
        ] {
            let output = umbel_tests::umbel(&[&["ca", "--dir", &public], command].concat());
            assert_eq!(output.code, Some(0), "{}", output.error);
        }
    });
    let address = node.listener_address("http");
    send(address, ("PUT", "devices/door"), &json!({}), 201);
    let problem = send(address, ISSUE, &json!({}), 409).to_string();
    assert!(problem.contains("umbel ca import"), "{problem}");

    let read = |file| fs::read_to_string(node.folder().join(file)).unwrap();
    let bearer = format!("Bearer {}", read("data/local-admin-token").trim());
    let ca =
        json!({"spec": {"certificate": read("ca/ca.pem"), "key": read("offline.key")}}).to_string();
    let imported = node.http(
        "PUT",
        "/api/v1/authorities/devices",
        &[JSON, ("authorization", &bearer)],
        ca.as_bytes(),
    );
    assert_eq!(imported.status, 201, "{}", imported.text());
    let mqtt = send(address, ISSUE, &json!({}), 201)["mqtt"].take();
    assert_eq!(mqtt["host"], "mqtt.example.org");
    assert_eq!(mqtt["verified_by_ca"], false);
}

#[test]
fn a_preview_shows_what_a_rule_would_match_and_stores_nothing() {
    let node = Node::start();
    let at = node.endpoints.http;
    for (device, site, celsius) in [("a", "cool", 10), ("b", "warm", 30), ("c", "warm", 0)] {
        send(
            at,
            ("PUT", &format!("devices/{device}")),
            &json!({"site": site}),
            201,
        );
        report(&node, device, celsius);
    }
    let preview = |spec: Value, status| {
        send(
            at,
            ("POST", "alert-rule-preview"),
            &json!({"spec": spec}),
            status,
        )
    };
    let rule =
        |metric| json!({"type": "metric", "metric": metric, "value_above": 22, "by": "site"});
    let found = eventually("all values have arrived", || {
        Some(preview(rule("celsius"), 200)).filter(|found| found["metric_devices"] == 3)
    });
    assert_eq!([&found["firing"], &found["total"]], [1, 2]);
    let (warm, cool) = (&found["groups"][0], &found["groups"][1]);
    assert_eq!(
        json!([
            warm["group"],
            warm["examples"],
            warm["population"],
            cool["fires"]
        ]),
        json!(["warm", ["b"], 2, false])
    );
    for (stream, firing) in [("telemetry", 0), ("heartbeats", 1)] {
        let rule = json!({"type": "stream", "stream": stream, "silent_for": "1h"});
        assert_eq!(preview(rule, 200)["firing"], firing, "{stream}");
    }
    assert_eq!(preview(rule("kelvin"), 200)["metric_devices"], 0);
    let dry_run = ("PUT", "alert-rules/new?dry_run=true");
    let warnings =
        |metric| send(at, dry_run, &json!({"spec": rule(metric)}), 201)["warnings"].take();
    eventually("a warning", || warnings("kelvin").is_array().then_some(()));
    assert!(warnings("celsius").is_null());
    assert_eq!(preview(json!({"type": "certificate"}), 200)["firing"], 0);
    assert_eq!(
        preview(json!({"type": "metric"}), 400)["errors"][0]["pointer"],
        "#/spec/metric"
    );
    assert_eq!(
        node.http("GET", "/api/v1/alert-rules/preview", &[], b"")
            .status,
        404
    );
    assert!(
        !node
            .http("GET", "/metrics", &[], b"")
            .text()
            .contains("rule=\"preview\"")
    );
}

#[test]
fn a_metric_has_the_unit_that_its_streams_agree_on() {
    let node = Node::start();
    let define = |path, spec: Value, status| {
        send(
            node.endpoints.http,
            ("PUT", path),
            &json!({"spec": spec}),
            status,
        )
    };
    define("streams/telemetry", json!({"units": {"celsius": 1}}), 400);
    define(
        "streams/telemetry",
        json!({"units": {"celsius": "°C"}}),
        201,
    );
    report(&node, "a", 20);
    let metric = || node.get("/api/v1/history/metrics")["items"].get(0).cloned();
    assert_eq!(eventually("the metric is in history", metric)["unit"], "°C");
    define(
        "streams/other",
        json!({"topics": ["other"], "units": {"celsius": "K"}}),
        201,
    );
    assert_eq!(metric().unwrap().get("unit"), None);
}

#[test]
fn built_in_policies_are_listed_apart_from_the_catalog() {
    let node = Node::start();
    let device = || node.get("/api/v1/built-in-policies")["items"][0].take();
    assert_eq!(device().get("overridden_by"), None);
    assert_eq!(node.get("/api/v1/policies")["items"], json!([]));
    send(
        node.endpoints.http,
        ("PUT", "policies/device"),
        &json!({"spec": device()["spec"]}),
        201,
    );
    assert_eq!(device()["overridden_by"], "catalog");
}

#[test]
fn any_node_shows_the_clients_and_the_usage_of_all_nodes() {
    let mut cluster = Cluster::start();
    let (local, remote) = (cluster.node(0), cluster.node(1));
    let [mut client, _others @ ..] =
        ["b", "a", "b1", "c", "d"].map(|id| remote.connect(Session::new(id)));
    client.subscribe("news/#", 1);
    let subscriptions = local.get("/api/v1/clients/b/subscriptions").unwrap();
    assert_eq!(subscriptions["items"][0]["filter"], "news/#");
    let (mut ids, mut cursor) = (Vec::new(), Some(String::new()));
    while let Some(after) = cursor {
        let page = local
            .get(&format!("/api/v1/clients?prefix=b&limit=1{after}"))
            .unwrap();
        ids.extend(
            page["items"]
                .as_array()
                .unwrap()
                .iter()
                .map(|item| item["id"].clone()),
        );
        cursor = page["next"].as_str().map(|next| format!("&cursor={next}"));
    }
    assert_eq!(ids, ["b", "b1"]);

    let id = cluster.id(1);
    let samples = |usage: &Value| {
        let mut nodes = usage["items"].as_array()?.iter();
        Some(nodes.find(|item| item["node"] == id)?["samples"].clone())
    };
    let sample = eventually("a sample shows the traffic", || {
        client.publish("other", "1");
        let sample = samples(&local.get("/api/v1/cluster/usage?limit=1")?)?
            .get(0)?
            .clone();
        (sample["received_per_second"].as_f64()? > 0.0).then_some(sample)
    });
    assert_eq!(sample["connections"], 5);
    let number = |field: &str| sample[field].as_f64().unwrap();
    assert!(number("cpu_cores_used") > 0.0, "{sample}");
    assert!(
        (1e6..number("memory_total_bytes")).contains(&number("memory_bytes")),
        "{sample}"
    );
    assert!(
        number("disk_free_bytes") <= number("disk_total_bytes"),
        "{sample}"
    );
    let all_samples = eventually("the node responds", || {
        samples(&local.get("/api/v1/cluster/usage")?)
    });
    assert!(
        all_samples[0]["received_per_second"].is_null(),
        "a rate needs two samples"
    );

    cluster.node_mut(1).kill();
    eventually("the node is reported as missing", || {
        let usage = cluster.node(0).get("/api/v1/cluster/usage")?;
        (usage["missing_nodes"] == json!([id]) && samples(&usage).is_none()).then_some(())
    });
}
