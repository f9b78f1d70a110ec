//! Standard output and standard error of commands.

use std::{
    fmt::Display,
    io::{self, IsTerminal as _, Write as _},
    sync::atomic::{AtomicBool, Ordering},
};

use anyhow::{Context as _, Result};
use serde_json::json;
use tracing_subscriber::fmt::{
    format::Writer,
    time::{FormatTime as _, SystemTime},
};

use crate::terminal::escape_output;

/// Prints a line to standard output. A closed pipe is not an error (`umbel config show | head`),
/// but any other write failure is.
pub fn print_line(text: impl Display) -> Result<()> {
    print(&format!("{text}\n"))
}

/// Writes text that has its own line ends. Escapes the characters that a terminal would interpret.
pub fn print(text: &str) -> Result<()> {
    let mut out = io::stdout().lock();
    let text = escape_output(text, out.is_terminal());
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result.context("standard output"),
    }
}

/// Whether standard error is a JSON log.
static IS_JSON: AtomicBool = AtomicBool::new(false);

/// Switches error output to JSON log lines.
pub fn enable_json_errors() {
    IS_JSON.store(true, Ordering::Relaxed);
}

/// Prints an error or warning to standard error.
pub fn print_error(text: impl Display) {
    let line = if IS_JSON.load(Ordering::Relaxed) {
        let mut now = String::new();
        SystemTime
            .format_time(&mut Writer::new(&mut now))
            .unwrap_or_default();
        let message = text.to_string();
        json!({ "timestamp": now, "level": "ERROR", "message": message, "target": "umbel" })
            .to_string()
    } else {
        format!("umbel: {text}")
    };
    writeln!(io::stderr(), "{}", escape_output(&line, false)).unwrap_or_default();
}

/// Prints a warning, if there is one, to standard error.
pub fn print_warning(warning: Option<impl Display>) {
    if let Some(warning) = warning {
        print_error(format_args!("warning: {warning}"));
    }
}

/// Joins an error and its causes, and omits a cause that the text already contains.
pub fn error_chain(error: &anyhow::Error) -> String {
    error.chain().fold(String::new(), |mut text, cause| {
        let cause = cause.to_string();
        if text.is_empty() {
            text = cause;
        } else if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
        text
    })
}
