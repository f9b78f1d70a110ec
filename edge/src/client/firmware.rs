//! Firmware jobs: download with resume, verification, installation, and the result after a restart.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use ring::digest::{Context, SHA256};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    execution::{Execution, Outcome},
    handlers::call,
    shadow,
    shared::Shared,
};
use crate::{Error, Result, files, mqtt::MqttConnection};

const BLOCK_BYTES_MIN: u64 = 1 << 10;
const BLOCK_BYTES_MAX: u64 = 64 << 10;
/// Holds the download, and the marker of a started installation.
const DIRECTORY: &str = "firmware";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// A downloaded file whose SHA-256 is verified.
#[derive(Clone, Debug, Deserialize)]
#[non_exhaustive]
pub struct Firmware {
    /// The name of the artifact on the server.
    pub artifact: String,
    /// The version that the device must run afterwards.
    pub version: String,
    /// The size in bytes.
    pub size: u64,
    /// The SHA-256, in hexadecimal.
    pub sha256: String,
    /// The signature that was uploaded with the file, in Base64. The install handler must verify it with its own key.
    pub signature: Option<String>,
    /// The file. It is deleted when the job ends.
    #[serde(skip)]
    pub path: PathBuf,
}

type Install = dyn Fn(&Firmware) -> Result<(), String> + Send + Sync;

pub(super) struct FirmwareHandlers {
    pub(super) version: Box<dyn Fn() -> Result<String, String> + Send + Sync>,
    pub(super) install: Arc<Install>,
}

/// Progress reports of a job. The server rejects them once the job is canceled or has timed out.
struct Progress<'a> {
    job: &'a Execution,
    execution_number: Option<u64>,
    reported_at: Instant,
    is_rejected: bool,
}

impl Progress<'_> {
    fn report(&mut self, shared: &Shared, connection: &MqttConnection, step: &str) -> Result<()> {
        let topic = super::jobs::topic(shared, &format!("{}/update", self.job.id));
        let status = shadow::with_client_token(
            json!({"status": "IN_PROGRESS", "statusDetails": {"step": step}, "executionNumber": self.execution_number}),
        );
        let response = connection.request(&topic, &status);
        self.reported_at = Instant::now();
        self.is_rejected =
            matches!(&response, Err(error @ Error::Refused { .. }) if !error.is_transient());
        response.map(drop)
    }
}

pub(super) fn is_firmware_job(shared: &Shared, job: &Execution) -> bool {
    shared.handlers.firmware.is_some() && is_main_firmware(&job.document)
}

/// The firmware handlers know only the main version, so a component's image goes to the job handler.
fn is_main_firmware(document: &Value) -> bool {
    document.get("component").is_none()
        && document
            .get("operation")
            .is_some_and(|operation| operation == "install-firmware")
}

/// Reports the running version, by which the server groups its devices.
pub(super) fn report_version(shared: &Shared) {
    let Some(handlers) = &shared.handlers.firmware else {
        return;
    };

    let result = call(&handlers.version).flatten().and_then(|version| {
        let state = json!({"reported": {"firmware_version": version}});
        shared
            .with_retry(|connection| {
                shadow::update(shared, connection, Some("registration"), state.clone())
            })
            .transpose()
            .map_err(|error| error.to_string())
    });
    if let Err(error) = result {
        tracing::warn!(error, "cannot report the firmware version");
    }
}

/// Starts or continues a job. Returns `None` if the client stops before the result is known.
pub(super) fn execute(
    shared: &Shared,
    job: &Execution,
    execution_number: Option<u64>,
) -> Option<Outcome> {
    let handlers = shared.handlers.firmware.as_ref()?;
    let directory = shared.folder.file(DIRECTORY);
    let mut progress = Progress {
        job,
        execution_number,
        reported_at: Instant::now(),
        is_rejected: false,
    };

    let outcome = match update(shared, handlers, &mut progress, &directory) {
        Ok(version) => Outcome::succeeded().with("version", version),
        // A reboot stops this client, and may kill the install handler. The next start decides.
        Err(_) if shared.state.with(|state| state.is_stopping) => return None,
        Err(reason) => Outcome::failed(reason),
    };

    report_version(shared);
    // The retry of a job that timed out resumes the download. A job with another file deletes it.
    if !progress.is_rejected {
        drop(std::fs::remove_dir_all(directory));
    }
    Some(outcome)
}

