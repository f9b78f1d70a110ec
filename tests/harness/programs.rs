//! Runs external programs: our binaries, the Mosquitto clients, and Python with the AWS SDKs.

use std::{
    env,
    ffi::{OsStr, OsString},
    iter,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use umbel_testbed::Outcome;

use crate::{Node, venv};

/// The standard output of a successful program.
pub type Output = String;

/// Returns the path of a workspace binary in Cargo's target directory.
pub fn program(name: &str) -> PathBuf {
    // Every test that opens connections comes here first, and parallel tests share the limit.
    umbel_testbed::raise_file_limit().unwrap();
    crate::load::wait_for_cpu();
    let test = env::current_exe().unwrap();
    // Cargo puts a test some levels below the folder of the programs.
    let mut paths = test.ancestors().map(|dir| dir.join(name));
    let path = paths.find(|path| path.is_file());
    path.unwrap_or_else(|| panic!("{name} is not built; run `cargo build`"))
}

/// Returns `PATH` with this workspace's programs in front, for shell commands.
pub fn search_path() -> OsString {
    let inherited = env::var_os("PATH").unwrap_or_default();
    let bin_dir = program("umbel").with_file_name("");
    env::join_paths(iter::once(bin_dir).chain(env::split_paths(&inherited))).unwrap()
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// Builds a command for a program installed from `.ci/requirements.txt`.
fn venv_command(name: &str) -> Command {
    let program = venv().join("bin").join(name);
    assert!(
        program.exists(),
        "{} is missing; run `bash .ci/setup`",
        program.display()
    );
    Command::new(program)
}

/// Runs Schemathesis, which checks the responses of every operation against the node's API
/// description.
pub fn schemathesis(node: &Node, arguments: &[&str]) -> Output {
    // The first request builds the document. On a busy machine that exceeds the timeout of Schemathesis.
    node.get("/api/openapi.json");
    let url = format!(
        "https://localhost:{}/api/openapi.json",
        node.endpoints.api.port()
    );
    let mut command = venv_command("schemathesis");
    command
        .arg("--config-file")
        .arg(root().join("node/http/schemathesis.toml"))
        .args(["run", &url, "--no-color", "--tls-verify"])
        .arg(&node.endpoints.ca)
        .args(arguments)
        .current_dir(node.folder());
    finish(&mut command)
}

/// Runs a script from `tests/python` and asserts that it succeeds.
pub fn python(script: &str, arguments: &[&str]) -> Output {
    finish(
        venv_command("python")
            .arg(root().join("tests/python").join(script))
            .args(arguments)
            .env("PYTHONUNBUFFERED", "1"),
    )
}

/// Starts a script from `tests/python` in the background.
pub fn spawn_python(script: &str, arguments: &[&str]) -> BackgroundProcess {
    let script = root().join("tests/python").join(script);
    BackgroundProcess::start(venv_command("python").arg(script).args(arguments))
}

/// Publishes with `mosquitto_pub`.
pub fn mosquitto_pub(node: &Node, arguments: &[&str]) -> Output {
    finish(&mut mosquitto(
        "mosquitto_pub",
        node.endpoints.mqtt,
        arguments,
    ))
}

/// Starts `mosquitto_sub`; [`BackgroundProcess::finish`] gives what it received.
pub fn mosquitto_sub(node: &Node, arguments: &[&str]) -> BackgroundProcess {
    BackgroundProcess::start(&mut mosquitto(
        "mosquitto_sub",
        node.endpoints.mqtt,
        arguments,
    ))
}

/// `mosquitto_pub` or `mosquitto_sub` for a plain listener, not yet started.
pub fn mosquitto(name: &str, address: SocketAddr, arguments: &[&str]) -> Command {
    let mut command = Command::new(name);
    let host = address.ip().to_string();
    let port = address.port().to_string();
    command.args(["-h", &host, "-p", &port]).args(arguments);
    command
}

fn finish(mut command: impl std::borrow::BorrowMut<Command>) -> Output {
    let command = command.borrow_mut();
    let output = command.output().unwrap_or_else(|e| {
        panic!(
            "{}: {e}; run `bash .ci/setup`",
            Path::new(command.get_program()).display()
        )
    });

    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let arguments: Vec<&OsStr> = command.get_args().collect();
    assert!(
        output.status.success(),
        "{} {arguments:?}: {}\n{}\n{}",
        command.get_program().display(),
        output.status,
        text(&output.stdout),
        text(&output.stderr)
    );
    text(&output.stdout)
}

/// Runs a command to completion with `input` on its standard input.
pub fn outcome(command: &mut Command, input: &str) -> Outcome {
    umbel_testbed::outcome(command, input).unwrap()
}

/// Runs `umbel` to completion.
pub fn umbel(arguments: &[&str]) -> Outcome {
    outcome(Command::new(program("umbel")).args(arguments), "")
}

/// Runs a campaign of `umbel-chaos`, which has to pass.
pub fn campaign(name: &str, arguments: &[&str]) {
    let mut command = Command::new(program("umbel-chaos"));
    command.arg(name).arg("--umbel").arg(program("umbel"));
    let result = outcome(command.args(arguments), "");
    assert_eq!(result.code, Some(0), "{}\n{}", result.out, result.error);
}

/// A background process, killed when dropped.
pub struct BackgroundProcess {
    child: Option<Child>,
}

impl BackgroundProcess {
    /// Waits for a successful exit and returns the standard output.
    pub fn finish(mut self) -> Output {
        let output = self.child.take().unwrap().wait_with_output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{}: {error}", output.status);
        String::from_utf8_lossy(&output.stdout).into_owned()
    }
}

impl BackgroundProcess {
    /// Starts a command in the background.
    pub fn start(command: &mut Command) -> Self {
        let child = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap_or_else(|e| panic!("{command:?}: {e}; run `bash .ci/setup`"));
        Self { child: Some(child) }
    }
}

impl Drop for BackgroundProcess {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // The process may have exited already.
            drop(child.kill());
            drop(child.wait());
        }
    }
}
