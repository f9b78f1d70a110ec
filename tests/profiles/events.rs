//! Device events and attachments, under node crashes and with an S3 store.

use std::{
    fs,
    io::Write as _,
    net::TcpStream,
    path::{Path, PathBuf},
    thread,
};

use serde_json::{Value, json};
use umbel_tests::{Cluster, ConfiguredNode, HttpResponse, Member, S3Server, eventually};

pub(super) const JSON: (&str, &str) = ("content-type", "application/json");

/// Starts a standalone node with `extra_config` appended to its configuration.
pub(super) fn start_standalone(extra_config: &str, prepare: impl FnOnce(&Path)) -> ConfiguredNode {
    let listener = "[[listener]]\nname = \"mqtt\"\nkind = \"tcp\"\nbind = \"127.0.0.1:0\"\nidentity = \"anonymous\"\n";
    ConfiguredNode::start(&format!("{listener}{extra_config}"), prepare)
}

/// The files below a folder.
pub(super) fn files(folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    paths
        .flat_map(|path| {
            if path.is_dir() {
                files(&path)
            } else {
                vec![path]
            }
        })
        .collect()
}

/// Test data that spans several distinct chunks.
fn recording() -> Vec<u8> {
    (0..300_000_u32).flat_map(u32::to_be_bytes).collect()
}

/// Retries a request on connection and server errors, as a device would, and asserts success.
fn request_with_retry(
    node: &Member,
    method: &str,
    path: &str,
    header: (&str, &str),
    body: &[u8],
) -> HttpResponse {
    let response = eventually(path, || {
        let response = node.http(method, &format!("/api/v1/{path}"), &[header], body);
        response.ok().filter(|response| response.status < 500)
    });
    assert!(response.status < 300, "{path}: {}", response.text());
    response
}

fn post(node: &Member, device: &str, events: &Value) {
    let (path, body) = (
        format!("devices/{device}/events"),
        json!({"events": events}),
    );
    let response = request_with_retry(node, "POST", &path, JSON, body.to_string().as_bytes());
    assert_eq!(response.status, 200, "{}", response.text());
}

fn get(node: &Member, path: &str) -> HttpResponse {
    request_with_retry(node, "GET", path, JSON, b"")
}

fn media(node: &Member) -> PathBuf {
    node.folder().join("data/media")
}

#[test]
fn a_poller_continues_after_the_number_of_the_last_event() {
    let node = start_standalone("", |_| {});
    let send = |method: &str, path: &str, body: &str| {
        let path = format!("/api/v1/devices/door{path}");
        node.http(method, &path, &[JSON], body.as_bytes())
    };
    let poll = |after: &Value| send("GET", &format!("/events?order=arrival&after={after}"), "");
    send("PUT", "", "{}");

    let mut last_number = json!(0);
    for id in ["first", "second"] {
        let events = json!({"events": [{"id": id}]});
        send("POST", "/events", &events.to_string());
        let page = poll(&last_number).json();
        assert_eq!(page["items"][0]["id"], id, "{page}");
        assert_eq!(page["next"], Value::Null);
        last_number = page["items"][0]["number"].clone();
    }
    assert_eq!(poll(&last_number).json()["items"], json!([]));
    assert_eq!(poll(&json!(-1)).status, 400);
    assert_eq!(send("GET", "/events?after=1", "").status, 400);
}