/// Returns the new version once the device runs it.
fn update(
    shared: &Shared,
    handlers: &FirmwareHandlers,
    progress: &mut Progress<'_>,
    directory: &Path,
) -> Result<String, String> {
    let Progress {
        job,
        execution_number,
        ..
    } = *progress;
    let mut firmware = Firmware::deserialize(&job.document)
        .map_err(|error| format!("invalid firmware job: {error}"))?;
    if firmware.sha256.len() != 64
        || !firmware
            .sha256
            .bytes()
            .all(|digit| digit.is_ascii_hexdigit())
    {
        return Err("invalid firmware job: `sha256` must have 64 hexadecimal digits".to_owned());
    }

    firmware.path = directory.join(&firmware.sha256);
    let marker_path = directory.join("installing.json");
    let attempt = json!([job.id, execution_number]);
    let was_started = files::read_json(&marker_path)
        .map_err(|error| error.to_string())?
        .as_ref()
        == Some(&attempt);

    let running_version = || call(&handlers.version).flatten();
    let is_forced = job.document.get("force") == Some(&Value::Bool(true));
    if !was_started
        && let old_version = running_version()?
        && (is_forced || !is_installed(&old_version, &firmware.version))
    {
        download(shared, &firmware, progress)
            .map_err(|error| format!("the download failed: {error}"))?;
        if !is_forced {
            check_unchanged(&old_version, &running_version()?, &firmware.version)?;
        }

        let report_result =
            shared.with_retry(|connection| progress.report(shared, connection, "installing"));
        report_result
            .ok_or("stopped")?
            .and_then(|()| files::write_json(&marker_path, &attempt))
            .map_err(|error| error.to_string())?;
        if let Err(reason) = call(|| (handlers.install)(&firmware)).flatten() {
            // A shutdown can end the handler just before it stops this client.
            shared.sleep(POLL_INTERVAL);
            return Err(reason);
        }
    }

    let mut polls_left = shared.settings.confirm_timeout.as_secs();
    loop {
        match running_version() {
            Ok(version) if is_installed(&version, &firmware.version) => return Ok(version),
            other if polls_left == 0 || !shared.sleep(POLL_INTERVAL) => {
                return Err(format!(
                    "the device runs version {} after the installation of {}",
                    other?, firmware.version
                ));
            },
            _ => polls_left -= 1,
        }
    }
}

/// Compares exactly, as release 0.3 does: `1.01` and `1.1` can be different images.
fn is_installed(running_version: &str, target_version: &str) -> bool {
    running_version == target_version
}

/// Protects another version that was installed during the download, which can take hours.
fn check_unchanged(
    old_version: &str,
    running_version: &str,
    target_version: &str,
) -> Result<(), String> {
    if is_same_version(running_version, old_version)
        || is_same_version(running_version, target_version)
    {
        return Ok(());
    }
    Err(format!(
        "the device changed from version {old_version} to {running_version} during the download"
    ))
}

/// Applies the server's rule: `v2.1` is `2.1.0`, but `2.1+7` is not `2.1+8`.
fn is_same_version(left: &str, right: &str) -> bool {
    let [left, right] = [left, right].map(|version| {
        version
            .trim_matches([' ', '\t', '\r', '\n', '\0'])
            .trim_end_matches("+0")
    });
    core_and_suffix(left) == core_and_suffix(right)
        && left.split('+').skip(1).eq(right.split('+').skip(1))
}

