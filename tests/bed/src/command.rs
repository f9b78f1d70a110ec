//! Runs programs to completion.

use std::{
    io::Write as _,
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result, bail};

/// Exit code and output of a program.
#[derive(Debug)]
pub struct Outcome {
    /// Exit code; none when a signal ended it.
    pub code: Option<i32>,
    /// Standard output.
    pub out: String,
    /// Standard error.
    pub error: String,
}

/// Runs a command to completion, with `input` on its standard input.
pub fn outcome(command: &mut Command, input: &str) -> Result<Outcome> {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("{command:?}; `bash .ci/setup` installs what tests need"))?;
    if let Some(mut into) = child.stdin.take() {
        // A program that does not read may have ended already.
        drop(into.write_all(input.as_bytes()));
    }
    let output = child.wait_with_output()?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(Outcome {
        code: output.status.code(),
        out: text(&output.stdout),
        error: text(&output.stderr),
    })
}

/// Runs a command that must succeed, and returns its standard output.
pub fn run_checked(command: &mut Command) -> Result<String> {
    let output = outcome(command, "")?;
    if output.code != Some(0) {
        bail!(
            "{command:?}: {:?}: {} {}",
            output.code,
            output.out.trim(),
            output.error.trim()
        );
    }
    Ok(output.out)
}
