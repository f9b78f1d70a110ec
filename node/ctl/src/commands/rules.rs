//! `umbel ctl rule`.

use std::time::Duration;

use clap::{Args, Subcommand};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use tokio::time::timeout;
use umbel_core::catalog::Kind;

use super::{
    CommandOutput, catalog,
    client::{Client, Method},
    failure::CommandError,
    show::{Style, cell, items, text},
    sinks::missing_nodes_note,
    stdout_output,
    table::columns,
};

const LIVE_TIMEOUT: Duration = Duration::from_mins(5);

/// Subcommands of `umbel ctl rule`.
#[derive(Clone, Debug, Subcommand)]
pub enum RuleCommand {
    #[command(flatten)]
    Resource(catalog::Verb),
    /// Show the result of a rule for one message. No action runs. Exits with code 3 if there is no result.
    Test(TestArgs),
    /// Show the matches and failures of all rules.
    Status,
}

#[derive(Clone, Debug, Args)]
pub struct TestArgs {
    /// Name of a stored rule.
    #[arg(required_unless_present = "sql")]
    name: Option<String>,
    /// A statement, instead of a stored rule.
    #[arg(long, conflicts_with = "name")]
    sql: Option<String>,
    /// Topic of the sample message.
    #[arg(long, required_unless_present = "live")]
    topic: Option<String>,
    /// Payload of the sample message.
    #[arg(long, default_value = "{}")]
    payload: String,
    /// Client ID of the publisher.
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// Wait up to five minutes for a message on the rule's topics, and use it as the sample.
    #[arg(long, conflicts_with_all = ["topic", "payload"])]
    live: bool,
}

pub(super) async fn run(
    client: &Client,
    command: RuleCommand,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    match command {
        RuleCommand::Resource(verb) => catalog::run(client, Kind::Rule, verb, style).await,
        RuleCommand::Test(args) => test(client, args, style).await,
        RuleCommand::Status => {
            let body = client.get(&["api", "v1", "rule-statuses"], &[]).await?;
            let out = style.render(&body, |body, style| {
                let rows = items(body, "items").map(|rule| {
                    ["name", "messages", "matches", "failures", "last_failure"]
                        .map(|field| cell(rule, field))
                        .into()
                });
                columns(
                    &["NAME", "MESSAGES", "MATCHES", "FAILURES", "LAST FAILURE"],
                    rows.collect(),
                    style.is_colored,
                )
            });
            Ok(CommandOutput {
                stdout: out,
                stderr: missing_nodes_note(&body),
            })
        },
    }
}

async fn test(
    client: &Client,
    args: TestArgs,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let spec = match &args.name {
        Some(name) => json!(
            client
                .get(&["api", "v1", "rules", name], &[])
                .await?
                .get("spec")
        ),
        None => json!({"sql": args.sql}),
    };

    let evaluate = |message: &Value| {
        let body = json!({"spec": spec, "client_id": args.client_id, "topic": message["topic"], "payload": message.pointer("/payload/text"), "payload_base64": message.pointer("/payload/base64")});
        client.send(
            Method::POST,
            &["api", "v1", "rule-tests"],
            &[],
            Some(body.to_string()),
            None,
        )
    };
    let mut result = evaluate(
        &json!({"topic": args.topic.unwrap_or_default(), "payload": {"text": args.payload}}),
    )
    .await?;

    if args.live {
        let filter = result
            .get("filter")
            .and_then(Value::as_str)
            .ok_or_else(|| {
                CommandError::Usage("--live needs a statement with a FROM clause".to_owned())
            })?;
        let message = timeout(LIVE_TIMEOUT, next_message(client, filter))
            .await
            .unwrap_or(Ok(None))?;
        result =
            evaluate(&message.ok_or_else(|| {
                CommandError::Incomplete(format!("no message arrived on {filter}"))
            })?)
            .await?;
    }

    let output = style.render(&result, |result, _| {
        let payload = result.get("result").filter(|payload| !payload.is_null());
        payload
            .into_iter()
            .chain(items(result, "details"))
            .map(|line| text(line) + "\n")
            .collect()
    });
    if result.get("result").is_some_and(Value::is_string) {
        return Ok(stdout_output(output));
    }
    Err(CommandError::Unsuccessful {
        output,
        reason: "the rule has no result for this message".to_owned(),
    })
}

async fn next_message(client: &Client, filter: &str) -> Result<Option<Value>, CommandError> {
    let mut events = client
        .stream(
            &["api", "v1", "messages"],
            &[("filter", filter.to_owned())],
            None,
        )
        .await?;
    let mut buffer = Vec::new();

    while let Some(Ok(frame)) = events.frame().await {
        buffer.extend(frame.into_data().unwrap_or_default());
        while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
            let line: Vec<_> = buffer.drain(..=end).collect();
            let event = line
                .strip_prefix(b"data:")
                .and_then(|data| serde_json::from_slice::<Value>(data).ok());
            if let Some(message) = event.filter(|event| event.get("topic").is_some()) {
                return Ok(Some(message));
            }
        }
    }
    Ok(None)
}
