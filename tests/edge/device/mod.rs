//! `umbel-edge`, the program and the crate, against a real node.

mod configuration;
mod executions;
mod firmware;
mod firmware_jobs;
mod library;
mod provisioning;
mod queue;

use std::{
    fs,
    net::{SocketAddr, TcpListener},
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use serde_json::Value;
use umbel_tests::{Node, Outcome, eventually, outcome, program};

/// A node, and a shell in its folder.
struct Fleet {
    node: Node,
    nowhere: SocketAddr,
}

/// `umbel-edge run`, killed when dropped.
pub(super) struct Agent {
    pub(super) child: Child,
    pub(super) log: PathBuf,
}

impl Fleet {
    fn start() -> Self {
        let node = Node::start();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let nowhere = listener.local_addr().unwrap();
        std::thread::spawn(move || listener.incoming().for_each(drop));
        Self { node, nowhere }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.node.folder().join(name)
    }

    /// Returns an empty string if the file is missing.
    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    /// Builds a shell command. `$TO` holds the options that point a new device to the node.
    /// `$NOWHERE` closes every connection.
    fn shell(&self, line: &str) -> Command {
        let at = &self.node.endpoints;
        let programs = program("umbel-edge").with_file_name("");
        let mut command = Command::new("sh");
        command
            .args(["-c", &format!("PATH={}:$PATH; {line}", programs.display())])
            .current_dir(self.node.folder())
            .env("UMBEL_SERVER", format!("http://{}", at.http))
            .env(
                "TO",
                format!(
                    "--server https://localhost:{} --ca data/ca/ca.pem",
                    at.api.port()
                ),
            )
            // A node on a random port does not advertise it, and the default 8883 does not belong
            // to this test.
            .env("UMBEL_EDGE_MQTT", format!("localhost:{}", at.mqtts.port()))
            .env("NOWHERE", self.nowhere.to_string())
            .env("UMBEL_EDGE_BACKOFF_MAX", "300ms");
        command
    }

    fn attempt(&self, line: &str) -> Outcome {
        outcome(&mut self.shell(line), "")
    }

    /// Runs a command that must succeed, and returns its output.
    fn run(&self, line: &str) -> String {
        let output = self.attempt(line);
        assert_eq!(
            output.code,
            Some(0),
            "{line}\n{}\n{}",
            output.out,
            output.error
        );
        output.out
    }

    /// Asserts that a command exits with `code` and prints `expected`.
    fn fails(&self, line: &str, code: i32, expected: &str) {
        let outcome = self.attempt(line);
        let output = outcome.out + &outcome.error;
        assert!(
            outcome.code == Some(code) && output.contains(expected),
            "{line}\n{:?}: {output}",
            outcome.code
        );
    }

    fn apply(&self, yaml: &str) {
        self.write("applied.yaml", yaml);
        self.run("umbel ctl apply -f applied.yaml");
    }

    /// Provisions a device with files from `umbel ca issue`, in a directory named after it.
    fn provision(&self, device: &str) {
        self.run(&format!(
            "umbel ca --dir data/ca issue {device} --out issued &&
             umbel-edge --dir {device} provision --own --cert issued/{device}.pem --key issued/{device}.key $TO"
        ));
    }

    fn agent(&self, device: &str, options: &str) -> Agent {
        self.agent_with(device, options, Vec::new())
    }

    fn agent_with(&self, device: &str, options: &str, variables: Vec<(String, String)>) -> Agent {
        let mut command = self.shell(&format!("exec umbel-edge --dir {device} run {options}"));
        let log = self.path(&format!("{device}.log"));
        let file = fs::File::options().create(true).append(true).open(&log);
        command
            .envs(variables)
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        let child = command.stderr(file.unwrap()).spawn().unwrap();
        Agent { child, log }
    }

    fn status(&self, device: &str) -> Value {
        let outcome = self.attempt(&format!("umbel-edge --dir {device} status --json"));
        serde_json::from_str(&outcome.out).expect(&outcome.error)
    }

    /// Waits until the device's status has `value` at `pointer`.
    fn wait_for_status(&self, device: &str, pointer: &str, value: impl Into<Value>) -> Value {
        let value = value.into();
        eventually(format!("{device} has {value} at {pointer}"), || {
            Some(self.status(device)).filter(|status| status.pointer(pointer) == Some(&value))
        })
    }

    /// Waits until a resource under `/api/v1` has `value` at `pointer`.
    fn wait_for_api(&self, path: &str, pointer: &str, value: impl Into<Value>) -> Value {
        let value = value.into();
        eventually(format!("{path} has {value} at {pointer}"), || {
            let response = self.node.http("GET", &format!("/api/v1/{path}"), &[], b"");
            Some(response.json()).filter(|body| body.pointer(pointer) == Some(&value))
        })
    }
}

impl Drop for Agent {
    #[expect(clippy::print_stderr, reason = "a failed test prints the device's log")]
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
        if std::thread::panicking() {
            let log = fs::read_to_string(&self.log).unwrap_or_default();
            eprintln!(
                "--- {} ---\n{}",
                self.log.display(),
                umbel_testbed::tail(&log)
            );
        }
    }
}
