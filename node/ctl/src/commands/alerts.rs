//! `umbel ctl alert` and `umbel ctl channel`.

use std::fmt::Write as _;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use umbel_core::catalog::Kind;

use super::{
    CommandOutput, catalog,
    client::{Client, Method},
    failure::CommandError,
    pagination::Page,
    show::{Style, cell, field_table, items, text},
    stderr_output, stdout_output,
    table::{Cell, Color, columns, pairs},
};

const STATES: [&str; 7] = [
    "open",
    "all",
    "pending",
    "firing",
    "acknowledged",
    "silenced",
    "resolved",
];

/// Arguments of `umbel ctl alert`. Without a verb, it lists alerts.
#[derive(Clone, Debug, Args)]
pub struct AlertArgs {
    #[command(subcommand)]
    command: Option<AlertCommand>,
    #[command(flatten)]
    filter: AlertFilter,
}

#[derive(Clone, Debug, Args)]
struct AlertFilter {
    /// Filter by state.
    #[arg(long, default_value = "open", value_parser = STATES)]
    state: String,
    /// Filter by alert rule.
    #[arg(long)]
    rule: Option<String>,
    #[command(flatten)]
    page: Page,
}

impl AlertFilter {
    fn is_set(&self) -> bool {
        self.state != "open" || self.rule.is_some() || self.page != Page::default()
    }
}

#[derive(Clone, Debug, Subcommand)]
enum AlertCommand {
    /// List alerts.
    List(AlertFilter),
    /// Show an alert with its cause and timeline.
    #[command(alias = "show")]
    Get {
        /// Alert ID.
        id: u64,
    },
    /// Acknowledge an alert. This stops its reminders.
    #[command(alias = "acknowledge")]
    Ack {
        /// Alert ID.
        id: u64,
        /// Comment for the alert's timeline.
        #[arg(long)]
        comment: Option<String>,
    },
    /// Silence the alert's rule and group for a time, even if the alert resolves and fires again.
    Silence {
        /// Alert ID.
        id: u64,
        /// Duration of the silence, such as 30m, 2h or 7d.
        #[arg(long = "for", value_name = "TIME", default_value = "2h")]
        duration: String,
        /// Reason for the silence.
        #[arg(long)]
        comment: Option<String>,
    },
    /// End the silence of the alert's rule and group.
    Unsilence {
        /// Alert ID.
        id: u64,
    },
}

/// Subcommands of `umbel ctl channel`.
#[derive(Clone, Debug, Subcommand)]
pub enum ChannelCommand {
    #[command(flatten)]
    Resource(catalog::Verb),
    /// Send a test notification. Exits with code 3 if the delivery fails.
    Test {
        /// Channel name.
        name: String,
    },
    /// List notifications and their delivery status, newest first.
    Deliveries {
        /// Filter by channel.
        name: Option<String>,
        /// Filter by alert.
        #[arg(long, value_name = "ID")]
        alert: Option<u64>,
        #[command(flatten)]
        page: Page,
    },
}

pub(super) async fn channel(
    client: &Client,
    command: ChannelCommand,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    match command {
        ChannelCommand::Resource(verb) => catalog::run(client, Kind::Channel, verb, style).await,
        ChannelCommand::Test { name } => test_channel(client, &name, style).await,
        ChannelCommand::Deliveries { name, alert, page } => {
            let query = [("channel", name), ("alert", alert.map(|id| id.to_string()))];
            let query = query
                .into_iter()
                .filter_map(|(name, text)| Some((name, text?)));
            let path = ["api", "v1", "deliveries"];
            let page = page.list(client, &path, query.collect()).await?;
            Ok(page.print(style, show_deliveries))
        },
    }
}

async fn list_alerts(
    client: &Client,
    args: AlertFilter,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let path = ["api", "v1", "alerts"];
    let mut query = vec![("state", args.state)];
    query.extend(args.rule.map(|rule| ("rule", rule)));
    let page = args.page.list(client, &path, query).await?;
    let mut output = page.print(style, show_alerts);

    let first_page = client.get(&path, &[("limit", "1".to_owned())]).await?;
    for problem in items(&first_page, "problems") {
        let rule = text(&problem["rule"]);
        let detail = text(&problem["detail"]);
        writeln!(
            output.stderr,
            "the rule {rule} has incomplete data: {detail}"
        )
        .expect("writing to a String cannot fail");
    }
    Ok(output)
}

