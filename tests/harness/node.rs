//! A node as a process.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
};

use serde::Deserialize;
use serde_json::Value;
use tempfile::TempDir;
use umbel_testbed::Process;

use crate::{HttpResponse, outcome, program, request};

/// The listener addresses and CA path that a node reports.
#[derive(Clone, Debug, Deserialize)]
pub struct Endpoints {
    /// MQTT on plain TCP, anonymous.
    pub mqtt: SocketAddr,
    /// MQTT on TLS with client certificates.
    pub mqtts: SocketAddr,
    /// MQTT on WebSocket.
    pub ws: SocketAddr,
    /// The API over plain HTTP.
    pub http: SocketAddr,
    /// The API over TLS, with authentication.
    pub api: SocketAddr,
    /// The AWS data plane with client certificates.
    pub aws: SocketAddr,
    /// The certificate of the local CA.
    pub ca: PathBuf,
}

/// A running `umbel dev`, killed when dropped.
pub struct Node {
    program: PathBuf,
    folder: TempDir,
    process: Option<Process>,
    settings: Vec<(String, String)>,
    /// The current endpoints.
    pub endpoints: Endpoints,
}

impl Node {
    /// Starts a node on an empty folder and waits until it answers.
    pub fn start() -> Self {
        Self::with(&[])
    }

    /// Starts a node with settings from the environment (`UMBEL__SECTION__KEY`).
    pub fn with(settings: &[(&str, &str)]) -> Self {
        Self::with_program(program("umbel"), settings)
    }

    /// Starts a node that has the feature `kafka-tls`. `.ci/release` builds that program.
    pub fn with_kafka_tls() -> Self {
        Self::with_program(program("umbel").with_file_name("umbel-kafka-tls"), &[])
    }

    fn with_program(program: PathBuf, settings: &[(&str, &str)]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let settings: Vec<(String, String)> = settings
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect();
        let (process, endpoints) = launch(&program, folder.path(), &settings);
        Self {
            program,
            folder,
            process: Some(process),
            settings,
            endpoints,
        }
    }

    /// Kills the process at once, as the kernel's OOM killer would.
    pub fn kill(&mut self) {
        drop(self.process.take());
    }

    /// Restarts the node on the same data, with new ports.
    pub fn restart(&mut self) {
        self.kill();
        let (process, endpoints) = launch(&self.program, self.folder.path(), &self.settings);
        self.process = Some(process);
        self.endpoints = endpoints;
    }

    /// Like [`Self::restart`], with added or replaced settings.
    pub fn restart_with(&mut self, settings: &[(&str, &str)]) {
        for &(key, value) in settings {
            self.settings.push((key.to_owned(), value.to_owned()));
        }
        self.restart();
    }

    /// Sends SIGTERM and returns the exit code.
    pub fn terminate(&mut self) -> Option<i32> {
        self.process.take().unwrap().terminate().unwrap().code()
    }

    pub fn pid(&self) -> u32 {
        self.process.as_ref().unwrap().id()
    }

    /// The directory with the node's data, certificates and log.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub fn log(&self) -> String {
        umbel_testbed::log(self.folder.path())
    }

    /// Sends a GET to the API and asserts status 200.
    pub fn get(&self, path: &str) -> Value {
        let response = self.http("GET", path, &[], b"");
        assert_eq!(response.status, 200, "{path}: {}", response.text());
        response.json()
    }

    /// Sends a request to the API.
    pub fn http(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> HttpResponse {
        request(self.endpoints.http, method, path, headers, body).unwrap()
    }

    /// Issues a certificate and key for a device.
    pub fn issue(&self, device: &str) -> (PathBuf, PathBuf) {
        let folder = self.folder.path();
        let mut command = Command::new(program("umbel"));
        command
            .args(["ca", "--dir"])
            .arg(folder.join("data/ca"))
            .args(["issue", device, "--out"])
            .arg(folder.join("issued"));
        let result = outcome(&mut command, "");
        assert_eq!(result.code, Some(0), "{}", result.error);
        let path = |suffix: &str| folder.join("issued").join(format!("{device}.{suffix}"));
        (path("pem"), path("key"))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln_tail(&self.log());
        }
    }
}

#[expect(clippy::print_stderr, reason = "a failed test prints the node's log")]
pub(crate) fn eprintln_tail(log: &str) {
    let tail = umbel_testbed::tail(log);
    eprintln!("--- the node's log ends with ---\n{tail}");
}

fn launch(program: &Path, folder: &Path, settings: &[(String, String)]) -> (Process, Endpoints) {
    let mut command = Command::new(program);
    command
        .arg("dev")
        .arg("--data")
        .arg(folder.join("data"))
        .arg("--any-port")
        .envs(settings.iter().map(|(key, value)| (key, value)));
    let process = Process::start(folder, command).unwrap();
    let endpoints = process.ports().unwrap();
    (process, endpoints)
}
