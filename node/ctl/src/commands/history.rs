//! Commands for metric history, timelines and presence. Times are sent as typed, so that the server
//! parses them with its own clock.

use std::collections::BTreeSet;

use clap::{Args, Subcommand, ValueEnum};
use serde_json::Value;

use super::{
    CommandOutput, PAGE_SIZE, args,
    client::Client,
    download::copy_to_stdout,
    effective_limit,
    failure::CommandError,
    show::{self, Style, cell, items},
    table::{Cell, columns},
};

type Query = Vec<(&'static str, String)>;

/// Metric history, timelines and presence history.
#[derive(Clone, Debug, Subcommand)]
pub enum HistoryCommand {
    /// Show or export the history of a metric. Select a device, a site or a query. Without a metric, list the available metrics.
    History(HistoryArgs),
    /// Show the timeline of a device, newest first.
    Timeline {
        /// Device ID.
        device: String,
        /// Filter by kind: presence, configuration, execution, error, registry or event.
        #[arg(long)]
        kind: Vec<String>,
        /// Time range.
        #[command(flatten)]
        during: TimeRangeArgs,
        /// Pagination options.
        #[command(flatten)]
        most: LimitArgs,
    },
    /// Show which devices were online at a given time. Also shows why the others were offline.
    Presence {
        /// Device ID, to select a single device.
        #[arg(conflicts_with_all = ["site", "query", "was"])]
        device: Option<String>,
        /// Point in time, such as -3h, 2026-11-20 03:00 or 2026-11-20T03:00:00+01:00.
        #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
        at: Option<String>,
        /// List only devices that were in this state at that time.
        #[arg(long, value_name = "STATE")]
        was: Option<String>,
        /// Device filter.
        #[command(flatten)]
        fleet: FleetFilter,
        /// Pagination options.
        #[command(flatten)]
        most: LimitArgs,
    },
    /// Show the number of offline devices over time.
    Outages {
        /// Interval between data points, such as 5m, 1h or 1d.
        #[arg(long, default_value = "1h")]
        step: String,
        /// Device filter.
        #[command(flatten)]
        fleet: FleetFilter,
        /// Time range.
        #[command(flatten)]
        during: TimeRangeArgs,
    },
    /// List a device's heartbeats with their metrics.
    Heartbeats {
        /// Device ID.
        device: String,
        /// Print one line per day, with averages.
        #[arg(long)]
        daily: bool,
        /// Time range.
        #[command(flatten)]
        during: TimeRangeArgs,
    },
}

/// Arguments of `umbel ctl history`.
#[derive(Clone, Debug, Args)]
pub struct HistoryArgs {
    /// Device ID, to select a single device.
    #[arg(conflicts_with_all = ["site", "query"])]
    device: Option<String>,
    /// Metric of the device.
    #[arg(value_name = "METRIC")]
    name: Option<String>,
    /// Metric of the site or query. Can be repeated with `--export`.
    #[arg(long, short)]
    metric: Vec<String>,
    /// Aggregation interval, such as 5m, 1h, 1d or `auto`. Without it, the history of a single device shows every sample.
    #[arg(long)]
    step: Option<String>,
    /// Export to standard output in this format, with no size limit.
    #[arg(long, value_name = "FORMAT", ignore_case = true)]
    export: Option<Format>,
    /// Include deleted devices in the chart or export of a query. This scans the whole time range.
    #[arg(long, conflicts_with = "device")]
    include_deleted: bool,
    #[command(flatten)]
    fleet: FleetFilter,
    #[command(flatten)]
    during: TimeRangeArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Format {
    Csv,
    Ndjson,
}

/// Device filter.
#[derive(Clone, Debug, Args)]
pub struct FleetFilter {
    /// Select the devices of this site.
    #[arg(long)]
    site: Option<String>,
    /// Select devices by query, such as 'type:camera AND region:eu'.
    #[arg(long, short)]
    query: Option<String>,
}

/// Time range.
#[derive(Clone, Debug, Args)]
pub struct TimeRangeArgs {
    /// Start time, such as -24h, 2026-11-20, 2026-11-20 03:00 (UTC) or 2026-11-20T03:00:00+01:00.
    #[arg(long, alias = "since", value_name = "TIME", allow_hyphen_values = true)]
    from: Option<String>,
    /// End time (exclusive).
    #[arg(long, alias = "until", value_name = "TIME", allow_hyphen_values = true)]
    to: Option<String>,
    /// Time zone for times without an offset and for steps of days or weeks, such as Europe/Berlin [default: UTC].
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,
}

/// Pagination options.
#[derive(Clone, Copy, Debug, Args)]
pub struct LimitArgs {
    /// Maximum number of entries to list.
    #[arg(long, default_value_t = 100, value_parser = args::limit)]
    limit: usize,
    /// List all results.
    #[arg(long)]
    all: bool,
}

impl FleetFilter {
    fn query(self) -> Query {
        query_params([("site", self.site), ("q", self.query)])
    }
}

impl TimeRangeArgs {
    fn query(self) -> Query {
        query_params([
            ("from", self.from),
            ("to", self.to),
            ("time_zone", self.time_zone),
        ])
    }
}

fn query_params<const N: usize>(params: [(&'static str, Option<String>); N]) -> Query {
    let params = params.into_iter();
    params
        .filter_map(|(name, text)| Some((name, text?)))
        .collect()
}

/// A history request and the formatter of its response.
struct Listing {
    device: Option<String>,
    /// Path segments after `devices/{id}` or `history`.
    route: &'static [&'static str],
    query: Query,
    limit: Option<LimitArgs>,
    show: fn(&Value, Style) -> String,
}

pub(super) async fn run(
    client: &Client,
    command: HistoryCommand,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let listing = match command {
        HistoryCommand::History(args) => match args.export {
            Some(format) => return export(client, args, format).await,
            None => samples_listing(args)?,
        },
        HistoryCommand::Timeline {
            device,
            kind,
            during: range,
            most: limit,
        } => {
            let kinds = kind.into_iter().map(|kind| ("kind", kind));
            Listing {
                device: Some(device),
                route: &["timeline"],
                query: kinds.chain(range.query()).collect(),
                limit: Some(limit),
                show: show_timeline,
            }
        },
        HistoryCommand::Presence {
            device,
            at,
            was: past_state,
            fleet,
            most: limit,
        } => Listing {
            limit: device.is_none().then_some(limit),
            device,
            route: &["presence"],
            query: [
                query_params([("at", at), ("was", past_state)]),
                fleet.query(),
            ]
            .concat(),
            show: show_presence,
        },
        HistoryCommand::Outages {
            step,
            fleet,
            during: range,
        } => Listing {
            device: None,
            route: &["outages"],
            query: [vec![("step", step)], fleet.query(), range.query()].concat(),
            limit: None,
            show: show_outages,
        },
        HistoryCommand::Heartbeats {
            device,
            daily,
            during: range,
        } => Listing {
            device: Some(device),
            route: if daily {
                &["heartbeats", "daily"]
            } else {
                &["heartbeats"]
            },
            query: range.query(),
            limit: None,
            show: if daily {
                show_daily_heartbeats
            } else {
                show_heartbeats
            },
        },
    };

    listing.print(client, style).await
}

fn samples_listing(args: HistoryArgs) -> Result<Listing, CommandError> {
    let mut metrics: Vec<_> = args.name.into_iter().chain(args.metric).collect();
    let metric = metrics.pop();
    if !metrics.is_empty() {
        let detail = "one metric is shown at a time; --export csv takes several";
        return Err(CommandError::Usage(detail.to_owned()));
    }

    let has_metric = metric.is_some();
    let params = query_params([
        ("metric", metric),
        (
            "include_deleted",
            (args.include_deleted && has_metric).then(|| "true".to_owned()),
        ),
        ("step", args.step.filter(|_| has_metric)),
    ]);

    Ok(Listing {
        route: match (args.device.is_some(), has_metric) {
            (true, true) => &["history"],
            (true, false) => &["history", "metrics"],
            (false, true) => &[],
            (false, false) => &["metrics"],
        },
        device: args.device,
        query: [params, args.fleet.query(), args.during.query()].concat(),
        limit: None,
        show: if has_metric { points } else { names },
    })
}

impl Listing {
    /// Fetches the pages, merges them and formats the result.
    async fn print(self, client: &Client, style: Style) -> Result<CommandOutput, CommandError> {
        let prefix = match &self.device {
            Some(device) => vec!["api", "v1", "devices", device],
            None => vec!["api", "v1", "history"],
        };
        let path = [prefix.as_slice(), self.route].concat();
        let limit = self.limit.map(|args| effective_limit(args.limit, args.all));

        let mut merged = Value::Null;
        let mut count = 0;
        let has_more = loop {
            let mut query = self.query.clone();
            query.extend(limit.map(|limit| ("limit", PAGE_SIZE.min(limit - count).to_string())));
            let cursor = merged.get("next").and_then(Value::as_str);
            query.extend(cursor.map(|cursor| ("cursor", cursor.to_owned())));

            merged = merge_pages(merged, client.get(&path, &query).await?);
            count = items(&merged, "items").count();
            let has_more = merged.get("next").is_some_and(Value::is_string);
            if !has_more || limit.is_some_and(|limit| count >= limit) {
                break has_more;
            }
        };

        let mut stderr = incomplete_nodes_note(&merged);
        if merged.get("devices").and_then(Value::as_u64) == Some(0) {
            stderr.push_str("there are no such devices\n");
        }
        if merged.get("state").is_some_and(Value::is_null) {
            stderr.push_str("it did not exist then, or its history does not go back that far\n");
        }
        if merged.get("truncated").is_some() {
            stderr.push_str("incomplete result: a device has too many different metrics\n");
        }
        if has_more {
            stderr.push_str("there are more: use --limit or --all\n");
        }

        let stdout = style.render(&merged, self.show);
        Ok(CommandOutput { stdout, stderr })
    }
}

/// Prepends the lists of the earlier pages to those of `page`.
fn merge_pages(mut previous: Value, mut page: Value) -> Value {
    for name in [
        "items",
        "points",
        "missing_nodes",
        "damaged_nodes",
        "lost_nodes",
    ] {
        if let (Some(Value::Array(earlier_items)), Some(Value::Array(page_items))) =
            (previous.get_mut(name), page.get_mut(name))
        {
            page_items.retain(|entry| !entry.is_number() || !earlier_items.contains(entry));
            earlier_items.append(page_items);
            *page_items = std::mem::take(earlier_items);
        }
    }

    // A later page omits the field if its time range is complete.
    if let (Some(lost_nodes), Some(page)) = (previous.get_mut("lost_nodes"), page.as_object_mut()) {
        page.entry("lost_nodes")
            .or_insert_with(|| lost_nodes.take());
    }
    page
}

pub(super) fn incomplete_nodes_note(body: &Value) -> String {
    let kinds = [
        ("missing_nodes", "did not answer"),
        ("damaged_nodes", "have damaged files, which their logs name"),
        (
            "lost_nodes",
            "were removed or replaced by a restore, and their history is lost unless it was archived or backed up",
        ),
    ];

    let notes = kinds.into_iter().filter_map(|(name, reason)| {
        let nodes: BTreeSet<_> = items(body, name).filter_map(Value::as_u64).collect();
        let nodes: Vec<_> = nodes.iter().map(u64::to_string).collect();
        let nodes = Some(nodes.join(", ")).filter(|nodes| !nodes.is_empty())?;
        Some(format!(
            "incomplete result: these nodes {reason}: {nodes}\n"
        ))
    });
    notes.collect()
}

async fn export(
    client: &Client,
    args: HistoryArgs,
    format: Format,
) -> Result<CommandOutput, CommandError> {
    let format = match format {
        Format::Csv => "csv",
        Format::Ndjson => "ndjson",
    };

    let mut query = query_params([("device", args.device), ("step", args.step)]);
    query.extend(
        args.include_deleted
            .then(|| ("include_deleted", "true".to_owned())),
    );
    query.push(("format", format.to_owned()));
    let metrics = args.name.into_iter().chain(args.metric);
    query.extend(metrics.map(|metric| ("metric", metric)));
    query.extend([args.fleet.query(), args.during.query()].concat());

    let path = ["api", "v1", "history", "export"];
    let (head, body) = client.download(&path, &query).await?.into_parts();
    copy_to_stdout(body, "export", format == "ndjson").await?;

    match head.headers.get("umbel-incomplete-nodes") {
        Some(nodes) => Err(incomplete_export(&format_args!(
            "these nodes did not answer, have damaged files, or were removed or replaced by a restore: {}. \
             A query without --export names the cause",
            nodes.to_str().unwrap_or_default()
        ))),
        None => Ok(CommandOutput::default()),
    }
}

fn incomplete_export(reason: &dyn std::fmt::Display) -> CommandError {
    CommandError::Incomplete(format!("the export is not complete: {reason}"))
}

/// Formats a table with the field names as headers. Time series use exact cells, to keep their
/// milliseconds.
fn table<'a>(
    rows: impl Iterator<Item = &'a Value>,
    fields: &[&str],
    cell: fn(&Value, &str) -> Cell,
    style: Style,
) -> String {
    let headers: Vec<_> = fields.iter().map(|name| name.to_uppercase()).collect();
    let headers: Vec<_> = headers.iter().map(String::as_str).collect();
    let rows = rows.map(|row| fields.iter().map(|name| cell(row, name)).collect());
    columns(&headers, rows.collect(), style.is_colored)
}

fn points(body: &Value, style: Style) -> String {
    let fields: &[&str] = if body["step_seconds"].is_null() {
        &["at", "value", "received_at"]
    } else {
        &["at", "avg", "min", "max", "count"]
    };
    table(items(body, "points"), fields, show::exact_cell, style)
}

fn names(body: &Value, style: Style) -> String {
    let fields = ["name", "avg", "min", "max", "count"];
    table(items(body, "items"), &fields, cell, style)
}

fn show_timeline(body: &Value, style: Style) -> String {
    table(
        items(body, "items"),
        &["at", "kind", "summary"],
        cell,
        style,
    )
}

fn show_presence(body: &Value, style: Style) -> String {
    let single_device = Some(body).filter(|body| body.get("id").is_some());
    let fields = ["id", "state", "reason", "since"];
    table(
        items(body, "items").chain(single_device),
        &fields,
        cell,
        style,
    )
}

fn show_outages(body: &Value, style: Style) -> String {
    let fields = ["at", "offline", "went_offline", "came_back"];
    table(items(body, "points"), &fields, show::exact_cell, style)
}

fn show_heartbeats(body: &Value, style: Style) -> String {
    let rows = items(body, "items").map(|heartbeat| {
        vec![
            cell(heartbeat, "at"),
            metrics_cell(heartbeat),
            cell(heartbeat, "status"),
            cell(heartbeat, "errors"),
        ]
    });
    columns(
        &["AT", "METRICS", "STATUS", "ERRORS"],
        rows.collect(),
        style.is_colored,
    )
}

fn show_daily_heartbeats(body: &Value, style: Style) -> String {
    let row = |day: &Value| {
        vec![
            cell(day, "date"),
            cell(day, "heartbeats"),
            metrics_cell(day),
        ]
    };
    let rows = items(body, "items").map(row).collect();
    columns(&["DATE", "HEARTBEATS", "AVERAGES"], rows, style.is_colored)
}

/// The values of a heartbeat, or the averages of a day.
fn metrics_cell(item: &Value) -> Cell {
    let metrics = item["metrics"].as_object().into_iter().flatten();
    let entries = metrics
        .map(|(name, value)| format!("{name}={}", show::text(value.get("avg").unwrap_or(value))));
    Cell::new(&entries.collect::<Vec<_>>().join(" "))
}
