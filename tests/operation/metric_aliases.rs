//! The metric names that release 0.2 gave to `{ts, values}` still resolve.

use serde_json::{Value, json};
use umbel_tests::{Https, Node, Session, eventually};

#[test]
fn both_names_of_a_timed_value_work_in_alerts_queries_and_history() {
    let node = Node::start();
    let admin = Https::administrator(&node);
    let get = |path: &str| admin.ok("GET", path, &Value::Null).json();
    let device = admin.ok("PUT", "devices/freezer", &json!({})).json();
    let report = json!({ "ts": device["created_at"], "values": { "celsius": 8 } });
    let mut session = Session::new("freezer");
    assert_eq!(session.try_open(node.endpoints.mqtt), Some(0));
    session.publish("umbel/devices/freezer/telemetry", &report.to_string());

    for (rule, metric) in [("old", "values.celsius"), ("new", "celsius")] {
        let spec = json!({ "type": "metric", "metric": metric, "value_above": 0, "every": "1s" });
        admin.ok(
            "PUT",
            &format!("alert-rules/{rule}"),
            &json!({ "spec": spec }),
        );
        eventually(format!("the rule on {metric} fires"), || {
            (get(&format!("alerts?rule={rule}"))["items"][0]["state"] == "firing").then_some(())
        });

        assert_eq!(
            get(&format!("devices/count?q=metrics.{metric}:8"))["count"],
            1
        );
        for path in ["devices/freezer/history", "history"] {
            let series = get(&format!("{path}?metric={metric}"));
            assert_eq!(series["points"].as_array().unwrap().len(), 1, "{series}");
        }
    }

    let both = json!({ "celsius": 1, "values": { "celsius": 2 } });
    session.publish("umbel/devices/freezer/telemetry", &both.to_string());
    assert_eq!(
        get("devices/count?q=metrics.values.celsius:2")["count"],
        1,
        "the exact name has priority"
    );
}
