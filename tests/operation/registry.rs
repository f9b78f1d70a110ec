//! The device registry: reported and user-assigned attributes, and queries on both.

use serde_json::{Value, json};
use umbel_tests::{ConfiguredNode, eventually};

use super::{
    configurations::{CONFIGURATIONS, apply, request_with_certificate},
    enrolment::{
        create_bootstrap_ca, register, save_certificate, shell, shell_ok, start_tls_node,
        start_tls_node_with,
    },
};

/// Status and body of a request below `/api/v1/`.
pub(super) fn send(node: &ConfiguredNode, method: &str, path: &str, body: &Value) -> (u16, Value) {
    let json = [("content-type", "application/json")];
    let response = node.http(
        method,
        &format!("/api/v1/{path}"),
        &json,
        body.to_string().as_bytes(),
    );
    (response.status, response.json())
}

/// Like `send`, but asserts success.
pub(super) fn write(node: &ConfiguredNode, method: &str, path: &str, body: &Value) {
    let (status, response) = send(node, method, path, body);
    assert!(status < 300, "{path}: {response}");
}

pub(super) fn get(node: &ConfiguredNode, path: &str) -> Value {
    let response = node.http("GET", &format!("/api/v1/{path}"), &[], b"");
    assert_eq!(response.status, 200, "{path}: {}", response.text());
    response.json()
}

/// Extracts one field from each item of a list.
pub(super) fn column(items: &Value, member: &str) -> Value {
    items
        .as_array()
        .unwrap()
        .iter()
        .map(|item| item[member].clone())
        .collect()
}

fn matching_ids(node: &ConfiguredNode, filter: &str) -> Value {
    let filter = filter.replace('<', "%3C").replace('"', "%22");
    column(&get(node, &format!("devices?{filter}"))["items"], "id")
}

fn jetson() -> Value {
    json!({
        "device_id": "edge-7", "device_type": "jetson_nano", "firmware_version": "2.9.0",
        "capabilities": ["face_detection", "liveness"], "cv_model_versions": {"detector": "retinaface_v1.2"},
        "network": {"mac_address": "02:00:5E:10:00:77", "local_ip": "192.0.2.77"},
        "location": {"site_id": "north", "zone": "entrance", "gps": {"lat": 52.52, "lng": 13.405}},
    })
}

#[test]
#[ignore = "system: needs OpenSSL"]
fn a_face_recognition_device_registers_sends_heartbeats_gets_its_configuration_and_times_out() {
    let node = start_tls_node_with("[devices]\nheartbeat_intervals = { jetson_nano = \"1s\" }\n");
    create_bootstrap_ca(&node);
    apply(&node, CONFIGURATIONS);
    let (status, response) = register(&node, "factory/batch-7", &jetson());
    assert_eq!(status, 201, "{response}");
    save_certificate(node.folder(), "edge-7", &response, "factory/batch-7.key");
    let subject = shell_ok(
        &node,
        "openssl x509 -in edge-7.pem -noout -subject -nameopt RFC2253",
    );
    assert!(subject.contains("CN=edge-7"), "{subject}");
    assert_eq!(register(&node, "factory/batch-7", &jetson()).0, 409);
    let device = get(&node, "devices/edge-7");
    for field in [
        "firmware_version",
        "capabilities",
        "cv_model_versions",
        "network",
    ] {
        assert_eq!(device[field], jetson()[field]);
    }

    let has_config_update = |prefix: &str| {
        let curl_args =
            r#"--json '{"status":"operational","metrics":{"cpu_percent":45.2},"queue_depth":0}'"#;
        let (_, response) = request_with_certificate(
            &node,
            "edge-7",
            &format!("{prefix}/devices/edge-7/heartbeat"),
            curl_args,
        );
        assert_eq!(response["ack"], true, "{response}");
        response["config_update_available"].clone()
    };
    assert_eq!(has_config_update("/api/v1"), true);
    let path = "/api/v1/devices/edge-7/config";
    assert_eq!(
        request_with_certificate(&node, "edge-7", path, "").1["config_version"],
        "v2.2"
    );
    assert_eq!(
        request_with_certificate(&node, "edge-7", &format!("{path}?version=v2.2"), "").0,
        304
    );
    let last_heartbeat_at = std::time::Instant::now();
    assert_eq!(has_config_update("/data"), false);

    eventually("the device is offline", || {
        (get(&node, "devices/edge-7")["reason"] == "HEARTBEAT_LATE").then_some(())
    });
    assert!(
        last_heartbeat_at.elapsed().as_secs() >= 3,
        "offline only after three missed heartbeats"
    );
}

