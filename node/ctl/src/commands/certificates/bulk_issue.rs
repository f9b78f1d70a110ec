//! Bulk certificate issuance. The cluster signs, and each input row produces one output line.
//!
//! Each key is written to disk before its CSR is sent, so an interrupted run can be repeated with
//! the same list. Existing certificates are skipped.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::OnceLock,
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use futures_util::{StreamExt as _, stream};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use umbel_core::{certificates::KeyKind, ids::DeviceId};
use umbel_pki::{DeviceKey, SigningRequest};

use super::{
    credentials::validity_query,
    device_list::{self, Row},
};
use crate::{
    commands::{
        client::{Client, Method},
        connection::Connection,
        failure::CommandError,
        retry::{is_throttled, retry},
    },
    output::{print_line, print_warning},
    ownership::{Reader, create_folder, grant_read},
    progress::Progress,
    text_file,
};

/// Maximum number of requests in flight. A node signs hundreds per second and must still serve its
/// other clients.
const ISSUE_CONCURRENCY: usize = 32;

/// A row that can be signed.
struct ValidRow {
    device: DeviceId,
    csr: Option<String>,
    patch: Option<String>,
}

#[derive(Debug, Serialize)]
struct RowOutcome {
    line: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    /// `issued`, `exists`, `valid` for a dry run, or `refused`.
    status: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    certificate: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// Options of the keys and certificates.
pub(super) struct KeyOptions {
    /// Output directory for keys and certificates.
    pub(super) out_dir: PathBuf,
    pub(super) key_type: KeyKind,
    pub(super) valid_for: Option<Duration>,
}

/// Issues certificates for the devices listed in a file, or on standard input for `-`.
pub(super) async fn issue(
    list_path: &Path,
    key_options: &KeyOptions,
    connection: &Connection,
    dry_run: bool,
) -> Result<()> {
    let bytes = text_file::read_bytes(list_path).map_err(anyhow::Error::from);
    let rows = bytes.and_then(|bytes| parse_rows(&bytes));
    let rows = rows.with_context(|| list_path.display().to_string())?;

    let client = Client::from_args(connection)?;
    // Report an authentication or connection error once, not for each row.
    let probe_query = [("limit", "1".to_owned())];
    client.get(&["api", "v1", "devices"], &probe_query).await?;
    if !dry_run {
        create_folder(&key_options.out_dir)
            .with_context(|| key_options.out_dir.display().to_string())?;
    }

    let client = &client;
    let first_warning = &OnceLock::new();
    let total = rows.len();
    let mut progress = Progress::start();
    let tasks = rows.into_iter().map(|(line, row)| async move {
        match row {
            Ok(valid_row) => {
                let id = valid_row.device.as_str().to_owned();
                outcome(
                    line,
                    Some(id),
                    issue_one(client, valid_row, key_options, dry_run, first_warning).await,
                )
            },
            Err((id, error)) => outcome(line, id, Err(error)),
        }
    });
    let mut outcomes = stream::iter(tasks).buffered(ISSUE_CONCURRENCY);

    let mut processed = 0;
    let mut refused = 0;
    while let Some(outcome) = outcomes.next().await {
        processed += 1;
        refused += usize::from(outcome.error.is_some());
        progress.clear();
        print_line(serde_json::to_string(&outcome)?)?;
        progress.update(format_args!("processed {processed} of {total} devices"));
    }

    progress.clear();
    print_warning(first_warning.get());
    if refused > 0 {
        bail!("{refused} of {processed} rows are refused: see their output lines for the reasons");
    }
    Ok(())
}

fn outcome(
    line: usize,
    id: Option<String>,
    result: Result<(&'static str, Option<PathBuf>)>,
) -> RowOutcome {
    let (status, certificate, error) = match result {
        Ok((status, certificate)) => (status, certificate, None),
        Err(error) => ("refused", None, Some(format!("{error:#}"))),
    };

    RowOutcome {
        line,
        id,
        status,
        certificate,
        error,
    }
}

type ParsedRow = Result<ValidRow, (Option<String>, anyhow::Error)>;

/// The checked rows of a list, with their line numbers.
fn parse_rows(bytes: &[u8]) -> Result<Vec<(usize, ParsedRow)>> {
    let mut seen_ids = BTreeSet::new();
    let rows = device_list::read(bytes)?
        .into_iter()
        .map(|(line_number, row)| {
            let row = row.map_err(|error| (None, error)).and_then(|row| {
                let id = row.id.clone();
                validate_row(row, &mut seen_ids).map_err(|error| (id, error))
            });
            (line_number, row)
        });
    Ok(rows.collect())
}

fn validate_row(row: Row, seen_ids: &mut BTreeSet<DeviceId>) -> Result<ValidRow> {
    let request = row.csr.as_ref();
    let request = request.map(|csr| SigningRequest::read(csr.as_bytes()));
    let request = request.transpose()?;

    let id = match (row.id, &request) {
        (Some(id), _) => id,
        (None, Some(request)) => {
            let name = request.common_name();
            name.context("neither the row nor its CSR names a device")?
                .to_owned()
        },
        (None, None) => bail!("the row has neither `id` nor `csr`"),
    };
    let device = DeviceId::parse(&id)?;
    if !seen_ids.insert(device.clone()) {
        bail!("the device is in the list twice");
    }

    let csr = row.csr;
    let patch = row.patch.transpose().map_err(anyhow::Error::msg)?;
    Ok(ValidRow { device, csr, patch })
}

async fn issue_one(
    client: &Client,
    ValidRow {
        device,
        csr,
        patch: fields,
    }: ValidRow,
    KeyOptions {
        out_dir,
        key_type,
        valid_for,
    }: &KeyOptions,
    dry_run: bool,
    first_warning: &OnceLock<String>,
) -> Result<(&'static str, Option<PathBuf>)> {
    // The record comes first, because its site selects the CA and brings the device into the caller's scope.
    if let Some(fields) = fields.filter(|_| !dry_run) {
        retry(is_throttled, || save_record(client, &device, &fields)).await?;
    }

    let path = out_dir.join(format!("{device}.pem"));
    if path.exists() {
        return Ok(("exists", Some(path)));
    }
    if dry_run {
        return Ok(("valid", None));
    }

    let csr = if let Some(csr) = csr {
        csr
    } else {
        let path = out_dir.join(format!("{device}.key"));
        let device = device.clone();
        let key_type = *key_type;
        // Write the files concurrently, because each write waits for the disk.
        spawn_blocking(move || create_csr(&path, &device, key_type)).await??
    };

    let body = json!({ "device_id": device.as_str(), "csr": csr }).to_string();
    let endpoint = ["api", "v1", "devices", "register"];
    let query = validity_query(*valid_for);
    let register = || client.send(Method::POST, &endpoint, &query, Some(body.clone()), None);
    let response = retry(is_throttled, register).await?;
    if let Some(warning) = response
        .pointer("/certificate/warning")
        .and_then(Value::as_str)
    {
        first_warning.get_or_init(|| warning.to_owned());
    }

    let pem = response.pointer("/certificate/device_cert");
    let pem = pem.and_then(|pem| BASE64.decode(pem.as_str()?).ok());
    let pem = pem.and_then(|pem| String::from_utf8(pem).ok());
    let pem = pem.context("the server's answer has no certificate")?;

    let write_task = spawn_blocking(move || {
        umbel_pki::write_certificate(&path, &pem)?;
        grant_read(Reader::Server, &path)?;
        anyhow::Ok(path)
    });
    Ok(("issued", Some(write_task.await??)))
}

/// Creates or updates a device.
async fn save_record(client: &Client, device: &DeviceId, patch: &str) -> Result<(), CommandError> {
    let route = ["api", "v1", "devices", device.as_str()];
    let reply = client.put_new(&route, patch.to_owned()).await?;
    match reply.status {
        200..300 => Ok(()),
        412 => client
            .send(Method::PATCH, &route, &[], Some(patch.to_owned()), None)
            .await
            .map(drop),
        status => Err(CommandError::from_response(status, &reply.body)),
    }
}

/// Loads or generates the device's key and returns a CSR for it.
fn create_csr(path: &Path, device: &DeviceId, key_type: KeyKind) -> Result<String> {
    let key = DeviceKey::load_or_create(path, device, key_type)?;
    grant_read(Reader::Owner, key.path())?;
    Ok(key.create_csr()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_row_yields_a_device_or_an_error() {
        let list = "id,csr\ncam-1\n\n\"cam-2\",\n{\"id\":\"cam-3\"}\n{\"device_id\":\"cam-1\"}\na b\n{\"name\":1}\ncam-4,xyz\n,,remark\n";
        let rows = parse_rows(list.as_bytes()).unwrap();
        let summaries: Vec<_> = rows
            .iter()
            .map(|(line, row)| match row {
                Ok(request) => format!("{line} {}", request.device),
                Err((_, error)) => format!("{line} {error}"),
            })
            .collect();

        let prefixes = [
            "2 cam-1",
            "4 cam-2",
            "5 cam-3",
            "6 the device is in the list twice",
            "7 ",
            "8 unknown field `name`",
            "9 it is not a certificate signing request",
            "10 the row has neither `id` nor `csr`",
        ];
        assert_eq!(summaries.len(), prefixes.len(), "{summaries:?}");
        for (line, prefix) in summaries.iter().zip(prefixes) {
            assert!(line.starts_with(prefix), "{line}: {prefix}");
        }
    }
}
