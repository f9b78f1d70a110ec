//! Translates a rule of AWS, and predicts whether it will work.

use std::collections::BTreeMap;

use clap::Args;
use serde_json::Value;
use umbel_core::{
    ids::Name,
    json::members,
    rules::{
        Rule, SQL_VERSION,
        aws::{self, NamedSink},
    },
    sinks::filters::{covers, overlap},
    topic::Filter,
};

use super::{Outcome, at, str_at};
use crate::commands::failure::CommandError;

/// Topics that have messages only while their event type is on.
const EVENTS: [(&str, &str); 8] = [
    ("$aws/events/thing/+/+", "THING"),
    ("$aws/events/thingType/+/+", "THING_TYPE"),
    ("$aws/events/thingGroup/+/+", "THING_GROUP"),
    (
        "$aws/events/thingTypeAssociation/#",
        "THING_TYPE_ASSOCIATION",
    ),
    (
        "$aws/events/thingGroupMembership/#",
        "THING_GROUP_MEMBERSHIP",
    ),
    ("$aws/events/thingGroupHierarchy/#", "THING_GROUP_HIERARCHY"),
    ("$aws/events/job/+/+", "JOB"),
    ("$aws/events/jobExecution/+/+", "JOB_EXECUTION"),
];
/// The other reserved topics that have messages in Umbel.
const RESERVED_TOPICS: [&str; 11] = [
    "$aws/things/+/shadow/#",
    "$aws/things/+/jobs/#",
    "$aws/things/+/streams/#",
    "$aws/events/presence/#",
    "$aws/events/subscriptions/#",
    "$aws/events/certificates/#",
    "$aws/events/commandExecution/#",
    "$aws/commands/#",
    "$aws/certificates/#",
    "$aws/provisioning-templates/#",
    "$aws/rules/#",
];

#[derive(Debug, Args)]
pub(super) struct RuleArgs {
    /// Send the results of an action to an existing sink, such as `firehose=lake`. Repeatable.
    #[arg(long, value_name = "[RULE:]ACTION=SINK")]
    map_action: Vec<String>,
    /// Import rules without an action, such as `cloudwatchLogs`. Repeatable.
    #[arg(long, value_name = "[RULE:]ACTION")]
    drop_action: Vec<String>,
}

pub(super) struct RuleOptions {
    region: String,
    /// By [`selector`].
    replacements: BTreeMap<String, Replacement>,
}

enum Replacement {
    Sink(Name),
    Drop,
}

#[derive(Default)]
pub(super) struct RulePlan {
    pub(super) spec: Value,
    /// Reasons why the imported rule may not work.
    pub(super) problems: Vec<String>,
    pub(super) warnings: Vec<String>,
    /// The rule fires only if one of these event types is on.
    pub(super) events: Vec<&'static str>,
}

/// Terraform writes `cloudwatch_logs` for the API's `cloudwatchLogs`. An empty `rule` selects all rules.
fn selector(rule: &str, action: &str) -> String {
    format!("{rule}:{}", action.replace('_', "").to_ascii_lowercase())
}

impl RuleArgs {
    pub(super) fn options(&self, region: &str) -> Outcome<RuleOptions> {
        let mut replacements = BTreeMap::new();
        let mut add = |text: &str, replacement: Replacement| -> Outcome {
            let (rule, action) = text.rsplit_once(':').unwrap_or(("", text));
            if action.is_empty()
                || !action
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || c == '_')
            {
                return Err(CommandError::Usage(format!(
                    "`{text}` must be one ACTION or RULE:ACTION, such as `firehose`"
                )));
            }
            if replacements
                .insert(selector(rule, action), replacement)
                .is_some()
            {
                return Err(CommandError::Usage(format!(
                    "`{text}` is mapped or dropped twice: remove one of the options"
                )));
            }
            Ok(())
        };

        for mapping in &self.map_action {
            let (action, sink) = mapping.split_once('=').unwrap_or_default();
            let sink = Name::parse(sink).map_err(|error| {
                CommandError::Usage(format!(
                    "--map-action `{mapping}` must be [RULE:]ACTION=SINK: {error}"
                ))
            })?;
            add(action, Replacement::Sink(sink))?;
        }
        for action in &self.drop_action {
            add(action, Replacement::Drop)?;
        }

