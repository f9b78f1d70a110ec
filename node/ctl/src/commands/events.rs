//! `umbel ctl event`: device events and their attachments.

use clap::{Args, Subcommand};
use serde_json::Value;

use super::{
    CommandOutput, args,
    client::{Client, Method},
    confirm::confirm,
    download::copy_to_stdout,
    effective_limit,
    failure::CommandError,
    list,
    show::{Style, cell, items, text},
    stdout_output,
    table::{Cell, columns},
};

/// Arguments of `umbel ctl event`.
#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct EventArgs {
    #[command(subcommand)]
    command: Option<EventCommand>,
    #[command(flatten)]
    filter: EventFilter,
}

#[derive(Clone, Debug, Args)]
struct EventFilter {
    /// Filter by device.
    #[arg(long)]
    device: Option<String>,
    /// Filter by person.
    #[arg(long, value_name = "ID")]
    person: Option<String>,
    /// Filter by event kind.
    #[arg(long)]
    kind: Option<String>,
    /// Filter by event ID.
    #[arg(long)]
    id: Option<String>,
    /// Filter by device query, such as site:hq.
    #[arg(long, short)]
    query: Option<String>,
    /// Start time: an age such as 2h or 7d, today, or a timestamp such as 2026-11-20T17:14:33Z.
    #[arg(long, alias = "since", value_name = "TIME", allow_hyphen_values = true)]
    from: Option<String>,
    /// End time (exclusive).
    #[arg(long, alias = "until", value_name = "TIME", allow_hyphen_values = true)]
    to: Option<String>,
    /// Maximum number of events to list.
    #[arg(long, default_value_t = 100, value_parser = args::limit)]
    limit: usize,
    /// List all results.
    #[arg(long)]
    all: bool,
}

#[derive(Clone, Debug, Subcommand)]
enum EventCommand {
    /// List events, newest first.
    List(EventFilter),
    /// Show one event with its data, as JSON.
    Get {
        /// Device ID.
        device: String,
        /// Event ID.
        event: String,
    },
    /// Write an attachment, such as a picture or recording, to standard output.
    Download {
        /// Device ID.
        device: String,
        /// Event ID.
        event: String,
        /// Attachment name.
        #[arg(default_value = "image")]
        name: String,
    },
    /// Delete an event and its attachments.
    Delete {
        /// Device ID.
        device: String,
        /// Event ID.
        event: String,
    },
    /// Delete all events of a device, with their attachments. This cannot be undone.
    DeleteAll {
        /// Device ID.
        device: String,
        /// Only count what would be deleted.
        #[arg(long)]
        dry_run: bool,
    },
    /// Delete a person's events, pictures and enrollments. This cannot be undone.
    DeletePerson {
        /// Person ID.
        person: String,
        /// Keep the person on the enrollment lists.
        #[arg(long)]
        keep_enrollments: bool,
        /// Only count what would be deleted.
        #[arg(long)]
        dry_run: bool,
    },
}

async fn list_events(
    client: &Client,
    args: EventFilter,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let filters = [
        ("device", args.device),
        ("person", args.person),
        ("kind", args.kind),
        ("id", args.id),
        ("q", args.query),
        ("from", args.from),
        ("to", args.to),
    ];
    let query = filters
        .into_iter()
        .filter_map(|(name, text)| Some((name, text?)));

    let path = ["api", "v1", "device-events"];
    let limit = effective_limit(args.limit, args.all);
    let page = list(client, &path, query.collect(), limit).await?;
    Ok(page.print(style, table))
}