pub(super) async fn run(
    client: &Client,
    args: AlertArgs,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    if matches!(args.command, Some(AlertCommand::List(_))) && args.filter.is_set() {
        return Err(CommandError::Usage(
            "write the options after the verb, such as `alert list --state all`".to_owned(),
        ));
    }

    let (id, action) = match args.command.unwrap_or(AlertCommand::List(args.filter)) {
        AlertCommand::List(filter) => return list_alerts(client, filter, style).await,
        AlertCommand::Get { id } => (id, None),
        AlertCommand::Unsilence { id } => {
            let path = ["api", "v1", "alerts", &id.to_string(), "silence"];
            client.send(Method::DELETE, &path, &[], None, None).await?;
            return Ok(stderr_output(format!(
                "the silence of alert {id} has ended\n"
            )));
        },
        AlertCommand::Ack { id, comment } => {
            (id, Some(("acknowledge", json!({ "comment": comment }))))
        },
        AlertCommand::Silence {
            id,
            duration,
            comment,
        } => (
            id,
            Some((
                "silence",
                json!({ "duration": duration, "comment": comment }),
            )),
        ),
    };

    let id = id.to_string();
    let alert = match action {
        None => client.get(&["api", "v1", "alerts", &id], &[]).await?,
        Some((verb, body)) => {
            let path = ["api", "v1", "alerts", &id, verb];
            client
                .send(Method::POST, &path, &[], Some(body.to_string()), None)
                .await?
        },
    };
    Ok(stdout_output(style.render(&alert, show_alert)))
}

async fn test_channel(
    client: &Client,
    name: &str,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let path = ["api", "v1", "channels", name, "test"];
    let delivery = client.send(Method::POST, &path, &[], None, None).await?;
    let field = |name: &str| delivery.get(name).map_or_default(text);

    if field("status") == "delivered" {
        return Ok(stdout_output(
            style.render(&delivery, |_, _| format!("delivered through {name}\n")),
        ));
    }
    Err(CommandError::Unsuccessful {
        output: style.render(&delivery, |_, _| String::new()),
        reason: format!("not delivered through {name}: {}", field("error")),
    })
}

fn state(item: &Value) -> Cell {
    cell(item, "state").colored(match item["state"].as_str() {
        Some("firing") => Color::Bad,
        Some("pending" | "acknowledged") => Color::Warning,
        Some("resolved") => Color::Good,
        Some(_) | None => Color::Faint,
    })
}

fn field(alert: &Value, name: &str) -> Cell {
    match (name, alert[name].as_str()) {
        ("cause", Some("ours")) => Cell::new("cluster"),
        ("cause", Some("theirs")) => Cell::new("devices"),
        _ => cell(alert, name),
    }
}

fn show_alerts(body: &Value, style: Style) -> String {
    let headers = [
        "ID", "STATE", "SEVERITY", "RULE", "SINCE", "CAUSE", "SUMMARY",
    ];
    let rows = items(body, "items").map(|alert| {
        let rest = ["severity", "rule", "since", "cause", "summary"].map(|name| field(alert, name));
        [cell(alert, "id"), state(alert)]
            .into_iter()
            .chain(rest)
            .collect()
    });
    columns(&headers, rows.collect(), style.is_colored)
}

fn show_alert(alert: &Value, style: Style) -> String {
    let mut rows = vec![("id", cell(alert, "id")), ("state", state(alert))];
    let labeled_fields = [
        ("summary", "summary"),
        ("rule", "rule"),
        ("severity", "severity"),
        ("description", "description"),
        ("cause", "cause"),
        ("because", "cause_detail"),
        ("query", "query"),
        ("silence", "silenced_by"),
    ];
    let present = labeled_fields
        .into_iter()
        .filter(|(_, key)| alert.get(key).is_some());
    rows.extend(present.map(|(label, key)| (label, field(alert, key))));
    let examples: Vec<_> = items(alert, "examples").map(text).collect();
    rows.extend((!examples.is_empty()).then(|| ("examples", Cell::new(&examples.join(", ")))));

    let steps = items(alert, "timeline").map(|step| {
        vec![
            cell(step, "at"),
            state(step),
            cell(step, "by"),
            cell(step, "detail"),
        ]
    });
    let timeline = columns(
        &["AT", "STATE", "BY", "DETAIL"],
        steps.collect(),
        style.is_colored,
    );
    format!("{}\n{timeline}", pairs(rows, style.is_colored))
}

fn show_deliveries(body: &Value, style: Style) -> String {
    let fields = [
        ("ID", "id"),
        ("AT", "created_at"),
        ("CHANNEL", "channel"),
        ("STATUS", "status"),
        ("ATTEMPTS", "attempts"),
        ("TITLE", "title"),
        ("LAST ERROR", "error"),
    ];
    field_table(body, &fields, style)
}
