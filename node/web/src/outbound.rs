//! The switch that keeps a restore drill from contacting outside systems.
//!
//! It covers the whole process, so that a new user of [`WebClient`](crate::WebClient) cannot miss it.
//! A client of another protocol must call [`check`] before it resolves a name or connects.

use std::sync::atomic::{AtomicBool, Ordering};

static IS_BLOCKED: AtomicBool = AtomicBool::new(false);

/// Blocks outbound connections until the process exits.
pub fn block() {
    IS_BLOCKED.store(true, Ordering::Release);
}

/// Fails with the reason if outbound connections are blocked.
pub fn check() -> Result<(), String> {
    if IS_BLOCKED.load(Ordering::Acquire) {
        return Err(
            "this node was restored with --drill, and contacts no outside system".to_owned(),
        );
    }
    Ok(())
}
