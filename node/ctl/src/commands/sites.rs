//! `umbel ctl site-link`: the links between sites that run a cluster of their own and the cloud.

use std::{path::Path, time::Duration};

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use umbel_core::{sites::Link, text::decode};

use super::{
    CommandOutput, args,
    catalog::files,
    client::{Client, Method},
    effective_limit,
    failure::CommandError,
    list,
    show::{self, Style, cell, items, text},
    stderr_output, stdout_output,
    table::{Cell, Color, columns},
};

const LINKS: [&str; 3] = ["api", "v1", "site-links"];
/// Characters of a value in the table of conflicts.
const VALUE_CHARS: usize = 40;

/// Arguments of `umbel ctl site-link`. Without a subcommand, it lists the site links.
#[derive(Clone, Debug, Args)]
pub struct SiteArgs {
    #[command(subcommand)]
    command: Option<LinkCommand>,
}

#[derive(Clone, Debug, Subcommand)]
enum LinkCommand {
    /// List the site links with their status.
    List,
    /// In the cloud: create a token with which a cluster joins as this site.
    Token {
        /// Site name.
        name: String,
        /// HTTPS URL at which the site reaches the cloud's API, such as `https://cloud.example.com:8444`. Repeat for several
        /// nodes.
        #[arg(
            long = "cloud",
            value_name = "URL",
            required = true,
            value_delimiter = ','
        )]
        urls: Vec<String>,
        /// Time within which the site must join.
        #[arg(long, default_value = "1d", value_parser = args::span)]
        ttl: Duration,
        /// Make the site trust its system CAs. Use this behind a load balancer with a public certificate.
        #[arg(long)]
        system_roots: bool,
    },
    /// At the site: join the cloud that created the token.
    Join {
        /// Site token, or `-` to read it from standard input.
        #[arg(id = "site_token", value_name = "TOKEN")]
        token: String,
        /// Connect to this URL instead of the URLs in the token.
        #[arg(long = "cloud", value_name = "URL", value_delimiter = ',')]
        urls: Vec<String>,
        #[command(flatten)]
        pace: SyncScheduleArgs,
    },
    /// At the site: sync with the cloud now and wait for the result.
    Sync,
    /// At the site: set how often it syncs.
    #[command(alias = "edit")]
    Set(SyncScheduleArgs),
    /// List the values lost when both ends changed the same item, newest first. `-o json` shows the complete values.
    Conflicts {
        /// Site name. Optional if there is only one link.
        name: Option<String>,
        /// Filter by device.
        #[arg(long)]
        device: Option<String>,
        /// Maximum number of conflicts to list.
        #[arg(long, default_value_t = 100, value_parser = args::limit)]
        limit: usize,
        /// List all results.
        #[arg(long, conflicts_with = "limit")]
        all: bool,
    },
    /// Remove a site link at this end. In the cloud, this revokes the site's access. Devices and shadows are kept.
    #[command(alias = "unlink")]
    Delete {
        /// Site name.
        name: String,
    },
}

#[derive(Clone, Debug, Args)]
struct SyncScheduleArgs {
    /// Sync interval. Initially 5m.
    #[arg(long, value_parser = args::span)]
    every: Option<Duration>,
    /// Also sync immediately after each change.
    #[arg(long, num_args = 0..=1, default_missing_value = "true", value_name = "true|false")]
    live: Option<bool>,
}

impl SyncScheduleArgs {
    fn seconds(&self) -> Option<u64> {
        self.every.map(|interval| interval.as_secs())
    }
}

