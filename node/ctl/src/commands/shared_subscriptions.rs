//! `umbel ctl pool`: shared subscriptions and their queues.

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use umbel_core::text::parse_quantity;

use super::{
    CommandOutput,
    client::{Client, Method},
    confirm::confirm,
    failure::CommandError,
    missing_shards_note,
    pagination::Page,
    show::{self, Style, cell, items},
    stdout_output,
    table::{Cell, columns},
};

const PATH: [&str; 3] = ["api", "v1", "shared-subscriptions"];
const SIZE_UNITS: [(&str, u64); 3] = [("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30)];

/// Subcommands of `umbel ctl pool`.
#[derive(Clone, Debug, Subcommand)]
pub enum PoolCommand {
    /// List shared subscriptions with their members and backlogs.
    List(Page),
    /// List up to 32 members of a shared subscription, the offline ones first.
    Members(Group),
    /// Keep the queue of a shared subscription also without members, and set its options. Options that you omit are turned off.
    Configure(ConfigureArgs),
    /// List the 100 oldest dead letters. `-o json` includes their payloads.
    DeadLetters(Group),
    /// Queue all dead letters again.
    Retry(Group),
    /// Delete all queued messages.
    Purge {
        #[command(flatten)]
        group: Group,
        /// Delete the dead letters instead.
        #[arg(long)]
        dead_letters: bool,
    },
    /// Unsubscribe the offline members, and delete the queue and its options.
    Delete(Group),
}

/// The shared subscription of a command.
#[derive(Clone, Debug, Args)]
pub struct Group {
    /// The filter, such as `$share/workers/orders/#`. Put it in single quotes.
    filter: String,
}

/// Arguments of `umbel ctl pool configure`.
#[derive(Clone, Debug, Args)]
pub struct ConfigureArgs {
    #[command(flatten)]
    group: Group,
    /// Size limit of the queue, such as `2GiB`. Default: 256 MiB.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    max_size: Option<u64>,
    /// Fail a publish while the queue is full, instead of dropping the message.
    #[arg(long)]
    reject_when_full: bool,
    /// Disconnect a member that does not acknowledge its oldest message in this time, such as `30s`.
    #[arg(long, value_name = "DURATION")]
    ack_timeout: Option<String>,
    /// Make a message a dead letter after this many failed deliveries.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    max_deliveries: Option<u32>,
}

fn size(text: &str) -> Result<u64, String> {
    parse_quantity(text, &SIZE_UNITS).ok_or_else(|| "write 512MiB or 2GiB".to_owned())
}

pub(super) async fn run(
    client: &Client,
    command: PoolCommand,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let (body, outcome) = match command {
        PoolCommand::List(page) => {
            return Ok(page
                .list(client, &PATH, Vec::new())
                .await?
                .print(style, table));
        },
        PoolCommand::Members(group) => {
            let query = [("prefix", group.filter.clone()), ("limit", "1".to_owned())];
            let page = client.send(Method::GET, &PATH, &query, None, None).await?;
            let missing_shards = items(&page, "missing_shards").filter_map(Value::as_u64);
            let warning = missing_shards_note(&missing_shards.collect());
            if !warning.is_empty() {
                return Err(CommandError::Incomplete(warning.trim_end().to_owned()));
            }

            let pool = items(&page, "items").find(|pool| pool["filter"] == group.filter);
            let pool = pool.cloned().unwrap_or_else(|| json!({"members": []}));
            return Ok(stdout_output(style.render(&pool, member_table)));
        },
        PoolCommand::Configure(args) => {
            let options = json!({
                "max_bytes": args.max_size,
                "reject_when_full": args.reject_when_full,
                "ack_timeout": args.ack_timeout,
                "max_deliveries": args.max_deliveries,
            });
            let stored = args
                .group
                .send(client, Method::PUT, &["options"], Some(&options))
                .await?;
            return Ok(stdout_output(style.render(&stored, |_, _| {
                format!("{} configured\n", args.group.filter)
            })));
        },
        PoolCommand::DeadLetters(group) => {
            let body = group
                .send(client, Method::GET, &["dead-letters"], None)
                .await?;
            let fields = [
                ("AT", "at"),
                ("TOPIC", "topic"),
                ("SIZE", "size"),
                ("REASON", "reason"),
            ];
            return Ok(stdout_output(style.render(&body, |body, style| {
                show::field_table(body, &fields, style)
            })));
        },
        PoolCommand::Retry(group) => {
            let path = ["dead-letters", "retry"];
            (
                group.send(client, Method::POST, &path, None).await?,
                "queued again",
            )
        },
        PoolCommand::Purge {
            group,
            dead_letters,
        } => {
            let (path, subject) = if dead_letters {
                ("dead-letters", "dead letters")
            } else {
                ("messages", "queued messages")
            };
            confirm(
                style,
                &format!("This deletes all {subject} of {}.", group.filter),
            )?;
            (
                group.send(client, Method::DELETE, &[path], None).await?,
                "deleted",
            )
        },
        PoolCommand::Delete(group) => {
            let effect = format!(
                "This unsubscribes the members of {}, and deletes all its messages.",
                group.filter
            );
            confirm(style, &effect)?;
            (
                group.send(client, Method::DELETE, &[], None).await?,
                "deleted",
            )
        },
    };

    Ok(stdout_output(style.render(&body, |body, _| {
        let plural = if body["count"] == 1 { "" } else { "s" };
        format!("{} message{plural} {outcome}\n", body["count"])
    })))
}

impl Group {
    async fn send(
        &self,
        client: &Client,
        method: Method,
        path: &[&str],
        body: Option<&Value>,
    ) -> Result<Value, CommandError> {
        let path = [&PATH, path].concat();
        let query = [("filter", self.filter.clone())];
        let body = body.map(Value::to_string);
        client.send(method, &path, &query, body, None).await
    }
}

fn member_table(pool: &Value, style: Style) -> String {
    let fields = [
        ("CLIENT", "client_id"),
        ("CONNECTED", "connected"),
        ("UNACKNOWLEDGED", "unacknowledged"),
    ];
    let table = show::field_table(&json!({"items": pool["members"]}), &fields, style);

    let counts = ["connected_members", "offline_members"].map(|name| pool[name].as_u64());
    let member_count: u64 = counts.into_iter().flatten().sum();
    match member_count.saturating_sub(items(pool, "members").count() as u64) {
        0 => table,
        unlisted_count => format!("{table}and {unlisted_count} more\n"),
    }
}

fn table(body: &Value, style: Style) -> String {
    let headers = [
        "FILTER",
        "CONNECTED",
        "OFFLINE",
        "MESSAGES",
        "INFLIGHT",
        "OLDEST",
        "FULL",
        "REDELIVERED",
        "DROPPED",
        "REJECTED",
        "EXPIRED",
        "DEAD",
    ];

    let rows = items(body, "items").map(|group| {
        let queue = &group["queue"];
        let age = queue["oldest_age_seconds"]
            .as_f64()
            .map(|seconds| format!("{seconds:.0}s"));
        let size_and_limit = queue["bytes"].as_u64().zip(queue["max_bytes"].as_u64());
        let usage = size_and_limit.map(|(bytes, limit)| format!("{}%", bytes * 100 / limit.max(1)));
        vec![
            cell(group, "filter"),
            cell(group, "connected_members"),
            cell(group, "offline_members"),
            cell(queue, "messages"),
            cell(queue, "inflight"),
            Cell::new(&age.unwrap_or_default()),
            Cell::new(&usage.unwrap_or_default()),
            cell(queue, "redelivered"),
            cell(queue, "dropped"),
            cell(queue, "rejected"),
            cell(queue, "expired"),
            cell(queue, "dead_letters"),
        ]
    });
    columns(&headers, rows.collect(), style.is_colored)
}
