//! The fleet's policy: the built-in device policy, plus the fleet's custom topics.

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use super::{PREFIX, args::BROADCAST_TOPIC};
use crate::cluster::{api::Api, nodes::Nodes};

const BUILT_IN: &str = include_str!("../../../core/src/policy/device.json");
const OWN_TOPICS: &str = "devices/${iot:Connection.Thing.ThingName}/*";

/// Stores the policy of all devices. The device `denied_device` may not connect.
pub(super) async fn apply(nodes: &Nodes, denied_device: Option<u32>) -> Result<()> {
    let mut policy: Value = serde_json::from_str(BUILT_IN)?;
    let statements = policy.get_mut("Statement").and_then(Value::as_array_mut);
    let statements = statements.context("the built-in device policy has no statements")?;

    for (action, kind, shared_topic) in [
        ("iot:Publish", "topic", "loadtest/gone/*"),
        ("iot:Subscribe", "topicfilter", BROADCAST_TOPIC),
        ("iot:Receive", "topic", BROADCAST_TOPIC),
    ] {
        let resources = [OWN_TOPICS, shared_topic].map(|topic| format!("{kind}/{topic}"));
        statements.push(json!({"Effect": "Allow", "Action": action, "Resource": resources}));
    }
    if let Some(device) = denied_device {
        let client = format!("client/{PREFIX}{device:07}");
        statements.push(json!({"Effect": "Deny", "Action": "iot:Connect", "Resource": client}));
    }

    let body = json!({"spec": policy}).to_string();
    Api::new(nodes.api(0)?)
        .send("PUT", "policies/device", &body)
        .await
        .map(drop)
}