pub(super) async fn run(
    client: &Client,
    args: SiteArgs,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    match args.command {
        None | Some(LinkCommand::List) => links(client, style).await,
        Some(LinkCommand::Token {
            name,
            urls,
            ttl,
            system_roots,
        }) => {
            let body =
                json!({"urls": urls, "ttl_seconds": ttl.as_secs(), "system_roots": system_roots});
            let path = ["api", "v1", "sites", &name, "link", "token"];
            let created = send(client, Method::POST, &path, &body).await?;

            let expires_at = created.get("expires_at").map_or_default(text);
            Ok(CommandOutput {
                stdout: style.render(&created, |created, _| text(&created["token"]) + "\n"),
                stderr: format!(
                    "at the site, before {expires_at}: umbel ctl site-link join TOKEN\n"
                ),
            })
        },
        Some(LinkCommand::Join {
            token,
            urls,
            pace: schedule,
        }) => {
            let body = json!({"token": read_token(token)?, "urls": urls, "every_seconds": schedule.seconds(), "live": schedule.live});
            sync_output(&send(client, Method::POST, &LINKS, &body).await?, style)
        },
        Some(LinkCommand::Sync) => sync(client, style).await,
        Some(LinkCommand::Set(schedule)) => {
            let site = sole_linked_site(client).await?;
            let body = json!({"every_seconds": schedule.seconds(), "live": schedule.live});
            let path = ["api", "v1", "sites", &site, "link"];
            let link = send(client, Method::PATCH, &path, &body).await?;
            Ok(stdout_output(style.render(&link, show_link)))
        },
        Some(LinkCommand::Conflicts {
            name,
            device,
            limit,
            all,
        }) => {
            let site = match name {
                Some(name) => name,
                None => sole_linked_site(client).await?,
            };

            let query = device
                .map(|device| ("device", device))
                .into_iter()
                .collect();
            let page = list(
                client,
                &["api", "v1", "sites", &site, "conflicts"],
                query,
                effective_limit(limit, all),
            )
            .await?;
            Ok(page.print(style, show_conflicts))
        },
        Some(LinkCommand::Delete { name }) => {
            let path = ["api", "v1", "sites", &name, "link"];
            client.send(Method::DELETE, &path, &[], None, None).await?;
            Ok(stderr_output(format!(
                "{name} is unlinked at this end; its devices stay\n"
            )))
        },
    }
}

async fn links(client: &Client, style: Style) -> Result<CommandOutput, CommandError> {
    let links = client.get(&LINKS, &[]).await?;
    let mut output = stdout_output(style.render(&links, table));
    if !style.is_structured() && items(&links, "items").next().is_none() {
        output
            .stderr
            .push_str("no edge site is linked; `umbel ctl site list` lists all sites\n");
    }
    Ok(output)
}

async fn send(
    client: &Client,
    method: Method,
    path: &[&str],
    body: &Value,
) -> Result<Value, CommandError> {
    client
        .send(method, path, &[], Some(body.to_string()), None)
        .await
}

fn read_token(token: String) -> Result<String, CommandError> {
    if token != "-" {
        return Ok(token);
    }
    let (source, bytes) = files::read_bytes(Path::new("-"))?;
    let token =
        decode(&bytes).map_err(|error| CommandError::Usage(format!("{source}: {error}")))?;
    Ok(token.trim().to_owned())
}

/// Returns the site name if the cluster has exactly one link.
async fn sole_linked_site(client: &Client) -> Result<String, CommandError> {
    let links = client.get(&LINKS, &[]).await?;
    let sites: Vec<_> = items(&links, "items")
        .map(|link| text(&link["site"]))
        .collect();
    match sites.as_slice() {
        [site] => Ok(site.clone()),
        [] => Err(CommandError::Usage(
            "this cluster has no link: `umbel ctl site-link join TOKEN` makes it a site".to_owned(),
        )),
        [..] => Err(CommandError::Usage(
            "this cluster is the cloud of several sites: name one, or run this at the site"
                .to_owned(),
        )),
    }
}

async fn sync(client: &Client, style: Style) -> Result<CommandOutput, CommandError> {
    let site = sole_linked_site(client).await?;
    let path = ["api", "v1", "sites", &site, "link", "sync"];
    loop {
        let reply = client.request(Method::POST, &path, &[], None, None).await?;
        match reply.status {
            200 => return sync_output(&reply.body, style),
            // No sleep is needed, because the server waits before it returns 202.
            202 => crate::output::print_error(format_args!(
                "the sync continues: {} changes to send, {} to receive",
                reply.body.get("to_send").map_or_default(text),
                reply.body.get("to_receive").map_or_default(text)
            )),
            status => return Err(CommandError::from_response(status, &reply.body)),
        }
    }
}

/// Formats a link after a sync. Fails if the sync failed.
fn sync_output(link: &Value, style: Style) -> Result<CommandOutput, CommandError> {
    let output = style.render(link, show_link);
    if link["state"] != "failing" {
        return Ok(stdout_output(output));
    }
    let reason = format!(
        "the exchange failed and will be retried: {}",
        link.pointer("/last_error/message").map_or_default(text)
    );
    Err(CommandError::Unsuccessful { output, reason })
}

fn show_link(link: &Value, style: Style) -> String {
    table(&json!({ "items": [link] }), style)
}

