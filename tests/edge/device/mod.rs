//! `umbel-edge`, the program and the crate, against a real node.

mod configuration;
mod executions;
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
struct Agent {
    child: Child,
    log: PathBuf,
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

    /// Empty if the file is not there.
    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    /// A line as people type it. `$TO` are the options that lead a new device to the node, `$NOWHERE` hangs up on everybody.
    fn shell(&self, line: &str) -> Command {
        let at = &self.node.at;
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
            // A node on any free port does not tell it, and 8883 is not this test's.
            .env("UMBEL_EDGE_MQTT", format!("localhost:{}", at.mqtts.port()))
            .env("NOWHERE", self.nowhere.to_string())
            .env("UMBEL_EDGE_BACKOFF_MAX", "300ms");
        command
    }

    fn attempt(&self, line: &str) -> Outcome {
        outcome(&mut self.shell(line), "")
    }

    /// It has to end well; what it printed.
    fn run(&self, line: &str) -> String {
        let done = self.attempt(line);
        assert_eq!(done.code, Some(0), "{line}\n{}\n{}", done.out, done.error);
        done.out
    }

    /// It has to end with this code and these words.
    fn fails(&self, line: &str, code: i32, words: &str) {
        let done = self.attempt(line);
        let said = done.out + &done.error;
        assert!(
            done.code == Some(code) && said.contains(words),
            "{line}\n{:?}: {said}",
            done.code
        );
    }

    fn apply(&self, yaml: &str) {
        self.write("applied.yaml", yaml);
        self.run("umbel ctl apply -f applied.yaml");
    }

    /// A device with files of `umbel ca issue`, in the folder of its name.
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
        let told = self.attempt(&format!("umbel-edge --dir {device} status --json"));
        serde_json::from_str(&told.out).expect(&told.error)
    }

    /// Waits until the status has this value there.
    fn shows(&self, device: &str, pointer: &str, value: impl Into<Value>) -> Value {
        let value = value.into();
        eventually(format!("{device} has {value} at {pointer}"), || {
            Some(self.status(device)).filter(|status| status.pointer(pointer) == Some(&value))
        })
    }

    /// The same for what the node says below `/api/v1`.
    fn knows(&self, path: &str, pointer: &str, value: impl Into<Value>) -> Value {
        let value = value.into();
        eventually(format!("{path} has {value} at {pointer}"), || {
            let answer = self.node.http("GET", &format!("/api/v1/{path}"), &[], b"");
            Some(answer.json()).filter(|told| told.pointer(pointer) == Some(&value))
        })
    }
}

impl Drop for Agent {
    #[expect(
        clippy::print_stderr,
        reason = "a failed test shows what the device said"
    )]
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