pub(super) async fn run(
    client: &Client,
    args: EventArgs,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let (response, is_dry_run) = match args.command.unwrap_or(EventCommand::List(args.filter)) {
        EventCommand::List(filter) => return list_events(client, filter, style).await,
        EventCommand::Get { device, event } => {
            let path = ["api", "v1", "devices", &device, "events", &event];
            return Ok(stdout_output(format!(
                "{:#}\n",
                client.get(&path, &[]).await?
            )));
        },
        EventCommand::Download {
            device,
            event,
            name,
        } => {
            let path = [
                "api",
                "v1",
                "devices",
                &device,
                "events",
                &event,
                "attachments",
                &name,
            ];
            return download(client, &path)
                .await
                .map(|()| CommandOutput::default());
        },
        EventCommand::Delete { device, event } => {
            let path = ["api", "v1", "devices", &device, "events", &event];
            (
                client.send(Method::DELETE, &path, &[], None, None).await?,
                false,
            )
        },
        EventCommand::DeleteAll { device, dry_run } => {
            let path = ["api", "v1", "devices", &device, "events"];
            (delete_many(client, &path, dry_run, style).await?, dry_run)
        },
        EventCommand::DeletePerson {
            person,
            keep_enrollments,
            dry_run,
        } => {
            let mut path = vec!["api", "v1", "persons", &person];
            path.extend(keep_enrollments.then_some("events"));
            (delete_many(client, &path, dry_run, style).await?, dry_run)
        },
    };

    Ok(deletion_summary(&response, is_dry_run, style))
}

/// On a terminal, asks for confirmation with the counts of a dry run.
async fn delete_many(
    client: &Client,
    path: &[&str],
    is_dry_run: bool,
    style: Style,
) -> Result<Value, CommandError> {
    if style.needs_confirmation && !is_dry_run {
        let query = [("dry_run", "true".to_owned())];
        let preview = client
            .send(Method::DELETE, path, &query, None, None)
            .await?;
        let summary = deletion_summary(&preview, true, Style::default());
        confirm(style, summary.stdout.trim_end())?;
    }

    let query = [("dry_run", is_dry_run.to_string())];
    client.send(Method::DELETE, path, &query, None, None).await
}

fn deletion_summary(response: &Value, is_dry_run: bool, style: Style) -> CommandOutput {
    if style.is_structured() {
        return stdout_output(format!("{response:#}\n"));
    }

    let count = |name| {
        response
            .get(name)
            .and_then(Value::as_u64)
            .unwrap_or_default()
    };
    let [events, attachments, enrollments] = ["events", "attachments", "enrollments"].map(count);
    let verb = if is_dry_run {
        "would be deleted"
    } else {
        "deleted"
    };

    let node_notes = items(response, "pending_nodes").map(|node| {
        format!("node {node} could not delete its files now; it will as soon as it can\n")
    });
    let site_notes = items(response, "pending_sites").map(|site| {
        format!("site {site} has not confirmed the deletion yet; check again with --dry-run\n")
    });
    let cloud_note = response.get("pending_cloud").map(|_| {
        "the cloud has not confirmed the deletion yet; check again with --dry-run\n".to_owned()
    });

    CommandOutput {
        stderr: node_notes
            .chain(site_notes)
            .chain(cloud_note)
            .collect::<Vec<_>>()
            .concat(),
        ..stdout_output(format!(
            "{verb}: events {events}, attachments {attachments}, enrolments {enrollments}\n"
        ))
    }
}

async fn download(client: &Client, path: &[&str]) -> Result<(), CommandError> {
    let body = client.download(path, &[]).await?.into_body();
    copy_to_stdout(body, "file", false).await
}

fn table(body: &Value, style: Style) -> String {
    /// Maximum number of attachment names shown. A recording has one per segment.
    const NAMES_MAX: usize = 3;
    let headers = [
        "AT",
        "DEVICE",
        "KIND",
        "PERSON",
        "CONFIDENCE",
        "ID",
        "ATTACHMENTS",
    ];

    let rows = items(body, "items").map(|event| {
        let fields = ["at", "device", "kind", "person", "confidence", "id"];
        let names: Vec<_> = items(event, "attachments")
            .map(|attachment| text(&attachment["name"]))
            .collect();
        let attachments = match names.len() {
            0 => "-".to_owned(),
            1..=NAMES_MAX => names.join(", "),
            count => format!("{count} files"),
        };
        let cells = fields.into_iter().map(|name| cell(event, name));
        cells.chain([Cell::new(&attachments)]).collect()
    });

    columns(&headers, rows.collect(), style.is_colored)
}
