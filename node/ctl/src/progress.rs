//! A progress line on standard error. Logs and pipes do not get it.

use std::{
    fmt::Display,
    io::{IsTerminal as _, Write as _, stderr},
    time::{Duration, Instant},
};

use crate::terminal::escape_text;

/// Time before the first line, and between updates.
const INTERVAL: Duration = Duration::from_millis(250);
/// A line that wraps cannot be overwritten.
const COLUMNS_MAX: usize = 79;
const ERASE_LINE: &str = "\r\x1b[K";

/// One line that each update overwrites. Dropping it erases the line.
#[derive(Debug)]
pub struct Progress {
    started_at: Instant,
    drawn_at: Option<Instant>,
    is_enabled: bool,
}

impl Progress {
    /// Starts measuring. A fast operation prints nothing.
    pub fn start() -> Self {
        Self {
            started_at: Instant::now(),
            drawn_at: None,
            is_enabled: stderr().is_terminal(),
        }
    }

    /// Shows the elapsed time and the current state.
    pub fn update(&mut self, message: impl Display) {
        if !self.is_enabled || self.drawn_at.unwrap_or(self.started_at).elapsed() < INTERVAL {
            return;
        }
        self.drawn_at = Some(Instant::now());
        let line = format!("[{}s] {message}", self.started_at.elapsed().as_secs());
        drop(write!(
            stderr(),
            "{ERASE_LINE}{:.COLUMNS_MAX$}",
            escape_text(&line)
        ));
    }

    /// Erases the line, to make room for other output.
    pub fn clear(&mut self) {
        if self.drawn_at.take().is_some() {
            drop(write!(stderr(), "{ERASE_LINE}"));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}
