//! `umbel ctl enrollment`: the lists that the devices of a site hold.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde_json::{Deserializer, value::RawValue};
use umbel_core::{json::write_value, lists::FACES, text};

use super::{
    CommandOutput,
    catalog::files,
    client::{Client, Method, read_json},
    failure::CommandError,
    list,
    show::{self, Style},
    stderr_output,
};
use crate::progress::Progress;

/// Limits of one request in bytes, JSON values and entries, well below those of the API.
const BATCH_BYTES: usize = 192 << 10;
const BATCH_VALUES: usize = 12_000;
const BATCH_ENTRIES: usize = 500;

/// Arguments of `umbel ctl enrollment`.
#[derive(Clone, Debug, Args)]
pub struct EnrollmentArgs {
    /// Name of the site's enrollment list.
    #[arg(long, global = true, default_value = FACES)]
    list: String,
    #[command(subcommand)]
    command: EnrollmentCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum EnrollmentCommand {
    /// List the entries without their data.
    List {
        /// Site name.
        site: String,
    },
    /// Add or replace entries from a file. Other entries are kept. Idempotent.
    Import {
        /// Site name.
        site: String,
        /// File with a JSON array of entries, or one JSON entry per line. `-` is standard input.
        file: PathBuf,
    },
    /// Delete an entry.
    #[command(alias = "remove")]
    Delete {
        /// Site name.
        site: String,
        /// User ID of the entry.
        user_id: String,
    },
    /// Show the sync status of each device at a site.
    Status {
        /// Site name.
        site: String,
    },
}

pub(super) async fn run(
    client: &Client,
    args: EnrollmentArgs,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let query = vec![("list", args.list)];
    let (site, route, fields) = match args.command {
        EnrollmentCommand::Import { site, file } => {
            return import(client, &site, &query, &file).await;
        },
        EnrollmentCommand::Delete { site, user_id } => {
            let path = ["api", "v1", "sites", &site, "enrollments", &user_id];
            client
                .send(Method::DELETE, &path, &query, None, None)
                .await?;
            return Ok(stderr_output(format!(
                "{user_id} is removed; devices drop it with their next sync\n"
            )));
        },
        EnrollmentCommand::List { site } => (
            site,
            "enrollments",
            [
                ("ID", "user_id"),
                ("MODEL", "model"),
                ("VERSION", "sync_version"),
                ("CHANGED", "changed_at"),
            ],
        ),
        EnrollmentCommand::Status { site } => (
            site,
            "enrollment-status",
            [
                ("DEVICE", "device_id"),
                ("STATUS", "status"),
                ("VERSION", "sync_version"),
                ("LAST SYNC", "last_sync_at"),
            ],
        ),
    };

    let listing = list(
        client,
        &["api", "v1", "sites", &site, route],
        query,
        usize::MAX,
    )
    .await?;
    Ok(listing.print(style, |listing, style| {
        show::field_table(listing, &fields, style)
    }))
}

async fn import(
    client: &Client,
    site: &str,
    query: &[(&'static str, String)],
    file: &Path,
) -> Result<CommandOutput, CommandError> {
    let (file, bytes) = files::read_bytes(file)?;
    let entries =
        entries(&bytes).map_err(|error| CommandError::Usage(format!("{file}: {error}")))?;

    let path = ["api", "v1", "sites", site, "enrollments"];
    let mut unsent_entries = entries.as_slice();
    let mut added = 0;
    let mut replaced = 0;
    let mut progress = Progress::start();
    while !unsent_entries.is_empty() {
        progress.update(format_args!(
            "imported {} of {} entries",
            entries.len() - unsent_entries.len(),
            entries.len()
        ));

        let (batch, remaining) = unsent_entries.split_at(batch_length(unsent_entries));
        let body = format!(r#"{{"additions":[{}]}}"#, batch.join(","));
        let response = client
            .send(Method::POST, &path, query, Some(body), None)
            .await;
        let response = response.inspect_err(|_| {
            progress.clear();
            let imported = entries.len() - unsent_entries.len();
            crate::output::print_error(format!(
                "{file}: the first {imported} of {} entries are imported",
                entries.len()
            ));
        })?;

        added += show::items(&response, "added").count();
        replaced += show::items(&response, "replaced").count();
        unsent_entries = remaining;
    }

    let unchanged = entries.len().saturating_sub(added + replaced);
    Ok(stderr_output(format!(
        "{added} added, {replaced} replaced, {unchanged} unchanged\n"
    )))
}

/// Parses the entries of a file into compact JSON.
fn entries(bytes: &[u8]) -> anyhow::Result<Vec<String>> {
    let text = text::decode(bytes)?;
    let entries: Vec<&RawValue> = if text.trim_start().starts_with('[') {
        serde_json::from_str(&text)?
    } else {
        Deserializer::from_str(&text)
            .into_iter()
            .collect::<Result<_, _>>()?
    };
    anyhow::ensure!(!entries.is_empty(), "the file has no entries");

    let mut ids = std::collections::BTreeSet::new();
    let entries = entries
        .into_iter()
        .zip(1..)
        .map(|(entry, number): (_, usize)| {
            let entry = read_json(entry.get().as_bytes())?;
            let id = entry
                .as_object()
                .and_then(|entry| entry.get("user_id")?.as_str());
            let id = id.ok_or_else(|| {
                anyhow::anyhow!("entry {number} has no `user_id` that is a string")
            })?;
            anyhow::ensure!(
                ids.insert(id.to_owned()),
                "entry {number}: {id} is listed twice"
            );

            let mut compact = String::new();
            write_value(&mut compact, &entry);
            Ok(compact)
        });
    entries.collect()
}

/// Returns how many leading entries fit in one request, at least one.
fn batch_length(entries: &[String]) -> usize {
    let mut batch_bytes = 0;
    let mut value_count = 0;
    let batch = entries.iter().take(BATCH_ENTRIES).take_while(|entry| {
        batch_bytes += entry.len();
        value_count += entry.matches([',', '[', '{', ':']).count();
        batch_bytes <= BATCH_BYTES && value_count <= BATCH_VALUES
    });
    batch.count().max(1)
}
