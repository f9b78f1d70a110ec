//! Counters and tests of rules. Their definitions are managed as catalog resources.

use std::{ops::ControlFlow, sync::Arc};

use axum::{Extension, Json, extract::State};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use umbel_core::{
    ids::ClientId,
    json::members,
    message::{Message, Qos},
    rules::{Action, Input, Rule, ShadowKey, Shadows, Target},
};
use umbel_services::{
    access::{Principal, Scope},
    rules,
    time::Moment,
};
use utoipa::ToSchema;

use super::{
    Context,
    body::JsonBody,
    openapi::problems::{ChangeErrors, ResourceErrors},
    routes::{Route, routes},
};
use crate::{audit::Change, problem::Problem};

pub(super) fn routes() -> Vec<Route> {
    routes![statuses, test]
}

/// A SQL statement that filters and reshapes messages, and the actions for its results.
#[derive(ToSchema)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct RuleSpec {
    /// A free-text description.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    description: String,
    /// The statement, in the SQL of AWS (version 2016-03-23).
    #[schema(
        example = "SELECT topic(2) AS device, temperature FROM 'plant/+/climate' WHERE temperature > 30"
    )]
    sql: String,
    /// Each action receives the result.
    #[schema(required = false, max_items = 10)]
    actions: Vec<RuleAction>,
    /// Receives a description of each failure.
    #[schema(required = false)]
    error_action: RuleAction,
    /// Do not run the rule.
    #[schema(required = false)]
    disabled: bool,
    /// Let the payload choose any device, even one that its publisher has no permission for.
    #[schema(required = false)]
    any_device: bool,
    /// Put the fields of a selected object without an alias at the top level of the result.
    #[schema(required = false)]
    merge_objects: bool,
}

/// A destination for the results of a rule.
#[derive(ToSchema)]
#[expect(dead_code, reason = "describes what core checks")]
struct RuleAction {
    /// `republish` or `sink`.
    #[schema(example = "republish")]
    r#type: String,
    /// The topic, with `${expression}` placeholders. For a sink, the default is the topic of the message.
    #[schema(required = false)]
    topic: String,
    /// 0 delivers at most once, and 1 at least once. Default: 0.
    #[schema(required = false, maximum = 1)]
    qos: u8,
    /// The name of the sink.
    #[schema(required = false)]
    sink: String,
    /// For a `lambda` sink: the name or ARN of the function. For an `sqs` sink: the URL of the queue.
    #[schema(required = false)]
    resource: String,
    /// Encode the result as Base64.
    #[schema(required = false)]
    base64: bool,
    /// The action as the AWS API received it. It has no effect.
    #[schema(required = false, value_type = Object)]
    aws: Value,
}

/// The counters of a rule, since the start of each node.
#[derive(Serialize, ToSchema)]
struct RuleStatus {
    /// The name of the rule.
    name: String,
    /// Messages whose topic matched.
    messages: u64,
    /// Messages that also passed the `WHERE` clause.
    matches: u64,
    /// Failed statements and actions.
    failures: u64,
    /// The cause of the last failure.
    last_failure: Option<String>,
    /// The time of the last failure.
    last_failure_at: Option<Moment>,
}

/// The counters of all rules.
#[derive(Serialize, ToSchema)]
struct RuleStatuses {
    /// Sorted by name.
    items: Vec<RuleStatus>,
    /// Nodes that did not respond. Their counts are missing.
    missing_nodes: Vec<u64>,
}

/// List the counters of all rules.
#[umbel_macros::route(
    get,
    path = "/api/v1/rule-statuses",
    permission = Scoped(Catalog(Kind::Rule), Read),
    operation_id = "listRuleStatuses",
    tag = "catalog",
    responses((status = 200, description = "The counters", body = RuleStatuses), ResourceErrors)
)]
async fn statuses(
    State(context): State<Context>,
    scope: Scope,
) -> Result<Json<RuleStatuses>, Problem> {
    let statuses = rules::statuses(&context.services.cluster, &scope).await?;
    let items = statuses.merged.into_iter().map(|(name, status)| {
        let (failed_at, last_failure) = status.last_failure.unzip();
        RuleStatus {
            name: name.into(),
            messages: status.messages,
            matches: status.matches,
            failures: status.failures,
            last_failure,
            last_failure_at: failed_at.map(Into::into),
        }
    });

    Ok(Json(RuleStatuses {
        items: items.collect(),
        missing_nodes: statuses.missing_nodes.iter().map(|node| node.0).collect(),
    }))
}

/// A rule and a sample message.
#[derive(Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct RuleTest {
    /// The rule. It need not be stored.
    #[schema(value_type = RuleSpec)]
    spec: Value,
    /// The topic of the message.
    topic: String,
    /// The payload as text.
    payload: Option<String>,
    /// A binary payload, instead of `payload`.
    payload_base64: Option<String>,
    /// The value of `clientid()`.
    client_id: Option<String>,
}

