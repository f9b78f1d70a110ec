//! The change log on a real node.

use std::{fs, process::Command};

use serde_json::json;
use umbel_tests::{
    BackgroundProcess, Cluster, ClusterOptions, Events, Node, Receiver, eventually, outcome, umbel,
};

fn ctl(node: &Node, arguments: &[&str]) -> String {
    let server = format!("http://{}", node.endpoints.http);
    let output = umbel(&[&["ctl", "--server", &server], arguments].concat());
    assert_eq!(output.code, Some(0), "{output:?}");
    output.out
}

fn set(node: &Node, device: &str, level: u8) {
    let desired = json!({ "level": level }).to_string();
    ctl(node, &["shadow", "set", device, "--desired", &desired]);
}

#[test]
fn g14_a_sink_and_an_event_stream_get_every_change_after_a_kill_and_a_lost_spool() {
    let mut node = Node::start();
    // The first request hangs, so no record is delivered before the kill.
    let hook = Receiver::start(|_, earlier| (earlier > 0).then_some((200, "")));
    let topics = [
        "$aws/things/+/shadow/update/documents",
        "$aws/events/thing/#",
    ];
    let sink = json!({"spec": {"type": "webhook", "url": hook.url("/"), "topics": topics}});
    let headers = [("content-type", "application/json")];
    node.http(
        "PUT",
        "/api/v1/sinks/mirror",
        &headers,
        sink.to_string().as_bytes(),
    );
    eventually("the sink runs", || {
        (node.get("/api/v1/sinks/mirror")["status"]["state"] == "ok").then_some(())
    });

    let mut events = Events::resumable(node.endpoints.http, &[]);
    set(&node, "lamp", 1);
    let (last_id, _) = events.next_for_device("lamp");
    set(&node, "lamp", 2);
    let setting = node.folder().join("events.yaml");
    fs::write(
        &setting,
        "kind: setting\nname: events\nspec: {thing: true}\n",
    )
    .unwrap();
    ctl(&node, &["apply", "-f", setting.to_str().unwrap()]);
    node.http("PUT", "/api/v1/devices/lamp", &headers, b"{}");
    hook.wait_for("/", 1);
    node.kill();
    fs::remove_dir_all(node.folder().join("data/state/spool")).unwrap();
    node.restart();

    let requests = hook.wait_for("/", 4);
    assert_eq!(
        requests[3].json()["data"]["payload"]["operation"],
        "CREATED"
    );
    assert_eq!(requests[0].json()["id"], requests[1].json()["id"]);
    assert_eq!(
        requests[2].json()["data"]["payload"]["current"]["version"],
        2
    );
    let mut events = Events::resumable(node.endpoints.http, &[("last-event-id", &last_id)]);
    assert!(events.next_for_device("lamp").1.contains(r#""version":2"#));
    assert!(ctl(&node, &["changes"]).contains("$classic version 2"));
    assert!(ctl(&node, &["shadow", "export"]).contains(r#""desired":{"level":2}"#));
}

#[test]
fn a_numeric_event_id_resumes_after_a_clean_restart() {
    let mut node = Node::start();
    let (last_id, _) = {
        let mut events = Events::open(node.endpoints.http, &[]);
        set(&node, "lamp", 1);
        events.next_for_device("lamp")
    };
    set(&node, "lamp", 2);
    assert_eq!(node.terminate(), Some(0));
    node.restart();

    let mut events = Events::open(node.endpoints.http, &[("last-event-id", &last_id)]);
    let (id, data) = events.next_for_device("lamp");
    assert!(data.contains(r#""version":2"#), "{data}");
    assert!(id.parse::<u64>().unwrap() > last_id.parse::<u64>().unwrap());
}

#[test]
#[ignore = "system: needs Python"]
fn the_example_of_the_manual_mirrors_all_shadows_into_sqlite() {
    const QUERY: &str = "import sqlite3; \
        print(sqlite3.connect('shadows.db').execute('SELECT device, version FROM shadows ORDER BY 1').fetchall())";
    let (_, example) = include_str!("../../docs/changes.md")
        .split_once("```python\n")
        .unwrap();
    let (example, _) = example.split_once("```").unwrap();
    let folder = tempfile::tempdir().unwrap();
    let python = |code: &str| {
        let mut command = Command::new("python3");
        command.args(["-c", code]).current_dir(folder.path());
        command
    };
    let start = |node: &Node| {
        BackgroundProcess::start(python(example).arg(format!("http://{}", node.endpoints.http)))
    };
    let wait_for = |rows: &str| {
        eventually(rows, || {
            (outcome(&mut python(QUERY), "").out.trim() == rows).then_some(())
        });
    };

    let node = Node::start();
    set(&node, "a", 1);
    set(&node, "b", 1);
    let mirror = start(&node);
    wait_for("[('a', 1), ('b', 1)]");
    set(&node, "a", 2);
    ctl(&node, &["shadow", "delete", "b"]);
    wait_for("[('a', 2)]");
    drop((mirror, node));

    // Another cluster rejects the saved cursor, as a restored one does.
    let node = Node::start();
    set(&node, "c", 1);
    let _mirror = start(&node);
    wait_for("[('c', 1)]");
}

/// The node deletes a file of the change log only after its state no longer refers to it.
#[test]
fn f7_the_change_log_is_whole_after_a_crash_at_each_step_of_its_files() {
    let mut cluster = Cluster::with(ClusterOptions {
        nodes: 1,
        shards: 1,
        extra_config: "[changes]\nmax_size = '1MiB'\n",
        ..ClusterOptions::default()
    });
    let node = cluster.node_mut(0);
    let trigger = node.enable_crash_points();
    let padding = "x".repeat(7_000);
    let mut acknowledged = 0;

    for point in ["state.changes.staged 3", "state.changes.released"] {
        node.kill();
        node.start();
        fs::write(&trigger, point).unwrap();
        eventually(format!("the node crashes at {point}"), || {
            for _ in 0..20 {
                if let Ok((200, shadow)) = node.update("lamp", &json!({ "padding": padding })) {
                    acknowledged = shadow["version"].as_u64().unwrap();
                }
            }
            node.has_exited().then_some(())
        });
        assert!(!trigger.exists(), "{point}: {}", node.log());
    }

    node.kill();
    node.start();
    let last = node.update_with_retry("lamp", &json!({"padding": null}));
    assert!(last > acknowledged);
    let first_file = node
        .folder()
        .join("data/state/changes/shard-00000/0000000000.segment");
    assert!(first_file.parent().unwrap().exists());
    eventually("the oldest file is deleted", || {
        (!first_file.exists()).then_some(())
    });

    let mut versions = Vec::new();
    let mut cursor = "oldest".to_owned();
    eventually("the feed has the last update", || {
        let page = node.get(&format!("/api/v1/changes?cursor={cursor}"))?;
        let items = page["items"].as_array()?.iter();
        versions.extend(items.filter_map(|item| item["version"].as_u64()));
        page["cursor"].as_str()?.clone_into(&mut cursor);
        (versions.last() == Some(&last)).then_some(())
    });
    assert!(versions.len() > 50, "{versions:?}");
    assert!(versions.iter().copied().eq(versions[0]..=last));
    assert!(!node.log().contains("damaged"), "{}", node.log());
}
