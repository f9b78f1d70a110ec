//! Alerts about nodes that die.

use serde_json::{Value, json};
use umbel_tests::{Cluster, ClusterOptions, Member, RawMqtt, Receiver, eventually};

const JSON: [(&str, &str); 1] = [("content-type", "application/json")];

fn send(node: &Member, method: &str, path: &str, body: &Value) {
    eventually(path, || {
        let response = node.http(
            method,
            &format!("/api/v1/{path}"),
            &JSON,
            body.to_string().as_bytes(),
        );
        (response.ok()?.status < 300).then_some(())
    });
}

/// The alert of a region, once it is in this state.
fn alert(node: &Member, region: &str, state: &str) -> Value {
    eventually(format_args!("the alert of {region} is {state}"), || {
        let page = node.get(&format!("/api/v1/alerts?state={state}"))?;
        page["items"]
            .as_array()?
            .iter()
            .find(|item| item["group"] == region)
            .cloned()
    })
}

fn region(gateway: &Member, region: &str) -> Vec<RawMqtt> {
    let connect = |number| {
        let id = format!("{region}-{number}");
        send(
            gateway,
            "PUT",
            &format!("devices/{id}"),
            &json!({ "region": region }),
        );
        RawMqtt::connected(gateway.listener_address("mqtt"), &id, 0)
    };
    (0..20).map(connect).collect()
}

/// Returns the event and the rule or group of each notified alert.
fn notified_alerts(receiver: &Receiver, path: &str) -> Vec<String> {
    let messages = receiver.received(path).into_iter().map(|item| item.json());
    let alerts = messages.flat_map(|message| message["alerts"].as_array().unwrap().clone());
    let summarize = |item: Value| {
        format!(
            "{} {}",
            item["event"],
            item.get("group").unwrap_or_else(|| &item["rule"])
        )
    };

    let mut summaries = alerts
        .map(|item| summarize(item).replace('"', ""))
        .collect::<Vec<_>>();
    summaries.sort();
    // The devices of the dead gateway can go offline across two evaluations, and the later ones are announced too.
    summaries.dedup_by(|item, other| item == other && item == "firing south");
    summaries
}

fn evaluator(cluster: &Cluster) -> usize {
    let shards = cluster.shards(0).unwrap();
    let first = shards.iter().find(|shard| shard["id"] == 0).unwrap();
    cluster.index_of(first["owner"].as_u64().unwrap())
}

#[test]
#[ignore = "slow"]
fn evaluator_failover_neither_repeats_nor_loses_alerts_and_blames_the_cluster() {
    let mut cluster = Cluster::with(ClusterOptions {
        extra_config: "[actors]\nreconnect_grace = \"3s\"\n",
        ..ClusterOptions::default()
    });
    let evaluator = evaluator(&cluster);
    let survivor = cluster.other_indices(evaluator)[0];
    let observer = cluster.node(survivor);

    let receiver = Receiver::start(|path, earlier_requests| {
        (path != "/slow" || earlier_requests > 0).then_some((200, ""))
    });
    for name in ["phone", "slow"] {
        let spec = json!({"type": "webhook", "url": receiver.url(&format!("/{name}")), "secret": "sealed"});
        send(
            observer,
            "PUT",
            &format!("channels/{name}"),
            &json!({ "spec": spec }),
        );
    }

    let immediate = json!({"spec": {"for": "0s", "every": "1s"}});
    send(observer, "PATCH", "alert-rules/region-offline", &immediate);
    let disabled = json!({"spec": {"disabled": true}});
    send(observer, "PATCH", "alert-rules/fleet-offline", &disabled);
    let (mut north, _south) = (
        region(observer, "north"),
        region(cluster.node(evaluator), "south"),
    );

    north.drain(..3).for_each(RawMqtt::reset);
    let firing = alert(observer, "north", "firing");
    assert_eq!(firing["cause"], "theirs");
    send(
        observer,
        "POST",
        &format!("alerts/{}/acknowledge", firing["id"]),
        &json!({}),
    );

    let hanging = receiver.wait_for("/slow", 1);
    eventually("one notification is recorded as delivered", || {
        let log = observer.get("/api/v1/deliveries?channel=phone")?;
        (log["items"][0]["status"] == "delivered").then_some(())
    });

    cluster.node_mut(evaluator).kill();
    let observer = cluster.node(survivor);
    assert_eq!(alert(observer, "south", "firing")["cause"], "ours");
    let retried = receiver.wait_for("/slow", 2);
    assert_eq!(
        retried[1].headers["webhook-id"],
        hanging[0].headers["webhook-id"]
    );
    assert_eq!(alert(observer, "north", "acknowledged")["id"], firing["id"]);

    send(observer, "PATCH", "alert-rules/nodes-down", &immediate);
    let expected = ["firing nodes-down", "firing north", "firing south"];
    eventually("all three alerts are notified", || {
        (notified_alerts(&receiver, "/phone") == expected).then_some(())
    });

    cluster.node_mut(evaluator).start();
    let observer = cluster.node(survivor);
    north.extend((0..3).map(|number| {
        RawMqtt::connected(
            observer.listener_address("mqtt"),
            &format!("north-{number}"),
            0,
        )
    }));
    alert(observer, "north", "resolved");
    eventually("the resolutions are notified", || {
        let mut notified = notified_alerts(&receiver, "/phone");
        // Shard 0 moves back to its node meanwhile, which may repeat an in-flight notification.
        notified.dedup();
        (notified.get(3..)? == ["resolved nodes-down", "resolved north"]).then_some(())
    });
    assert_eq!(notified_alerts(&receiver, "/phone")[..3], expected);
}

fn wait_for_redundancy_alert(node: &Member, state: &str) {
    eventually(format_args!("the alert is {state}"), || {
        let page = node.get(&format!("/api/v1/alerts?state={state}"))?;
        let summary = page["items"].to_string();
        summary.contains("only 2 of 3").then_some(())
    });
}

#[test]
fn lost_redundancy_alerts_until_the_removed_node_is_replaced() {
    let mut cluster = Cluster::start();
    let immediate = json!({"spec": {"for": "0s", "every": "1s"}});
    send(
        cluster.node(0),
        "PATCH",
        "alert-rules/nodes-down",
        &immediate,
    );
    let remove = format!("cluster/nodes/{}/remove", cluster.id(2));

    cluster.node_mut(2).kill();
    send(cluster.node(0), "POST", &remove, &json!({"force": true}));
    wait_for_redundancy_alert(cluster.node(0), "firing");

    cluster.add();
    wait_for_redundancy_alert(cluster.node(0), "resolved");
}
