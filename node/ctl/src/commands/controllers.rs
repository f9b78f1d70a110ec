//! `umbel ctl controller`: the metadata of F2 controllers.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use clap::Subcommand;
use serde_json::{Map, Value, json};
use umbel_core::controllers::{Import, Mac, Table};

use super::{
    CommandOutput, Output,
    catalog::files,
    client::{Client, Method},
    download::copy_to_stdout,
    failure::CommandError,
    list,
    show::{Style, cell, items, text},
    stderr_output, stdout_output,
    table::{Cell, columns},
    yaml,
};
use crate::{output, progress::Progress};

const METADATA: [&str; 3] = ["api", "v1", "controller-metadata"];
/// Rows per request. A busy node processes this many in seconds.
const BATCH_ROWS: usize = 2_000;
/// Warnings of further batches are dropped once this many are collected.
const WARNINGS_MAX: usize = 100;
const COUNTS: [&str; 3] = ["created", "updated", "unchanged"];

/// Subcommands of `umbel ctl controller`.
#[derive(Clone, Debug, Subcommand)]
pub enum ControllerCommand {
    /// Show the sensors on a controller's pins, with their latest values.
    Show {
        /// MAC address of the controller, in any notation.
        #[arg(value_parser = mac)]
        mac: Mac,
    },
    /// Import rows from files, replacing rows with the same IDs. If there is any error, nothing changes.
    Import {
        /// A JSON file with all tables, or one CSV file per table. `-` is standard input.
        #[arg(required = true)]
        files: Vec<PathBuf>,
        /// Only validate the files and show what would change.
        #[arg(long)]
        dry_run: bool,
    },
    /// Print all tables as JSON, in the format that `import` accepts.
    Export {
        /// Print only this table, as CSV.
        #[arg(long, value_name = "TABLE", value_parser = table)]
        csv: Option<Table>,
    },
    /// List the rows of a table.
    List {
        /// Table name: devicetypes, devicetemplates, datapoints, devices, connectors or pins.
        #[arg(value_parser = table)]
        table: Table,
    },
    /// Show a row of a table.
    Get {
        /// Table name: devicetypes, devicetemplates, datapoints, devices, connectors or pins.
        #[arg(value_parser = table)]
        table: Table,
        /// Row ID. Default: all rows.
        id: Option<u32>,
    },
    /// Update columns of a row, or create the row.
    #[command(alias = "edit")]
    Set {
        /// Table name.
        #[arg(value_parser = table)]
        table: Table,
        /// Row ID.
        id: u32,
        /// Column values, such as `position=2`. An empty value clears the column.
        #[arg(required = true, value_name = "COLUMN=VALUE")]
        columns: Vec<String>,
    },
    /// Delete a row, with the data points, connectors and pins that belong to it.
    Delete {
        /// Table name.
        #[arg(value_parser = table)]
        table: Table,
        /// Row ID.
        id: u32,
    },
}

fn mac(text: &str) -> Result<Mac, &'static str> {
    Mac::parse(text).ok_or("a MAC address is like 02:00:5e:10:00:a1")
}

fn table(text: &str) -> Result<Table, String> {
    Table::parse(text)
        .ok_or_else(|| format!("the tables are {}", Table::ALL.map(Table::name).join(", ")))
}

pub(super) async fn run(
    client: &Client,
    command: ControllerCommand,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    match command {
        ControllerCommand::Show { mac } => {
            let body = client
                .get(
                    &["api", "v1", "devices", mac.device().as_str(), "wiring"],
                    &[],
                )
                .await?;
            Ok(stdout_output(style.render(&body, show_wiring)))
        },
        ControllerCommand::Import { files, dry_run } => {
            import(client, &files, dry_run, style).await
        },
        ControllerCommand::Export { csv: None } if style.output == Output::Yaml => Ok(
            stdout_output(yaml::document(&client.get_document(&METADATA, &[]).await?)),
        ),
        ControllerCommand::Export { csv } => {
            let query = Vec::from_iter(csv.map(|table| ("csv", table.to_string())));
            let body = client.download(&METADATA, &query).await?.into_body();
            copy_to_stdout(body, "export", csv.is_none()).await?;
            Ok(CommandOutput::default())
        },
        ControllerCommand::List { table } | ControllerCommand::Get { table, id: None } => {
            let listing = list(client, &path(&[table.name()]), Vec::new(), usize::MAX).await?;
            Ok(listing.print(style, |listing, style| {
                rows(table, items(listing, "items"), style)
            }))
        },
        ControllerCommand::Get {
            table,
            id: Some(id),
        } => {
            let row = client
                .get(&path(&[table.name(), &id.to_string()]), &[])
                .await?;
            Ok(stdout_output(style.render(&row, |row, style| {
                rows(table, [row].into_iter(), style)
            })))
        },
        ControllerCommand::Set { table, id, columns } => {
            let row = set(client, table, id, &columns).await?;
            Ok(stdout_output(style.render(&row, |row, style| {
                rows(table, [row].into_iter(), style)
            })))
        },
        ControllerCommand::Delete { table, id } => {
            client
                .send(
                    Method::DELETE,
                    &path(&[table.name(), &id.to_string()]),
                    &[],
                    None,
                    None,
                )
                .await?;
            Ok(stderr_output(format!("row {id} of {table} is deleted\n")))
        },
    }
}

