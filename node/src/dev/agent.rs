//! The rollout agent of a simulated device: applies configurations and executes jobs and commands.
//! A document with a `fail` field fails with that reason, for trying out rollout gates.

use serde_json::{Value, json};

/// Returns the topic filters to subscribe to.
pub(super) fn filters(device: &str) -> [String; 4] {
    [
        format!("$aws/things/{device}/shadow/name/config/update/delta"),
        format!("$aws/things/{device}/shadow/name/config/get/accepted"),
        format!("$aws/things/{device}/jobs/notify-next"),
        format!("$aws/commands/things/{device}/executions/+/request/#"),
    ]
}

/// Returns the topics on which the device requests missed work after subscribing.
pub(super) fn catch_up_topics(device: &str) -> [String; 2] {
    ["shadow/name/config/get", "jobs/start-next"]
        .map(|topic_suffix| format!("$aws/things/{device}/{topic_suffix}"))
}

/// Returns the topic and payload of the response to a message.
pub(super) fn respond(device: &str, topic: &str, payload: &[u8]) -> Option<(String, Value)> {
    let body: Value = serde_json::from_slice(payload).unwrap_or_default();
    let Some(topic_suffix) = topic.strip_prefix(&format!("$aws/things/{device}/")) else {
        let (execution_topic, _) = topic.rsplit_once("/request")?;
        let (status, reason) = outcome(&body);
        let reason = reason
            .map(|message| json!({ "reasonCode": "SIMULATED", "reasonDescription": message }));
        return Some((
            format!("{execution_topic}/response/json"),
            json!({ "status": status, "statusReason": reason }),
        ));
    };

    let (topic_suffix, response) = match topic_suffix {
        "shadow/name/config/update/delta" => configure(body.get("state")?),
        "shadow/name/config/get/accepted" => configure(body.pointer("/state/delta")?),
        "jobs/notify-next" | "jobs/start-next/accepted" => {
            let job_id = body.pointer("/execution/jobId")?.as_str()?;
            let (status, reason) = outcome(body.pointer("/execution/jobDocument")?);
            let details = reason.map(|message| json!({ "reason": message }));
            (
                format!("jobs/{job_id}/update"),
                json!({ "status": status, "statusDetails": details }),
            )
        },
        _ => return None,
    };
    Some((format!("$aws/things/{device}/{topic_suffix}"), response))
}

fn outcome(request: &Value) -> (&'static str, Option<&str>) {
    match request.get("fail") {
        Some(reason) => ("FAILED", reason.as_str().or(Some("it was asked to fail"))),
        None => ("SUCCEEDED", None),
    }
}

fn configure(delta: &Value) -> (String, Value) {
    let reported = match outcome(delta) {
        (_, Some(reason)) => {
            json!({ "config_error": { "version": delta.get("version"), "reason": reason } })
        },
        (_, None) => delta.clone(),
    };
    (
        "shadow/name/config/update".to_owned(),
        json!({ "state": { "reported": reported } }),
    )
}
