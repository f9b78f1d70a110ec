//! Confirmation of bulk actions. Only a terminal is asked, so scripts run unattended.

use std::io::{Write as _, stderr, stdin};

use super::{failure::CommandError, show::Style};
use crate::terminal::escape_lines;

/// States what is about to happen, and fails unless the user agrees.
pub(super) fn confirm(style: Style, effect: &str) -> Result<(), CommandError> {
    if !style.needs_confirmation {
        return Ok(());
    }
    drop(write!(
        stderr(),
        "{}\nContinue? [y/N] ",
        escape_lines(effect)
    ));

    let mut input = String::new();
    let is_read = stdin().read_line(&mut input).is_ok();
    if is_read && ["y", "yes"].contains(&input.trim().to_lowercase().as_str()) {
        Ok(())
    } else {
        Err(CommandError::Canceled)
    }
}

/// A count with its noun.
pub(super) fn devices(count: Option<u64>) -> String {
    match count {
        Some(1) => "1 device".to_owned(),
        Some(count) => format!("{count} devices"),
        None => "an unknown number of devices".to_owned(),
    }
}
