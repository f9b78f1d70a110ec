//! Topics that belong to the server.

/// Returns whether clients may publish to a topic under any policy. Excludes `$SYS`, `$aws/events`,
/// and the responses and notifications of `$aws` services, so that a client cannot impersonate the
/// server.
pub fn client_may_publish(topic: &str) -> bool {
    let Some(rest) = topic.strip_prefix('$') else {
        return true;
    };
    let (service, rest) = rest.split_once('/').unwrap_or((rest, ""));
    match service {
        // Publishing to a shared-subscription name can only be a mistake.
        "SYS" | "share" => false,
        "aws" => may_publish_to_aws(rest),
        _ => true,
    }
}

fn may_publish_to_aws(rest: &str) -> bool {
    let (service, rest) = rest.split_once('/').unwrap_or((rest, ""));
    match service {
        "" | "events" => false,
        // Basic ingest: the levels after the rule name are the client's own topic.
        "rules" => true,
        "commands" => is_command_response(rest),
        _ => !is_server_level(last_level(rest)),
    }
}

/// Under `$aws/commands/{things|clients}/{id}/executions/{execution}/`, clients may publish only to
/// `response`, optionally followed by the payload format.
fn is_command_response(rest: &str) -> bool {
    let mut levels = rest.split('/').skip(4);
    levels.next() == Some("response") && levels.all(|level| !is_server_level(level))
}

fn is_server_level(level: &str) -> bool {
    matches!(
        level,
        "accepted" | "rejected" | "delta" | "documents" | "notify" | "notify-next"
    ) || level.starts_with("notify-namespace-")
}

fn last_level(text: &str) -> &str {
    text.rsplit_once('/').map_or(text, |(_, last)| last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_can_publish_requests_but_not_responses() {
        for open in [
            "a/accepted",
            "umbel/devices/d/delta",
            "$other/x",
            "$aws/things/t/shadow/update",
            "$aws/things/t/shadow/get",
            "$aws/things/t/shadow/name/delta/update",
            "$aws/things/accepted/shadow/update",
            "$aws/things/t/jobs/notify/get",
            "$aws/things/t/jobs/start-next",
            "$aws/commands/things/t/executions/e/response",
            "$aws/commands/clients/t/executions/e/response/json",
            "$aws/certificates/create/json",
            "$aws/rules/r/x",
            "$aws/rules/r/x/accepted",
        ] {
            assert!(client_may_publish(open), "{open}");
        }
        for closed in [
            "$SYS",
            "$SYS/broker/clients",
            "$share/g/a",
            "$aws",
            "$aws/",
            "$aws/events",
            "$aws/events/presence/connected/d",
            "$aws/things/t/shadow/update/accepted",
            "$aws/things/t/shadow/update/rejected",
            "$aws/things/t/shadow/update/delta",
            "$aws/things/t/shadow/update/documents",
            "$aws/things/t/shadow/name/s/get/accepted",
            "$aws/things/t/jobs/notify",
            "$aws/things/t/jobs/notify-next",
            "$aws/things/t/jobs/notify-namespace-n",
            "$aws/things/t/jobs/j/update/rejected",
            "$aws/commands/things/t/executions/e/request/json",
            "$aws/commands/things/t/executions/e/response/accepted",
            "$aws/commands/things/t/executions/e/response/rejected/json",
            "$aws/commands/things/t",
            "$aws/certificates/create/json/accepted",
        ] {
            assert!(!client_may_publish(closed), "{closed}");
        }
    }
}
