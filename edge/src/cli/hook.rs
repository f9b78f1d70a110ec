//! Runs hooks, which are shell commands that the device's owner configures. Data from the server is passed on standard input and
//! in environment variables, never in the command line.

use std::{
    io::{self, Read, Write as _},
    os::unix::process::CommandExt as _,
    process::{Child, Command, ExitStatus, Stdio},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;

use super::args::{PASSPHRASE, TOKEN};
use crate::{
    Configuration, Execution, ExecutionKind, Outcome,
    folder::{self, Folder},
    monitor::{Monitor, sleep},
};

/// `EX_USAGE` from sysexits.h: the hook does not support the request.
const REJECTED: i32 = 64;
/// Number of bytes kept from the end of a hook's output.
const OUTPUT_BYTES: usize = 1000;
const POLL_MAX: Duration = Duration::from_millis(100);
/// How long to wait for output after a hook exits. A daemon that the hook started can keep the pipe open forever.
const OUTPUT_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Hook {
    command_line: String,
    folder: Folder,
    timeout: Duration,
}

struct HookResult {
    status: ExitStatus,
    stdout: String,
    stderr: String,
}

impl Hook {
    /// Returns `None` for an empty command line, which a settings file can contain.
    pub(super) fn new(command_line: &str, folder: &Folder, timeout: Duration) -> Option<Self> {
        (!command_line.trim().is_empty()).then(|| Self {
            command_line: command_line.to_owned(),
            folder: folder.clone(),
            timeout,
        })
    }

    pub(super) fn apply(&self, configuration: &Configuration) -> Result<(), String> {
        let version = configuration.version.as_deref().unwrap_or_default();
        let input = format!("{}\n", configuration.body).into_bytes();
        self.run(&[("UMBEL_CONFIG_VERSION", version)], input)?
            .success()
    }

    pub(super) fn check(&self) -> Result<(), String> {
        self.run(&[], Vec::new())?.success()
    }

    pub(super) fn output(&self) -> Result<String, String> {
        let result = self.run(&[], Vec::new())?;
        result.success().map(|()| result.stdout)
    }

    pub(super) fn install(&self, firmware: &crate::Firmware) -> Result<(), String> {
        let variables = [
            ("UMBEL_FIRMWARE_FILE", &*firmware.path.to_string_lossy()),
            ("UMBEL_FIRMWARE_VERSION", &firmware.version),
            (
                "UMBEL_FIRMWARE_SIGNATURE",
                firmware.signature.as_deref().unwrap_or_default(),
            ),
        ];
        self.run(&variables, Vec::new())?.success()
    }

    pub(super) fn execute(&self, execution: &Execution) -> Outcome {
        let kind = match execution.kind {
            ExecutionKind::Command => "command",
            ExecutionKind::Job => "job",
        };
        let variables = [
            ("UMBEL_EXECUTION_KIND", kind),
            ("UMBEL_EXECUTION_ID", &execution.id),
        ];

        let result = match self.run(&variables, execution.payload.clone()) {
            Ok(result) => result,
            Err(reason) => return Outcome::failed(reason),
        };

        let outcome = match result.success() {
            Ok(()) => Outcome::succeeded(),
            Err(reason) if result.status.code() == Some(REJECTED) => Outcome::rejected(reason),
            Err(reason) => Outcome::failed(reason),
        };
        outcome.with("output", result.stdout)
    }

    pub(super) fn notify_delta(&self, delta: &Value) {
        let result = self.run(&[], format!("{delta}\n").into_bytes());
        if let Err(error) = result.and_then(|result| result.success()) {
            tracing::warn!(why = error, "the delta hook failed");
        }
    }

    fn run(&self, variables: &[(&str, &str)], input: Vec<u8>) -> Result<HookResult, String> {
        let run_error = |error: io::Error| format!("the hook cannot be run: {error}");
        let mut child = Command::new("/bin/sh")
            .args(["-c", &self.command_line])
            .envs(variables.iter().copied())
            .env("UMBEL_EDGE_DIR", self.folder.path())
            .env("UMBEL_CONFIG_FILE", self.folder.file(folder::CONFIGURATION))
            .env_remove(PASSPHRASE)
            .env_remove(TOKEN)
            // Use a separate process group, so that the hook's children are killed with it.
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(run_error)?;

        if let Some(mut stdin) = child.stdin.take() {
            // The hook may ignore its input.
            spawn_io_thread(move || drop(stdin.write_all(&input)));
        }
        let stdout = Tail::capture(child.stdout.take());
        let stderr = Tail::capture(child.stderr.take());

        let status = self.wait(&mut child).map_err(run_error)?;
        Ok(HookResult {
            status: status
                .ok_or_else(|| format!("the hook was killed after {:?}", self.timeout))?,
            stdout: stdout.text(),
            stderr: stderr.text(),
        })
    }

    fn wait(&self, child: &mut Child) -> io::Result<Option<ExitStatus>> {
        let started_at = Instant::now();
        let mut poll_interval = Duration::from_millis(1);
        while started_at.elapsed() < self.timeout {
            if let Some(status) = child.try_wait()? {
                return Ok(Some(status));
            }
            sleep(poll_interval);
            poll_interval = POLL_MAX.min(poll_interval * 2);
        }
        kill_process_group(Pid::from_child(child), Signal::KILL)?;
        child.wait().map(|_| None)
    }
}

impl HookResult {
    /// On failure, returns the hook's last line of output, or else its exit status.
    fn success(&self) -> Result<(), String> {
        if self.status.success() {
            return Ok(());
        }
        let last_line = self
            .stderr
            .lines()
            .last()
            .or_else(|| self.stdout.lines().last());
        Err(last_line.map_or_else(
            || format!("the hook ended with {}", self.status),
            str::to_owned,
        ))
    }
}

/// The last bytes read from a pipe, and whether the pipe has closed.
struct Tail(Arc<Monitor<(Vec<u8>, bool)>>);

impl Tail {
    fn capture(pipe: Option<impl Read + Send + 'static>) -> Self {
        let tail = Arc::<Monitor<(Vec<u8>, bool)>>::default();
        let shared_tail = Arc::clone(&tail);
        spawn_io_thread(move || {
            let mut pipe = pipe;
            let mut buffer = [0; 4096];
            while let Some(Ok(count @ 1..)) = pipe.as_mut().map(|pipe| pipe.read(&mut buffer)) {
                shared_tail.with(|(bytes, _)| {
                    bytes.extend(buffer.iter().take(count));
                    bytes.drain(..bytes.len().saturating_sub(OUTPUT_BYTES));
                });
            }
            shared_tail.update(|(_, is_eof)| *is_eof = true);
        });
        Self(tail)
    }

    fn text(&self) -> String {
        self.0
            .wait(OUTPUT_DRAIN_TIMEOUT, |(_, is_eof)| is_eof.then_some(()));
        self.0
            .with(|(bytes, _)| String::from_utf8_lossy(bytes).trim().to_owned())
    }
}

fn spawn_io_thread(work: impl FnOnce() + Send + 'static) {
    if let Err(error) = thread::Builder::new().spawn(work) {
        tracing::error!(%error, "cannot start a thread for a hook's input or output");
    }
}
