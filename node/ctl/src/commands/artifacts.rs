//! `umbel ctl artifact`.

use std::{
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use clap::Subcommand;
use serde_json::{Value, json};
use umbel_core::{artifacts::BYTES_MAX, catalog::Kind};

use super::{
    CommandOutput, catalog,
    client::{Client, Method},
    failure::CommandError,
    show::{Style, items, text},
    stdout_output,
};

const SIGNATURE_BYTES_MAX: u64 = 8 << 10;

/// Subcommands of `umbel ctl artifact`.
#[derive(Clone, Debug, Subcommand)]
pub enum ArtifactCommand {
    #[command(flatten)]
    Resource(catalog::Verb),
    /// Upload a firmware file. Succeeds once it is on a majority of the nodes, or on three.
    Upload {
        /// Name of the artifact.
        name: String,
        /// The firmware file, at most 1 GiB.
        file: PathBuf,
        /// The version that a device reports after the installation.
        #[arg(long = "version", value_name = "VERSION")]
        firmware_version: String,
        /// A signature of the file, binary or in Base64.
        #[arg(long, value_name = "FILE")]
        signature: Option<PathBuf>,
        /// A device type that can install the file. Repeatable. Rollouts skip all other devices.
        #[arg(long = "device-type", value_name = "TYPE")]
        device_types: Vec<String>,
    },
    /// Print the path and query of an expiring download URL.
    Url {
        /// Name of the artifact.
        name: String,
        /// Lifetime of the URL, at most 7d.
        #[arg(long, value_name = "DURATION", default_value = "1h")]
        expires_in: String,
    },
}

pub(super) async fn run(
    client: &Client,
    command: ArtifactCommand,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    Ok(stdout_output(match command {
        ArtifactCommand::Resource(verb) => {
            return catalog::run(client, Kind::Artifact, verb, style).await;
        },
        ArtifactCommand::Upload {
            name,
            file,
            firmware_version,
            signature,
            device_types,
        } => {
            let bytes = read(&file, BYTES_MAX)?;
            let mut query = vec![
                ("version", firmware_version),
                ("sha256", umbel_pki::sha256_hex(&bytes)),
            ];
            query.extend(device_types.into_iter().map(|name| ("device_types", name)));
            if let Some(file) = signature {
                query.push(("signature", as_base64(&read(&file, SIGNATURE_BYTES_MAX)?)));
            }

            let artifact = client
                .upload(
                    &["api", "v1", "artifacts", &name, "content"],
                    &query,
                    bytes.into(),
                )
                .await?;
            style.render(&artifact, |artifact, _| {
                format!(
                    "stored {} bytes with the SHA-256 {}\n",
                    artifact["size"],
                    text(&artifact["sha256"])
                )
            })
        },
        ArtifactCommand::Url { name, expires_in } => {
            let body = json!({"expires_in": expires_in}).to_string();
            let url = client
                .send(
                    Method::POST,
                    &["api", "v1", "artifacts", &name, "urls"],
                    &[],
                    Some(body),
                    None,
                )
                .await?;
            style.render(&url, |url, _| text(&url["path"]) + "\n")
        },
    }))
}

/// Adds the field `file` to listed artifacts. It is `unknown` if the request fails, as on release 0.3.
pub(super) async fn add_file_states(client: &Client, artifacts: &mut [Value]) {
    let status = client
        .get(&["api", "v1", "cluster", "artifact-status"], &[])
        .await
        .unwrap_or_default();
    for artifact in artifacts.iter_mut().filter_map(Value::as_object_mut) {
        let file = items(&status, "files").find(|file| file.get("name") == artifact.get("name"));
        let state = file
            .and_then(|file| file.get("state")?.as_str())
            .unwrap_or("unknown");
        artifact.insert("file".to_owned(), state.into());
    }
}

fn read(path: &Path, bytes_max: u64) -> Result<Vec<u8>, CommandError> {
    let mut bytes = Vec::new();
    let usage_error = |reason: &dyn ToString| {
        CommandError::Usage(format!("{}: {}", path.display(), reason.to_string()))
    };
    File::open(path)
        .and_then(|file| file.take(bytes_max + 1).read_to_end(&mut bytes))
        .map_err(|error| usage_error(&error))?;

    if (1..=bytes_max).contains(&(bytes.len() as u64)) {
        Ok(bytes)
    } else {
        Err(usage_error(&format!(
            "the file must have 1 to {bytes_max} bytes"
        )))
    }
}

fn as_base64(signature: &[u8]) -> String {
    let text = crate::text_file::read_from(signature)
        .ok()
        .map(|text| text.replace(char::is_whitespace, ""));
    text.filter(|text| STANDARD.decode(text).is_ok())
        .unwrap_or_else(|| STANDARD.encode(signature))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_signature_can_be_binary_or_base64_in_any_encoding() {
        for file in [
            &b"\x30\x00\xff"[..],
            b"MAD/\r\n",
            b"\xef\xbb\xbfMA\nD/",
            b"\xff\xfeM\0A\0D\0/\0",
        ] {
            assert_eq!(super::as_base64(file), "MAD/");
        }
    }
}
