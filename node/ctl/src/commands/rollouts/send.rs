//! `umbel ctl command` and edits by query.

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use umbel_core::{json::Json, rollouts::execution::Status};

use super::{
    poll_until,
    show::{self, get_field},
};
use crate::{
    clock,
    commands::{
        CommandOutput,
        args::JsonSource,
        client::{Client, Method},
        confirm::{self, confirm},
        failure::CommandError,
        pagination::Page,
        show::{Style, text},
        stdout_output,
    },
};

/// Arguments of `umbel ctl command`. Without a verb, it sends a command.
#[derive(Clone, Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    disable_help_subcommand = true,
    arg_required_else_help = true,
    override_usage = "umbel ctl command <COMMAND>\n       umbel ctl command [OPTIONS] <DEVICE> <NAME>   (short for `command send`)"
)]
pub struct CommandArgs {
    #[command(subcommand)]
    verb: Option<CommandVerb>,
    #[command(flatten)]
    send: SendArgs,
}

impl CommandArgs {
    pub(in crate::commands) fn verb(self) -> CommandVerb {
        self.verb.unwrap_or(CommandVerb::Send(self.send))
    }
}

/// Subcommands of `umbel ctl command`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum CommandVerb {
    /// Send a command to one device, or to all that match a query. An offline device gets it when it reconnects.
    #[command(
        override_usage = "umbel ctl command send [OPTIONS] <DEVICE> <NAME> [PARAMETER=VALUE]...\n       umbel ctl command send [OPTIONS] --query <QUERY> <NAME> [PARAMETER=VALUE]..."
    )]
    Send(SendArgs),
    /// List the commands sent to a device.
    List {
        /// Device ID.
        device: String,
        #[command(flatten)]
        page: Page,
    },
    /// Cancel a command.
    Cancel {
        /// Device ID.
        device: String,
        /// Command ID.
        id: String,
    },
}

/// Arguments of `umbel ctl command send`.
#[derive(Clone, Debug, Args)]
pub(crate) struct SendArgs {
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
    payload: Option<JsonSource>,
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
    options: RunOptions,
}

