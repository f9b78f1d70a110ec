//! `umbel ctl device import`: uploads a CSV file, follows the import and saves its certificates.

mod files;

use std::{collections::BTreeSet, io, path::Path, time::Duration};

use hyper::body::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::sleep;
use umbel_core::device_import::DeviceFile;

use super::args::ImportArgs;
use crate::{
    commands::{
        CommandOutput,
        certificates::credentials::validity_query,
        client::{Client, Method},
        cluster::post,
        confirm::confirm,
        failure::CommandError,
        retry::{is_transient, retry},
        show::{Style, cell, items, text},
        stdout_output,
        table::{columns, pairs},
    },
    output::{print_error, print_warning},
    progress::Progress,
    text_file,
};

const IMPORTS: [&str; 3] = ["api", "v1", "device-imports"];
const PREVIEW: [&str; 3] = ["api", "v1", "device-import-preview"];
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const COUNTS: [&str; 5] = ["created", "updated", "unchanged", "failed", "certificates"];

const fn path(id: &str) -> [&str; 4] {
    ["api", "v1", "device-imports", id]
}

const fn subpath<'a>(id: &'a str, name: &'a str) -> [&'a str; 5] {
    ["api", "v1", "device-imports", id, name]
}

fn field(value: &Value, name: &str) -> String {
    value.get(name).map_or_default(text)
}

fn count(report: &Value, name: &str) -> u64 {
    report
        .pointer(&format!("/counts/{name}"))
        .and_then(Value::as_u64)
        .unwrap_or_default()
}

fn file_error(file: &Path) -> impl Fn(io::Error) -> CommandError {
    move |error| CommandError::Usage(format!("{}: {error}", file.display()))
}

pub(super) async fn run(
    client: &Client,
    args: &ImportArgs,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    // An import belongs to its caller, so every request needs the same credentials.
    client.use_machine_key().await;

    if let Some(file) = &args.file {
        return Box::pin(upload(client, file, args, style)).await;
    }
    if let Some(id) = &args.follow {
        // Report a wrong server or ID at once, without retries.
        client.get(&path(id), &[]).await?;
        return Box::pin(follow(client, id, &args.out, 0, style))
            .await
            .map_err(|error| with_follow_hint(error, id));
    }
    if let Some(id) = &args.cancel {
        post(client, &subpath(id, "cancel"), json!({})).await?;
        return Ok(stdout_output(style.render(&wait(client, id).await?, show)));
    }
    if let Some(id) = &args.delete {
        confirm(
            style,
            "This deletes the import's report and its private keys.",
        )?;
        client
            .send(Method::DELETE, &path(id), &[], None, None)
            .await?;
        return Ok(stdout_output(style.render(&json!({ "id": id }), |_, _| {
            format!("import {id} deleted\n")
        })));
    }
    Ok(stdout_output(
        style.render(&client.get(&IMPORTS, &[]).await?, show_list),
    ))
}

async fn upload(
    client: &Client,
    file: &Path,
    args: &ImportArgs,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let body = Bytes::from(text_file::read_bytes(file).map_err(file_error(file))?);
    let mut query = validity_query(args.valid_for);
    if args.certificates {
        let mode = if args.reissue { "all" } else { "missing" };
        query.push(("certificates", mode.to_owned()));
    }
    query.extend(args.id_column.clone().map(|header| ("id_column", header)));
    if args.allow_site_moves {
        query.push(("allow_site_moves", "true".to_owned()));
    }

    let list = client.get(&IMPORTS, &[]).await?;
    let mut earlier_imports: Vec<Value> = items(&list, "items").cloned().collect();
    let saves_earlier_keys = args.certificates && !args.reissue && !args.dry_run;
    for import in &mut earlier_imports {
        // The preview must see every key that a running import still issues.
        if saves_earlier_keys && is_active(import) {
            let id = field(import, "id");
            *import = Box::pin(wait(client, &id)).await?;
        }
    }

    let preview = client
        .send_file(Method::POST, &PREVIEW, &query, body.clone())
        .await?;
    let imports_to_save: Vec<String> = if saves_earlier_keys {
        items(&preview, "earlier_imports").map(text).collect()
    } else {
        Vec::new()
    };
    for import in &earlier_imports {
        let id = field(import, "id");
        if count(import, "certificates") > 0 && !imports_to_save.contains(&id) {
            print_unsaved_hint(&id);
        }
    }
    for note in items(&preview, "notes") {
        print_error(text(note));
    }
    if args.dry_run {
        return render_report(&preview, style);
    }
    let [created, updated, _, failed, certificates] = COUNTS.map(|name| count(&preview, name));
    if created + updated + certificates > 0 {
        confirm(
            style,
            &format!(
                "Devices to create: {created}. To update: {updated}. Certificates to issue: {certificates}. Bad rows to skip: {failed}."
            ),
        )?;
    }

    if args.certificates {
        files::prepare(&args.out).map_err(file_error(&args.out))?;
    }
    let earlier_count = Box::pin(save_earlier_keys(client, &imports_to_save, &body, args)).await?;
    let id = field(
        &client
            .send_file(Method::POST, &IMPORTS, &query, body)
            .await?,
        "id",
    );
    print_error(format!(
        "the import runs on the server. If this command ends early, use `umbel ctl device import --follow {id}`"
    ));
    Box::pin(follow(client, &id, &args.out, earlier_count, style))
        .await
        .map_err(|error| with_follow_hint(error, &id))
}