        Ok(RuleOptions {
            region: region.to_owned(),
            replacements,
        })
    }
}

impl RuleOptions {
    /// Fails, with the remedy, if the rule cannot be imported.
    pub(super) fn plan(
        &self,
        name: &str,
        rule: &Value,
        sinks: &[NamedSink],
    ) -> Result<RulePlan, String> {
        let mut plan = RulePlan::default();
        let payload = self.without_dropped(name, rule, &mut plan.warnings);
        // A queue's URL need not name a region. The first sink then applies.
        let mut sinks = sinks.to_vec();
        sinks.sort_by_key(|(_, spec)| spec["region"] != self.region);

        let spec = aws::to_spec(&payload, &sinks, |action| {
            match self.replacement(name, action)? {
                Replacement::Sink(sink) => Some(sink.as_str()),
                Replacement::Drop => None,
            }
        })
        .map_err(|reason| format!("{reason}; see also --map-action and --drop-action"))?;
        let fields = members(&spec.to_string()).map_err(|error| error.to_string())?;
        let parsed = Rule::from_spec(&fields)
            .map_err(|error| format!("{}: {}", error.pointer, error.detail))?;

        let filter = parsed.filter.as_ref().map_or("#", Filter::as_str);
        plan.events = required_events(filter)?;

        // The spec stores no headers.
        let actions = at(&payload, "/actions").as_array().into_iter().flatten();
        let source_actions = actions.chain(payload.get("errorAction"));
        for (action, source_action) in aws::actions(&spec).zip(source_actions) {
            if let Some(sink) = sinks.iter().find(|(sink, _)| action["sink"] == *sink) {
                let is_mapped = self.replacement(name, source_action).is_some();
                plan.check_format(source_action, sink, is_mapped);
                if !is_mapped {
                    plan.check_function(source_action, sink, &sinks);
                }
                plan.check_queue(action, sink);
                plan.check_settings(source_action, sink);
                plan.check_delivery(filter, sink);
            }
        }

        plan.check_error_action(&spec);
        if aws::may_need_any_device(&spec) {
            plan.problems.push("the payload chooses the device: set `any_device: true` if publishers name devices that their policy does not cover".to_owned());
        }
        if rule["awsIotSqlVersion"] != SQL_VERSION {
            let findings = if aws::depends_on_sql_version(&parsed) {
                &mut plan.problems
            } else {
                &mut plan.warnings
            };
            findings.push(format!("the rule now uses the SQL version {SQL_VERSION}: check its results with `umbel ctl rule test`"));
        }

        if parsed.is_disabled {
            plan.warnings.append(&mut plan.problems);
            plan.events.clear();
        }
        plan.spec = spec;
        Ok(plan)
    }

    fn replacement(&self, rule: &str, action: &Value) -> Option<&Replacement> {
        let (kind, _) = aws::split_action(action)?;
        [rule, ""]
            .into_iter()
            .find_map(|rule| self.replacements.get(&selector(rule, kind)))
    }

    fn without_dropped(&self, name: &str, rule: &Value, warnings: &mut Vec<String>) -> Value {
        let mut is_kept = |action: &Value| {
            let is_dropped = matches!(self.replacement(name, action), Some(Replacement::Drop));
            if is_dropped {
                warnings.push(format!("the action `{}` is dropped", kind(action)));
            }
            !is_dropped
        };

        let mut payload = rule.clone();
        if let Some(Value::Array(actions)) = payload.get_mut("actions") {
            actions.retain(&mut is_kept);
        }
        if let Some(action) = payload.get_mut("errorAction")
            && !is_kept(action)
        {
            *action = Value::Null;
        }
        payload
    }
}