fn core_and_suffix(version: &str) -> [Vec<Vec<u8>>; 2] {
    let release = version
        .split('+')
        .next()
        .unwrap_or_default()
        .to_ascii_lowercase();
    let (core, suffix) = release.split_at(core_end(&release));
    [core.trim_start_matches('v'), suffix].map(version_parts)
}

/// Returns the offset behind the first dotted number, or else behind a number such as `2024-01-05`.
fn core_end(release: &str) -> usize {
    let dotted = release
        .as_bytes()
        .windows(3)
        .position(|bytes| matches!(bytes, [b'0'..=b'9', b'.', b'0'..=b'9']));
    let separators = if dotted.is_some() { "." } else { "-_ " };
    let start = dotted.or_else(|| release.find(|c: char| c.is_ascii_digit()));
    let number = start
        .and_then(|start| release.get(start..))
        .unwrap_or_default();
    let suffix = number.trim_start_matches(|c: char| c.is_ascii_digit() || separators.contains(c));
    release.len() - suffix.len()
}

/// Splits text into runs of letters and of digits. The number 0 is an empty part.
fn version_parts(text: &str) -> Vec<Vec<u8>> {
    let mut parts: Vec<Vec<u8>> = text
        .split(['.', '-', '_', ' '])
        .flat_map(|segment| {
            segment
                .as_bytes()
                .chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit())
        })
        .map(|part| {
            let is_zero = part.iter().all(|byte| *byte == b'0');
            if is_zero { Vec::new() } else { part.to_vec() }
        })
        .collect();

    while parts.last().is_some_and(Vec::is_empty) {
        parts.pop();
    }
    parts
}

fn download(shared: &Shared, firmware: &Firmware, progress: &mut Progress<'_>) -> io::Result<()> {
    let directory = files::parent(&firmware.path);
    if !firmware.path.exists() {
        // This is the rest of another job.
        drop(std::fs::remove_dir_all(directory));
    }
    files::create_folder(directory).map_err(io::Error::other)?;

    let mut file = File::options()
        .create(true)
        .append(true)
        .read(true)
        .open(&firmware.path)?;
    let stored_bytes = file.metadata()?.len().min(firmware.size);
    let mut start_offset = stored_bytes - stored_bytes % BLOCK_BYTES_MIN;

    loop {
        file.set_len(start_offset)?;
        tracing::info!(
            artifact = firmware.artifact,
            offset = start_offset,
            "downloading firmware"
        );

        let mut block = Block::at(start_offset);
        while block.offset < firmware.size {
            let fetch_result = shared.with_retry(|connection| {
                if progress.reported_at.elapsed() >= REPORT_INTERVAL {
                    progress.report(shared, connection, "downloading")?;
                }

                let started_at = Instant::now();
                match fetch_block(shared, connection, &firmware.artifact, block) {
                    Err(error) if error.is_transient() => {
                        block = Block::at(block.offset);
                        Err(error)
                    },
                    // A missing permission ends the job, and is not retried.
                    result => {
                        block = block.next_block(started_at.elapsed(), shared.settings.timeout);
                        Ok(result)
                    },
                }
            });
            let bytes = fetch_result.ok_or(io::ErrorKind::Interrupted)?.flatten();
            file.write_all(&bytes.map_err(io::Error::other)?)?;
        }

        file.sync_all()?;
        let digest = sha256(&mut file)?;
        if digest.eq_ignore_ascii_case(&firmware.sha256) {
            return Ok(());
        }

        // A power cut can damage the part from an earlier start.
        if std::mem::take(&mut start_offset) == 0 {
            return Err(io::Error::other(format!(
                "the file has the SHA-256 {digest}, not {}",
                firmware.sha256
            )));
        }
    }
}

/// A part of the file. Streams address blocks by index, so the offset is a multiple of the length.
#[derive(Clone, Copy)]
struct Block {
    offset: u64,
    length: u64,
}

impl Block {
    /// Starts small, because the speed of the link is unknown.
    const fn at(offset: u64) -> Self {
        Self {
            offset,
            length: BLOCK_BYTES_MIN,
        }
    }