fn print_unsaved_hint(id: &str) {
    print_error(format!(
        "an earlier import still holds certificates: save them with `umbel ctl device import --follow {id}`"
    ));
}

/// Saves the keys that earlier imports hold for the devices of `file`, because a repeated import
/// skips those devices. Returns the number of keys.
async fn save_earlier_keys(
    client: &Client,
    import_ids: &[String],
    file_bytes: &[u8],
    args: &ImportArgs,
) -> Result<usize, CommandError> {
    let out_dir = &args.out;
    if import_ids.is_empty() {
        return Ok(0);
    }
    let devices: BTreeSet<String> =
        DeviceFile::with_id_column(file_bytes, args.id_column.as_deref())
            .map_err(CommandError::Usage)?
            .map(|row| row.content.map_or(row.id, |valid| valid.device.to_string()))
            .collect();

    let mut saved_count = 0;
    for id in import_ids {
        print_error(format!(
            "saving this file's certificates from the earlier import {id} in {}",
            out_dir.display()
        ));
        wait(client, id).await?;
        let download = save_certificates(client, id, out_dir, Some(&devices)).await?;
        saved_count += download.saved;
        if download.is_complete {
            confirm_download(client, id).await?;
            delete_saved(client, id).await;
        } else {
            print_unsaved_hint(id);
        }
    }
    Ok(saved_count)
}

/// Reads all pages without `partial`, so that the server counts the keys as downloaded.
async fn confirm_download(client: &Client, id: &str) -> Result<(), CommandError> {
    let mut cursor = None;
    loop {
        let page = get_with_retry(client, &subpath(id, "certificates"), &[], cursor).await?;
        cursor = page.get("next").map(text);
        if cursor.is_none() {
            return Ok(());
        }
    }
}

async fn delete_saved(client: &Client, id: &str) {
    if let Err(error) = client
        .send(Method::DELETE, &path(id), &[], None, None)
        .await
        && !matches!(error, CommandError::Refused { status: 404, .. })
    {
        print_error(format!(
            "the keys are saved, but the server still has them: {error}. Use `umbel ctl device import --delete {id}`"
        ));
    }
}

/// A node that restarts replaces its local admin token, which a new command reads.
fn with_follow_hint(mut error: CommandError, id: &str) -> CommandError {
    if let CommandError::Refused {
        status: 401,
        detail,
    } = &mut error
    {
        *detail = format!(
            "{detail}. If the node restarted, continue with `umbel ctl device import --follow {id}`"
        );
    }
    error
}

fn is_active(import: &Value) -> bool {
    matches!(field(import, "state").as_str(), "running" | "canceling")
}

async fn wait(client: &Client, id: &str) -> Result<Value, CommandError> {
    let mut progress = Progress::start();
    loop {
        let import = get_with_retry(client, &path(id), &[], None).await?;
        if !is_active(&import) {
            return Ok(import);
        }
        let [created, updated, unchanged, failed, _] = COUNTS.map(|name| count(&import, name));
        let processed_rows = created + updated + unchanged + failed;
        progress.update(format!(
            "processed {processed_rows} of {} rows",
            field(&import, "total")
        ));
        sleep(POLL_INTERVAL).await;
    }
}