impl RulePlan {
    fn check_format(&mut self, action: &Value, (name, sink): &NamedSink, is_mapped: bool) {
        let kind = kind(action);
        if is_mapped || kind == "lambda" && sink["type"] != kind {
            self.warnings.push(format!(
                "the sink `{name}` replaces the action `{kind}`, without the action's settings"
            ));
        } else if matches!(kind, "http" | "kafka") && sink["format"] != "plain" {
            self.problems.push(format!("the sink `{name}` wraps the result, unlike AWS: set `format: plain`, or confirm the sink with --map-action"));
        }
    }

    /// A sink may have the name of a function by accident.
    fn check_function(&mut self, action: &Value, (name, sink): &NamedSink, sinks: &[NamedSink]) {
        let arn = str_at(action, "/lambda/functionArn");
        // Another Umbel describes its sink actions as functions of this account.
        if arn.is_empty() || arn.contains(":000000000000:") || sink["type"] == "lambda" {
            return;
        }
        if sink["format"] != "plain" || sinks.iter().any(|(_, spec)| spec["type"] == "lambda") {
            self.problems.push(format!("the sink `{name}` gets the results instead of the function with that name: choose the sink with --map-action"));
        }
    }

    fn check_queue(&mut self, action: &Value, (name, sink): &NamedSink) {
        if sink["type"] != "sqs" {
            return;
        }

        let queue = at(action, "/resource")
            .as_str()
            .unwrap_or_else(|| str_at(sink, "/resource"));
        if matches!(queue.rsplit_once('.'), Some((_, "fifo"))) {
            self.problems.push(format!(
                "the sink `{name}` cannot write to the FIFO queue {queue}: use a standard queue"
            ));
        } else {
            self.warnings.push(format!("the import cannot verify the permission of the sink `{name}`: check that it has sqs:SendMessage for {queue}"));
        }
    }

    fn check_error_action(&mut self, spec: &Value) {
        let mut actions = at(spec, "/actions").as_array().into_iter().flatten();
        if !at(spec, "/error_action").is_null() && actions.any(|action| action["type"] == "sink") {
            self.warnings.push("unlike on AWS, `errorAction` does not run when a destination rejects a result: watch the dead letters of the sink".to_owned());
        }
    }

    /// Lists the settings that the consumer of a mapped action would miss.
    fn check_settings(&mut self, action: &Value, (name, sink): &NamedSink) {
        let auth_header = at(sink, "/authorization_header")
            .as_str()
            .unwrap_or("authorization");
        for header in at(action, "/http/headers").as_array().into_iter().flatten() {
            let header = str_at(header, "/key");
            let is_sent = header.eq_ignore_ascii_case("content-type")
                || header.eq_ignore_ascii_case(auth_header)
                    && at(sink, "/authorization").is_string();
            if !is_sent {
                self.problems.push(format!("the sink `{name}` does not send the header `{header}`: set its `authorization` and `authorization_header`"));
            }
        }

        for setting in ["/http/auth", "/kafka/key", "/kafka/partition"] {
            if !at(action, setting).is_null() {
                self.problems.push(format!(
                    "the sink `{name}` ignores `{setting}`: check the consumer, and add --ignore"
                ));
            }
        }
    }

    fn check_delivery(&mut self, filter: &str, (name, sink): &NamedSink) {
        if sink["paused"] == true {
            self.problems.push(format!("the sink `{name}` is paused"));
        }
        let mappings = sink["out"].as_array().into_iter().flatten();
        let mut outbound = mappings.filter_map(|mapping| mapping["filter"].as_str());
        if sink["type"] == "mqtt" && !outbound.any(|out_filter| covers(out_filter, filter)) {
            self.problems.push(format!(
                "the bridge `{name}` needs an `out` mapping for `{filter}`"
            ));
        }

        if sink["type"] == "postgres" && filter.starts_with("$aws/events/") {
            self.problems.push(format!("the Postgres sink `{name}` needs a device: set the action's `topic` to `umbel/devices/ID/…`"));
        }
    }
}

fn kind(action: &Value) -> &str {
    aws::split_action(action).map_or("", |(kind, _)| kind)
}