fn path<'a>(segments: &[&'a str]) -> Vec<&'a str> {
    METADATA.iter().chain(segments).copied().collect()
}

async fn set(
    client: &Client,
    table: Table,
    id: u32,
    assignments: &[String],
) -> Result<Value, CommandError> {
    let id = id.to_string();
    let path = path(&[table.name(), &id]);
    let mut row = match client.get(&path, &[]).await {
        Ok(Value::Object(row)) => row,
        Ok(_) | Err(CommandError::Refused { status: 404, .. }) => Map::new(),
        Err(error) => return Err(error),
    };

    for assignment in assignments {
        let parsed = assignment
            .split_once('=')
            .and_then(|(name, value)| Some((table.column(name)?, value)));
        let (column, value) = parsed.ok_or_else(|| {
            let names: Vec<_> = table.columns().iter().map(|column| column.name).collect();
            CommandError::Usage(format!(
                "`{assignment}` is not COLUMN=VALUE with one of {}",
                names.join(", ")
            ))
        })?;
        row.insert(column.name.to_owned(), value.into());
    }

    client
        .send(
            Method::PUT,
            &path,
            &[],
            Some(Value::Object(row).to_string()),
            None,
        )
        .await
}

async fn import(
    client: &Client,
    paths: &[PathBuf],
    is_dry_run: bool,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let files: Vec<_> = paths
        .iter()
        .map(|path| files::read_bytes(path))
        .collect::<Result<_, _>>()?;
    let import = Import::from_files(
        files
            .iter()
            .map(|(name, bytes)| (name.as_str(), bytes.as_slice())),
    );
    if !import.errors.is_empty() {
        return Err(nothing_imported(
            import.errors.iter().map(ToString::to_string),
        ));
    }

    let mut warnings = import.warnings.clone();
    // Validate everything with a dry run first, so that an error in the last batch changes nothing.
    let mut counts = send(client, &import, true, &mut warnings).await?;
    if !is_dry_run {
        counts = send(client, &import, false, &mut warnings)
            .await
            .inspect_err(|_| {
                output::print_error(
                    "the import may be partial: run the same command again to finish it",
                );
            })?;
    }

    let label_counts = |counts: &[u64; 3]| {
        COUNTS
            .iter()
            .zip(counts)
            .map(|(name, count)| ((*name).to_owned(), json!(count)))
            .collect()
    };
    let tables: Map<_, _> = counts
        .iter()
        .map(|(table, counts)| (table.to_string(), Value::Object(label_counts(counts))))
        .collect();
    let body = json!({ "dry_run": is_dry_run, "tables": tables, "warnings": warnings });

    let stdout = style.render(&body, |_, style| {
        let to_row = |(table, counts): (&Table, &[u64; 3])| {
            let numbers = counts.iter().map(|count| Cell::new(&count.to_string()));
            [Cell::new(table.name())]
                .into_iter()
                .chain(numbers)
                .collect()
        };
        columns(
            &["TABLE", "CREATED", "UPDATED", "UNCHANGED"],
            counts.iter().map(to_row).collect(),
            style.is_colored,
        )
    });

    let notes = warnings.iter().map(String::as_str);
    let notes = notes.chain(is_dry_run.then_some("a dry run: nothing was changed"));
    let note = notes.flat_map(|note| [note, "\n"]).collect();
    Ok(CommandOutput {
        stdout,
        stderr: note,
    })
}