#[test]
fn devices_are_found_by_reported_attributes_and_assigned_location() {
    let node = start_tls_node();
    let hall = json!({"zone": "hall", "floor": -1, "gps": {"lat": -33.9, "lng": 18.4}});
    write(&node, "PUT", "devices/a", &json!({"site": "north"}));
    write(
        &node,
        "PUT",
        "devices/b",
        &json!({"site": "north", "location": hall, "maintenance": true}),
    );
    let report = |id: &str, facts: Value| {
        write(
            &node,
            "PATCH",
            &format!("devices/{id}/shadows/registration"),
            &json!({"reported": facts}),
        );
    };
    report("a", jetson());
    report(
        "b",
        json!({"firmware_version": "2.10.1", "location": jetson()["location"]}),
    );
    for (filter, id) in [
        ("q=firmware:<2.10", "a"),
        ("q=capability:liveness+models.detector:retina*", "a"),
        ("q=network.mac_address:\"02:00:5e:10:00:77\"", "a"),
        ("q=zone:entrance", "a"),
        ("near=52.5,13.4,3", "a"),
        ("q=-near:52.5,13.4,3", "b"),
        ("bbox=18,-34,19,-33&q=floor:-1+maintenance:true", "b"),
    ] {
        assert_eq!(matching_ids(&node, filter), json!([id]), "{filter}");
    }
    write(
        &node,
        "PUT",
        "sites/north",
        &json!({"spec": {"zones": [{"name": "hall"}, {"name": "yard"}]}}),
    );
    let zones = &get(&node, "sites/north/zones")["items"];
    assert_eq!(
        ["name", "defined", "device_count"].map(|member| column(zones, member)),
        [
            json!(["entrance", "hall", "yard"]),
            json!([false, true, true]),
            json!([1, 1, 0])
        ]
    );
    let swapped = json!({"location": {"gps": {"lat": -122.4, "lng": 37.7}}});
    let (status, refused) = send(&node, "PATCH", "devices/a", &swapped);
    assert_eq!(
        (status, &refused["errors"][0]["pointer"]),
        (400, &json!("#/location/gps"))
    );
    write(&node, "PUT", "devices/b", &json!({}));
    assert_eq!(
        matching_ids(&node, "q=zone:entrance+maintenance:false"),
        json!(["a", "b"])
    );
    shell_ok(&node, "umbel ctl shadow delete a registration");
    assert_eq!(matching_ids(&node, "q=firmware:*"), json!(["b"]));
}

#[test]
fn a_field_of_shadows_is_found_once_it_is_indexed() {
    let mut node = start_tls_node_with("[devices]\n");
    let report = |node: &ConfiguredNode, id: &str, battery: u8| {
        write(node, "PUT", &format!("devices/{id}"), &json!({}));
        write(
            node,
            "PATCH",
            &format!("devices/{id}/shadows/$classic"),
            &json!({"reported": {"power": {"battery": battery}}}),
        );
    };

    report(&node, "before", 9);
    for arguments in ["shadow.reported.power.battery:9", "--by shadow.hasDelta"] {
        let refused = shell(&node, &format!("umbel ctl devices {arguments}"));
        assert!(
            refused.error.contains("indexed_shadow_fields"),
            "{refused:?}"
        );
    }

    shell_ok(
        &node,
        r#"echo 'indexed_shadow_fields = ["shadow.reported.power", "shadow.hasDelta"]' >> umbel.toml"#,
    );
    node.send_sigterm();
    node.wait_for_exit();
    node.start_again();

    report(&node, "after", 100);
    assert_eq!(
        matching_ids(&node, "q=shadow.reported.power.battery:100"),
        json!(["after"])
    );
    eventually("earlier reports are indexed too", || {
        (matching_ids(
            &node,
            "q=shadow.reported.power.battery:<20+shadow.hasDelta:false",
        ) == json!(["before"]))
        .then_some(())
    });
}

#[test]
fn dynamic_groups_are_counted_and_devices_missing_their_configuration_are_listed() {
    let node = start_tls_node();
    write(
        &node,
        "PUT",
        "groups/cameras",
        &json!({"spec": {"query": "type:camera"}}),
    );
    write(
        &node,
        "PUT",
        "devices/a",
        &json!({"type": "camera", "groups": ["hall"]}),
    );
    write(&node, "PUT", "devices/b", &json!({"type": "camera"}));
    write(
        &node,
        "PUT",
        "devices/pinned",
        &json!({"attributes": {"config-pin": "v9.9"}}),
    );
    let counts = get(&node, "devices/counts?by=group");
    assert_eq!(
        counts["items"],
        json!([{"value": "cameras", "count": 2}, {"value": "hall", "count": 1}])
    );
    assert_eq!(counts["without"], 1);
    apply(&node, CONFIGURATIONS);
    eventually("the device is listed with its reason", || {
        shell_ok(&node, "umbel ctl config")
            .lines()
            .any(|line| line.starts_with("pinned") && line.contains("v9.9"))
            .then_some(())
    });
}