fn required_events(filter: &str) -> Result<Vec<&'static str>, String> {
    if !filter.starts_with('$') || RESERVED_TOPICS.iter().any(|topic| overlap(topic, filter)) {
        return Ok(Vec::new());
    }
    let matching = EVENTS.iter().filter(|(topic, _)| overlap(topic, filter));
    let events: Vec<_> = matching.map(|(_, event)| *event).collect();
    if events.is_empty() {
        return Err(format!(
            "Umbel has no messages on `{filter}`: keep this rule on AWS"
        ));
    }
    Ok(events)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn plan(name: &str, sql: &str, action: &Value) -> Result<RulePlan, String> {
        let args = RuleArgs {
            map_action: vec![
                "dynamodbv2=hook".to_owned(),
                "logged:cloudwatchLogs=hook".to_owned(),
            ],
            drop_action: vec!["cloudwatch_logs".to_owned()],
        };
        let rule = json!({"sql": sql, "actions": [action], "errorAction": {"cloudwatchLogs": {}}, "awsIotSqlVersion": SQL_VERSION});
        let sinks = [("hook".to_owned(), json!({"type": "webhook", "url": "u"}))];
        args.options("us-east-1").unwrap().plan(name, &rule, &sinks)
    }

    #[test]
    fn an_option_for_one_rule_overrides_the_option_for_all() {
        for (name, error_sink) in [("other", None), ("logged", Some("hook"))] {
            let plan = plan(name, "SELECT *", &json!({"dynamoDBv2": {}})).unwrap();
            assert_eq!(plan.spec["actions"][0]["sink"], "hook");
            assert_eq!(plan.spec["error_action"]["sink"].as_str(), error_sink);
            let has_error_warning = plan
                .warnings
                .iter()
                .any(|line| line.contains("errorAction"));
            assert_eq!(has_error_warning, error_sink.is_some());
            assert_eq!(
                (plan.problems.len(), plan.warnings.len()),
                (0, 2 + usize::from(has_error_warning))
            );
        }
        assert!(
            plan("r", "SELECT *", &json!({"s3": {}}))
                .is_err_and(|why| why.contains("--map-action"))
        );
    }

    #[test]
    fn a_plan_lists_the_dependencies_of_its_rule() {
        let http = json!({"http": {"url": "u"}});
        let problems = plan("r", "SELECT get_thing_shadow(id)", &http)
            .unwrap()
            .problems;
        assert!(problems[0].contains("format: plain") && problems[1].contains("any_device"));
        assert_eq!(required_events("$aws/events/job/#"), Ok(vec!["JOB"]));
        assert_eq!(required_events("$aws/events/#"), Ok(Vec::new()));
        assert!(plan("r", "SELECT * FROM '$aws/iotwireless/#'", &http).is_err());
    }

    #[test]
    fn a_lost_header_or_key_is_a_problem() {
        let spec = json!({"authorization": "set", "authorization_header": "X-Api-Key"});
        let sink = ("hook".to_owned(), spec);
        for (action, count) in [
            (json!({"http": {"headers": [{"key": "x-api-key"}]}}), 0),
            (json!({"http": {"headers": [{"key": "tenant"}]}}), 1),
            (json!({"kafka": {"key": "a"}}), 1),
        ] {
            let mut plan = RulePlan::default();
            plan.check_settings(&action, &sink);
            assert_eq!(plan.problems.len(), count, "{action}");
        }
    }

    #[test]
    fn a_sink_that_only_shares_the_name_of_a_function_is_a_problem() {
        let action = json!({"lambda": {"functionArn": "arn:aws:lambda:us-east-1:1:function:hook"}});
        let problems = plan("r", "SELECT *", &action).unwrap().problems;
        assert!(problems[0].contains("instead of the function"));
    }

    #[test]
    fn a_fifo_queue_is_a_problem_and_an_unverified_one_a_warning() {
        let sink = ("queues".to_owned(), json!({"type": "sqs"}));
        for (queue, counts) in [("a.fifo", (1, 0)), ("fifo", (0, 1))] {
            let mut plan = RulePlan::default();
            plan.check_queue(&json!({"resource": queue}), &sink);
            assert_eq!((plan.problems.len(), plan.warnings.len()), counts);
        }
    }
}
