//! The firmware agent of a simulated device. It downloads the file over MQTT, verifies the SHA-256,
//! and then runs the new version. A version that contains `fail` fails, for trying out gates.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use ring::digest::{Context, SHA256};
use serde::Deserialize;
use serde_json::{Value, json};

const BLOCK_BYTES: u64 = 32 << 10;

/// A topic below `$aws/things/DEVICE/`, and a payload.
pub(super) type Request = (String, Value);

#[derive(Deserialize)]
struct Image {
    artifact: String,
    version: String,
    size: u64,
    sha256: String,
}

struct Download {
    job_id: String,
    image: Image,
    next_block: u64,
    hasher: Context,
}

pub(super) struct Installer {
    /// The running version.
    pub(super) version: String,
    download: Option<Box<Download>>,
}

impl Installer {
    pub(super) fn new(version: &str) -> Self {
        Self {
            version: version.to_owned(),
            download: None,
        }
    }

    /// Returns the requests that follow a message, or `None` if it does not concern firmware.
    pub(super) fn respond(&mut self, topic: &str, payload: &[u8]) -> Option<Vec<Request>> {
        let body: Value = serde_json::from_slice(payload).ok()?;
        match topic {
            "jobs/notify-next" | "jobs/start-next/accepted" => self.start(&body),
            _ if topic.starts_with("streams/") => Some(Vec::from_iter(self.add_block(&body))),
            _ => None,
        }
    }

    /// Starts or resumes the next job. Any other download was canceled.
    fn start(&mut self, body: &Value) -> Option<Vec<Request>> {
        let previous = self.download.take();
        let job_id = body.pointer("/execution/jobId")?.as_str()?;
        let document = body.pointer("/execution/jobDocument")?;
        if document.get("operation")? != "install-firmware" {
            return None;
        }
        let image = Image::deserialize(document).ok()?;

        let resumed = previous
            .filter(|download| download.job_id == job_id && download.image.sha256 == image.sha256);
        self.download = resumed.or_else(|| {
            Some(Box::new(Download {
                job_id: job_id.to_owned(),
                image,
                next_block: 0,
                hasher: Context::new(&SHA256),
            }))
        });
        let status_update = (
            format!("jobs/{job_id}/update"),
            json!({ "status": "IN_PROGRESS" }),
        );
        Some(vec![status_update, self.block_request()?])
    }

    /// Requests the next block. Repeat it periodically, because a response can be lost or rejected.
    pub(super) fn block_request(&self) -> Option<Request> {
        let download = self.download.as_ref()?;
        Some((
            format!("streams/{}/get/json", download.image.artifact),
            json!({ "c": download.job_id, "f": 0, "l": BLOCK_BYTES, "o": download.next_block, "n": 1 }),
        ))
    }

    fn add_block(&mut self, body: &Value) -> Option<Request> {
        let download = self.download.as_mut()?;
        if *body.get("c")? != download.job_id || *body.get("i")? != download.next_block {
            return None;
        }
        download
            .hasher
            .update(&STANDARD.decode(body.get("p")?.as_str()?).ok()?);
        download.next_block += 1;
        if download.next_block * BLOCK_BYTES < download.image.size {
            return self.block_request();
        }

        let Download {
            job_id,
            image,
            hasher,
            ..
        } = *self.download.take()?;
        let failure =
            |reason: &str| json!({ "status": "FAILED", "statusDetails": { "reason": reason } });
        let result = if hex::encode(hasher.finish()) != image.sha256 {
            failure("the file has the wrong SHA-256")
        } else if image.version.contains("fail") {
            failure("the simulated self-test failed")
        } else {
            self.version = image.version;
            json!({ "status": "SUCCEEDED", "statusDetails": { "version": self.version } })
        };
        Some((format!("jobs/{job_id}/update"), result))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_runs_the_new_version_only_after_a_verified_download() {
        let file = vec![7; 40_000];
        for (sha256, status, version) in [
            (umbel_pki::sha256_hex(&file), "SUCCEEDED", "2"),
            ("0".repeat(64), "FAILED", "1"),
        ] {
            let mut installer = Installer::new("1");
            let mut send = |topic: &str, body: &Value| {
                installer
                    .respond(topic, body.to_string().as_bytes())
                    .unwrap()
                    .pop()
            };
            let document = json!({"operation": "install-firmware", "artifact": "a", "version": "2", "size": file.len(), "sha256": sha256});
            let job = json!({"execution": {"jobId": "j", "jobDocument": document}});
            let mut request = send("jobs/notify-next", &job).unwrap();

            for (index, block) in file.chunks(32 << 10).enumerate() {
                assert_eq!(request.1["o"], index);
                let data = json!({"c": "j", "i": index, "p": STANDARD.encode(block)});
                request = send("streams/a/data/json", &data).unwrap();
                assert_eq!(send("streams/a/data/json", &data), None);
            }
            assert_eq!(request.1["status"], status);
            assert_eq!(installer.version, version);
        }
    }
}
