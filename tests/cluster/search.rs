//! Search, sorting and selection by ID, over devices that three nodes own.

use serde_json::{Value, json};
use umbel_tests::{Cluster, eventually};

const DEVICES: usize = 30;
const SITES: [Option<&str>; 4] = [Some("berlin-plant"), Some("Zürich West"), Some("hq"), None];

fn write(cluster: &Cluster, method: &str, path: &str, body: &Value) {
    let (path, body) = (format!("/api/v1/devices/{path}"), body.to_string());
    let headers = [("content-type", "application/json")];
    eventually(format!("{method} {path} succeeds"), || {
        let response = cluster
            .node(0)
            .http(method, &path, &headers, body.as_bytes());
        response.ok().filter(|response| response.status < 300)
    });
}

fn get(cluster: &Cluster, node: usize, rest: &str) -> Value {
    let path = format!("/api/v1/devices{rest}");
    eventually(format!("GET {path} succeeds"), || {
        cluster.node(node).get(&path)
    })
}

fn fleet() -> Cluster {
    let cluster = Cluster::start();
    // The order of creation differs from the order of IDs.
    for n in (0..DEVICES).map(|n| n * 7 % DEVICES) {
        let mut device =
            json!({"type": format!("type-{}", n % 3), "attributes": {"hash": "f0021a"}});
        if let Some(site) = SITES[n % SITES.len()] {
            device["site"] = site.into();
        }
        write(&cluster, "PUT", &format!("sim-{n:04}"), &device);
    }
    cluster
}

/// Reads all pages, each from another node.
fn list(cluster: &Cluster, parameters: &str) -> Vec<Value> {
    let (mut devices, mut cursor) = (Vec::new(), String::new());
    for node in cluster.indices().cycle().take(DEVICES) {
        let page = get(cluster, node, &format!("?limit=4&{parameters}{cursor}"));
        devices.extend_from_slice(page["items"].as_array().unwrap());
        let Some(next) = page["next"].as_str() else {
            break;
        };
        cursor = format!("&cursor={next}");
    }
    devices
}

fn ids(devices: &[Value]) -> Vec<&str> {
    devices
        .iter()
        .map(|device| device["id"].as_str().unwrap())
        .collect()
}

#[test]
fn search_and_selection_combine_with_queries_and_counts() {
    let cluster = fleet();
    write(
        &cluster,
        "PUT",
        "SIM-0003",
        &json!({"tags": {"note": "a*(b):\"c\\"}}),
    );
    for (parameters, expected) in [
        ("search=0021", &["sim-0021"][..]),
        ("q=0021", &[]),
        ("search=BERLIN+001", &["sim-0012", "sim-0016"]),
        (
            "search=Z%C3%9CR&q=type:type-0&sort=-id",
            &["sim-0021", "sim-0009"],
        ),
        ("search=*", &["SIM-0003"]),
        ("search=(b):%22c%5C", &["SIM-0003"]),
        ("search=s%3Fm", &[]),
        (
            "id=sim-0003&id=sim-0001&id=no:such",
            &["sim-0001", "sim-0003"],
        ),
        (
            "id=sim-0001&id=sim-0002&sort=site",
            &["sim-0002", "sim-0001"],
        ),
        ("id=sim-0001&id=sim-0002&search=hq", &["sim-0002"]),
    ] {
        assert_eq!(ids(&list(&cluster, parameters)), expected, "{parameters}");
    }
    for path in ["/count?q=*&search=berlin", "/counts?by=type&search=berlin"] {
        assert_eq!(get(&cluster, 1, path)["count"], 8, "{path}");
    }
}

#[test]
fn sorted_pages_list_every_device_once() {
    let cluster = fleet();
    // The second heartbeat of a device changes no record.
    for n in [20, 3, 11, 28, 7, 14, 20] {
        write(
            &cluster,
            "POST",
            &format!("sim-{n:04}/heartbeat"),
            &json!({}),
        );
    }
    let by_id = list(&cluster, "sort=id");
    assert_eq!(by_id.len(), DEVICES);
    for field in ["id", "since", "last_seen", "site", "type", "state"] {
        for sign in ["", "-"] {
            let sorted = list(&cluster, &format!("sort={sign}{field}"));
            let mut expected = sorted.clone();
            expected.sort_by_key(|device| device["id"].to_string());
            assert_eq!(ids(&expected), ids(&by_id), "{sign}{field}");
            let value = |device: &Value| device[field].as_str().map(str::to_lowercase);
            expected.sort_by(|device, other| {
                let order = value(device).cmp(&value(other));
                if sign.is_empty() {
                    order
                } else {
                    order.reverse()
                }
            });
            expected.sort_by_key(|device| value(device).is_none());
            assert_eq!(ids(&sorted), ids(&expected), "{sign}{field}");
        }
    }

    let first = get(&cluster, 0, "?sort=site&limit=1");
    assert_eq!(first["items"][0]["id"], "sim-0000");
    write(&cluster, "PUT", "sim-0000", &json!({"site": "moved"}));
    let cursor = first["next"].as_str().unwrap();
    let second = get(&cluster, 1, &format!("?sort=site&cursor={cursor}"));
    assert_eq!(
        second["items"][0]["id"], "sim-0004",
        "the cursor does not follow its device"
    );
    for other in ["id", "-site", "type"] {
        let path = format!("/api/v1/devices?sort={other}&cursor={cursor}");
        let response = cluster.node(0).http("GET", &path, &[], b"").unwrap();
        assert_eq!(response.status, 400, "{other}");
    }
}

#[test]
fn last_seen_matches_only_devices_that_were_seen() {
    let cluster = Cluster::start();
    for device in ["seen", "unseen"] {
        write(&cluster, "PUT", device, &json!({}));
    }
    write(&cluster, "POST", "seen/heartbeat", &json!({}));
    for (query, expected) in [
        ("q=last_seen%3Enow-1h", &["seen"][..]),
        ("q=last_seen%3Cnow-1h", &[]),
        ("q=last_seen%3C2099-01-01", &["seen"]),
    ] {
        assert_eq!(ids(&list(&cluster, query)), expected, "{query}");
    }
}