async fn send(
    client: &Client,
    import: &Import,
    is_dry_run: bool,
    warnings: &mut BTreeSet<String>,
) -> Result<BTreeMap<Table, [u64; 3]>, CommandError> {
    let batches = import
        .batches(BATCH_ROWS)
        .map_err(|error| nothing_imported([error.to_string()].into_iter()))?;

    let query = [("dry_run", is_dry_run.to_string())];
    let mut counts_by_table = BTreeMap::<Table, [u64; 3]>::new();
    let mut progress = Progress::start();
    let progress_verb = if is_dry_run { "validated" } else { "imported" };

    for (index, batch) in batches.enumerate() {
        progress.update(format_args!(
            "{progress_verb} about {} rows",
            index * BATCH_ROWS
        ));
        let reply = client
            .request(
                Method::POST,
                &METADATA,
                &query,
                Some(batch.to_string()),
                None,
            )
            .await?;

        match reply.status {
            200 => {},
            400 if is_dry_run => {
                let errors = items(&reply.body, "errors");
                return Err(nothing_imported(
                    errors.filter_map(|error| error.get("detail")).map(text),
                ));
            },
            status => return Err(CommandError::from_response(status, &reply.body)),
        }

        if warnings.len() < WARNINGS_MAX {
            let new_warnings = items(&reply.body, "warnings").filter_map(Value::as_str);
            warnings.extend(new_warnings.map(str::to_owned));
        }
        for table in Table::ALL {
            let Some(counts) = reply
                .body
                .get("tables")
                .and_then(|tables| tables.get(table.name()))
            else {
                continue;
            };
            for (sum, name) in counts_by_table
                .entry(table)
                .or_default()
                .iter_mut()
                .zip(COUNTS)
            {
                *sum += counts.get(name).and_then(Value::as_u64).unwrap_or_default();
            }
        }
    }
    Ok(counts_by_table)
}

fn nothing_imported(errors: impl Iterator<Item = String>) -> CommandError {
    let lines: Vec<_> = ["nothing was imported".to_owned()]
        .into_iter()
        .chain(errors)
        .collect();
    CommandError::Usage(lines.join("\n  "))
}

/// Formats rows as a table and omits empty columns.
fn rows<'a>(table: Table, rows: impl Iterator<Item = &'a Value>, style: Style) -> String {
    let rows: Vec<_> = rows.collect();
    let names = table.columns().iter().map(|column| column.name);
    let names: Vec<_> = names
        .filter(|name| {
            *name == table.key_column() || rows.iter().any(|row| row.get(name).is_some())
        })
        .collect();
    let headers: Vec<_> = names.iter().map(|name| name.to_uppercase()).collect();
    let headers: Vec<_> = headers.iter().map(String::as_str).collect();
    let cells = rows
        .iter()
        .map(|row| names.iter().map(|name| cell(row, name)).collect());
    columns(&headers, cells.collect(), style.is_colored)
}

fn show_wiring(body: &Value, style: Style) -> String {
    if body["deviceid"].is_null() {
        return "no row of `devices` has this address: its frames are not decoded\n".to_owned();
    }

    let field = |value: &Value, name: &str| value.get(name).map_or_default(text);
    let mut rows = Vec::new();
    for connector in items(body, "connectors") {
        for pin in items(connector, "pins") {
            let label = format!(
                "J{}/sensor-{}",
                field(connector, "connectornumber"),
                field(pin, "position")
            );
            let sensor = &pin["sensor"];
            let points: Vec<_> = items(sensor, "datapoints").collect();
            for point in if points.is_empty() {
                vec![&Value::Null]
            } else {
                points
            } {
                let value = point["value"].as_f64().map(|value| {
                    format!(
                        "{}{value}{}",
                        field(point, "prepend"),
                        field(point, "append")
                    )
                });
                rows.push(vec![
                    Cell::new(&label),
                    cell(sensor, "device"),
                    cell(sensor, "devicename"),
                    cell(point, "metric"),
                    Cell::new(&value.unwrap_or_default()),
                    cell(point, "at"),
                ]);
            }
        }
    }

    columns(
        &["PIN", "DEVICE", "NAME", "METRIC", "VALUE", "AT"],
        rows,
        style.is_colored,
    )
}
