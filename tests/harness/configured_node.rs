//! Runs `umbel node` with a custom configuration file and a test CA.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
};

use rustix::process::Signal;
use tempfile::TempDir;
use umbel_testbed::{Launcher, Process};

use crate::{HttpResponse, node::eprintln_tail, program, request, umbel};

/// A running `umbel node`, killed when dropped.
pub struct ConfiguredNode {
    process: Process,
    launcher: Launcher,
    folder: TempDir,
}

impl ConfiguredNode {
    /// Starts a node from `toml`, in which `@` stands for the test directory. Adds `[http]`, and
    /// `[node]` if it is missing. `prepare` creates the files that the configuration refers to.
    pub fn start(toml: &str, prepare: impl FnOnce(&Path)) -> Self {
        let folder = tempfile::tempdir().unwrap();
        prepare(folder.path());

        let dir = folder.path().display().to_string();
        let node_section = if toml.contains("[node]") {
            String::new()
        } else {
            "[node]\ndata_dir = \"@/data\"\n".to_owned()
        };
        let text =
            format!("{node_section}[http]\nbind = \"127.0.0.1:0\"\n{toml}").replace('@', &dir);

        let launcher = Launcher::new(&program("umbel"), folder.path(), &text).unwrap();
        let process = launcher.start().unwrap();
        Self {
            process,
            launcher,
            folder,
        }
    }

    /// Restarts the node after it has exited.
    pub fn start_again(&mut self) {
        self.process = self.launcher.start().unwrap();
    }

    /// Like `start_again`, without waiting for the node to serve.
    pub fn launch_again(&mut self) {
        self.process = self.launcher.spawn().unwrap();
    }

    /// Returns the address of the named listener.
    pub fn listener_address(&self, listener: &str) -> SocketAddr {
        self.process.at(listener).unwrap()
    }

    /// The API URL for `umbel ctl --server`.
    pub fn server(&self) -> String {
        format!("http://{}", self.listener_address("http"))
    }

    /// Sends a request to the API.
    pub fn http(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> HttpResponse {
        request(self.listener_address("http"), method, path, headers, body).unwrap()
    }

    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub fn log(&self) -> String {
        umbel_testbed::log(self.folder())
    }

    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Sends SIGHUP, which reloads the certificates.
    pub fn send_sighup(&self) {
        self.process.signal(Signal::HUP).unwrap();
    }

    /// Sends SIGTERM without waiting.
    pub fn send_sigterm(&self) {
        self.process.signal(Signal::TERM).unwrap();
    }

    /// Waits for the process to exit and returns the exit code.
    pub fn wait_for_exit(&mut self) -> Option<i32> {
        self.process.wait().unwrap().code()
    }
}

impl Drop for ConfiguredNode {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln_tail(&self.log());
        }
    }
}

/// A certificate authority in a folder, made with `umbel ca`.
pub struct TestCa(PathBuf);

impl TestCa {
    /// Creates the CA and a server certificate for `localhost`.
    pub fn create(folder: &Path) -> Self {
        let ca = Self(folder.join("ca"));
        ca.run(&["init"]);
        ca.run(&["server", "localhost", "127.0.0.1"]);
        ca
    }

    /// Issues `name.pem` and `name.key` in the CA's directory.
    pub fn issue(&self, name: &str) {
        let out = self.0.display().to_string();
        self.run(&["issue", name, "--out", &out]);
    }

    fn run(&self, arguments: &[&str]) {
        let folder = self.0.display().to_string();
        let result = umbel(&[&["ca", "--dir", &folder], arguments].concat());
        assert_eq!(result.code, Some(0), "{}", result.error);
    }
}