/// The result of a rule for one message.
#[derive(Serialize, ToSchema)]
struct RuleTestResult {
    /// The topic filter of the `FROM` clause.
    filter: Option<String>,
    /// The payload that the actions would receive, or `null` if they would not run.
    result: Option<String>,
    /// The destination of each action, or the reason why there is no result.
    details: Vec<String>,
}

fn json_warning(payload: &[u8]) -> Option<String> {
    let payload = payload
        .strip_prefix("\u{feff}".as_bytes())
        .unwrap_or(payload);
    let error = serde_json::from_slice::<serde::de::IgnoredAny>(payload).err()?;
    Some(format!(
        "the payload is not JSON, so it has no fields: {error}"
    ))
}

/// Evaluate a rule on a sample message.
///
/// No action runs. `get_thing_shadow()` needs permission to read all shadows.
#[umbel_macros::route(
    post,
    path = "/api/v1/rule-tests",
    permission = Scoped(Catalog(Kind::Rule), Read),
    audit = ("rule", "test"),
    operation_id = "testRule",
    tag = "catalog",
    request_body = RuleTest,
    responses((status = 200, description = "The result", body = RuleTestResult), ChangeErrors)
)]
async fn test(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    JsonBody(test): JsonBody<RuleTest>,
) -> Result<(Extension<Change>, Json<RuleTestResult>), Problem> {
    let engine = Arc::clone(&context.services.cluster.0.rules);
    let mut shadows = Shadows::new();
    loop {
        let evaluation = {
            let context = Context::clone(&context);
            let test = test.clone();
            let shadows = shadows.clone();
            move || evaluate(&context, test, &shadows)
        };
        let key = match engine.run_test(evaluation).await?? {
            ControlFlow::Break(result) => return Ok((Extension(Change::Nothing), Json(result))),
            ControlFlow::Continue(key) => key,
        };

        let document = engine.read_shadow_as(&principal, &key).await?;
        shadows.insert(key, document);
    }
}

fn describe_action(context: &Context, action: &Action, target: &Target) -> String {
    let topic = &target.topic;
    let check = context
        .services
        .catalog
        .read(|catalog| catalog.check_rule_action(action, Some(topic)));
    if let Err(error) = check {
        return format!("the action fails: {error}");
    }

    let effect = match &action.sink {
        None => format!("republish to {topic}"),
        Some(sink) => format!("send to the sink {sink} with the topic {topic}"),
    };
    let downlink_topics = context.services.cluster.0.rules.downlink_topics();
    match target.payload_devices(&downlink_topics).first() {
        Some(device) => {
            format!("{effect}, if the publisher is {device} or may publish to this topic")
        },
        None => effect,
    }
}

/// Continues with a shadow that the rule needs and `shadows` lacks.
fn evaluate(
    context: &Context,
    test: RuleTest,
    shadows: &Shadows,
) -> Result<ControlFlow<RuleTestResult, ShadowKey>, Problem> {
    let invalid = |pointer: &str, error: &dyn ToString| {
        Problem::invalid(format!("#{pointer}"), "invalid", error.to_string())
    };
    let spec = members(&test.spec.to_string()).map_err(|error| invalid("/spec", &error))?;
    let rule = Rule::from_spec(&spec).map_err(|error| invalid(&error.pointer, &error.detail))?;

    let payload = match test.payload_base64 {
        Some(encoded) => STANDARD
            .decode(encoded)
            .map_err(|error| invalid("/payload_base64", &error))?,
        None => test.payload.unwrap_or_default().into(),
    };
    let message = Message {
        publisher: test
            .client_id
            .as_deref()
            .map(ClientId::parse)
            .transpose()
            .map_err(|error| invalid("/client_id", &error))?,
        ..Message::from_cluster(
            test.topic,
            payload.into(),
            Qos::AtMostOnce,
            context.services.clock.shared(),
        )
    };

    let input =
        Input::new(&message, context.services.cluster.0.rules.as_ref()).with_shadows(shadows);
    let result = match &rule.filter {
        Some(filter) if !filter.matches(input.topic()) => {
            Err(format!("the topic does not match `{}`", filter.as_str()))
        },
        Some(_) | None => rule
            .evaluate(&input)
            .and_then(|result| result.ok_or_else(|| "the WHERE clause is not true".to_owned())),
    };

    let actions = rule
        .actions
        .iter()
        .map(|action| match rule.target(action, &input) {
            Ok(target) => describe_action(context, action, &target),
            Err(error) => format!("the action fails: {error}"),
        });
    let (result, mut details) = match result {
        Ok(payload) => (
            Some(String::from_utf8_lossy(&payload).into_owned()),
            actions.collect(),
        ),
        Err(error) => (None, vec![error]),
    };
    if let Some(key) = input.take_missing_shadow() {
        return Ok(ControlFlow::Continue(key));
    }

    details.extend(json_warning(&message.payload));
    let filter = rule
        .filter
        .as_ref()
        .map(|filter| filter.as_str().to_owned());
    Ok(ControlFlow::Break(RuleTestResult {
        filter,
        result,
        details,
    }))
}