    /// Sizes the next block to arrive well within the timeout. The responses to all other requests wait behind it.
    fn next_block(self, elapsed: Duration, timeout: Duration) -> Self {
        let offset = self.offset + self.length;
        let length = if elapsed > timeout / 3 {
            self.length / 2
        } else if elapsed < timeout / 8 && offset.is_multiple_of(self.length * 2) {
            self.length * 2
        } else {
            self.length
        };

        Self {
            offset,
            length: length.clamp(BLOCK_BYTES_MIN, BLOCK_BYTES_MAX),
        }
    }
}

fn fetch_block(
    shared: &Shared,
    connection: &MqttConnection,
    artifact: &str,
    Block { offset, length }: Block,
) -> Result<Vec<u8>> {
    let topic = |kind| {
        format!(
            "$aws/things/{}/streams/{artifact}/{kind}/json",
            shared.access.device
        )
    };

    // A late response to a larger request at this offset must not match.
    let token = format!("{offset}+{length}");
    let request = json!({"c": token, "f": 0, "l": length, "o": offset / length, "n": 1});
    let response = connection.request_on(&topic("get"), &request, |outcome| {
        topic(if outcome == "accepted" {
            "data"
        } else {
            outcome
        })
    })?;

    STANDARD
        .decode(
            response
                .get("p")
                .and_then(Value::as_str)
                .unwrap_or_default(),
        )
        .map_err(|error| Error::invalid("a block of the file", error))
}

fn sha256(file: &mut File) -> io::Result<String> {
    let mut hash = Context::new(&SHA256);
    let mut buffer = [0; 8192];
    file.rewind()?;
    while let count @ 1.. = file.read(&mut buffer)? {
        hash.update(buffer.split_at(count).0);
    }

    Ok(hash
        .finish()
        .as_ref()
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_image_of_a_component_is_not_installed_as_the_main_firmware() {
        let operation = "install-firmware";
        assert!(is_main_firmware(&json!({"operation": operation})));
        assert!(!is_main_firmware(
            &json!({"operation": operation, "component": "modem"})
        ));
    }

    #[test]
    fn only_the_exact_version_counts_as_installed() {
        assert!(is_installed("1.1", "1.1"));
        for other in ["1.01", "v1.1", "1.1.0"] {
            assert!(!is_installed(other, "1.1"), "{other}");
        }
    }

    #[test]
    fn spellings_of_one_version_are_equal() {
        for same in ["2.1", "2.1.0", "V2.1.00", " v2.1\r", "2.1.0+0"] {
            assert!(is_same_version("2.1", same), "{same}");
        }
        assert!(!is_same_version("2.1-1", "2.1.1"));
        for other in ["2.01", "2.10", "2.0.1", "2.1-rc1", "2.1+7", ""] {
            assert!(!is_same_version("2.1", other), "{other}");
        }
    }

    #[test]
    fn blocks_follow_the_speed_of_the_link_and_stay_aligned() {
        let timeout = Duration::from_secs(30);
        let mut block = Block::at(3 * BLOCK_BYTES_MIN);
        for (bytes_per_milli, expected) in
            [(1, 4 << 10), (1_000, 64 << 10), (4, 16 << 10), (1, 4 << 10)]
        {
            for _ in 0..20 {
                let elapsed = Duration::from_millis(block.length * 4 / 3 / bytes_per_milli);
                assert!(elapsed < timeout && block.offset.is_multiple_of(block.length));
                block = block.next_block(elapsed, timeout);
            }
            assert_eq!(block.length, expected);
        }
    }

    #[test]
    fn a_version_change_during_the_download_stops_the_installation() {
        assert_eq!(check_unchanged("1", "1.0", "2"), Ok(()));
        assert!(
            check_unchanged("1", "3", "2")
                .unwrap_err()
                .contains("1 to 3")
        );
    }
}
