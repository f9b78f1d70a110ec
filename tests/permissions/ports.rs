//! Ports without authentication expose no secrets.

use umbel_tests::{request, umbel};

use super::fleet::Fleet;

#[test]
fn backups_and_join_tokens_need_credentials_even_on_the_nodes_machine() {
    let fleet = Fleet::start();
    let json = [("content-type", "application/json")];
    for (method, path, body) in [
        ("GET", "cluster/backup", ""),
        (
            "POST",
            "cluster/backup",
            r#"{"passphrase":"one of my own choice"}"#,
        ),
        ("POST", "cluster/tokens", "{}"),
        (
            "POST",
            "sites/hq/link/token",
            r#"{"urls":["https://localhost:1"]}"#,
        ),
        ("POST", "site-links", r#"{"token":"any"}"#),
    ] {
        let response = fleet
            .node
            .http(method, &format!("/api/v1/{path}"), &json, body.as_bytes());
        assert_eq!(response.status, 401, "{method} {path}");
    }
    let out = fleet.node.folder().join("cluster.backup");
    let saved = umbel(&[
        "backup",
        "--server",
        &fleet.node.server(),
        "--out",
        out.to_str().unwrap(),
    ]);
    assert_eq!(saved.code, Some(0), "{saved:?}");
}

#[test]
fn the_monitoring_listener_serves_probes_and_metrics_and_nothing_else() {
    let fleet = Fleet::start();
    let remote = [("x-forwarded-for", "192.0.2.1")];
    let get = |path| {
        request(
            fleet.node.listener_address("monitoring"),
            "GET",
            path,
            &remote,
            b"",
        )
        .unwrap()
    };
    assert!(get("/metrics").text().contains("umbel_"));
    assert_eq!(
        ["/livez", "/readyz?verbose"].map(|path| get(path).status),
        [200; 2]
    );
    for path in [
        "/",
        "/api/v1/devices",
        "/api/v1/cluster/backup",
        "/api/openapi.json",
    ] {
        assert_eq!(get(path).status, 404, "{path}");
    }
}
