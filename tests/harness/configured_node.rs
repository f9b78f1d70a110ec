//! `umbel node` with a configuration file of the test's own, and the authority that issues its certificates.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
};

use rustix::process::Signal;
use tempfile::TempDir;
use umbel_testbed::{Launcher, Process};

use crate::{Answer, node::eprintln_tail, program, request, umbel};

/// A running `umbel node`, killed when dropped.
pub struct Served {
    process: Process,
    launcher: Launcher,
    folder: TempDir,
}

impl Served {
    /// Starts a node from this TOML, in which `@` stands for the test's folder; `[node]` and `[http]` are written here.
    /// `prepare` makes what the file names.
    pub fn start(toml: &str, prepare: impl FnOnce(&Path)) -> Self {
        let folder = tempfile::tempdir().unwrap();
        prepare(folder.path());
        let home = folder.path().display().to_string();
        let head = if toml.contains("[node]") {
            String::new()
        } else {
            "[node]\ndata_dir = \"@/data\"\n".to_owned()
        };
        let text = format!("{head}[http]\nbind = \"127.0.0.1:0\"\n{toml}").replace('@', &home);
        let launcher = Launcher::new(&program("umbel"), folder.path(), &text).unwrap();
        let process = launcher.start().unwrap();
        Self {
            process,
            launcher,
            folder,
        }
    }

    /// Starts it again after its end.
    pub fn start_again(&mut self) {
        self.process = self.launcher.start().unwrap();
    }

    /// Starts it again after its end, and does not wait for it to serve.
    pub fn launch_again(&mut self) {
        self.process = self.launcher.spawn().unwrap();
    }

    /// Where the listener of this name is.
    pub fn at(&self, listener: &str) -> SocketAddr {
        self.process.at(listener).unwrap()
    }

    /// The API, as `umbel ctl --server` wants it.
    pub fn server(&self) -> String {
        format!("http://{}", self.at("http"))
    }

    /// Any request to our API.
    pub fn http(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Answer {
        request(self.at("http"), method, path, headers, body).unwrap()
    }

    /// Folder of the test.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Everything it logged so far.
    pub fn log(&self) -> String {
        umbel_testbed::log(self.folder())
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Asks it to read its certificates again (SIGHUP).
    pub fn ask_to_reload(&self) {
        self.process.signal(Signal::HUP).unwrap();
    }

    /// Asks it to end (SIGTERM).
    pub fn ask_to_end(&self) {
        self.process.signal(Signal::TERM).unwrap();
    }

    /// Waits for its end and returns its exit code.
    pub fn ended(&mut self) -> Option<i32> {
        self.process.wait().unwrap().code()
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln_tail(&self.log());
        }
    }
}

/// A certificate authority in a folder, made with `umbel ca`.
pub struct Authority(PathBuf);

impl Authority {
    /// Makes one, and the server's certificate for `localhost`.
    pub fn create(folder: &Path) -> Self {
        let this = Self(folder.join("ca"));
        this.run(&["init"]);
        this.run(&["server", "localhost", "127.0.0.1"]);
        this
    }

    /// Issues a certificate and key to `name.pem` and `name.key` beside the authority's.
    pub fn issue(&self, name: &str) {
        let out = self.0.display().to_string();
        self.run(&["issue", name, "--out", &out]);
    }

    fn run(&self, arguments: &[&str]) {
        let folder = self.0.display().to_string();
        let done = umbel(&[&["ca", "--dir", &folder], arguments].concat());
        assert_eq!(done.code, Some(0), "{}", done.error);
    }
}