#[test]
fn event_parts_merge_across_crashes_and_person_deletion_reaches_a_stopped_node() {
    let mut cluster = Cluster::start();
    let (owner, video) = (cluster.owner_of("cam"), ("content-type", "video/mp4"));
    let others = cluster.other_indices(owner);
    request_with_retry(cluster.node(owner), "PUT", "devices/cam", JSON, b"{}");
    let clip = |event: &str| format!("devices/cam/events/{event}/attachments/1080p%2F..");
    let start =
        |id: &str| json!([{"id": id, "kind": "motion", "at": 1_796_457_600, "person": "EMP-1"}]);

    // Event `a` gets its file first, `b` its metadata first, and `c` is half uploaded.
    request_with_retry(cluster.node(owner), "PUT", &clip("a"), video, &recording());
    post(cluster.node(owner), "cam", &start("b"));
    let mut partial_upload =
        TcpStream::connect(cluster.node(owner).listener_address("http")).unwrap();
    write!(
        partial_upload,
        "PUT /api/v1/{} HTTP/1.0\r\nContent-Length: 99\r\n\r\nhalf",
        clip("c")
    )
    .unwrap();
    let incoming = media(cluster.node(owner)).join("incoming");
    eventually("the upload has begun", || files(&incoming).pop());
    cluster.node_mut(owner).kill();
    let (first, second) = (cluster.node(others[0]), cluster.node(others[1]));
    thread::scope(|scope| {
        scope.spawn(|| request_with_retry(first, "PUT", &clip("b"), video, &recording()));
        scope.spawn(|| request_with_retry(second, "PUT", &clip("b"), video, &recording()));
        scope.spawn(|| {
            post(
                first,
                "cam",
                &json!([{"id": "a", "ended_at": 1_796_457_609}]),
            );
        });
        post(second, "cam", &start("a"));
    });
    let page = get(first, "devices/cam/events?order=arrival").json();
    let summarize =
        |event: &Value| json!([event["id"], event["kind"], event["attachments"][0]["size"]]);
    let summaries: Vec<_> = page["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(summarize)
        .collect();
    assert_eq!(
        summaries,
        ["a", "b"].map(|id| json!([id, "motion", 1_200_000]))
    );
    assert_eq!(page["items"][0]["ended_at"], "2026-12-05T08:00:09.000Z");
    let unavailable = first
        .http("GET", &format!("/api/v1/{}", clip("a")), &[], b"")
        .unwrap();
    assert_eq!(unavailable.status, 503, "{}", unavailable.text());

    cluster.node_mut(owner).start();
    assert_eq!(files(&incoming), [] as [PathBuf; 0]);
    for node in cluster.running() {
        assert!(
            ["a", "b"]
                .iter()
                .all(|id| get(node, &clip(id)).body == recording())
        );
    }
    let part = request_with_retry(
        cluster.node(others[0]),
        "GET",
        &clip("a"),
        ("range", "bytes=600000-"),
        b"",
    );
    assert_eq!(
        part.header("content-range"),
        Some("bytes 600000-1199999/1200000")
    );
    assert!(part.status == 206 && part.body == recording()[600_000..]);

    cluster.node_mut(owner).kill();
    let node = cluster.node(others[0]);
    post(
        node,
        "cam",
        &json!([{"id": "d", "kind": "motion", "person": "EMP-2"}]),
    );
    let deleted = request_with_retry(node, "DELETE", "persons/EMP-1", JSON, b"").json();
    assert!(
        !deleted["pending_nodes"].as_array().unwrap().is_empty(),
        "{deleted}"
    );
    let remaining = get(node, "device-events").json();
    assert_eq!(
        (&remaining["items"][0]["id"], remaining["items"].get(1)),
        (&json!("d"), None)
    );
    assert!(!files(&media(cluster.node(owner))).is_empty());
    cluster.node_mut(owner).start();
    eventually("no node has a file", || {
        cluster
            .running()
            .all(|node| files(&media(node)).is_empty())
            .then_some(())
    });
}

#[test]
fn a_full_store_is_reported_and_retention_frees_space() {
    let config = "[events]\nmax_per_device = 1\n[media]\nmax_size = \"8KiB\"\nkeep = \"1s\"\n[quotas]\nmedia_bytes_per_device = \"8KiB\"\n";
    let node = start_standalone(config, |_| {});
    node.http("PUT", "/api/v1/devices/cam", &[JSON], b"{}");
    let put = |event: &str, bytes: usize| {
        let path = format!("/api/v1/devices/cam/events/{event}/attachments/page");
        node.http(
            "PUT",
            &path,
            &[("content-type", "text/html")],
            &vec![b'<'; bytes],
        )
    };

    for (event, bytes, status, expected) in [
        ("a", 9_000, 503, "media.max_size"),
        ("a", 0, 400, "empty"),
        ("a", 10, 200, "url"),
        ("b", 10, 503, "events.max_per_device"),
    ] {
        let response = put(event, bytes);
        assert!(
            response.status == status && response.text().contains(expected),
            "{}",
            response.text()
        );
    }

    let metrics = node.http("GET", "/metrics", &[], b"").text();
    assert!(metrics.contains("umbel_media_full_total 1"));
    assert!(metrics.contains("umbel_device_events_total{outcome=\"full\"} 1"));
    eventually("the event outlives its file", || {
        let event = node
            .http("GET", "/api/v1/devices/cam/events/a", &[], b"")
            .json();
        let is_gone = files(&node.folder().join("data/media")).is_empty();
        (is_gone && event["attachments"] == json!([])).then_some(())
    });
    eventually("space is available again", || {
        (put("a", 8_000).status == 200).then_some(())
    });
}

#[test]
#[ignore = "system: needs rclone"]
fn files_go_to_an_s3_store_that_checks_signatures() {
    let store = S3Server::start();
    let bucket = store.bucket();
    let node = |secret: &str| {
        let node = start_standalone(&store.config(secret), |_| {});
        node.http("PUT", "/api/v1/devices/cam", &[JSON], b"{}");
        node
    };
    let (event, path) = (
        "/api/v1/devices/cam/events/a",
        "/api/v1/devices/cam/events/a/attachments/v",
    );
    let refused = node("wrong").http("PUT", path, &[], &recording());
    assert!(
        refused.status == 503 && refused.text().contains("403"),
        "{}",
        refused.text()
    );

    let node = node("right\r\n");
    let stored = node.http(
        "PUT",
        path,
        &[("content-type", "image/svg+xml")],
        &recording(),
    );
    assert_eq!(stored.status, 200, "{}", stored.text());
    assert_eq!(
        [&bucket, &node.folder().join("data/media")].map(|at| files(at).len()),
        [1, 0]
    );
    let download = node.http("GET", path, &[], b"");
    assert!(download.body == recording());
    assert_eq!(
        download.header("content-type"),
        Some("application/octet-stream")
    );
    assert_eq!(
        node.http("GET", path, &[("range", "bytes=-4")], b"").body,
        299_999_u32.to_be_bytes()
    );
    assert_eq!(node.http("DELETE", event, &[], b"").status, 200);
    eventually("the object is deleted", || {
        files(&bucket).is_empty().then_some(())
    });
}

#[test]
fn deleting_the_events_of_a_device_keeps_those_of_others() {
    let node = start_standalone("", |_| {});
    let request = |method: &str, path: &str, body: &str| {
        let response = node.http(
            method,
            &format!("/api/v1/devices/{path}"),
            &[JSON],
            body.as_bytes(),
        );
        assert!(response.status < 300, "{path}: {}", response.text());
        response.json()
    };
    for device in ["sold", "kept"] {
        request("PUT", device, "{}");
        request(
            "POST",
            &format!("{device}/events"),
            r#"{"events":[{"id":"1","kind":"k"},{"id":"2","kind":"k"}]}"#,
        );
    }

    for (query, deleted) in [("?dry_run=true", 2), ("", 2), ("", 0)] {
        assert_eq!(
            request("DELETE", &format!("sold/events{query}"), "")["events"],
            deleted
        );
    }
    assert_eq!(
        request("GET", "kept/events", "")["items"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
}