async fn get_with_retry(
    client: &Client,
    segments: &[&str],
    query: &[(&'static str, String)],
    cursor: Option<String>,
) -> Result<Value, CommandError> {
    let mut query = query.to_vec();
    query.extend(cursor.map(|cursor| ("cursor", cursor)));
    retry(is_transient, || client.get(segments, &query)).await
}

/// `earlier_certificate_count` is the number of certificates that were saved from earlier imports.
async fn follow(
    client: &Client,
    id: &str,
    out_dir: &Path,
    earlier_certificate_count: usize,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let mut import = wait(client, id).await?;
    print_warning(import.get("warning").and_then(Value::as_str));

    let mut failed_rows = Vec::new();
    let mut cursor = None;
    loop {
        let page = get_with_retry(client, &subpath(id, "failures"), &[], cursor).await?;
        failed_rows.extend(items(&page, "items").cloned());
        cursor = page.get("next").map(text);
        if cursor.is_none() {
            break;
        }
    }

    let has_certificates = count(&import, "certificates") > 0;
    if has_certificates {
        save_certificates(client, id, out_dir, None).await?;
        delete_saved(client, id).await;
    }
    if let Value::Object(fields) = &mut import {
        fields.insert("rows".to_owned(), failed_rows.into());
        if earlier_certificate_count > 0 {
            fields.insert(
                "earlier_certificates".to_owned(),
                earlier_certificate_count.into(),
            );
        }
        fields.extend(
            (has_certificates || earlier_certificate_count > 0).then(|| {
                (
                    "directory".to_owned(),
                    Value::from(out_dir.display().to_string()),
                )
            }),
        );
    }
    render_report(&import, style)
}

#[derive(Deserialize)]
struct CertificatePage {
    items: Vec<files::Credentials>,
    ca: String,
    withheld: usize,
    next: Option<String>,
}

struct Download {
    saved: usize,
    /// Whether the import has no keys of other devices.
    is_complete: bool,
}

/// Succeeds only if every key of `devices` is durable on this machine. `None` selects all devices.
async fn save_certificates(
    client: &Client,
    id: &str,
    out_dir: &Path,
    devices: Option<&BTreeSet<String>>,
) -> Result<Download, CommandError> {
    let save_error = |error: io::Error| {
        CommandError::Incomplete(format!(
            "cannot save the certificates in {}: {error}. Retry with `umbel ctl device import --follow {id} --out DIR`",
            out_dir.display()
        ))
    };
    files::prepare(out_dir).map_err(save_error)?;

    let mut progress = Progress::start();
    let [mut saved, mut renamed, mut withheld] = [0_usize; 3];
    let mut is_complete = true;
    let query = [("partial", devices.is_some().to_string())];
    let mut cursor = None;
    loop {
        let page = get_with_retry(client, &subpath(id, "certificates"), &query, cursor).await?;
        let page: CertificatePage =
            serde_json::from_value(page).map_err(|error| save_error(error.into()))?;
        for credentials in &page.items {
            if devices.is_some_and(|devices| !devices.contains(credentials.device.as_str())) {
                is_complete = false;
                continue;
            }
            renamed += usize::from(credentials.save(out_dir, &page.ca).map_err(save_error)? > 1);
            saved += 1;
        }
        withheld += page.withheld;
        progress.update(format!("certificates saved: {saved}"));
        cursor = page.next;
        if cursor.is_none() {
            break;
        }
    }
    files::sync(out_dir).map_err(save_error)?;
    progress.clear();

    if renamed > 0 {
        print_error(format!(
            "devices that already had other files: {renamed}. Their new files are in numbered directories, such as ID.2"
        ));
    }
    if withheld > 0 {
        return Err(CommandError::Incomplete(format!(
            "certificates saved: {saved}. Withheld, because you may no longer change their devices: {withheld}. To discard those, use `umbel ctl device import --delete {id}`"
        )));
    }
    Ok(Download { saved, is_complete })
}

/// Prints a preview or a result, and fails unless every row succeeded.
fn render_report(report: &Value, style: Style) -> Result<CommandOutput, CommandError> {
    let mut listed_count = 0_u64;
    for row in items(report, "rows").filter(|row| field(row, "status") == "failed") {
        listed_count += 1;
        let mut parts = ["line", "id", "detail"]
            .map(|name| field(row, name))
            .to_vec();
        parts.retain(|part| !part.is_empty());
        print_error(format!("line {}", parts.join(": ")));
    }

    let output = style.render(report, show);
    let failed_count = count(report, "failed");
    let reason = match field(report, "state").as_str() {
        "canceled" => "the import was canceled. Import the file again to continue".to_owned(),
        "interrupted" => format!(
            "the import was interrupted: {}. Import the file again to continue",
            field(report, "reason")
        ),
        _ if failed_count > listed_count => {
            format!("{failed_count} rows failed, of which the first {listed_count} are listed")
        },
        _ if failed_count > 0 => format!(
            "{failed_count} of {} rows failed: correct them, and import the file again",
            field(report, "total")
        ),
        _ => return Ok(stdout_output(output)),
    };
    Err(CommandError::Unsuccessful { output, reason })
}

fn show(report: &Value, style: Style) -> String {
    let present_fields = ["id", "state", "directory", "earlier_certificates", "total"]
        .into_iter()
        .filter(|name| report.get(name).is_some());
    let mut rows: Vec<_> = present_fields
        .map(|name| (name, cell(report, name)))
        .collect();
    rows.extend(COUNTS.map(|name| (name, cell(&report["counts"], name))));
    let heading = if report.get("id").is_some() {
        ""
    } else {
        "Dry run: nothing was changed.\n"
    };
    format!("{heading}{}", pairs(rows, style.is_colored))
}

fn show_list(list: &Value, style: Style) -> String {
    let headers = [
        "ID",
        "STATE",
        "STARTED",
        "ROWS",
        "CREATED",
        "UPDATED",
        "UNCHANGED",
        "FAILED",
        "CERTIFICATES",
    ];
    let rows = items(list, "items").map(|import| {
        let cells = ["id", "state", "started_at", "total"].map(|name| cell(import, name));
        cells
            .into_iter()
            .chain(COUNTS.map(|name| cell(&import["counts"], name)))
            .collect()
    });
    columns(&headers, rows.collect(), style.is_colored)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejected_token_names_the_command_that_continues_the_import() {
        let error = CommandError::Refused {
            status: 401,
            detail: "old key".to_owned(),
        };
        assert!(
            with_follow_hint(error, "5f")
                .to_string()
                .contains("--follow 5f")
        );
    }
}
