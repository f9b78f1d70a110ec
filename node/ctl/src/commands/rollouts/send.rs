//! `umbel ctl command` and `umbel ctl edit`.

use clap::Args;
use serde_json::{Value, json};
use umbel_core::{execution::Status, json::Json};

use super::{
    follow,
    show::{self, member},
};
use crate::{
    clock,
    commands::{
        Printed,
        args::ShadowText,
        client::{Client, Method},
        failure::Failure,
        print,
        show::{Style, text},
    },
};

/// Arguments of `umbel ctl command`.
#[derive(Clone, Debug, Args)]
#[command(
    override_usage = "umbel ctl command [OPTIONS] <DEVICE> <NAME> [PARAMETER=VALUE]...\n       umbel ctl command [OPTIONS] --query <QUERY> <NAME> [PARAMETER=VALUE]..."
)]
pub struct CommandArgs {
    /// Device ID (omit it with `--query`), command name such as `reboot`, and parameters such as `period=3`. The parameters
    /// become string fields of a JSON object.
    #[arg(required = true, num_args = 1.., value_name = "DEVICE NAME")]
    words: Vec<String>,
    /// Send the command to all devices that match this query, as a rollout.
    #[arg(short, long)]
    query: Option<String>,
    /// Payload: a JSON object, @FILE, or - for standard input. Default: the payload of the catalog command with this name, or
    /// else {"command": NAME}.
    #[arg(long)]
    payload: Option<ShadowText>,
    /// Time within which a device must start the command.
    #[arg(long, default_value = "1h")]
    expires: String,
    /// Time within which a device must finish the command after starting it.
    #[arg(long, default_value = "1h")]
    timeout: String,
    /// Send the command only after the device's earlier commands have finished.
    #[arg(long)]
    serial: bool,
    #[command(flatten)]
    manner: Manner,
}

/// Arguments of `umbel ctl edit`.
#[derive(Clone, Debug, Args)]
pub struct EditArgs {
    /// Query that selects the devices.
    #[arg(short, long)]
    query: String,
    /// JSON to merge into each record, such as {"tags": {"ring": "beta"}}, or @FILE, or - for standard input. null removes a
    /// field.
    patch: ShadowText,
    #[command(flatten)]
    manner: Manner,
}

#[derive(Clone, Debug, Args)]
struct Manner {
    /// Command ID or rollout name. Repeating a request with the same value is idempotent.
    #[arg(long)]
    id: Option<String>,
    /// Only count the devices that match the query.
    #[arg(long, requires = "query", conflicts_with = "wait")]
    dry_run: bool,
    /// Wait for the result. Exits with code 3 unless the operation succeeded.
    #[arg(long)]
    wait: bool,
}

/// An object of those members that are there. Not a `Value`: numbers of people keep every digit.
fn object<const N: usize>(members: [(&str, Option<Json>); N]) -> Json {
    let members = members
        .into_iter()
        .filter_map(|(name, value)| Some((name.into(), value?)));
    Json::Object(members.collect())
}

fn word(text: &str) -> Json {
    Json::Text(text.into())
}

pub(super) async fn command(
    client: &Client,
    args: CommandArgs,
    style: Style,
) -> Result<Printed, Failure> {
    let named = if args.query.is_some() { 1 } else { 2 };
    let (words, parameters) = args.words.split_at(named.min(args.words.len()));
    let given = args.payload.map(|text| text.read("payload")).transpose()?;
    let payload = ("payload", with_parameters(given, parameters)?);
    let name = ("name", words.last().map(|name| word(name)));
    let serial = ("serial", args.serial.then_some(Json::Bool(true)));
    let expires = ("expires", Some(word(&args.expires)));
    let timeout = ("timeout", Some(word(&args.timeout)));
    match (words, &args.query) {
        ([_], Some(query)) => {
            let action = object([("command", Some(object([name, payload, serial])))]);
            let spec = object([targets(query), ("action", Some(action)), expires, timeout]);
            roll_out(client, "command", spec, args.manner, style).await
        },
        ([device, _], None) => {
            let id = ("id", args.manner.id.as_deref().map(word));
            let body = object([name, payload, serial, expires, timeout, id]);
            to_device(client, device, &body, args.manner.wait, style).await
        },
        _ => Err(usage()),
    }
}

