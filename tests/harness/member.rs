//! One node of a cluster, as a process.

use std::{
    collections::BTreeMap,
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use rustix::process::Signal;
use serde_json::Value;
use umbel_testbed::{Clock, ClusterNode, Launcher, Namespace, Process};

use crate::{
    BackgroundProcess, HttpResponse, Outcome, SlowDisk, eventually, mosquitto, node::eprintln_tail,
    outcome, program, request, session::Session,
};

/// A node of a [`crate::Cluster`], running or not.
pub struct Member {
    pub(crate) launcher: Launcher,
    process: Option<Process>,
    ports: BTreeMap<String, Value>,
    link: String,
}

impl Member {
    /// Creates a node without starting it. `extra_config` is appended to its configuration.
    pub(crate) fn new(
        folder: &Path,
        config: &ClusterNode<'_>,
        extra_config: &str,
        namespace: Option<Namespace>,
    ) -> Self {
        let text = config.config() + extra_config;
        let launcher = Launcher::new(&program("umbel"), folder, &text).unwrap();
        Self {
            launcher: launcher.in_namespace(namespace),
            process: None,
            ports: BTreeMap::new(),
            link: config.link.to_owned(),
        }
    }

    /// Runs `work` in the node's network namespace.
    pub fn in_namespace<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        self.launcher.inside(work).unwrap()
    }

    /// Runs `umbel` to completion in the node's network namespace.
    pub fn umbel(&self, arguments: &[&str]) -> Outcome {
        self.launcher.run(arguments).unwrap()
    }

    /// The path of the configuration file.
    pub fn config(&self) -> String {
        self.launcher.config().display().to_string()
    }

    /// The address that other nodes connect to.
    pub fn link(&self) -> &str {
        &self.link
    }

    /// Starts the node on its existing data.
    pub fn start(&mut self) {
        assert!(self.process.is_none(), "the node is already running");
        let process = self.launcher.start().unwrap();
        self.ports = process.ports().unwrap();
        self.process = Some(process);
    }

    /// Starts the node without waiting for it, for a node that needs others to start.
    pub fn spawn(&mut self) {
        assert!(self.process.is_none(), "the node is already running");
        self.process = Some(self.launcher.spawn().unwrap());
    }

    /// Waits until a [spawned](Self::spawn) node reports its ports.
    pub fn wait_until_started(&mut self) {
        let process = self.process.as_mut().unwrap();
        assert!(process.wait_listening().unwrap(), "the node has exited");
        self.ports = process.ports().unwrap();
    }

    /// Starts the node, tolerating an exit before it reports its ports.
    pub fn try_start(&mut self) {
        assert!(self.process.is_none(), "the node is already running");
        let mut process = self.launcher.spawn().unwrap();
        if process.wait_listening().unwrap() {
            self.ports = process.ports().unwrap();
            self.process = Some(process);
        }
    }

    /// Sets the binary for later starts and commands.
    pub fn set_program(&mut self, program: &Path) {
        self.launcher.set_program(program).unwrap();
    }

    /// Sets the open file limit for later starts.
    pub fn limit_files(&mut self, limit: u64) {
        self.launcher.limit_files(limit);
    }

    /// Gives the node an adjustable wall clock from its next start. Needs libfaketime.
    pub fn fake_clock(&mut self) -> Clock {
        let clock = Clock::create(self.folder()).unwrap();
        self.launcher = self.launcher.clone().environment(clock.environment());
        clock
    }

    /// Returns the file that arms a crash point from the node's next start.
    pub fn enable_crash_points(&mut self) -> PathBuf {
        let file = self.folder().join("crash-at");
        let variable = ("UMBEL_CRASH_AT".to_owned(), file.display().to_string());
        self.launcher = self.launcher.clone().environment(vec![variable]);
        file
    }

    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    fn running(&self) -> &Process {
        self.process.as_ref().unwrap()
    }

    /// Kills the process at once (SIGKILL).
    pub fn kill(&mut self) {
        drop(self.process.take());
    }

    /// Sends SIGTERM and returns the exit code.
    pub fn terminate(&mut self) -> Option<i32> {
        self.process.take().unwrap().terminate().unwrap().code()
    }

    /// Waits for the process to exit and returns the exit code.
    pub fn wait_for_exit(&mut self) -> Option<i32> {
        self.process.take().unwrap().wait().unwrap().code()
    }

    /// Sends SIGSTOP and waits until the process has stopped.
    pub fn pause(&self) {
        self.running().pause().unwrap();
    }

    /// Sends SIGCONT.
    pub fn resume(&self) {
        self.running().resume().unwrap();
    }

    /// Sends SIGKILL through a shared reference. Call [`Self::kill`] later to update the state.
    pub fn send_sigkill(&self) {
        self.running().signal(Signal::KILL).unwrap();
    }

    /// Delays every log sync by `delay` until the returned guard is dropped. Needs root and strace.
    pub fn slow_disk(&self, delay: Duration) -> SlowDisk {
        SlowDisk::attach(self.pid(), delay).unwrap()
    }

    pub fn pid(&self) -> u32 {
        self.running().id()
    }

    /// Sends SIGTERM without waiting.
    pub fn send_sigterm(&self) {
        self.running().signal(Signal::TERM).unwrap();
    }

    pub fn has_exited(&self) -> bool {
        self.running().has_ended()
    }

    /// Deletes the data directory.
    pub fn wipe(&self) {
        assert!(self.process.is_none(), "the node is still running");
        fs::remove_dir_all(self.folder().join("data")).unwrap();
    }

    /// The directory with the node's configuration, data and log.
    pub fn folder(&self) -> &Path {
        self.launcher.folder()
    }

    pub fn log(&self) -> String {
        umbel_testbed::log(self.folder())
    }

    /// Returns the address of the named listener.
    pub fn listener_address(&self, listener: &str) -> SocketAddr {
        let address = self.ports.get(listener).and_then(Value::as_str);
        address.unwrap().parse().unwrap()
    }

    /// The API URL for `umbel ctl --server`.
    pub fn server(&self) -> String {
        format!("http://{}", self.listener_address("http"))
    }

    /// Sends a request to the node's API.
    pub fn http(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> io::Result<HttpResponse> {
        self.in_namespace(|| request(self.listener_address("http"), method, path, headers, body))
    }

    /// Sends a GET and returns the JSON body if the status is 200.
    pub fn get(&self, path: &str) -> Option<Value> {
        let response = self.http("GET", path, &[], b"").ok()?;
        (response.status == 200).then(|| response.json())
    }

    /// Patches the desired state of a device's classic shadow. Returns the status and body.
    pub fn update(&self, device: &str, desired: &Value) -> io::Result<(u16, Value)> {
        let path = format!("/api/v1/devices/{device}/shadows/$classic");
        let body = serde_json::json!({ "desired": desired }).to_string();
        let headers = [("content-type", "application/merge-patch+json")];
        let response = self.http("PATCH", &path, &headers, body.as_bytes())?;
        Ok((response.status, response.json()))
    }

    /// Retries a shadow update until it is accepted. Returns the new version.
    pub fn update_with_retry(&self, device: &str, desired: &Value) -> u64 {
        eventually(format!("an update of {device} is accepted"), || {
            let (status, body) = self.update(device, desired).ok()?;
            assert!(status == 200 || status >= 429, "{status} {body}");
            (status == 200).then(|| body["version"].as_u64().unwrap())
        })
    }

    /// Reads a device's classic shadow, with retries.
    pub fn shadow(&self, device: &str) -> Value {
        let path = format!("/api/v1/devices/{device}/shadows/$classic");
        eventually(format!("the shadow of {device} is read"), || {
            self.get(&path)
        })
    }

    /// Waits until the device has this presence state and returns its API representation.
    pub fn wait_for_presence(&self, device: &str, state: &str) -> Value {
        eventually(format!("{device} is {state}"), || {
            let view = self.get(&format!("/api/v1/devices/{device}"))?;
            (view["state"] == state).then_some(view)
        })
    }

    /// Connects an MQTT client to the plain listener.
    pub fn connect(&self, mut session: Session) -> Session {
        self.in_namespace(|| session.open(self.listener_address("mqtt")));
        session
    }

    /// Runs `mosquitto_pub` to completion.
    pub fn mosquitto_pub(&self, arguments: &[&str]) -> Outcome {
        let mut command = mosquitto("mosquitto_pub", self.listener_address("mqtt"), arguments);
        self.in_namespace(|| outcome(&mut command, ""))
    }

    /// Runs `mosquitto_pub` with lines on its standard input.
    pub fn mosquitto_lines(&self, arguments: &[&str], lines: &str) -> Outcome {
        let mut command = mosquitto("mosquitto_pub", self.listener_address("mqtt"), arguments);
        self.in_namespace(|| outcome(&mut command, lines))
    }

    /// Starts `mosquitto_sub`.
    pub fn mosquitto_sub(&self, arguments: &[&str]) -> BackgroundProcess {
        let mut command = mosquitto("mosquitto_sub", self.listener_address("mqtt"), arguments);
        self.in_namespace(|| BackgroundProcess::start(&mut command))
    }

    /// Returns the sum of the metric's series that contain `labels`.
    pub fn metric(&self, name: &str, labels: &str) -> f64 {
        let page = self.http("GET", "/metrics", &[], b"").unwrap().text();
        umbel_testbed::http::metric(&page, name, labels)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln_tail(&self.log());
        }
    }
}
