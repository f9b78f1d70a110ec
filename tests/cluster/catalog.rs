//! The catalog while nodes die.

use std::{fmt::Write as _, fs, thread};

use serde_json::{Value, json};
use umbel_tests::{Cluster, Member, eventually, sized, umbel};

fn count(node: &Member) -> Option<usize> {
    let page = node.get("/api/v1/groups?limit=1000")?;
    page["items"].as_array().map(Vec::len)
}

/// G1, G12: the meta leader is killed during `apply`.
#[test]
fn confirmed_resources_survive_a_meta_leader_kill_and_a_rerun_completes_apply() {
    let mut cluster = Cluster::start();
    let groups = sized(150, 500);
    let mut text = String::new();
    for n in 0..groups {
        writeln!(
            text,
            "---\nkind: group\nname: g{n}\nspec: {{description: '{n}'}}"
        )
        .unwrap();
    }

    let leader = eventually("the meta group has a leader", || {
        cluster.node(0).get("/api/v1/cluster")?["meta_leader"].as_u64()
    });
    let leader = cluster
        .indices()
        .find(|n| cluster.id(*n) == leader)
        .unwrap();
    let follower = cluster.indices().find(|n| *n != leader).unwrap();

    let file = cluster.node(follower).folder().join("groups.yaml");
    fs::write(&file, text).unwrap();
    let (server, file) = (cluster.node(follower).server(), file.display().to_string());
    let apply = move || {
        umbel(&[
            "ctl", "--server", &server, "apply", "-f", &file, "-o", "json",
        ])
    };

    let first = thread::spawn(apply.clone());
    eventually("`apply` is in progress", || {
        (count(cluster.node(follower))? > 20).then_some(())
    });
    cluster.node_mut(leader).kill();
    let first = first.join().unwrap();

    let confirmed: Value = serde_json::from_str(&first.out).unwrap_or_default();
    let confirmed = confirmed["items"].as_array().cloned().unwrap_or_default();
    assert!(confirmed.len() > 20, "{first:?}");
    for group in &confirmed {
        let path = format!("/api/v1/groups/{}", group["name"].as_str().unwrap());
        assert!(
            cluster.node(follower).get(&path).is_some(),
            "{group} is lost"
        );
    }

    let second = apply();
    assert_eq!(second.code, Some(0), "{second:?}");
    assert_eq!(count(cluster.node(follower)), Some(groups));

    cluster.node_mut(leader).start();
    for n in cluster.indices() {
        eventually(format!("node {n} has all of them"), || {
            (count(cluster.node(n))? == groups).then_some(())
        });
    }
}

/// The devices are spread over three shard owners. Some are static members of the group, and others
/// match its query.
#[test]
fn the_devices_of_a_group_are_found_through_every_node() {
    let cluster = Cluster::start();
    let put = |path: &str, body: &Value| {
        eventually(format!("{path} is made"), || {
            let json = [("content-type", "application/json")];
            let body = body.to_string();
            let response = cluster.node(0).http("PUT", path, &json, body.as_bytes());
            (response.ok()?.status < 300).then_some(())
        });
    };
    put(
        "/api/v1/groups/pumps",
        &json!({"spec": {"query": "type:pump"}}),
    );
    for n in 0..12 {
        let body = match n % 3 {
            0 => json!({"groups": ["hall", "floor-1"]}),
            1 => json!({"type": "pump", "groups": ["floor-1"]}),
            _ => json!({"tags": {"hall": "pumps"}}),
        };
        put(&format!("/api/v1/devices/d{n:02}"), &body);
    }
    let count_matches = |node: &Member, query: &str| {
        let page = node.get(&format!("/api/v1/devices?q={query}"))?;
        Some(page["items"].as_array()?.len())
    };
    for n in cluster.indices() {
        for (query, count) in [
            ("group:hall", 4),
            ("group:floor-1", 8),
            ("group:pumps", 4),
            ("NOT%20group:(hall%20OR%20pumps)", 4),
        ] {
            eventually(format!("node {n} finds {query}"), || {
                (count_matches(cluster.node(n), query)? == count).then_some(())
            });
        }
    }
}