fn usage() -> Failure {
    let usage = "name a device or a query, and the command: `command door-7 reboot`, `command -q site:hq reboot`, \
                 `command door-7 open seconds=3`";
    Failure::Usage(usage.to_owned())
}

/// A payload with each `NAME=VALUE` as a member.
fn with_parameters(payload: Option<Json>, parameters: &[String]) -> Result<Option<Json>, Failure> {
    if parameters.is_empty() {
        return Ok(payload);
    }
    let mut members = payload
        .as_ref()
        .and_then(Json::members)
        .cloned()
        .unwrap_or_default();
    for parameter in parameters {
        let (name, value) = parameter.split_once('=').ok_or_else(usage)?;
        members.insert(name, word(value));
    }
    Ok(Some(Json::Object(members)))
}

async fn to_device(
    client: &Client,
    device: &str,
    body: &Json,
    wait: bool,
    style: Style,
) -> Result<Printed, Failure> {
    let path = ["api", "v1", "devices", device, "commands"];
    let mut found = client
        .send(Method::POST, &path, &[], Some(body.to_text()), None)
        .await?;
    let status = |found: &Value| text(member(found, "status"));
    if wait {
        let id = text(member(&found, "id"));
        let is_over = |found: &Value| !Status::parse(&status(found)).is_some_and(Status::is_open);
        let line = |found: &Value| format!("command {id}: {}", status(found));
        found = follow(client, &[&path[..], &[&id]].concat(), is_over, line).await?;
    }
    let shown = style.value(&found, show::command);
    if wait && status(&found) != Status::Succeeded.as_str() {
        let why = format!("the command did not succeed: {}", status(&found));
        return Err(Failure::Unsuccessful { shown, why });
    }
    Ok(print(shown))
}

pub(super) async fn edit(
    client: &Client,
    args: EditArgs,
    style: Style,
) -> Result<Printed, Failure> {
    let action = object([("edit", Some(args.patch.read("patch")?))]);
    let spec = object([targets(&args.query), ("action", Some(action))]);
    roll_out(client, "edit", spec, args.manner, style).await
}

fn targets(query: &str) -> (&'static str, Option<Json>) {
    ("targets", Some(object([("query", Some(word(query)))])))
}

async fn roll_out(
    client: &Client,
    kind: &str,
    spec: Json,
    manner: Manner,
    style: Style,
) -> Result<Printed, Failure> {
    let made_up = || {
        format!(
            "{kind}-{:x}{:03x}",
            clock::now().millis(),
            rand::random::<u16>() >> 4
        )
    };
    let name = manner.id.clone().unwrap_or_else(made_up);
    let path = ["api", "v1", "rollouts", &name];
    let body = object([("spec", Some(spec))]).to_text();
    let trial = [("dry_run", "true".to_owned())];
    let tried = client
        .send(Method::PUT, &path, &trial, Some(body.clone()), None)
        .await?;
    let count = member(&tried, "device_count").as_u64();
    let devices = match count {
        Some(1) => "1 device".to_owned(),
        Some(count) => format!("{count} devices"),
        None => "an unknown number of devices".to_owned(),
    };
    let say = |line: String| {
        print(
            style.value(&json!({ "rollout": name, "devices": count }), |_, _| {
                format!("{line}\n")
            }),
        )
    };
    if manner.dry_run {
        return Ok(say(format!("it would reach {devices}")));
    }
    // After an edit its query may match nothing, and the same id again is no mistake.
    if count == Some(0) && client.get(&path, &[]).await.is_err() {
        let (shown, why) = (String::new(), "no device matches the query".to_owned());
        return Err(Failure::Unsuccessful { shown, why });
    }
    client
        .send(Method::PUT, &path, &[], Some(body), None)
        .await?;
    if manner.wait {
        return super::status(client, &name, true, style).await;
    }
    Ok(say(format!(
        "on its way to {devices}: umbel ctl rollout status {name}"
    )))
}