/// Formats the state of a link, with the peer's clock offset if that is too large.
fn state(link: &Value) -> String {
    let state = text(&link["state"]);
    let clock_offset_ms = link["clock_offset_ms"].as_i64().unwrap_or_default();
    let millis = clock_offset_ms.unsigned_abs();
    if millis <= Link::CLOCK_OFFSET_MS_MAX {
        return state;
    }

    let units = [(86_400_000_u64, "d"), (3_600_000, "h")];
    let unit = units
        .into_iter()
        .find(|(unit_millis, _)| millis >= *unit_millis * 2);
    let (unit_millis, unit) = unit.unwrap_or((60_000, "m"));
    let direction = if clock_offset_ms < 0 {
        "behind"
    } else {
        "ahead"
    };
    format!(
        "{state}, other clock {}{unit} {direction}",
        (millis + unit_millis / 2) / unit_millis
    )
}

fn table(body: &Value, style: Style) -> String {
    let row = |link: &Value| {
        let state_text = state(link);
        let color = match link["state"].as_str() {
            _ if state_text == "connected" => Color::Good,
            Some("failing" | "silent") => Color::Bad,
            _ => Color::Warning,
        };
        let suffix_if = |flag: &str, suffix| if link[flag] == true { suffix } else { "" };
        let error = Some(&link["last_error"]).filter(|error| !error.is_null());
        let error =
            error.map(|error| format!("{} {}", text(&error["at"]), text(&error["message"])));

        vec![
            cell(link, "site"),
            cell(link, "end"),
            Cell::new(&state_text).colored(color),
            Cell::new(&format!(
                "{}{}",
                link["to_send"],
                suffix_if("events_to_send", " +events")
            )),
            cell(link, "to_receive"),
            Cell::new(&format!(
                "{}s{}",
                link["every_seconds"],
                suffix_if("live", ", live")
            )),
            cell(link, "last_exchange_at"),
            Cell::new(&error.unwrap_or_default()),
        ]
    };

    let headers = [
        "SITE",
        "THIS END",
        "STATE",
        "TO SEND",
        "TO RECEIVE",
        "EVERY",
        "LAST EXCHANGE",
        "LAST ERROR",
    ];
    columns(
        &headers,
        items(body, "items").map(row).collect(),
        style.is_colored,
    )
}

fn show_conflicts(body: &Value, style: Style) -> String {
    let side = |side: &Value| {
        let value = Some(&side["value"]).filter(|value| !value.is_null());
        let value = value.map_or_else(|| "(removed)".to_owned(), Value::to_string);
        let ellipsis = if value.chars().count() > VALUE_CHARS {
            "…"
        } else {
            ""
        };
        Cell::new(&format!(
            "{}: {value:.VALUE_CHARS$}{ellipsis}",
            text(&side["end"])
        ))
    };

    let row = |conflict: &Value| {
        let subject = ["kind", "name", "member"]
            .map(|field| text(&conflict[field]))
            .join(" ");
        vec![
            cell(conflict, "at"),
            cell(conflict, "device"),
            Cell::new(subject.trim_end()),
            side(&conflict["kept"]),
            side(&conflict["lost"]),
            cell(conflict, "explanation"),
        ]
    };

    let headers = ["AT", "DEVICE", "WHAT", "KEPT", "LOST", "WHY"];
    columns(
        &headers,
        items(body, "items").map(row).collect(),
        style.is_colored,
    )
}

/// Counts the devices of a site by its zones.
pub(super) async fn zones(
    client: &Client,
    site: &str,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let zones = client
        .get(&["api", "v1", "sites", site, "zones"], &[])
        .await?;
    let fields = [
        ("ZONE", "name"),
        ("DEFINED", "defined"),
        ("DEVICES", "device_count"),
        ("ONLINE", "online"),
    ];
    let unzoned = zones.get("without").filter(|devices| **devices != 0);

    Ok(CommandOutput {
        stdout: style.render(&zones, |zones, style| {
            show::field_table(zones, &fields, style)
        }),
        stderr: unzoned.map_or_default(|devices| format!("devices in no zone: {devices}\n")),
    })
}

#[cfg(test)]
mod tests {
    use super::{json, state};

    #[test]
    fn clock_offset_above_a_minute_is_shown() {
        for (offset, expected) in [
            (-17, "connected"),
            (-300_000, "connected, other clock 5m behind"),
            (259_199_983, "connected, other clock 3d ahead"),
        ] {
            let link = json!({"state": "connected", "clock_offset_ms": offset});
            assert_eq!(state(&link), expected);
        }
    }
}