/// Options of a command or a bulk edit.
#[derive(Clone, Debug, Args)]
pub struct RunOptions {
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

/// Builds an object from the fields that are set. Uses `Json` rather than `Value`, so that numbers
/// in user input keep every digit.
fn object<const N: usize>(fields: [(&str, Option<Json>); N]) -> Json {
    let fields = fields
        .into_iter()
        .filter_map(|(name, value)| Some((name.into(), value?)));
    Json::Object(fields.collect())
}

fn json_string(text: &str) -> Json {
    Json::Text(text.into())
}

pub(in crate::commands) async fn command(
    client: &Client,
    command: CommandVerb,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    match command {
        CommandVerb::Send(args) => send(client, args, style).await,
        CommandVerb::List { device, page } => {
            let path = ["api", "v1", "devices", &device, "commands"];
            Ok(page
                .list(client, &path, Vec::new())
                .await?
                .print(style, show::commands))
        },
        CommandVerb::Cancel { device, id } => {
            let path = ["api", "v1", "devices", &device, "commands", &id, "cancel"];
            let canceled = client
                .send(Method::POST, &path, &[], Some("{}".to_owned()), None)
                .await?;
            Ok(stdout_output(style.render(&canceled, show::command)))
        },
    }
}

async fn send(
    client: &Client,
    args: SendArgs,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let positional_count = if args.query.is_some() { 1 } else { 2 };
    let (positional, parameters) = args.words.split_at(positional_count.min(args.words.len()));
    let base_payload = args.payload.map(|text| text.read("payload")).transpose()?;

    let payload = ("payload", with_parameters(base_payload, parameters)?);
    let name = ("name", positional.last().map(|name| json_string(name)));
    let serial = ("serial", args.serial.then_some(Json::Bool(true)));
    let expires = ("expires", Some(json_string(&args.expires)));
    let timeout = ("timeout", Some(json_string(&args.timeout)));

    match (positional, &args.query) {
        ([_], Some(query)) => {
            let action = object([("command", Some(object([name, payload, serial])))]);
            let spec = object([targets(query), ("action", Some(action)), expires, timeout]);
            roll_out(client, "command", spec, args.options, style).await
        },
        ([device, _], None) => {
            let id = ("id", args.options.id.as_deref().map(json_string));
            let body = object([name, payload, serial, expires, timeout, id]);
            send_to_device(client, device, &body, args.options.wait, style).await
        },
        _ => Err(usage()),
    }
}

fn usage() -> CommandError {
    let usage = "name a device or a query, and the command: `command send door-7 reboot`, `command send -q site:hq reboot`, \
                 `command send door-7 open seconds=3`";
    CommandError::Usage(usage.to_owned())
}

/// Adds each `NAME=VALUE` parameter to the payload as a field.
fn with_parameters(
    payload: Option<Json>,
    parameters: &[String],
) -> Result<Option<Json>, CommandError> {
    if parameters.is_empty() {
        return Ok(payload);
    }

    let mut fields = payload
        .as_ref()
        .and_then(Json::as_object)
        .cloned()
        .unwrap_or_default();
    for parameter in parameters {
        let (name, value) = parameter.split_once('=').ok_or_else(usage)?;
        fields.insert(name, json_string(value));
    }
    Ok(Some(Json::Object(fields)))
}

async fn send_to_device(
    client: &Client,
    device: &str,
    body: &Json,
    wait: bool,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let path = ["api", "v1", "devices", device, "commands"];
    let mut command = client
        .send(Method::POST, &path, &[], Some(body.to_text()), None)
        .await?;

    let status_of = |command: &Value| text(get_field(command, "status"));
    if wait {
        let id = text(get_field(&command, "id"));
        let is_finished =
            |command: &Value| !Status::parse(&status_of(command)).is_some_and(Status::is_open);
        let format_line = |command: &Value| format!("command {id}: {}", status_of(command));
        command = poll_until(
            client,
            &[&path[..], &[&id]].concat(),
            is_finished,
            format_line,
        )
        .await?;
    }

    let output = style.render(&command, show::command);
    if wait && status_of(&command) != Status::Succeeded.as_str() {
        let reason = format!("the command did not succeed: {}", status_of(&command));
        return Err(CommandError::Unsuccessful { output, reason });
    }
    Ok(stdout_output(output))
}

pub(in crate::commands) async fn edit(
    client: &Client,
    query: &str,
    patch: Json,
    options: RunOptions,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let action = object([("edit", Some(patch))]);
    let spec = object([targets(query), ("action", Some(action))]);
    roll_out(client, "edit", spec, options, style).await
}

fn targets(query: &str) -> (&'static str, Option<Json>) {
    (
        "targets",
        Some(object([("query", Some(json_string(query)))])),
    )
}

async fn roll_out(
    client: &Client,
    kind: &str,
    spec: Json,
    options: RunOptions,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let generate_name = || {
        format!(
            "{kind}-{:x}{:03x}",
            clock::now().millis(),
            rand::random::<u16>() >> 4
        )
    };
    let name = options.id.clone().unwrap_or_else(generate_name);
    let path = ["api", "v1", "rollouts", &name];
    let body = object([("spec", Some(spec))]).to_text();

    let dry_run_query = [("dry_run", "true".to_owned())];
    let preview = client
        .send(Method::PUT, &path, &dry_run_query, Some(body.clone()), None)
        .await?;
    let device_count = get_field(&preview, "device_count").as_u64();
    let devices_text = confirm::devices(device_count);

    let render = |line: String| {
        stdout_output(style.render(
            &json!({ "rollout": name, "devices": device_count }),
            |_, _| format!("{line}\n"),
        ))
    };
    if options.dry_run {
        return Ok(render(format!("it would reach {devices_text}")));
    }
    // After an edit, its query may match nothing. Repeating the command with the same ID is not an
    // error.
    if device_count == Some(0) && client.get(&path, &[]).await.is_err() {
        let output = String::new();
        let reason = "no device matches the query".to_owned();
        return Err(CommandError::Unsuccessful { output, reason });
    }

    confirm(style, &format!("This {kind} affects {devices_text}."))?;
    client
        .send(Method::PUT, &path, &[], Some(body), None)
        .await?;
    if options.wait {
        return super::status(client, &name, true, style).await;
    }
    Ok(render(format!(
        "on its way to {devices_text}: umbel ctl rollout status {name}"
    )))
}
