//! Certificates for many devices at once: a cluster signs them, and each row of a list gets a row of an answer.
//!
//! A key is on the disk before anybody signs for it, so whoever is interrupted begins again with the same list: what is there is
//! not asked for a second time.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use futures_util::{StreamExt as _, stream};
use serde::Serialize;
use serde_json::json;
use tokio::task::spawn_blocking;
use umbel_core::{certificates::KeyKind, ids::DeviceId};
use umbel_pki::{DeviceKey, SigningRequest};

use super::device_list::{self, Row};
use crate::{
    commands::{
        client::{Client, Method},
        connection::Connection,
    },
    output::say,
    ownership::{Reader, create_folder, leave_to},
    progress::Progress,
};

/// Requests that are under way at once: a node signs hundreds in a second, and every other client of it is served, too.
const TOGETHER: usize = 32;

/// A row that can be signed.
struct Wanted {
    device: DeviceId,
    csr: Option<String>,
}

/// What came of a row.
#[derive(Debug, Serialize)]
struct Outcome {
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

/// What is made for devices that send no request.
pub(super) struct Keys {
    /// Where it goes, with the certificates.
    pub(super) out: PathBuf,
    /// Which keys.
    pub(super) key_type: KeyKind,
}

/// Issues what a file lists, `-` for standard input.
pub(super) async fn issue(
    list: &Path,
    keys: &Keys,
    connection: &Connection,
    is_dry: bool,
) -> Result<()> {
    let rows = read_file(list).and_then(|bytes| wanted(&bytes));
    let rows = rows.with_context(|| list.display().to_string())?;
    let client = Client::of(connection)?;
    // Whoever is not let in, or reaches nobody, hears it once and not for each row.
    let first = [("limit", "1".to_owned())];
    client.get(&["api", "v1", "devices"], &first).await?;
    if !is_dry {
        create_folder(&keys.out).with_context(|| keys.out.display().to_string())?;
    }
    let (client, total, mut progress) = (&client, rows.len(), Progress::start());
    let issuing = rows.into_iter().map(|(line, row)| async move {
        match row {
            Ok(wanted) => {
                let id = wanted.device.as_str().to_owned();
                outcome(line, Some(id), one(client, wanted, keys, is_dry).await)
            },
            Err((id, why)) => outcome(line, id, Err(why)),
        }
    });
    let mut issued = stream::iter(issuing).buffered(TOGETHER);
    let (mut all, mut refused) = (0, 0);
    while let Some(outcome) = issued.next().await {
        all += 1;
        refused += usize::from(outcome.error.is_some());
        progress.clear();
        say(serde_json::to_string(&outcome)?)?;
        progress.update(format_args!("processed {all} of {total} devices"));
    }
    if refused > 0 {
        bail!("{refused} of {all} rows are refused: see their output lines for the reasons");
    }
    Ok(())
}

fn outcome(
    line: usize,
    id: Option<String>,
    done: Result<(&'static str, Option<PathBuf>)>,
) -> Outcome {
    let (status, certificate, error) = match done {
        Ok((status, certificate)) => (status, certificate, None),
        Err(why) => ("refused", None, Some(format!("{why:#}"))),
    };
    Outcome {
        line,
        id,
        status,
        certificate,
        error,
    }
}

type Read = Result<Wanted, (Option<String>, anyhow::Error)>;

fn read_file(path: &Path) -> Result<Vec<u8>> {
    if path != Path::new("-") {
        return Ok(fs::read(path)?);
    }
    let mut bytes = Vec::new();
    io::stdin().read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The checked rows of a list, with their line numbers.
fn wanted(bytes: &[u8]) -> Result<Vec<(usize, Read)>> {
    let mut seen = BTreeSet::new();
    let rows = device_list::read(bytes)?.into_iter().map(|(number, row)| {
        let row = row.map_err(|why| (None, why)).and_then(|row| {
            let id = row.id.clone();
            check(row, &mut seen).map_err(|why| (id, why))
        });
        (number, row)
    });
    Ok(rows.collect())
}

fn check(row: Row, seen: &mut BTreeSet<DeviceId>) -> Result<Wanted> {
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
    if !seen.insert(device.clone()) {
        bail!("the device is in the list twice");
    }
    let csr = row.csr;
    Ok(Wanted { device, csr })
}

async fn one(
    client: &Client,
    Wanted { device, csr }: Wanted,
    Keys { out, key_type }: &Keys,
    is_dry: bool,
) -> Result<(&'static str, Option<PathBuf>)> {
    let path = out.join(format!("{device}.pem"));
    if path.exists() {
        return Ok(("exists", Some(path)));
    }
    if is_dry {
        return Ok(("valid", None));
    }
    let csr = if let Some(csr) = csr {
        csr
    } else {
        let (path, device) = (out.join(format!("{device}.key")), device.clone());
        let key_type = *key_type;
        // Files are written one beside the other: each waits for the disk.
        spawn_blocking(move || request(&path, &device, key_type)).await??
    };
    let body = json!({ "device_id": device.as_str(), "csr": csr }).to_string();
    let registered = ["api", "v1", "devices", "register"];
    let answer = client.send(Method::POST, &registered, &[], Some(body), None);
    let answer = answer.await?;
    let pem = answer.pointer("/certificate/device_cert");
    let pem = pem.and_then(|pem| BASE64.decode(pem.as_str()?).ok());
    let pem = pem.and_then(|pem| String::from_utf8(pem).ok());
    let pem = pem.context("the server's answer has no certificate")?;
    let written = spawn_blocking(move || {
        umbel_pki::write_certificate(&path, &pem)?;
        leave_to(Reader::Server, &path)?;
        anyhow::Ok(path)
    });
    Ok(("issued", Some(written.await??)))
}

/// A request for a device whose key is made here.
fn request(path: &Path, device: &DeviceId, key_type: KeyKind) -> Result<String> {
    let key = DeviceKey::keep(path, device, key_type)?;
    leave_to(Reader::Owner, key.path())?;
    Ok(key.request()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_row_is_a_device_or_says_what_is_wrong() {
        let list = "id,csr\ncam-1\n\n\"cam-2\",\n{\"id\":\"cam-3\"}\n{\"device_id\":\"cam-1\"}\na b\n{\"name\":1}\ncam-4,xyz\n,,remark\n";
        let read = wanted(list.as_bytes()).unwrap();
        let shown: Vec<_> = read
            .iter()
            .map(|(line, row)| match row {
                Ok(wanted) => format!("{line} {}", wanted.device),
                Err((_, why)) => format!("{line} {why}"),
            })
            .collect();
        let begins = [
            "2 cam-1",
            "4 cam-2",
            "5 cam-3",
            "6 the device is in the list twice",
            "7 ",
            "8 unknown field `name`",
            "9 it is not a certificate signing request",
            "10 the row has neither `id` nor `csr`",
        ];
        assert_eq!(shown.len(), begins.len(), "{shown:?}");
        for (line, begin) in shown.iter().zip(begins) {
            assert!(line.starts_with(begin), "{line}: {begin}");
        }
    }
}
