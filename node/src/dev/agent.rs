//! What a simulated device does for rollouts: it runs its configuration, and carries out jobs and commands. Whatever has a member
//! `fail` fails, with that as its reason, so that gates can be tried.

use serde_json::{Value, json};

/// What it subscribes to.
pub(super) fn filters(device: &str) -> [String; 4] {
    [
        format!("$aws/things/{device}/shadow/name/config/update/delta"),
        format!("$aws/things/{device}/shadow/name/config/get/accepted"),
        format!("$aws/things/{device}/jobs/notify-next"),
        format!("$aws/commands/things/{device}/executions/+/request/#"),
    ]
}

/// Where it asks, once it has subscribed, for what it has missed.
pub(super) fn questions(device: &str) -> [String; 2] {
    ["shadow/name/config/get", "jobs/start-next"].map(|rest| format!("$aws/things/{device}/{rest}"))
}

/// What it publishes in answer to a message.
pub(super) fn answer(device: &str, topic: &str, payload: &[u8]) -> Option<(String, Value)> {
    let body: Value = serde_json::from_slice(payload).unwrap_or_default();
    let Some(rest) = topic.strip_prefix(&format!("$aws/things/{device}/")) else {
        let (execution, _) = topic.rsplit_once("/request")?;
        let (status, reason) = outcome(&body);
        let reason =
            reason.map(|why| json!({ "reasonCode": "SIMULATED", "reasonDescription": why }));
        return Some((
            format!("{execution}/response/json"),
            json!({ "status": status, "statusReason": reason }),
        ));
    };
    let (rest, answer) = match rest {
        "shadow/name/config/update/delta" => configure(body.get("state")?),
        "shadow/name/config/get/accepted" => configure(body.pointer("/state/delta")?),
        "jobs/notify-next" | "jobs/start-next/accepted" => {
            let job = body.pointer("/execution/jobId")?.as_str()?;
            let (status, reason) = outcome(body.pointer("/execution/jobDocument")?);
            let details = reason.map(|why| json!({ "reason": why }));
            (
                format!("jobs/{job}/update"),
                json!({ "status": status, "statusDetails": details }),
            )
        },
        _ => return None,
    };
    Some((format!("$aws/things/{device}/{rest}"), answer))
}

fn outcome(asked: &Value) -> (&'static str, Option<&str>) {
    match asked.get("fail") {
        Some(why) => ("FAILED", why.as_str().or(Some("it was asked to fail"))),
        None => ("SUCCEEDED", None),
    }
}

fn configure(delta: &Value) -> (String, Value) {
    let reported = match outcome(delta) {
        (_, Some(why)) => {
            json!({ "config_error": { "version": delta.get("version"), "reason": why } })
        },
        (_, None) => delta.clone(),
    };
    (
        "shadow/name/config/update".to_owned(),
        json!({ "state": { "reported": reported } }),
    )
}
