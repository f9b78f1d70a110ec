//! `umbel ctl customer codes`.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use clap::{ArgGroup, Args};
use serde::Serialize;
use serde_json::{Value, json};
use umbel_core::{
    device_import::{ID_HEADERS, find_header},
    spreadsheet::{Sheet, csv_field, unescape_console_formulas},
    text::decode,
};

use crate::{
    commands::{
        CommandOutput,
        client::{Client, Method},
        confirm::{self, confirm},
        failure::CommandError,
        list, missing_shards_note,
        retry::{is_throttled, retry},
        show::{Style, items, text},
        stdout_output,
    },
    progress::Progress,
    text_file,
};

/// The most devices that the API accepts in one request.
const BATCH_SIZE: usize = 1_000;
const CODE_HEADERS: [&str; 2] = ["code", "claimcode"];

/// Arguments of `umbel ctl customer codes`.
#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("selection").args(["devices", "query", "file"]).required(true))]
pub struct CodesArgs {
    /// Device IDs.
    #[arg(value_name = "DEVICE")]
    devices: Vec<String>,
    /// Issue a code for each device that matches this query.
    #[arg(short, long)]
    query: Option<String>,
    /// A CSV file with the column `id`, or - for standard input. An optional column `code` has the codes that are already on the labels.
    #[arg(short, long, value_name = "CSV")]
    file: Option<PathBuf>,
    /// Replace existing codes. The labels with the old codes stop working.
    #[arg(long)]
    replace: bool,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct CodeRequest {
    id: String,
    /// Default: the server generates a code.
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<String>,
}

pub(super) async fn run(
    client: &Client,
    args: &CodesArgs,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let requests = Box::pin(select(client, args)).await?;
    let mut ids = BTreeSet::new();
    // With `--replace`, the second code would invalidate the first one.
    if let Some(CodeRequest { id, .. }) = requests.iter().find(|request| !ids.insert(&request.id)) {
        return Err(CommandError::Usage(format!(
            "no code was issued: the device `{id}` is listed twice"
        )));
    }

    let devices_text = confirm::devices(Some(requests.len() as u64));
    if args.replace {
        let effect = format!(
            "This replaces the claim codes of {devices_text}. Their old labels stop working."
        );
        confirm(style, &effect)?;
    }

    let mut progress = Progress::start();
    let mut results = Vec::with_capacity(requests.len());
    let mut batch_error = None;
    for batch in requests.chunks(BATCH_SIZE) {
        progress.update(format_args!("{} of {devices_text}", results.len()));
        let body = json!({ "devices": batch, "replace": args.replace }).to_string();
        let path = ["api", "v1", "claim-codes"];
        let request = || client.send(Method::POST, &path, &[], Some(body.clone()), None);
        match retry(is_throttled, request).await {
            Ok(response) => results.extend(items(&response, "items").cloned()),
            Err(error) => {
                batch_error = Some(error);
                break;
            },
        }
    }

    summarize(&requests, &results, batch_error.as_ref(), style)
}

/// Prints the issued codes also after a failure, because the server cannot show them again.
fn summarize(
    requests: &[CodeRequest],
    results: &[Value],
    batch_error: Option<&CommandError>,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let output = style.render(&json!({ "items": results }), show_csv);
    let mut errors: Vec<_> = results
        .iter()
        .filter(|result| result.get("error").is_some())
        .map(|result| format!("{}: {}", text(&result["id"]), text(&result["error"])))
        .collect();
    let issued_count = results.len() - errors.len();

    if let Some((error, first_request)) = batch_error.zip(requests.get(results.len())) {
        errors.push(format!(
            "{} and all later devices: {error}",
            first_request.id
        ));
        if error.status() >= 500 {
            errors.push("some of these devices may have a code that was not printed: repeat only them, with --replace".to_owned());
        }
    }
    if errors.is_empty() {
        return Ok(stdout_output(output));
    }

    let devices_text = confirm::devices(Some(requests.len() as u64));
    Err(CommandError::Partial {
        output,
        status: batch_error.map_or(409, CommandError::status),
        refused: format!(
            "issued a code for {issued_count} of {devices_text}\n{}",
            errors.join("\n")
        ),
    })
}

fn show_csv(results: &Value, _style: Style) -> String {
    let rows = items(results, "items").filter_map(|result| {
        let id = csv_field(result["id"].as_str()?);
        let code = csv_field(result["code"].as_str()?);
        Some(format!("{id},{code}\n"))
    });
    format!("id,code\n{}", rows.collect::<String>())
}

async fn select(client: &Client, args: &CodesArgs) -> Result<Vec<CodeRequest>, CommandError> {
    if let Some(path) = &args.file {
        return read_file(path)
            .map_err(|detail| CommandError::Usage(format!("{}: {detail}", path.display())));
    }
    let ids = match &args.query {
        Some(query) => find_devices(client, query).await?,
        None => args.devices.clone(),
    };
    let requests = ids.into_iter().map(|id| CodeRequest { id, code: None });
    Ok(requests.collect())
}

async fn find_devices(client: &Client, query: &str) -> Result<Vec<String>, CommandError> {
    let filter = vec![("q", query.to_owned())];
    let devices = list(client, &["api", "v1", "devices"], filter, usize::MAX).await?;
    if !devices.missing_shards.is_empty() {
        return Err(CommandError::Incomplete(format!(
            "no code was issued: {}",
            missing_shards_note(&devices.missing_shards).trim_end()
        )));
    }
    if devices.items.is_empty() {
        return Err(CommandError::Unsuccessful {
            output: String::new(),
            reason: "no device matches the query".to_owned(),
        });
    }
    let ids = devices.items.iter().map(|device| text(&device["id"]));
    Ok(ids.collect())
}

fn read_file(path: &Path) -> Result<Vec<CodeRequest>, String> {
    let bytes = text_file::read_bytes(path).map_err(|error| error.to_string())?;
    parse_csv(&bytes)
}

/// Requires a header, so that a serial number in the second column cannot become a claim code.
fn parse_csv(bytes: &[u8]) -> Result<Vec<CodeRequest>, String> {
    let sheet = Sheet::new(&decode(bytes).map_err(|error| error.to_string())?)?;
    let records: Vec<_> = sheet.records().collect::<Result<_, _>>()?;
    let (header, rows) = records.split_first().ok_or("the file is empty")?;
    let id_column = find_header(&header.fields(), &ID_HEADERS)
        .ok_or("the first row must be a header with the column `id`, and optionally `code`")?;
    let code_column = find_header(&header.fields(), &CODE_HEADERS);
    if rows.is_empty() {
        return Err("the file has no devices".to_owned());
    }

    let requests = rows.iter().map(|row| {
        let fields = row.fields();
        let cell = |column: usize| {
            let field = fields.get(column)?.trim();
            (!field.is_empty()).then(|| unescape_console_formulas(field))
        };
        Ok(CodeRequest {
            id: cell(id_column).ok_or_else(|| format!("line {} has no device ID", row.line))?,
            code: code_column.and_then(cell),
        })
    });
    requests.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_however_a_spreadsheet_saved_it() {
        let utf16 = "\u{feff}id\tcode\r\n-a\tK1\r\nb\r\n".encode_utf16();
        let utf16: Vec<_> = utf16.flat_map(u16::to_le_bytes).collect();
        for file in [
            b"id,code\n\"'-a\",K1\nb,\n".as_slice(),
            b"\xef\xbb\xbfClaim code;Serial;Device ID\r\nK1;7;-a\r\n;8;b\r\n;;\r\n",
            &utf16,
        ] {
            let requests = json!(parse_csv(file).unwrap());
            assert_eq!(requests, json!([{"id": "-a", "code": "K1"}, {"id": "b"}]));
        }
    }

    #[test]
    fn a_file_without_a_header_or_an_id_is_rejected() {
        for (file, expected) in [
            ("", "empty"),
            ("id\n", "no devices"),
            ("lamp-1,SN0000000001\n", "must be a header"),
            ("id,code\n,K1\n", "line 2"),
        ] {
            let error = parse_csv(file.as_bytes()).unwrap_err();
            assert!(error.contains(expected), "{file}: {error}");
        }
    }
}
