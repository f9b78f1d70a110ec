//! Enrollment sync as devices and users see it.

use std::fs;

use serde_json::{Value, json};
use umbel_tests::ConfiguredNode;

use super::{
    configurations::request_with_certificate,
    enrolment::{shell_ok, start_tls_node},
    registry::{column, get, send, write},
};

const HQ: &str = "sites/hq/enrollments";

fn face(id: &str) -> Value {
    json!({"user_id": id, "embedding": vec![0.5; 128], "model": "ArcFace", "display_name": "Anna"})
}

/// A node with `cam-7` at the site `hq`, where `a` and `b` are enrolled.
fn site() -> ConfiguredNode {
    let node = start_tls_node();
    shell_ok(&node, "umbel ca --dir ca issue cam-7 --out .");
    write(&node, "PUT", "devices/cam-7", &json!({"site": "hq"}));
    write(
        &node,
        "POST",
        HQ,
        &json!({"additions": [face("a"), face("b")]}),
    );
    node
}

fn sync(node: &ConfiguredNode, query: &str) -> Value {
    let (status, response) = request_with_certificate(
        node,
        "cam-7",
        &format!("/api/v1/enrollments/sync?device_id=cam-7&model=ArcFace&{query}"),
        "",
    );
    assert_eq!(status, 200, "{response}");
    response
}

/// Extracts the version, full-sync flag, additions and removals.
fn summarize_sync(response: &Value) -> Value {
    json!([
        response["sync_version"],
        response["full_sync_required"],
        column(&response["additions"], "user_id"),
        response["removals"]
    ])
}

#[test]
#[ignore = "system: needs curl and OpenSSL"]
fn sync_returns_missing_entries_and_is_repeatable() {
    let node = site();
    let status = || get(&node, "devices/cam-7/enrollment-status");
    assert_eq!(status()["status"], "never");
    let first = sync(&node, "since_version=0&force_full=false");
    assert_eq!(summarize_sync(&first), json!([2, false, ["a", "b"], []]));
    assert_eq!(
        (
            &first["additions"][0]["dim"],
            first["additions"][0].get("display_name")
        ),
        (&json!(128), None)
    );
    assert_eq!(
        [(); 2].map(|()| send(&node, "PUT", &format!("{HQ}/c"), &face("c")).0),
        [201, 200]
    );
    shell_ok(&node, "umbel ctl enrollments remove hq a");
    assert_eq!(status()["pending_removals"], json!(["a"]));
    assert!(shell_ok(&node, "umbel ctl enrollments status hq").contains("pending"));
    for _ in 0..2 {
        assert_eq!(
            summarize_sync(&sync(&node, "since_version=2")),
            json!([4, false, ["c"], ["a"]])
        );
    }
    assert_eq!(status()["status"], "synced");
    assert_eq!(column(&status()["sync_history"], "version"), json!([4, 2]));

    let full = sync(&node, "since_version=4&force_full=true");
    assert_eq!(summarize_sync(&full), json!([4, true, ["b", "c"], []]));
    let embedding = full["additions"][0]["embedding"].as_str().unwrap();
    let checksum_script = format!(
        r"for id in b c; do printf '%s\0' $id; echo {embedding} | base64 -d | openssl sha256 -binary; done | sha256sum"
    );
    assert_eq!(
        full["checksum"],
        format!("sha256:{}", &shell_ok(&node, &checksum_script)[..64])
    );

    let json = [("content-type", "application/json")];
    let published = node.http(
        "POST",
        "/data/enrollment/publish",
        &json,
        br#"{"employee_id":"b"}"#,
    );
    assert_eq!(published.json()["data"]["devices_notified"], 1);
    assert_eq!(
        get(&node, "devices/cam-7/shadows/enrollment-faces")["delta"],
        json!({"sync_version": 5})
    );
    assert_eq!(
        summarize_sync(&sync(&node, "since_version=4")),
        json!([5, false, ["b"], []])
    );
    assert_eq!(
        send(
            &node,
            "POST",
            "enrollments/publish",
            &json!({"employee_id": "a"})
        )
        .0,
        404
    );
    let log = shell_ok(&node, "umbel ctl audit -o json");
    assert!(log.contains("enrollment") && !log.contains("Anna"), "{log}");
}

#[test]
#[ignore = "system: needs curl"]
fn a_device_that_is_moved_gets_the_whole_imported_list_of_its_new_site() {
    let node = site();
    sync(&node, "since_version=0");
    let lines: Vec<_> = (0..150)
        .map(|n| face(&format!("Zoë {n}")).to_string())
        .collect();
    let text = format!("\u{feff}{}", lines.join("\r\n"));
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(node.folder().join("faces.jsonl"), utf16).unwrap();
    for outcome in ["150 added", "150 unchanged"] {
        assert!(
            shell_ok(&node, "umbel ctl enrollments import lab faces.jsonl 2>&1").contains(outcome)
        );
    }
    write(
        &node,
        "PATCH",
        "devices/cam-7",
        &json!({"site": "lab", "attributes": {"dev-mode": "true"}}),
    );
    // The first response may have been lost.
    for _ in 0..2 {
        let response = sync(&node, "since_version=2");
        assert_eq!(response["full_sync_required"], true);
        assert_eq!(
            column(&response["additions"], "display_name"),
            json!(vec!["Anna"; 150])
        );
    }
    assert_eq!(
        summarize_sync(&sync(&node, "since_version=150")),
        json!([150, false, [], []])
    );
    write(
        &node,
        "PUT",
        "sites/lab/enrollments/B-UM-1?list=plates",
        &json!({"data": {"gate": 2}}),
    );
    assert_eq!(
        sync(&node, "list=plates")["additions"],
        json!([{"user_id": "B-UM-1", "data": {"gate": 2}}])
    );
}

#[test]
#[ignore = "system: needs curl"]
fn invalid_entries_are_rejected_and_lists_require_permission() {
    let node = site();
    for (field, value) in [
        ("embedding", json!([1, 2])),
        ("embedding", json!("no base64!")),
        ("embedding", json!(vec![1e300; 128])),
        ("dim", json!(512)),
        ("model", Value::Null),
        ("user_id", json!("")),
    ] {
        let mut bad = face("y");
        bad[field] = value;
        let (_, refused) = send(&node, "POST", HQ, &json!({"additions": [face("x"), bad]}));
        assert_eq!(
            refused["errors"][0]["pointer"],
            format!("#/additions/1/{field}")
        );
    }
    assert_eq!(get(&node, HQ)["total_enrolled"], 2);
    for path in ["enrollments/sync?device_id=cam-8", HQ] {
        assert_eq!(
            request_with_certificate(&node, "cam-7", &format!("/api/v1/{path}"), "").0,
            403
        );
    }
    for (name, role_args, statuses) in [
        ("viewer", "viewer", "403 403"),
        ("other", "operator --devices site:lab", "403 404"),
        ("one", "operator --devices id:cam-7", "403 200"),
        ("here", "operator --devices site:hq", "200 200"),
    ] {
        let line = format!(
            "token=$(umbel token create {name} --user admin --role {role_args})
             for path in {HQ}/a enrollments/sync; do
               curl -sS --cacert ca/ca.pem --oauth2-bearer $token -H 'X-Device-ID: cam-7' -o /dev/null -w '%{{http_code}} ' $API/api/v1/$path
             done"
        );
        assert_eq!(shell_ok(&node, &line).trim(), statuses, "{name}");
    }
}
